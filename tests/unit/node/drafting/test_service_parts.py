"""`node.drafting.service_parts`."""

from collections.abc import Sequence
from typing import Any

import pytest
from support.descriptions import PATHS, openapi

from contracts.catalogue import Description, parse_description
from contracts.service_rules import find_invalid_service
from ledger.codec import encode
from ledger.records import HEADER_BYTES_MAX
from node.drafting.service_parts import join_parts, split_description
from node.drafting.services import propose_service

MANY: dict[str, Any] = {f"/{number}": {"get": {}, "put": {}} for number in range(150)}


def divide(paths: dict[str, Any], published: Sequence[Description] = ()) -> list[Description]:
    names = [{field.name for field in part.fields} for part in published]
    proposal = propose_service(openapi(paths), previous=join_parts(published), parts=names)
    return split_description(proposal.description, proposal.parts)


def get_paths(part: Description) -> set[str]:
    assert part.service is not None
    return {operation.path for operation in part.service.operations}


@pytest.mark.parametrize(
    ("count", "operation"),
    [
        (300, {}),
        (200, {"operationId": "a" * 50}),
        (40, {"parameters": [{"in": "query", "name": f"{n:0190}"} for n in range(40)]}),
    ],
    ids=["operations", "names", "document"],
)
def test_each_part_is_valid_and_fits_into_one_grant(count: int, operation: dict[str, Any]) -> None:
    paths = PATHS | {f"/{number}": {"get": operation} for number in range(count)}
    parts = divide(paths)
    assert sorted(path for part in parts for path in get_paths(part)) == sorted(paths)
    for part in parts:
        assert find_invalid_service(parse_description(encode(part)), "nodes") is None
        assert part.subject_field == "ssn"
        assert len(encode([field.name for field in part.fields])) < HEADER_BYTES_MAX - 2_000


def test_part_lists_the_paths_of_the_others_as_unpublished() -> None:
    first, second = divide(PATHS | MANY | {"/persons/export": {"get": {}}})
    assert "/persons/{ssn}" in get_paths(first) and "/persons/export" in get_paths(second)
    assert first.service and "/persons/export" in first.service.unpublished_paths


def test_newer_file_leaves_operations_in_their_parts() -> None:
    first, second = divide(MANY)
    newer = divide({"/new": {"get": {}}} | dict(reversed(MANY.items())), [first, second])
    assert list(map(get_paths, newer)) == [get_paths(first), get_paths(second) | {"/new"}]
