"""Extends a published operation, from a newer file or from a steward's declaration.

1. Nothing that is published is lost, so declarations and corrections survive a newer file.
2. An added parameter or header that is named like an identifier gets a subject locator. Otherwise
   a lookup could name a person in it who is never tagged.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from contracts.catalogue import Description
from contracts.services import Operation, Parameter, SubjectLocator
from node.drafting.identifiers import IdentifierMatcher, is_general
from node.drafting.interfaces import split_words

_VARIABLE = re.compile(r"\{([^{}]+)\}")


@dataclass(frozen=True, slots=True)
class Declaration:
    """Names that a steward adds to the attributes of an `Operation`."""

    parameters: Sequence[str] = ()
    headers: Sequence[str] = ()
    request_types: Sequence[str] = ()
    response_headers: Sequence[str] = ()


def declare(published: Operation, declaration: Declaration, description: Description) -> Operation:
    """Add a declaration to one of the operations of `description`. Its parameters may repeat."""
    media_types = (each.partition(";")[0].strip() for each in declaration.request_types)
    declared = replace(
        published,
        parameters=tuple(Parameter(name, repeatable=True) for name in declaration.parameters),
        headers=tuple(map(str.lower, declaration.headers)),
        request_types=tuple(map(str.lower, media_types)),
        response_headers=tuple(map(str.lower, declaration.response_headers)),
    )
    return _extend(published, declared, description)


def merge_operation(
    published: Operation, proposed: Operation, description: Description, identifiers: Sequence[str]
) -> tuple[Operation, list[str]]:
    """Merge what a newer file proposes into one of the operations of `description`.

    Args:
        identifiers: Proposed locators with these names are added, as the steward asked.

    Returns:
        The operation, and warnings about suggestions that the steward may have declined before.
    """
    proposed = _rename_variables(proposed, published.path)
    extended = _extend(published, proposed, description)
    warnings = []

    def merge_locators(
        kept: tuple[SubjectLocator, ...], found: Sequence[SubjectLocator]
    ) -> tuple[SubjectLocator, ...]:
        known = {(each.location, each.expression) for each in kept}
        new = [each for each in found if (each.location, each.expression) not in known]
        added = [each for each in new if any(_mentions(each, name) for name in identifiers)]
        if others := [each.expression for each in new if each not in added]:
            warnings.append(f"{published.name} may also have persons at {', '.join(others)}")
        return (*kept, *added)

    merged = replace(
        extended,
        request_subjects=merge_locators(extended.request_subjects, proposed.request_subjects),
        response_subjects=merge_locators(extended.response_subjects, proposed.response_subjects),
        response_fields=proposed.response_fields,
        discriminator=proposed.discriminator,
        soap_action=proposed.soap_action,
    )
    for label, kept, found in (
        ("paging members", published.paging_members, proposed.paging_members),
        ("document types", published.document_types, proposed.document_types),
    ):
        if new := [each for each in found if each not in kept]:
            warnings.append(f"{published.name} may also have the {label} {', '.join(new)}")
    return merged, warnings


def _extend(published: Operation, other: Operation, description: Description) -> Operation:
    """Add the parameters, headers and media types of `other`, and locate the persons in them."""
    parameters = {each.name: each for each in published.parameters}
    for new in other.parameters:
        old = parameters.get(new.name, new)
        repeatable, delimiter = old.repeatable or new.repeatable, new.delimiter or old.delimiter
        parameters[new.name] = Parameter(new.name, repeatable, delimiter)
    added = _locate_added(published, other, description) if description.subject_field else []
    return replace(
        published,
        parameters=tuple(parameters.values()),
        headers=_unite(published.headers, other.headers),
        request_types=_unite(published.request_types, other.request_types),
        response_headers=_unite(published.response_headers, other.response_headers),
        request_subjects=tuple(dict.fromkeys((*published.request_subjects, *added))),
    )


def _locate_added(
    published: Operation, other: Operation, description: Description
) -> list[SubjectLocator]:
    matcher = IdentifierMatcher(list_identifier_names(description, published.name))
    existing = _list_inputs(published)
    locators = [
        each
        for each in _list_inputs(other)
        if each not in existing
        and (each in other.request_subjects or matcher.matches(each.expression))
    ]
    if not set(other.request_types) <= set(published.request_types):
        unread = {"json", "xml"} - {each.location for each in published.request_subjects}
        locators += [each for each in other.request_subjects if each.location in unread]
    return locators


def _list_inputs(operation: Operation) -> list[SubjectLocator]:
    return [
        *(SubjectLocator("query", each.name) for each in operation.parameters),
        *(SubjectLocator("header", name) for name in operation.headers),
    ]


def list_identifier_names(description: Description, operation: str = "") -> list[str]:
    """Return the subject field, and the last name in each of the service's locators.

    A general name, such as `id`, counts only if it is in a locator of `operation`.
    """
    if description.service is None or description.subject_field is None:
        return []
    names = {description.subject_field}
    for each in description.service.operations:
        for locator in (*each.request_subjects, *each.response_subjects):
            found = re.findall(r"[^\W\d][\w-]*", locator.expression)
            if found and (each.name == operation or not is_general(found[-1])):
                names.add(found[-1])
    return sorted(names)


def _rename_variables(operation: Operation, path: str) -> Operation:
    """Give an operation a path that differs only in the names of its variables."""
    names = dict(zip(_VARIABLE.findall(operation.path), _VARIABLE.findall(path), strict=True))
    locators = tuple(
        replace(each, expression=names[each.expression]) if each.location == "path" else each
        for each in operation.request_subjects
    )
    return replace(operation, path=path, request_subjects=locators)


def _mentions(locator: SubjectLocator, name: str) -> bool:
    """Return whether consecutive words of a locator spell a name, in any case convention."""
    letters = " ?".join("".join(split_words(name)))
    return re.search(rf"\b{letters}s?\b", " ".join(split_words(locator.expression))) is not None


def _unite(first: Iterable[str], second: Iterable[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys((*first, *second)))
