"""What a grant allows in a request, and whether each refusal says how to allow it."""

from typing import Any

import pytest
from msgspec.structs import replace

from contracts.catalogue import Dataset
from contracts.services import Operation, Parameter, ResponseField, SubjectLocator
from node.protocols.calls import parse_request
from node.protocols.messages import CallRefused, HttpRequest
from unit.node.protocols.datasets import build_dataset, restrict

NAMES = (
    "id",
    "sort",
    "$filter",
    "fields",
    "page_size",
    "min_income",
    "income__gt",
    "income.total",
    "name",
)
FIND = Operation(
    "find",
    "read",
    "GET",
    "/persons",
    parameters=tuple(map(Parameter, NAMES)),
    request_subjects=(SubjectLocator("query", "id"),),
    response_fields=tuple(
        ResponseField(f"find.{name}", f"$[*].{name}") for name in ("id", "income", "name", "size")
    ),
)
COUNT = replace(FIND, name="count", method="HEAD", response_fields=())
DATASET = build_dataset(FIND, COUNT)
WHOLE = ("count", "find", *(field.name for field in FIND.response_fields))
PARTIAL = ("count", "find", "find.name")


def check(
    query: str,
    fields: tuple[str, ...] = WHOLE,
    dataset: Dataset = DATASET,
    method: str = "GET",
    **terms: Any,
) -> CallRefused | None:
    parsed = parse_request(dataset, HttpRequest(method, "/persons", query, (), b""))
    terms.setdefault("modes", ("lookup", "search"))
    try:
        restrict(dataset, parsed.operation, fields, **terms).check_request(parsed)
    except CallRefused as refusal:
        return refusal
    return None


def test_undeclared_parameter_passes_under_a_whole_grant() -> None:
    assert check("id=1&$top=2") is None


@pytest.mark.parametrize(
    "options",
    [
        {"fields": PARTIAL},
        {"by_consent": True},
        {"subjects_max": 10},
        {"modes": ("lookup",)},
        {"dataset": build_dataset(replace(FIND, closed=True))},
        {"dataset": replace(DATASET, offer=replace(DATASET.offer, co_approvers=("privacy",)))},
    ],
)
def test_refusal_of_an_undeclared_parameter_has_the_command(options: dict[str, Any]) -> None:
    assert check("id=1", **options) is None
    assert str(check("id=1&$top=2", **options)).endswith(
        "A steward of registry can allow it with: "
        "concordat dataset declare persons --operation find --parameter '$top'"
    )


def test_undeclared_parameter_does_not_disguise_a_lookup_as_a_search() -> None:
    assert "does not allow lookup" in str(check("id=1&x=1", modes=("search",)))


@pytest.mark.parametrize("method", ["GET", "HEAD"])
@pytest.mark.parametrize(
    "query",
    [
        "sort=name,-income",
        "$filter=%49ncome+gt+5",
        "min_income=5",
        "income__gt=5",
        "income.total=5",
        "fields=a:income",
    ],
)
def test_query_cannot_use_a_withheld_field(query: str, method: str) -> None:
    assert check(query, method=method) is None
    assert str(check(query, PARTIAL, method=method)).endswith("--field find.income")


def test_query_can_name_persons_page_and_select_members_despite_withheld_fields() -> None:
    assert check("id=1&name=Income&sort=name&page_size=2&fields=name,income", PARTIAL) is None


def test_operation_without_response_fields_protects_what_another_withholds() -> None:
    assert not restrict(DATASET, COUNT, PARTIAL).is_unrestricted
    assert restrict(DATASET, COUNT, WHOLE).is_unrestricted
    assert restrict(DATASET, COUNT, ("count",)).is_unrestricted


def test_only_a_released_error_body_can_add_persons_to_a_receipt() -> None:
    whole = restrict(DATASET, FIND, WHOLE)
    assert [whole.may_tag_others(status) for status in (200, 304, 404)] == [False, False, True]
    assert not restrict(DATASET, FIND, WHOLE, by_consent=True).may_tag_others(404)
    assert not restrict(DATASET, FIND, PARTIAL).may_tag_others(404)


@pytest.mark.parametrize(
    ("operation", "fields", "dropped"),
    [(FIND, WHOLE, set()), (FIND, PARTIAL, {"if-match", "range"}), (COUNT, PARTIAL, {"prefer"})],
)
def test_headers_that_could_reveal_a_withheld_field_are_dropped(
    operation: Operation, fields: tuple[str, ...], dropped: set[str]
) -> None:
    headers = (("if-match", "1"), ("prefer", "return=representation"), ("range", "bytes=0-9"))
    call = parse_request(DATASET, HttpRequest(operation.method, "/persons", "", headers, b"")).call
    assert restrict(DATASET, operation, fields).list_dropped_headers(call) == dropped


@pytest.mark.parametrize("media_type", ["application/json-patch+json", "application/json"])
@pytest.mark.parametrize(
    "step",
    [
        '{"op": "copy", "from": "/income", "path": "/name"}',
        '{"Op" : "Move", "from": "", "path": "/name"}',
        '{"op": "t\\u0065st", "path": "/income", "value": 1}',
        '{"op": "copy", "op": "add", "from": "/income", "path": "/name"}',
    ],
)
def test_json_patch_cannot_read_a_withheld_field(media_type: str, step: str) -> None:
    operation = replace(
        FIND, effect="write", method="PATCH", request_types=(media_type,), request_subjects=()
    )
    dataset = build_dataset(operation)

    def patch(step: str, fields: tuple[str, ...]) -> None:
        headers, body = (("content-type", media_type),), f"[{step}]".encode()
        parsed = parse_request(dataset, HttpRequest("PATCH", "/persons", "", headers, body))
        restrict(dataset, operation, fields, modes=("lookup", "search")).check_request(parsed)

    patch(step, WHOLE)
    patch('{"op": "replace", "path": "/name", "value": "copy"}', PARTIAL)
    with pytest.raises(CallRefused, match="field-not-granted"):
        patch(step, PARTIAL)
