"""A limit on persons must not count those whom the grant hides, or refusals would identify them."""

from typing import Any

import pytest
from msgspec.structs import replace
from support.provider_pipeline import MARRIAGES

from contracts.limits import Limits
from contracts.row_filters import RowCondition
from ledger.codec import encode
from unit.contracts.harness import CONSUMER, PROVIDER, Scenario, offer

HILL = (RowCondition("district", "=", ("Hill",)),)


@pytest.mark.parametrize(
    ("terms", "codes"),
    [
        ({"fields": ("person", "spouse"), "row_filter": HILL}, ["invalid-limits"]),
        ({"fields": ("person", "spouse_income")}, ["invalid-limits"]),
        ({"fields": ("spouse",)}, []),
        ({"fields": ("income", "person"), "row_filter": HILL}, []),
    ],
)
def test_limit_in_a_request_or_an_approval(terms: dict[str, Any], codes: list[str]) -> None:
    scenario, limits = Scenario(), Limits(subjects_max=2)
    scenario.accept(
        scenario.sign(PROVIDER, "dataset.publish", offer("marriages"), document=encode(MARRIAGES))
    )
    grant_id = scenario.add_request(
        dataset="marriages", modes=("lookup",), limits=Limits(), **terms
    )
    request = replace(scenario.grant(grant_id).request, limits=limits)
    assert scenario.codes(scenario.sign(CONSUMER, "grant.request", request)) == codes
    assert scenario.codes(scenario.approve_part(PROVIDER, grant_id, limits=limits)) == codes
