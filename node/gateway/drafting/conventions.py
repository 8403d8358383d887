"""Adds what OData and FHIR services accept, but usually leave out of their descriptions."""

import re
from collections.abc import Collection, Iterable, Sequence

from msgspec.structs import replace

from contracts.services import Operation, Parameter, SubjectLocator
from node.gateway.drafting.json_schemas import append_member

_ODATA_OPTIONS = {"$filter", "$top", "$skip", "$orderby", "$count", "$inlinecount"}
_ODATA_PAGING = ("$skip", "$skiptoken")

_FHIR_SEARCH = re.compile("(.*)/[A-Z][A-Za-z]+(/_search)?")
_FHIR_OPTIONS = ("_count", "_elements", "_format", "_offset", "_sort", "_summary", "_total")
_HAPI_PAGING = ("_bundletype", "_getpages", "_getpagesoffset", "_pretty")


def add_odata_paging(operation: Operation) -> Operation:
    """Declare the parameters of next links, if an operation has OData's query options."""
    is_odata = any(each.name in _ODATA_OPTIONS for each in operation.parameters)
    return _declare(operation, _ODATA_PAGING) if is_odata else operation


def build_odata_metadata(operations: Sequence[Operation]) -> Operation | None:
    """Return the operation from which OData clients read the schema, if it is missing."""
    collections = [each.path for each in operations if Parameter("$skiptoken") in each.parameters]
    if not collections or any(each.path.endswith("/$metadata") for each in operations):
        return None
    root = min((path.rpartition("/")[0] for path in collections), key=len)
    if "{" in root:
        return None
    return _declare(Operation("get metadata", "read", "GET", f"{root}/$metadata"), ["$format"])


def find_fhir_base(
    operation: Operation, response_types: Iterable[str], response_members: Collection[str]
) -> str | None:
    """Return the path of the FHIR server if the operation is a FHIR search, or else None."""
    match = _FHIR_SEARCH.fullmatch(operation.path)
    if match is None or not (operation.method == "GET" or match[2]):
        return None
    returns_bundle = "entry" in response_members and "resourceType" in response_members
    is_fhir = returns_bundle or any("fhir" in each for each in response_types)
    return (match[1] or "/") if is_fhir else None


def complete_fhir_search(operation: Operation) -> Operation:
    """Declare the result parameters, and the form in which a POST can have its criteria."""
    operation = _declare(operation, _FHIR_OPTIONS)
    if operation.method != "POST":
        return operation
    in_form = [
        SubjectLocator("json", append_member("$", each.expression))
        for each in operation.request_subjects
        if each.location == "query"
    ]
    media_types = {*operation.request_types, "application/x-www-form-urlencoded"}
    return replace(
        operation,
        request_types=tuple(sorted(media_types)),
        request_subjects=tuple(dict.fromkeys((*operation.request_subjects, *in_form))),
    )


def build_fhir_paging(base: str) -> Operation:
    """Return the operation to which HAPI FHIR's next links lead.

    It is closed, because other parameters would make it a search of the whole server.
    """
    return _declare(Operation("get page", "read", "GET", base, closed=True), _HAPI_PAGING)


def _declare(operation: Operation, names: Iterable[str]) -> Operation:
    declared = {each.name for each in operation.parameters}
    added = [Parameter(name) for name in names if name not in declared]
    return replace(operation, parameters=(*operation.parameters, *added))
