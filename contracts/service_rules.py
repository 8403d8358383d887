"""What a valid service is, and how it may change (`contracts.dataset_lifecycle`).

An operation's method, path and discriminator member never change. While a live grant includes it,
it may be narrowed, and its subject locators can only be added to. It may accept more only if the
provider alone decides on grants, without co-approvers. Decision record 0044 gives the reasons.

JSONPath and XPath expressions are not parsed here, because the result of a contract must not depend
on the version of a library. The publisher's node checks them first.
"""

import re
from collections.abc import Iterator

from contracts.catalogue import Dataset, Description, has_resident_subject
from contracts.services import Operation, Service, SubjectLocator

_VARIABLE = re.compile(r"\{([^{}/]+)\}")
_SOAP_ELEMENT = re.compile(r"(\{[^{}]*\})?[^{}/:\s]+")
_HEADER = re.compile(r"[a-z0-9!#$%&'*+.^_`|~-]+")


def find_invalid_service(description: Description) -> str | None:
    """Describe an error in a service, or a table's use of what only services have. Else None."""
    if description.service is not None:
        return next(_iter_service_errors(description, description.service), None)
    for field in description.fields:
        if field.type == "operation":
            return f"{field.name}: only a service has fields of the type operation"
    return None


def find_invalid_operation(operation: Operation, service: Service) -> str | None:
    """Describe an error in one operation of a service, or return None."""
    return next(_iter_operation_errors(operation, service), None)


def _iter_service_errors(description: Description, service: Service) -> Iterator[str]:
    yield from _iter_field_errors(description, service)
    for operation in service.operations:
        for error in _iter_operation_errors(operation, service):
            yield f"operation {operation.name}: {error}"
    yield from _iter_ambiguities(service)
    if not all(map(is_path_template, service.unpublished_paths)):
        yield "each unpublished path must be a template such as /persons/{id}/notes"
    has_locators = any(op.request_subjects or op.response_subjects for op in service.operations)
    if has_locators and description.subject_field is None:
        yield "subject locators need a subject_field, which names the kind of identifier"
    if service.spelling and not has_resident_subject(description):
        yield "only a service that identifies persons by the resident number can have a spelling"
    parts = 5 if service.protocol == "rest" else 4
    if service.xroad_id and not re.fullmatch("/".join(["[^/]+"] * parts), service.xroad_id):
        yield "xroad_id must be instance/class/member/subsystem, followed by /service for REST"


def _iter_field_errors(description: Description, service: Service) -> Iterator[str]:
    expected = [(operation.name, "operation") for operation in service.operations]
    listed = {(field.name, field.type) for field in description.fields}
    if len(set(expected)) < len(expected):
        yield "the name of an operation occurs twice"
    for name, kind in expected:
        if (name, kind) not in listed:
            yield f"the fields must include {name} with the type {kind}"
    for name, _ in sorted(listed.difference(expected)):
        yield f"the field {name} is not an operation"
    if any(field.about is not None for field in description.fields):
        yield "the operations of a service have subject locators instead of about"
    if any(field.name == description.subject_field for field in description.fields):
        yield "a service's subject_field names the kind of identifier, so it cannot be a field"


def _iter_operation_errors(operation: Operation, service: Service) -> Iterator[str]:
    if service.protocol == "soap":
        if operation.method != "POST" or not _SOAP_ELEMENT.fullmatch(operation.path):
            yield "SOAP needs the method POST, and the body's element as the path: {namespace}name"
        if operation.parameters or operation.discriminator:
            yield "SOAP has no query parameters or discriminator"
    elif not is_path_template(operation.path):
        yield "the path must be a template such as /persons/{id}, without a query or dot segments"
    if operation.allows_slashes and not may_allow_slashes(operation):
        yield "slashes need a path that ends in a parameter, such as /{file}, which names no person"
    if len({each.name for each in operation.parameters}) < len(operation.parameters):
        yield "a query parameter occurs twice"
    for each in operation.parameters:
        is_located = SubjectLocator("query", each.name) in operation.request_subjects
        if is_located and each.delimiter and each.delimiter in service.spelling:
            yield f"{each.name} is split at {each.delimiter!r}, so the spelling cannot contain that"
    if not all(map(_HEADER.fullmatch, operation.headers)):
        yield "header names must be valid and in lowercase"
    if operation.discriminator is not None and not operation.request_types:
        yield "a discriminator needs a request body, but request_types is empty"
    for is_request, locators in (
        (True, operation.request_subjects),
        (False, operation.response_subjects),
    ):
        for locator in locators:
            if not _can_match(locator, operation, service, is_request=is_request):
                message = "request" if is_request else "response"
                yield f"its {message} cannot have the {locator.location} {locator.expression!r}"


def may_allow_slashes(operation: Operation) -> bool:
    """Return whether the last segment of a REST path is one parameter that names no person."""
    last = re.search(r"/\{([^{}/]+)\}\Z", operation.path)
    persons = {each.expression for each in operation.request_subjects if each.location == "path"}
    return last is not None and last[1] not in persons


def erase_variable_names(path: str) -> str:
    """Return `/persons/{}` for `/persons/{id}`, so that equivalent templates are equal."""
    return _VARIABLE.sub("{}", path)


def is_path_template(path: str) -> bool:
    """Return whether a path is absolute, without a query, dot segments or repeated variables."""
    variables = _VARIABLE.findall(path)
    return (
        re.fullmatch("/[^{}?#]*", _VARIABLE.sub("x", path)) is not None
        and len(set(variables)) == len(variables)
        and {".", ".."}.isdisjoint(re.sub("%2[eE]", ".", path).split("/"))  # RFC 3986 §6.2.2
    )


def _can_match(
    locator: SubjectLocator, operation: Operation, service: Service, *, is_request: bool
) -> bool:
    """Return whether a message can have the locator's location. If not, it would hide persons."""
    name, is_rest = locator.expression, service.protocol == "rest"
    has_body = not is_request or not is_rest or bool(operation.request_types)
    match locator.location:
        case "path":
            return is_request and is_rest and name in _VARIABLE.findall(operation.path)
        case "query":
            return is_request and any(each.name == name for each in operation.parameters)
        case "header":
            return is_request and is_rest and name.lower() in operation.headers
        case "json":
            return has_body and is_rest and name.startswith("$")
        case "xml":
            return has_body and bool(name)


def _iter_ambiguities(service: Service) -> Iterator[str]:
    """Describe the operations that have the same method and path, and cannot be told apart."""
    routes: dict[tuple[str, str], list[Operation]] = {}
    for operation in service.operations:
        route: tuple[str, str]
        if service.protocol == "rest":
            route = operation.method, erase_variable_names(operation.path)
        else:
            route = operation.soap_action, operation.path
        routes.setdefault(route, []).append(operation)
    for operations in routes.values():
        discriminators = [op.discriminator for op in operations if op.discriminator is not None]
        values = [value for each in discriminators for value in dict.fromkeys(each.values)]
        if (
            len(operations) - len(discriminators) > 1  # one may take requests without the member
            or len({each.member for each in discriminators}) > 1
            or len(set(values)) < len(values)
        ):
            yield (
                f"{' and '.join(op.name for op in operations)} match the same requests: give them "
                "different SOAP actions, or discriminators with one member and different values"
            )


def find_incompatible_service(current: Dataset, service: Service | None) -> str | None:
    """Describe why `service` cannot replace a dataset's current interface, or return None.

    `service` must be valid, and have all current fields.
    """
    if current.service is None or service is None:
        return None if current.service is service else "whether it is a table or a service"
    if current.service.protocol != service.protocol:
        return "the protocol"
    pinned = dict(current.pinned)
    operations = {operation.name: operation for operation in service.operations}
    for old in current.service.operations:
        new = operations[old.name]
        # Requests that this operation gave up could match another one, and widen its grants.
        if (old.method, old.path) != (new.method, new.path):
            return f"the method or path of {old.name}; add a new operation instead"
        before, after = old.discriminator, new.discriminator
        if before is not None and (after is None or after.member != before.member):
            return f"the member of the discriminator of {old.name}"
        grants = pinned.get(old.name, 0)
        change = next(_iter_unsafe_changes(old, new), None) if grants else None
        if change is None and grants and current.offer.co_approvers:
            added = sorted(_list_allowed(new) - _list_allowed(old))
            change = f"allow {added[0]} without its co-approvers" if added else None
        if change is not None:
            return (
                f"{old.name} would {change}, but it is part of {grants} grant{'s' * (grants > 1)}; "
                "first end each, or amend it to leave out the operation"
            )
    return _find_unblocked_path(current.service, service) if pinned else None


def _find_unblocked_path(old: Service, new: Service) -> str | None:
    """Describe an unpublished path whose requests would fall to another operation, if any."""
    paths = (*new.unpublished_paths, *(operation.path for operation in new.operations))
    known = set(map(erase_variable_names, paths))
    for path in old.unpublished_paths:
        if erase_variable_names(path) not in known:
            return f"existing grants could reach {path}; keep it in unpublished_paths or publish it"
    return None


def _iter_unsafe_changes(old: Operation, new: Operation) -> Iterator[str]:
    """Describe each change that would redefine an operation's grants, or stop tagging persons."""
    if (old.effect, new.effect) == ("write", "read"):
        yield "become a read"
    if old.soap_action != new.soap_action:
        yield "have another SOAP action"
    before, after = old.discriminator, new.discriminator
    if before is not None and after is not None and not set(after.values) <= set(before.values):
        yield "accept other values of its discriminator"
    for message, kept, changed in (
        ("request", old.request_subjects, new.request_subjects),
        ("response", old.response_subjects, new.response_subjects),
    ):
        for locator in kept:
            if locator not in changed:
                yield f"no longer find persons at {locator.expression} of its {message}"
    for parameter in old.parameters:
        is_located = SubjectLocator("query", parameter.name) in old.request_subjects
        if is_located and parameter.delimiter and parameter not in new.parameters:
            yield f"no longer split the persons in {parameter.name}"


def _list_allowed(operation: Operation) -> set[str]:
    return {
        *(f"the parameter {each.name}" for each in operation.parameters),
        *(f"the header {name}" for name in operation.headers),
        *(f"the media type {name}" for name in operation.request_types),
        *(("slashes in its last parameter",) if operation.allows_slashes else ()),
        *(() if operation.closed else ("undeclared parameters",)),
    }
