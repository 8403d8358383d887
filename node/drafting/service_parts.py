"""Divides an interface that exceeds the limits of one service into several services, its parts.

The steward reviews the interface as a whole. All parts have the same description file and URL.

1. A published operation stays in its part.
2. Operations with the same path share a part, if it has the capacity.
3. Any other operation goes to the first part that has the capacity.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from contracts.catalogue import FIELDS_MAX, Description
from ledger.codec import encode
from ledger.records import DOCUMENT_BYTES_MAX
from node.drafting.interfaces import OperationDraft, to_title
from node.drafting.reachability import block_unpublished_paths

NAMES_BYTES_MAX = 5_000
"""Budget for all field names, so that a grant of everything fits a record header of 8 kB."""

OPERATIONS_BYTES_MAX = DOCUMENT_BYTES_MAX * 5 // 8
"""Budget for the operations. The rest is for texts, unpublished paths and later corrections."""

_FIELD_BYTES = 24
"""Upper bound for an encoded field, without its name and its summary."""


@dataclass(frozen=True, slots=True)
class Size:
    """What some operations use of each limit of a service."""

    fields: int = 0
    names_bytes: int = 0
    document_bytes: int = 0

    def add(self, drafts: Iterable[OperationDraft]) -> "Size":
        """Return the size with further operations."""
        fields, names_bytes, document_bytes = self.fields, self.names_bytes, self.document_bytes
        for draft in drafts:
            operation = draft.operation
            document_bytes += len(encode(operation)) + len(to_title(draft.summary).encode())
            for name in (operation.name,):
                fields += 1
                names_bytes += len(name) + 3
                document_bytes += len(name) + _FIELD_BYTES
        return Size(fields, names_bytes, document_bytes)

    @property
    def fits(self) -> bool:
        """Whether one service can have the operations, and one grant can name all their fields."""
        return (
            self.fields <= FIELDS_MAX
            and self.names_bytes <= NAMES_BYTES_MAX
            and self.document_bytes <= OPERATIONS_BYTES_MAX
        )


def get_part_name(name: str, index: int) -> str:
    """Return the dataset name of a part. The first part, at index 0, has the plain name."""
    return f"{name[:55].rstrip('-')}-part-{index + 1}" if index else name


def assign_parts(
    drafts: Sequence[OperationDraft], published: Sequence[Collection[str]]
) -> list[list[OperationDraft]]:
    """Return the operations of each part, given the names of those in each published part."""
    parts = [[each for each in drafts if each.operation.name in names] for names in published]
    sizes = [Size().add(part) for part in parts]
    homes = {each.operation.path: index for index, part in enumerate(parts) for each in part}
    groups: dict[str, list[OperationDraft]] = {}
    for draft in drafts:
        if not any(draft.operation.name in names for names in published):
            groups.setdefault(draft.operation.path, []).append(draft)
    for path, group in groups.items():
        candidates = [index for index, size in enumerate(sizes) if size.add(group).fits]
        if not candidates:
            candidates.append(len(parts))
            parts.append([])
            sizes.append(Size())
        index = homes[path] if homes.get(path) in candidates else candidates[0]
        parts[index] += group
        sizes[index] = sizes[index].add(group)
    return parts


def join_parts(parts: Sequence[Description]) -> Description | None:
    """Return the whole interface, with the texts of its first part. None if there is no part."""
    if not parts or parts[0].service is None:
        return next(iter(parts), None)
    services = [part.service for part in parts if part.service]
    operations = tuple(each for service in services for each in service.operations)
    paths = tuple(path for service in services for path in service.unpublished_paths)
    return replace(
        parts[0],
        fields=tuple(field for part in parts for field in part.fields),
        service=replace(services[0], operations=operations, unpublished_paths=paths),
    )


def split_description(whole: Description, parts: Sequence[Collection[str]]) -> list[Description]:
    """Return the description of each part in which the review has left an operation."""
    assert whole.service is not None
    descriptions = []
    paths = [each.path for each in whole.service.operations]
    for names in parts:
        operations = [each for each in whole.service.operations if each.name in names]
        if not operations:
            continue
        service = replace(whole.service, operations=tuple(operations))
        service = block_unpublished_paths(service, paths, whole.service)
        fields = tuple(each for each in whole.fields if each.name in names)
        descriptions.append(replace(whole, fields=fields, service=service))
    return descriptions
