"""An API is published as one service, or refused with advice."""

import pytest
from support.descriptions import openapi

from contracts.services import OPERATIONS_MAX
from node.gateway.drafting.interfaces import InvalidDescription
from node.gateway.drafting.review import (
    BulkCorrections,
    apply_review,
    correct_in_bulk,
    start_review,
)
from node.gateway.drafting.services import propose_service


@pytest.mark.slow
@pytest.mark.parametrize(("count", "padding"), [(OPERATIONS_MAX + 1, 0), (600, 400)])
def test_api_that_is_too_large_is_refused_until_operations_are_omitted(
    count: int, padding: int
) -> None:
    paths = {f"/{number}{'x' * padding}": {"get": {}} for number in range(count)}
    proposal = propose_service(openapi(paths))
    reviews = start_review(proposal)
    with pytest.raises(InvalidDescription, match=f"would have {count} in") as raised:
        apply_review(proposal, reviews)
    assert "--operation" in raised.value.remedy
    fewer = correct_in_bulk(proposal, reviews, BulkCorrections(omit=["GET /1*", "GET /2*"]))
    assert 0 < len(apply_review(proposal, fewer).fields) < count
