"""`sharing`: input limits and validation messages."""

import asyncio
import json
import re
from collections.abc import Iterator
from typing import Any, cast

import pytest
from fastapi import Request
from fastapi.exceptions import RequestValidationError
from pydantic import ValidationError
from support.openapi import APP

from node.web.handlers.grants import check_term
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.exchanges import ExchangeRequestBody
from node.web.handlers.schemas.sharing import PATTERN_DESCRIPTIONS, CalendarBody
from node.web.http.exception_handlers import ERRORS_MAX, handle_validation_error

LIMITS = {
    "string": {"maxLength", "pattern", "enum", "const", "format"},
    "integer": {"maximum", "exclusiveMaximum"},
    "array": {"maxItems"},
}


def iter_objects(value: Any) -> Iterator[dict[str, Any]]:
    """Yield every object nested in a JSON value."""
    if isinstance(value, dict):
        yield value
        value = list(value.values())
    if isinstance(value, list):
        for each in value:
            yield from iter_objects(each)


def test_every_input_string_number_and_list_is_bounded() -> None:
    described = APP.openapi()
    schemas = described["components"]["schemas"]
    waiting = [
        schema
        for operations in described["paths"].values()
        for operation in operations.values()
        for schema in iter_objects([operation.get("parameters"), operation.get("requestBody")])
    ]
    seen: set[str] = set()
    for schema in waiting:
        name = schema.get("$ref", "").rpartition("/")[2]
        if name and name not in seen:
            seen.add(name)
            waiting += iter_objects(schemas[name])
        limits = LIMITS.get(str(schema.get("type")))
        assert limits is None or limits & set(schema), schema
        assert schema.get("pattern") in (None, *PATTERN_DESCRIPTIONS), schema
    assert len(seen) > 20


def test_many_unknown_fields_produce_one_error() -> None:
    with pytest.raises(ValidationError) as refused:
        ExchangeRequestBody.model_validate({f"f{number}": 0 for number in range(90_000)})
    assert refused.value.error_count() == 1
    assert "unknown fields: f0, f1, f2, f3, f4 and 89995 more" in str(refused.value)


def test_response_lists_first_errors_and_counts_rest() -> None:
    calendar = {"title": "x", "utc_offset": "+00:00", "weekend": [], "holidays": ["x"] * 2_000}
    with pytest.raises(ValidationError) as refused:
        CalendarBody.model_validate(calendar | {"y" * 1_000_000: 0})
    error = RequestValidationError(refused.value.errors()[::-1])
    answer = asyncio.run(handle_validation_error(cast("Request", None), error))
    problem = json.loads(answer.body)
    assert len(problem["errors"]) == ERRORS_MAX and len(answer.body) < 10_000
    assert problem["detail"].endswith(f"; and {2_001 - ERRORS_MAX} more")


def test_pattern_mismatch_is_explained_without_regex() -> None:
    with pytest.raises(ValidationError) as refused:
        ExchangeRequestBody.model_validate(
            {"grant_id": "5b88", "purpose": "service", "case": "A-17"}
        )
    error = RequestValidationError(refused.value.errors())
    answer = asyncio.run(handle_validation_error(cast("Request", None), error))
    detail = json.loads(bytes(answer.body))["detail"]
    assert "at least its first 8" in detail and "dpv:ServiceProvision" in detail
    assert "^" not in detail


@pytest.mark.parametrize(
    ("given", "hint"),
    [
        ("dpv:ServiceProvison", "did you mean dpv:ServiceProvision"),
        ("consent", "did you mean dpv:Consent?"),
        ("zzz", "the vocabulary has dpv:Consent, dpv:ServiceProvision"),
    ],
)
def test_unknown_term_error_suggests_closest_terms(given: str, hint: str) -> None:
    known = ("dpv:Consent", "dpv:ServiceProvision")
    check_term("unknown-purpose", known[0], known)
    with pytest.raises(Problem, match=re.escape(hint)):
        check_term("unknown-purpose", given, known)
