"""Extends a published operation, from a newer file or from a steward's declaration.

Nothing that is published is lost, so declarations and corrections survive a newer file.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from contracts.services import Discriminator, Operation, Parameter

_VARIABLE = re.compile(r"\{([^{}]+)\}")


@dataclass(frozen=True, slots=True)
class Declaration:
    """What a steward adds to the attributes of an `Operation`."""

    parameters: Sequence[str] = ()
    headers: Sequence[str] = ()
    request_types: Sequence[str] = ()
    allows_slashes: bool = False


def declare(published: Operation, declaration: Declaration) -> Operation:
    """Add a declaration to an operation."""
    media_types = (each.partition(";")[0].strip() for each in declaration.request_types)
    if declaration.allows_slashes:
        published = replace(published, allows_slashes=True)
    declared = replace(
        published,
        parameters=tuple(Parameter(name) for name in declaration.parameters),
        headers=tuple(map(str.lower, declaration.headers)),
        request_types=tuple(map(str.lower, media_types)),
    )
    return _extend(published, declared)


def merge_operation(published: Operation, proposed: Operation) -> Operation:
    """Add what a newer file proposes, including the locators of `--identifier`."""
    proposed = _rename_variables(proposed, published.path)
    return replace(
        _extend(published, proposed),
        request_subjects=_unite(published.request_subjects, proposed.request_subjects),
        response_subjects=_unite(published.response_subjects, proposed.response_subjects),
        discriminator=_add_values(published.discriminator, proposed.discriminator),
        soap_action=proposed.soap_action,
    )


def _add_values(old: Discriminator | None, new: Discriminator | None) -> Discriminator | None:
    if old is None or new is None or old.member != new.member:
        return old
    return replace(old, values=_unite(old.values, new.values))


def _extend(published: Operation, other: Operation) -> Operation:
    """Add the parameters, headers and media types of `other`."""
    parameters = {each.name: each for each in published.parameters}
    for new in other.parameters:
        old = parameters.get(new.name, new)
        parameters[new.name] = Parameter(new.name, new.delimiter or old.delimiter)
    return replace(
        published,
        parameters=tuple(parameters.values()),
        headers=_unite(published.headers, other.headers),
        request_types=_unite(published.request_types, other.request_types),
    )


def _rename_variables(operation: Operation, path: str) -> Operation:
    """Give an operation a path that differs only in the names of its variables."""
    names = dict(zip(_VARIABLE.findall(operation.path), _VARIABLE.findall(path), strict=True))
    locators = tuple(
        replace(each, expression=names[each.expression]) if each.location == "path" else each
        for each in operation.request_subjects
    )
    return replace(operation, path=path, request_subjects=locators)


def _unite[Item](first: Iterable[Item], second: Iterable[Item]) -> tuple[Item, ...]:
    return tuple(dict.fromkeys((*first, *second)))
