"""Tests for adding, replacing and removing sign-in issuers by governance vote."""

import msgspec
import pytest
from support import id_tokens
from support.factories import sign_in_issuer

from contracts.issuers import (
    ISSUERS_MAX,
    Issuer,
    Portal,
    get_issuers,
    get_portal_departments,
    issuer_to_json,
)
from contracts.issuers import issuer_from_json as read
from contracts.membership import AddIssuer, RemoveIssuer
from unit.contracts.governance_harness import GovernanceScenario


def test_votes_add_issuer_replace_its_portals_and_remove_it() -> None:
    governance, issuer = GovernanceScenario(), sign_in_issuer("health")
    governance.pass_proposal(AddIssuer(issuer))
    assert (get_issuers(governance.state), get_portal_departments(governance.state)) == (
        (issuer,),
        {"health"},
    )
    renewed = sign_in_issuer("health", "housing")
    governance.pass_proposal(AddIssuer(renewed))
    assert get_issuers(governance.state) == (renewed,)
    governance.pass_proposal(RemoveIssuer(issuer.url))
    assert get_issuers(governance.state) == ()


def test_issuer_count_is_limited() -> None:
    governance, issuer = GovernanceScenario(), sign_in_issuer("health")
    for number in range(ISSUERS_MAX):
        governance.pass_proposal(
            AddIssuer(msgspec.structs.replace(issuer, url=f"https://id{number}"))
        )
    one_more = governance.proposal(AddIssuer(issuer))
    assert governance.codes(one_more) == ["limit-reached"]


def test_json_form_round_trips() -> None:
    assert issuer_to_json(read(id_tokens.issuer_json())) == id_tokens.issuer_json()


def issuer_with(**changes: object) -> Issuer:
    return msgspec.structs.replace(sign_in_issuer("health"), **changes)


@pytest.mark.parametrize(
    ("issuer", "code"),
    [
        (issuer_with(portals=(Portal("health", "a"), Portal("housing", "a"))), "invalid-issuer"),
        (issuer_with(represented_until_claim=""), "invalid-issuer"),
        (sign_in_issuer("housing", "health"), "invalid-issuer"),
        (sign_in_issuer("nobody"), "unknown-department"),
    ],
)
def test_invalid_issuer_is_refused(issuer: Issuer, code: str) -> None:
    governance = GovernanceScenario()
    assert governance.codes(governance.proposal(AddIssuer(issuer))) == [code]
