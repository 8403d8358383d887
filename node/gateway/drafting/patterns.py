"""Selects operations with shell-style patterns, such as `find*` or `POST /persons/*`."""

from collections.abc import Collection, Iterable, Mapping
from fnmatch import fnmatchcase
from itertools import islice

from contracts.services import Operation
from node.gateway.drafting.interfaces import InvalidDescription

Labels = Mapping[str, tuple[str, ...]]
"""The strings that a pattern may match, by the name of their operation."""


def list_labels(operation: Operation, original_name: str = "") -> tuple[str, ...]:
    """Return an operation's name, `METHOD /path` or its SOAP element, and its name in the file."""
    if operation.path.startswith("/"):
        request = f"{operation.method} {operation.path}"
    else:
        request = operation.path.rpartition("}")[2]
    if operation.discriminator is not None:
        original_name = original_name.removesuffix(" by id").removesuffix(" other")
    return operation.name, request, original_name or operation.name


def match_operations(labels: Labels, patterns: Iterable[str]) -> set[str]:
    """Return the names of the operations that match any pattern. Case matters.

    Raises:
        InvalidDescription: A pattern matches no operation.
    """
    selected: set[str] = set()
    for pattern in patterns:
        matches = {
            name
            for name, texts in labels.items()
            if pattern in texts or any(fnmatchcase(text, pattern) for text in texts)
        }
        if not matches:
            raise InvalidDescription(
                f"no operation matches {pattern!r}",
                "Give a name or 'METHOD /path', with * for any text. "
                f"The operations are {abbreviate(labels, 20)}.",
            )
        selected |= matches
    return selected


def abbreviate(names: Collection[str], count_max: int = 5) -> str:
    """Join the first names with commas, and count the others."""
    shown = ", ".join(islice(names, count_max))
    return shown if len(names) <= count_max else f"{shown} and {len(names) - count_max} more"
