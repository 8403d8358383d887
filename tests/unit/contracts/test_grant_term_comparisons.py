"""The functions that compare two grants take every term into account, or skip it on purpose."""

import pytest
from support.factories import START_MS
from support.grant_variants import AMENDABLE_PATHS, build_full_request, build_variants

from contracts.application_grants import DISTINGUISHING_TERMS
from contracts.grants import GrantRequest, is_narrowing

NEITHER_WIDER_NOR_NARROWER = ("description", "legal_reference", "valid_from_ms")
"""An amendment cannot start in the future, and an earlier start releases nothing."""

NOT_DISTINGUISHING = (
    *("provider", "dataset", "applications"),  # these select the index
    *("fields", "modes", "valid_from_ms", "valid_until_ms", "limits"),
    *("onward", "deferred_until_ms"),
)
"""The terms in which a grant may differ from one that it stands in for."""


@pytest.mark.parametrize("path", AMENDABLE_PATHS)
def test_changed_term_is_wider_in_one_direction(path: str) -> None:
    request = build_full_request(START_MS)
    variant = build_variants(request)[path]
    is_ignored = is_narrowing(request, variant) and is_narrowing(variant, request)
    assert is_ignored == (path in NEITHER_WIDER_NOR_NARROWER), "compare it in `is_narrowing`"


def test_every_term_is_distinguishing_or_not() -> None:
    classified = sorted([*DISTINGUISHING_TERMS, *NOT_DISTINGUISHING])
    assert classified == sorted(GrantRequest.__struct_fields__), (
        "may a node choose between grants that differ in the new term?"
    )
