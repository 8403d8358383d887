"""A pending version is a renewal or narrower only if that is provable for every term."""

from typing import Any

import pytest
from msgspec.structs import replace
from support.factories import START_MS
from support.grant_variants import (
    DESCRIPTION,
    FIELD_PATHS,
    OFFER,
    build_full_request,
    build_variants,
    replace_path,
)

from common.terms.grant_changes import classify_change
from contracts.catalogue import get_dataset
from contracts.grants import GrantRequest
from contracts.limits import Limits
from contracts.row_filters import RowCondition
from ledger.codec import encode
from unit.contracts.builders import amendment
from unit.contracts.harness import PROVIDER, Scenario

TERMS = build_full_request(START_MS)

EXPECTED = {
    "valid_from_ms": ("renewal", "wider"),
    "valid_until_ms": ("renewal", "renewal"),
    "limits.exchanges_max": ("wider", "narrower"),
    "limits.rows_max": ("wider", "narrower"),
    "limits.size_bytes_max": ("wider", "narrower"),
    "limits.rate.exchanges": ("wider", "narrower"),
    "limits.hours.from_minute": ("narrower", "wider"),
    "limits.hours.until_minute": ("wider", "narrower"),
    "limits.subjects_max": ("wider", "narrower"),
    "onward": ("narrower", "wider"),
    "modes": ("narrower", "wider"),
    "row_filter.operator": ("narrower", "wider"),
    "row_filter.values": ("narrower", "wider"),
    "applications": ("wider", "narrower"),
} | dict.fromkeys(
    (
        *("provider", "dataset", "fields", "purpose", "description", "legal_basis"),
        *("legal_reference", "limits.rate.window_ms", "limits.hours.utc_offset", "disclosure"),
        *("deferred_until_ms", "row_filter.field"),
    ),
    ("wider", "wider"),
)
"""For each field, the change to its variant, and the change back."""


@pytest.fixture(scope="module")
def classify() -> Any:
    scenario = Scenario()
    offer = replace(OFFER, name="people")
    scenario.accept(scenario.sign(PROVIDER, "dataset.publish", offer, document=encode(DESCRIPTION)))
    scenario.accept(amendment(scenario))
    dataset, grant = get_dataset(scenario.state, PROVIDER, "people"), scenario.grant()

    def run(current: GrantRequest, new: GrantRequest, allowed: GrantRequest | None = None) -> Any:
        assert dataset is not None and grant.pending is not None
        pending = replace(grant.pending, request=new, allowed=allowed)
        return classify_change(replace(grant, request=current, pending=pending), dataset)

    return run


@pytest.mark.parametrize("path", FIELD_PATHS)
def test_each_field_is_classified_in_both_directions(classify: Any, path: str) -> None:
    variant = build_variants(TERMS)[path]
    assert (classify(TERMS, variant), classify(variant, TERMS)) == EXPECTED[path]


@pytest.mark.parametrize("path", [path for path in FIELD_PATHS if "wider" in EXPECTED[path]])
def test_later_end_and_fewer_fields_hide_no_wider_term(classify: Any, path: str) -> None:
    versions = [TERMS, build_variants(TERMS)[path]]
    current, new = versions if EXPECTED[path][0] == "wider" else reversed(versions)
    new = replace(new, valid_until_ms=new.valid_until_ms + 1, fields=new.fields[:1])
    assert classify(current, new) == "wider"


@pytest.mark.parametrize(
    ("path", "value", "expected"),
    [
        ("fields", ("age",), "narrower"),
        ("applications", (), "narrower"),
        ("limits", Limits(), "wider"),
        ("limits.exchanges_max", 0, "wider"),
        ("row_filter", (), "wider"),
        ("row_filter", (RowCondition("age", "<", ("18",)),), "wider"),
        ("row_filter", (RowCondition("age", "<", ("65",)),), "wider"),
        ("row_filter", (*TERMS.row_filter, RowCondition("age", "<", ("65",))), "narrower"),
        # The consumer would learn who has one child, which the grant does not tell it.
        ("row_filter", (*TERMS.row_filter, RowCondition("children", "=", ("1",))), "wider"),
    ],
)
def test_renewal_with_another_change(classify: Any, path: str, value: Any, expected: str) -> None:
    renewal = replace(TERMS, valid_until_ms=TERMS.valid_until_ms + 1)
    assert classify(TERMS, replace_path(renewal, path, value)) == expected


def test_partial_approvals_count(classify: Any) -> None:
    part = replace(TERMS, fields=("age",))
    assert classify(part, TERMS) == classify(part, TERMS, allowed=part) == "wider"
    assert classify(TERMS, TERMS, allowed=part) == "narrower"
    shorter = replace(TERMS, valid_until_ms=TERMS.valid_until_ms - 1)
    assert classify(TERMS, TERMS, allowed=shorter) == "renewal"


def test_first_version_is_new_until_it_is_decided() -> None:
    scenario = Scenario()
    terms = scenario.grant().request
    dataset = get_dataset(scenario.state, terms.provider, terms.dataset)
    assert dataset is not None
    assert classify_change(scenario.grant(scenario.add_request()), dataset) == "new"
    assert classify_change(scenario.grant(), dataset) is None
