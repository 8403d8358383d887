"""Proposes the subject locators for the bodies of a REST operation.

Where a response has no schema, the steward's names for identifiers are sought at any depth. A
request is never read like that: a caller could plant an identifier where the service ignores it,
and so pass a search off as a lookup.
"""

import re
from collections.abc import Iterable, Sequence
from typing import Any

from contracts.services import Operation, SubjectLocator
from node.drafting.json_schemas import append_member
from node.drafting.schema_search import PATHS_MAX, Findings, Names, SchemaSearch, append_descendant
from node.protocols.bodies import get_syntax

Content = list[tuple[str, Any]]
"""The media types of a message, each with its schema."""

_USUAL_DOCUMENTS = ("application/pdf", "image/*")
_UNDESCRIBED: Content = [("application/json", None), ("application/xml", None)]


def select_schemas(content: Content, syntax: str) -> list[Any]:
    """Return the schemas of the media types whose syntax is `json`, `xml` or `form`."""
    return [schema for media_type, schema in content if _get_syntax(media_type) == syntax]


class BodyLocators:
    """Locates persons in the messages of one document.

    Args:
        names: The steward's names for identifiers.
        undeclared: Those that the document lacks. They are sought in every response.
        warnings: The list to which warnings are added.
    """

    def __init__(
        self,
        search: SchemaSearch,
        names: Sequence[str],
        undeclared: Sequence[str],
        warnings: list[str],
    ) -> None:
        self._search = search
        self._names = _split_names(name for name in names if name not in undeclared)
        self._undeclared = _split_names(undeclared)
        self._warnings = warnings

    def locate_in_request(self, operation: Operation, content: Content) -> list[SubjectLocator]:
        """Return the operation's request locators, followed by those for its body."""
        label = f"{operation.method} {operation.path}"
        in_json, in_xml, in_form = (self._find(content, each) for each in ("json", "xml", "form"))
        always_names_person = any(each.location == "path" for each in operation.request_subjects)
        if in_json.identifiers and not in_json.is_exact and not always_names_person:
            self._warnings.append(
                f"{label}: the request is too complex to locate its persons, so it is a search"
            )
            return []
        paths = list(in_json.identifiers)
        for path, names in in_form.identifiers.items():
            member = append_member("$", names[-1])
            if path.removesuffix("[*]") == member:
                # A repeatable field is no array if it occurs once. This query reads both.
                paths = [each for each in paths if each != path] + [member]
            elif path not in paths:
                self._warnings.append(f"{label}: persons inside a form's field cannot be located")
        xml_names = in_xml.identifiers.values()
        return [*operation.request_subjects, *_build_locators(paths, xml_names)]

    def locate_in_response(self, content: Content) -> list[SubjectLocator]:
        """Return the locators for a successful response, whose content may be undeclared."""
        content = content or _UNDESCRIBED
        in_json, in_xml = self._find(content, "json"), self._find(content, "xml")
        sought = [append_descendant(path, n) for path in in_json.open_paths for n in self._names]
        if len(in_json.identifiers) + len(sought) > PATHS_MAX and sought:
            sought = [append_descendant("$", names) for names in self._names]
        if select_schemas(content, "json"):
            sought += [append_descendant("$", names) for names in self._undeclared]
        xml_names = list(in_xml.identifiers.values())
        if select_schemas(content, "xml"):
            xml_names += self._undeclared + (self._names if in_xml.open_paths else [])
        locators = _build_locators([*in_json.identifiers, *sought], xml_names)
        if any("fhir" in media_type for media_type, _ in content):
            # FHIR's XML has its values in attributes, which the schemas do not describe.
            return [each for each in locators if each.location == "json"] or locators
        return locators

    def list_document_types(self, operation: Operation, content: Content) -> tuple[str, ...]:
        """Return the response types that no locator reads, unless they could have other persons."""
        subjects = operation.response_subjects
        if not operation.request_subjects:
            return ()
        if not content:
            return _USUAL_DOCUMENTS if subjects else ()
        read = {each.location for each in subjects} or {"json", "xml"}
        types = {media_type for media_type, _ in content if _get_syntax(media_type) not in read}
        relatives = {each.expression for each in subjects if each.fields}
        for syntax in ("json", "xml"):
            found = self._find(content, syntax)
            repeats = any("[*]" in path or ".." in path for path in found.identifiers)
            if repeats or len(found.identifiers) > 1 or relatives & found.identifiers.keys():
                return ()
            if "$" in found.open_paths:  # It could be a list, which CSV would then export.
                types = {each for each in types if each.startswith(("application/pdf", "image/"))}
        return tuple(sorted(types))

    def _find(self, content: Content, syntax: str) -> Findings:
        return self._search.search(select_schemas(content, syntax))


def _get_syntax(media_type: str) -> str:
    return "json" if media_type in ("*/*", "application/*") else get_syntax(media_type)


def _split_names(names: Iterable[str]) -> list[Names]:
    """Read `a.b` both as one name, and as a member of `a`."""
    readings = (each for name in names for each in ((name,), tuple(name.split("."))))
    return list(dict.fromkeys(readings))


def _build_locators(paths: Iterable[str], xml_names: Iterable[Names]) -> list[SubjectLocator]:
    locators = [SubjectLocator("json", path) for path in dict.fromkeys(paths)]
    for *parents, name in sorted(set(xml_names)):
        if all(re.fullmatch(r"[^\W\d][\w.-]*", each) for each in (*parents, name)):
            start = "".join(f"//{parent}" for parent in parents)
            locators.append(SubjectLocator("xml", f"{start}//{name} | {start}//@{name}"))
    return locators
