"""Votes on the portal and its issuers, and which of them end consents."""

import json
from typing import Any

import pytest
from msgspec.structs import asdict, replace
from support import id_tokens
from support.factories import sign_in_issuer

from contracts.consents import ConsentSet, find_consent_refusal
from contracts.issuers import (
    ACR_VALUES_MAX,
    ISSUERS_MAX,
    Issuer,
    Portal,
    RegisteredIssuer,
    get_issuers,
    get_portal,
    issuer_from_json,
)
from contracts.membership import (
    Action,
    AddIssuer,
    RemoveIssuer,
    RetireDepartment,
    SuspendDepartment,
    list_deregistered_issuers,
)
from contracts.state import PORTAL as PORTAL_KEY
from ledger.codec import encode, required_rules_version
from unit.contracts.governance_harness import GovernanceScenario
from unit.contracts.harness import CONSUMER
from unit.contracts.refused_by_consents import CONSENT_ID, PORTAL, add_consent_grant, give_record

ISSUER, OTHER_ISSUER = sign_in_issuer(), sign_in_issuer("https://other.example")
WITHOUT_REPRESENTATIVES = replace(ISSUER, represented_claim="", represented_until_claim="")


@pytest.fixture
def governance() -> GovernanceScenario:
    """A ledger with a consent that was given at PORTAL through ISSUER."""
    governance = GovernanceScenario()
    governance.accept(give_record(governance, add_consent_grant(governance)))
    return governance


def is_consent_in_force(governance: GovernanceScenario) -> bool:
    consents = ConsentSet((CONSENT_ID,), valid_until_ms=1)
    return find_consent_refusal(governance.state, consents, time_ms=0) is None


@pytest.mark.parametrize(
    "action",
    [
        RemoveIssuer(ISSUER.url),
        AddIssuer(CONSUMER, ISSUER),
        AddIssuer(PORTAL, replace(ISSUER, person_claim="email")),
        AddIssuer(PORTAL, replace(ISSUER, represented_claim="ward")),
        AddIssuer(PORTAL, replace(ISSUER, represented_until_claim="until")),
        AddIssuer(PORTAL, replace(ISSUER, spelling="EE########")),
        AddIssuer(PORTAL, WITHOUT_REPRESENTATIVES),
    ],
)
def test_deregistration_ends_consents_for_good(
    governance: GovernanceScenario, action: Action
) -> None:
    assert list_deregistered_issuers(action, portal=PORTAL, trusted=[ISSUER]) == [ISSUER.url]
    governance.pass_proposal(action)
    assert not is_consent_in_force(governance)
    governance.pass_proposal(AddIssuer(PORTAL, ISSUER))
    assert not is_consent_in_force(governance)


@pytest.mark.parametrize(
    "action",
    [
        AddIssuer(PORTAL, replace(ISSUER, client_id="renamed")),
        AddIssuer(PORTAL, replace(ISSUER, scope="openid national_id")),
        AddIssuer(PORTAL, replace(OTHER_ISSUER, person_claim="email")),
        RemoveIssuer(OTHER_ISSUER.url),
        SuspendDepartment(PORTAL),
        RetireDepartment(CONSUMER),
    ],
)
def test_other_votes_keep_consents(governance: GovernanceScenario, action: Action) -> None:
    governance.pass_proposal(AddIssuer(PORTAL, OTHER_ISSUER))
    trusted = get_issuers(governance.state)
    assert ISSUER.url not in list_deregistered_issuers(action, portal=PORTAL, trusted=trusted)
    governance.pass_proposal(action)
    assert is_consent_in_force(governance)


def test_allowing_representatives_changes_whom_a_token_names() -> None:
    assert not ISSUER.keeps_identities_of(WITHOUT_REPRESENTATIVES)


def test_retiring_the_portal_removes_its_issuers(governance: GovernanceScenario) -> None:
    governance.pass_proposal(AddIssuer(PORTAL, OTHER_ISSUER))
    governance.pass_proposal(RetireDepartment(PORTAL))
    assert get_portal(governance.state).department is None
    assert get_issuers(governance.state) == ()
    assert not is_consent_in_force(governance)
    again = governance.proposal(AddIssuer(PORTAL, ISSUER), CONSUMER)
    assert governance.codes(again) == ["department-retired"]


def test_portal_moves_once_its_other_issuers_are_removed(governance: GovernanceScenario) -> None:
    governance.pass_proposal(AddIssuer(PORTAL, OTHER_ISSUER))
    assert governance.codes(governance.proposal(AddIssuer(CONSUMER, ISSUER))) == ["portal-exists"]
    governance.pass_proposal(RemoveIssuer(OTHER_ISSUER.url))
    for issuer in (ISSUER, OTHER_ISSUER):
        governance.pass_proposal(AddIssuer(CONSUMER, issuer))
    assert get_portal(governance.state).department == CONSUMER
    assert get_issuers(governance.state) == (ISSUER, OTHER_ISSUER)


def test_concurrent_proposals_cannot_create_two_portals() -> None:
    governance = GovernanceScenario()
    rival_id = governance.open_proposal(AddIssuer(CONSUMER, OTHER_ISSUER))
    governance.pass_proposal(AddIssuer(PORTAL, ISSUER))
    ballots = [governance.ballot(name, rival_id) for name in governance.names]
    assert "portal-exists" in governance.codes(*ballots)
    assert get_portal(governance.state).department == PORTAL


def test_issuer_count_is_limited() -> None:
    governance = GovernanceScenario()
    for number in range(ISSUERS_MAX):
        governance.pass_proposal(AddIssuer(PORTAL, sign_in_issuer(f"https://id{number}")))
    assert governance.codes(governance.proposal(AddIssuer(PORTAL, ISSUER))) == ["limit-reached"]


def test_json_form_round_trips() -> None:
    values = id_tokens.issuer_json(provider_enforces_level=True, iat_is_auth_time=True)
    assert json.loads(json.dumps(asdict(issuer_from_json(values)))) == values


@pytest.mark.parametrize(
    "change",
    [{"acr_values": ("high",)}, {"provider_enforces_level": True}, {"iat_is_auth_time": True}],
)
def test_sign_in_requirements_need_rules_2_and_keep_consents(change: dict[str, Any]) -> None:
    changed = replace(ISSUER, **change)
    assert (required_rules_version(ISSUER), required_rules_version(changed)) == (1, 2)
    assert changed.keeps_identities_of(ISSUER)


def test_largest_issuers_fit_the_state() -> None:
    wide = "\U00020000"
    claim, levels = wide * 100, ("a" * 100,) * ACR_VALUES_MAX
    issuer = Issuer(
        "https://" + "a" * 192, claim, claim, claim, wide * 200, "a" * 500, claim, levels
    )
    registered = RegisteredIssuer(replace(issuer, iat_is_auth_time=True), 2**32)
    portal = Portal(PORTAL, (registered,) * ISSUERS_MAX, 2**32)
    assert get_portal({PORTAL_KEY: encode(portal)}) == portal


@pytest.mark.parametrize(
    ("portal", "code"), [(PORTAL, "nothing-to-change"), ("nobody", "unknown-department")]
)
def test_invalid_update_is_refused(governance: GovernanceScenario, portal: str, code: str) -> None:
    assert governance.codes(governance.proposal(AddIssuer(portal, ISSUER))) == [code]
