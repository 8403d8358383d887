"""Every record kind that can change a grant has its place in the table of notices."""

from typing import get_type_hints

from contracts.registry import CONTRACTS
from node.web.console.views.grant_notices import DECISIONS
from node.web.handlers.grant_versions import REQUEST_KINDS


def test_every_kind_that_names_or_creates_a_grant_is_in_the_table() -> None:
    naming = {
        kind
        for kind, contract in CONTRACTS.items()
        if "grant_id" in get_type_hints(contract.execute)["body"].__struct_fields__
    }
    assert set(DECISIONS) == naming | set(REQUEST_KINDS)


def test_every_decision_is_told_to_somebody() -> None:
    wordings = [each for cases in DECISIONS.values() for each in cases.values()]
    assert all(each.to_consumer or each.to_approvers for each in wordings)
