"""Tests for adding, replacing and removing sign-in issuers by governance vote."""

import msgspec
import pytest
from support import id_tokens
from support.factories import sign_in_issuer, signer

from contracts.issuers import (
    ISSUERS_MAX,
    Issuer,
    IssuerKey,
    get_issuers,
    get_portal_departments,
    issuer_to_json,
)
from contracts.issuers import issuer_from_json as read
from contracts.membership import AddIssuer, RemoveIssuer
from ledger.errors import Malformed
from unit.contracts.governance_harness import GovernanceScenario


def test_votes_add_issuer_replace_its_keys_and_remove_it() -> None:
    governance, issuer = GovernanceScenario(), sign_in_issuer("health")
    governance.pass_proposal(AddIssuer(issuer))
    assert (get_issuers(governance.state), get_portal_departments(governance.state)) == (
        (issuer,),
        {"health"},
    )
    key = IssuerKey("2028", "EdDSA", signer("the next key").public_key)
    renewed = msgspec.structs.replace(issuer, keys=(key,))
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


@pytest.mark.parametrize("algorithm", id_tokens.KEYS)
def test_published_key_round_trips(algorithm: str) -> None:
    key = id_tokens.KEYS[algorithm]
    named = id_tokens.issuer_json(key, portals=[{"department": "health", "client_id": "my-data"}])
    issuer = read(named)
    assert [each.algorithm for each in issuer.keys] == [algorithm]
    assert read(issuer_to_json(issuer)) == issuer
    GovernanceScenario().pass_proposal(AddIssuer(issuer))


def issuer_with(**changes: object) -> Issuer:
    return msgspec.structs.replace(sign_in_issuer("health"), **changes)


KEY = sign_in_issuer().keys[0]


@pytest.mark.parametrize(
    ("issuer", "code"),
    [
        (issuer_with(keys=(KEY, KEY)), "invalid-issuer"),
        (issuer_with(keys=(IssuerKey("", "EdDSA", bytes(32)),)), "invalid-issuer"),
        (issuer_with(keys=(IssuerKey("", "RS256", b"\xff" * 255),)), "invalid-issuer"),
        (issuer_with(keys=(IssuerKey("", "RS256", b"\x7f" * 256),)), "invalid-issuer"),
        (issuer_with(represented_until_claim=""), "invalid-issuer"),
        (sign_in_issuer("housing", "health"), "invalid-issuer"),
        (sign_in_issuer("nobody"), "unknown-department"),
    ],
)
def test_invalid_issuer_is_refused(issuer: Issuer, code: str) -> None:
    governance = GovernanceScenario()
    assert governance.codes(governance.proposal(AddIssuer(issuer))) == [code]


@pytest.mark.parametrize(
    "jwk",
    [
        {"kty": "oct", "k": "AAAA"},
        {"kty": "EC", "crv": "P-521", "x": "AA", "y": "AA"},
        {"kty": "RSA", "n": "AAAA", "e": "Aw"},
        {"kty": "RSA", "n": 5},
        {"kty": "RSA", "alg": "HS256", "n": "AAAA"},
        {"kty": "OKP", "crv": "Ed25519"},
    ],
)
def test_unsupported_key_type_is_reported(jwk: dict[str, object]) -> None:
    with pytest.raises(Malformed, match="issuer's key"):
        read(id_tokens.issuer_json() | {"keys": {"keys": [jwk]}})
