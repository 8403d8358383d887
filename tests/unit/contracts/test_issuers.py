"""Sign-in issuers that ballots name, replace and end."""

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
from unit.contracts.council import Council


def test_ballots_name_an_issuer_replace_its_keys_and_end_it() -> None:
    council, issuer = Council(), sign_in_issuer("health")
    council.decide_to(AddIssuer(issuer))
    assert (get_issuers(council.state), get_portal_departments(council.state)) == (
        (issuer,),
        {"health"},
    )
    key = IssuerKey("2028", "EdDSA", signer("the next key").public_key)
    renewed = msgspec.structs.replace(issuer, keys=(key,))
    council.decide_to(AddIssuer(renewed))
    assert get_issuers(council.state) == (renewed,)
    council.decide_to(RemoveIssuer(issuer.url))
    assert get_issuers(council.state) == ()


def test_as_many_issuers_count_as_are_allowed() -> None:
    council, issuer = Council(), sign_in_issuer("health")
    for number in range(ISSUERS_MAX):
        council.decide_to(AddIssuer(msgspec.structs.replace(issuer, url=f"https://id{number}")))
    one_more = council.proposal(AddIssuer(issuer))
    assert council.codes(one_more) == ["limit-reached"]


@pytest.mark.parametrize("algorithm", id_tokens.KEYS)
def test_a_published_key_comes_back_as_it_was(algorithm: str) -> None:
    key = id_tokens.KEYS[algorithm]
    named = id_tokens.issuer_json(key, portals=[{"department": "health", "client_id": "my-data"}])
    issuer = read(named)
    assert [each.algorithm for each in issuer.keys] == [algorithm]
    assert read(issuer_to_json(issuer)) == issuer
    Council().decide_to(AddIssuer(issuer))


def changed(**changes: object) -> Issuer:
    return msgspec.structs.replace(sign_in_issuer("health"), **changes)


KEY = sign_in_issuer().keys[0]


@pytest.mark.parametrize(
    ("issuer", "code"),
    [
        (changed(keys=(KEY, KEY)), "invalid-issuer"),
        (changed(keys=(IssuerKey("", "EdDSA", bytes(32)),)), "invalid-issuer"),
        (changed(keys=(IssuerKey("", "RS256", b"\xff" * 255),)), "invalid-issuer"),
        (changed(keys=(IssuerKey("", "RS256", b"\x7f" * 256),)), "invalid-issuer"),
        (changed(represented_until_claim=""), "invalid-issuer"),
        (sign_in_issuer("housing", "health"), "invalid-issuer"),
        (sign_in_issuer("nobody"), "unknown-department"),
    ],
)
def test_a_faulty_issuer_is_refused(issuer: Issuer, code: str) -> None:
    council = Council()
    assert council.codes(council.proposal(AddIssuer(issuer))) == [code]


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
def test_a_key_of_another_kind_is_named(jwk: dict[str, object]) -> None:
    with pytest.raises(Malformed, match="issuer's key"):
        read(id_tokens.issuer_json() | {"keys": {"keys": [jwk]}})
