"""`node.http.schemas.sharing`: whatever is taken has its limits."""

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

from node.http.problems import ERRORS_MAX, Problem, handle_validation_error
from node.http.routes.grants import check_term
from node.http.schemas.sharing import PATTERN_DESCRIPTIONS, CalendarBody, ExchangeRequestBody

LIMITS = {
    "string": {"maxLength", "pattern", "enum", "const", "format"},
    "integer": {"maximum", "exclusiveMaximum"},
    "array": {"maxItems"},
}


def parts(value: Any) -> Iterator[dict[str, Any]]:
    """Every object within a JSON value."""
    if isinstance(value, dict):
        yield value
        value = list(value.values())
    if isinstance(value, list):
        for each in value:
            yield from parts(each)


def test_every_text_number_and_list_that_is_taken_has_a_limit() -> None:
    described = APP.openapi()
    schemas = described["components"]["schemas"]
    waiting = [
        schema
        for operations in described["paths"].values()
        for operation in operations.values()
        for schema in parts([operation.get("parameters"), operation.get("requestBody")])
    ]
    seen: set[str] = set()
    for schema in waiting:
        name = schema.get("$ref", "").rpartition("/")[2]
        if name and name not in seen:
            seen.add(name)
            waiting += parts(schemas[name])
        limits = LIMITS.get(str(schema.get("type")))
        assert limits is None or limits & set(schema), schema
        assert schema.get("pattern") in (None, *PATTERN_DESCRIPTIONS), schema
    assert len(seen) > 20


def test_an_object_of_many_unknown_fields_has_one_fault_that_names_the_first() -> None:
    with pytest.raises(ValidationError) as refused:
        ExchangeRequestBody.model_validate({f"f{number}": 0 for number in range(90_000)})
    assert refused.value.error_count() == 1
    assert "unknown fields: f0, f1, f2, f3, f4 and 89995 more" in str(refused.value)


def test_an_answer_names_the_first_faults_shortly_and_counts_the_others() -> None:
    calendar = {"title": "x", "utc_offset": "+00:00", "weekend": [], "holidays": ["x"] * 2_000}
    with pytest.raises(ValidationError) as refused:
        CalendarBody.model_validate(calendar | {"y" * 1_000_000: 0})
    error = RequestValidationError(refused.value.errors()[::-1])
    answer = asyncio.run(handle_validation_error(cast("Request", None), error))
    problem = json.loads(answer.body)
    assert len(problem["errors"]) == ERRORS_MAX and len(answer.body) < 10_000
    assert problem["detail"].endswith(f"; and {2_001 - ERRORS_MAX} more")


def test_a_misspelt_text_is_answered_in_words_and_not_by_a_pattern() -> None:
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
def test_an_unknown_term_is_answered_with_the_nearest_ones(given: str, hint: str) -> None:
    known = ("dpv:Consent", "dpv:ServiceProvision")
    check_term("unknown-purpose", known[0], known)
    with pytest.raises(Problem, match=re.escape(hint)):
        check_term("unknown-purpose", given, known)
