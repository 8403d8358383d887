"""`id_token`: verification of data subjects' ID tokens."""

import asyncio
import base64
import hmac
import json
import time
from collections.abc import Callable, Sequence
from contextlib import nullcontext, suppress
from typing import Any
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st
from joserfc.jwk import ECKey, RSAKey
from support import id_tokens
from support.id_tokens import FixedKeys

from contracts.grants import GrantEvent
from contracts.issuers import Issuer, Portal, RegisteredIssuer
from contracts.resident_number import ResidentNumberState
from contracts.state import PORTAL, RESIDENT_NUMBER, setting_key
from ledger.codec import encode
from ledger.genesis import ResidentNumber
from node.gateway.exchange.errors import SignInRefused
from node.privacy.oidc import id_token
from node.privacy.oidc.id_token import VerifiedSubject, verify_id_token, verify_recorded_id_token
from node.privacy.oidc.issuer_keys import IssuerKeys
from node.replication.runtime import ledger_time

ADA = "SYN-0001"
NUMBER = ResidentNumber("ID number", ("SYN-[0-9]{4}", "[0-9]{9}"))
OTHER_KEY = ECKey.generate_key("P-256", {"kid": "ES256", "alg": "ES256"})


class FakeLedger:
    """A ledger state that lists the given issuer."""

    def __init__(self, issuer: Issuer, rules: int = 1) -> None:
        self._values = {
            setting_key("rules"): rules.to_bytes(8),
            PORTAL: encode(Portal(id_tokens.PORTAL, (RegisteredIssuer(issuer, 1),), 1)),
            RESIDENT_NUMBER: encode(ResidentNumberState(NUMBER, is_in_use=True)),
        }

    def get(self, key: bytes) -> bytes | None:
        return self._values.get(key)

    def list_items(self, _: bytes) -> list[bytes]:
        return []


def verify(
    token: str,
    *,
    portal: str = id_tokens.PORTAL,
    keys: IssuerKeys | None = None,
    rules: int = 1,
    **issuer: Any,
) -> VerifiedSubject:
    ledger, now_ms = (
        FakeLedger(id_tokens.issuer(spelling="NL#########", **issuer), rules),
        time.time_ns() // 1_000_000,
    )
    keys = keys or FixedKeys()
    return asyncio.run(verify_id_token(ledger, token, keys, portal=portal, now_ms=now_ms))


def test_keycloak_id_token_is_accepted() -> None:
    claims = {"typ": "ID", "azp": "my-data", "aud": ["my-data", "account"], "nbf": 0}
    assert verify(id_tokens.token(ADA, **claims)).identifiers == (ADA,)


@pytest.mark.parametrize("algorithm", id_tokens.KEYS)
def test_every_supported_algorithm_is_accepted(algorithm: str) -> None:
    found = verify(id_tokens.token(ADA, algorithm=algorithm))
    assert (found.identifiers, found.represents_until_ms) == ((ADA,), None)


def _as_guardian_of(number: Any) -> str:
    return id_tokens.token("SYN-0009", represents={"number": number, "until": 2**33})


@pytest.mark.parametrize("make_token", [id_tokens.token, _as_guardian_of])
@pytest.mark.parametrize(
    ("claim", "numbers"),
    [
        (" syn-0001 ", (ADA,)),
        ("NL012345672", ("012345672",)),
        ([123456782, "syn-0001", "NL123456782"], ("123456782", ADA)),
        ([ADA, "pupil:1001", 12345672, "", None, "x" * 300, "SYN-0002"], (ADA, "SYN-0002")),
    ],
)
def test_numbers_are_converted_and_unfitting_former_ones_dropped(
    make_token: Callable[[Any], str], claim: Any, numbers: tuple[str, ...]
) -> None:
    assert verify(make_token(claim)).identifiers == numbers


@pytest.mark.parametrize("make_token", [id_tokens.token, _as_guardian_of])
@pytest.mark.parametrize(
    "claim",
    [
        *("pupil:1001", "not-a-number:1", "12345672", 12345672, "BE012345672", 123456782.0, True),
        *({"id": ADA}, [[ADA]], ["pupil:1001", ADA], [None, ADA]),
    ],
)
def test_current_number_must_fit_without_padding(
    make_token: Callable[[Any], str], claim: Any
) -> None:
    with pytest.raises(SignInRefused, match="number does not contain a resident number"):
        verify(make_token(claim))


def test_portal_may_name_the_person_in_the_spelling_of_the_issuer() -> None:
    person = verify(id_tokens.token("NL012345672"))
    candidates = ("NL012345672", "012345672", "12345672", "NL123456782")
    assert list(filter(person.has_number, candidates)) == ["NL012345672", "012345672"]


def test_only_signed_tokens_report_a_missing_claim_until_the_next_sign_in() -> None:
    keys = FixedKeys()
    for token, error in (
        (id_tokens.token(None, key=OTHER_KEY), ""),
        (id_tokens.token(None), "the claim number is missing"),
        (id_tokens.token(ADA), ""),
    ):
        with suppress(SignInRefused):
            verify(token, keys=keys)
        assert keys.get_status(id_tokens.URL).claim_error == error


def test_representative_gets_identifiers_of_represented_person() -> None:
    now = int(time.time())
    until = now + 60
    found = verify(id_tokens.token(ADA, represents={"number": "SYN-0003", "until": until}))
    assert (found.identifiers, found.represents_until_ms) == (("SYN-0003",), until * 1_000)
    assert found.principal == verify(id_tokens.token(ADA)).principal
    assert found.expires_ms == until * 1_000
    longer = {"number": "SYN-0003", "until": until + 86_400}
    assert (
        verify(id_tokens.token(ADA, auth_time=now, represents=longer), rules=2).expires_ms
        == (now + 600) * 1_000
    )


def _encoded(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def _without_signature(algorithm: str) -> str:
    _, body, _ = id_tokens.token(ADA).split(".")
    return f"{_encoded(json.dumps({'alg': algorithm}).encode())}.{body}."


def _by_hmac_with_the_public_key() -> str:
    """Forge a token by algorithm confusion: HS256 with the public key as the shared secret."""
    parts = ({"alg": "HS256", "kid": "RS256"}, id_tokens.claims(ADA))
    text = ".".join(_encoded(json.dumps(each).encode()) for each in parts)
    secret = id_tokens.KEYS["RS256"].as_pem(private=False)
    return f"{text}.{_encoded(hmac.digest(secret, text.encode(), 'sha256'))}"


def _with_another_number() -> str:
    head, _, signature = id_tokens.token(ADA).split(".")
    return f"{head}.{_encoded(json.dumps(id_tokens.claims('SYN-0003')).encode())}.{signature}"


def _time_claims(seconds: int) -> dict[str, Any]:
    then = int(time.time()) + seconds
    return {"iat": then, "auth_time": then, "exp": then + 300}


INVALID_TOKENS: dict[str, tuple[Callable[[], str], str]] = {
    "no signature": (lambda: _without_signature("none"), "sign-in-refused"),
    "no signature, in capitals": (lambda: _without_signature("NONE"), "sign-in-refused"),
    "an HMAC with the public key": (_by_hmac_with_the_public_key, "sign-in-refused"),
    "another number": (_with_another_number, "sign-in-refused"),
    "another key with the same id": (
        lambda: id_tokens.token(ADA, key=OTHER_KEY),
        "sign-in-refused",
    ),
    "another issuer": (lambda: id_tokens.token(ADA, iss="https://evil.example"), "sign-in-refused"),
    "another client": (lambda: id_tokens.token(ADA, aud="shop"), "sign-in-refused"),
    "several clients": (lambda: id_tokens.token(ADA, aud=["shop", "my-data"]), "sign-in-refused"),
    "a token of another one": (lambda: id_tokens.token(ADA, azp="shop"), "sign-in-refused"),
    "an access token": (lambda: id_tokens.token(ADA, header={"typ": "at+jwt"}), "sign-in-refused"),
    "a logout token": (
        lambda: id_tokens.token(ADA, header={"typ": "logout+jwt"}),
        "sign-in-refused",
    ),
    "an untyped logout token": (lambda: id_tokens.token(ADA, events={}), "sign-in-refused"),
    "a Keycloak access token": (lambda: id_tokens.token(ADA, typ="Bearer"), "sign-in-refused"),
    "a Cognito access token": (lambda: id_tokens.token(ADA, token_use="access"), "sign-in-refused"),
    "an unmarked access token": (lambda: id_tokens.token(ADA, scope="openid"), "sign-in-refused"),
    "one with a list of scopes": (lambda: id_tokens.token(ADA, scp=["openid"]), "sign-in-refused"),
    "no subject": (lambda: id_tokens.token(ADA, sub=None), "sign-in-refused"),
    "a malformed nbf": (lambda: id_tokens.token(ADA, nbf="now"), "sign-in-refused"),
    "a future nbf": (lambda: id_tokens.token(ADA, nbf=int(time.time()) + 200), "sign-in-expired"),
    "another algorithm than the key's": (
        lambda: id_tokens.token(
            ADA,
            algorithm="PS256",
            key=RSAKey.import_key(id_tokens.KEYS["RS256"].as_pem(private=True), {"kid": "RS256"}),
        ),
        "sign-in-refused",
    ),
    "nobody": (lambda: id_tokens.token(None), "sign-in-refused"),
    "somebody without a name": (lambda: id_tokens.token(""), "sign-in-refused"),
    "a guardian of nobody": (
        lambda: id_tokens.token(ADA, represents={"number": [None], "until": 2**33}),
        "sign-in-refused",
    ),
    "no time of the sign-in": (lambda: id_tokens.token(ADA, auth_time=None), "sign-in-refused"),
    "a time that is none": (lambda: id_tokens.token(ADA, auth_time=True), "sign-in-refused"),
    "a sign-in of an hour ago": (
        lambda: id_tokens.token(ADA, auth_time=int(time.time()) - 3_600),
        "sign-in-expired",
    ),
    "a token that has ended": (
        lambda: id_tokens.token(ADA, **_time_claims(-600)),
        "sign-in-expired",
    ),
    "a token of tomorrow": (
        lambda: id_tokens.token(ADA, **_time_claims(86_400)),
        "sign-in-expired",
    ),
}


@pytest.mark.parametrize("name", INVALID_TOKENS)
def test_invalid_token_is_rejected(name: str) -> None:
    make, code = INVALID_TOKENS[name]
    with pytest.raises(SignInRefused) as refused:
        verify(make())
    assert refused.value.code == code


def test_id_token_with_scopes_is_recognized_by_the_hash_of_its_access_token() -> None:
    assert verify(id_tokens.token(ADA, scp="openid", at_hash="h")).identifiers == (ADA,)


@pytest.mark.parametrize(
    ("claims", "is_safe"),
    [
        ({}, False),
        ({"aud": "api"}, True),
        ({"scope": "openid"}, True),
        ({"typ": "Bearer"}, True),
    ],
)
def test_issuer_is_unsafe_if_its_access_token_would_pass(
    claims: dict[str, Any], is_safe: bool
) -> None:
    access_token = id_tokens.token(ADA, **claims)
    error = id_token.find_token_response_error(id_tokens.issuer(), access_token, "refresh")
    assert (error is None) == is_safe
    with pytest.raises(SignInRefused) if is_safe else nullcontext():
        verify(access_token)


@pytest.mark.parametrize("level", ["low", "HIGH", "", "substantial high", None, ["high"], 3])
@pytest.mark.parametrize("number", [ADA, None])
def test_level_must_be_one_of_the_listed_ones(level: Any, number: str | None) -> None:
    with pytest.raises(SignInRefused) as refused:
        verify(id_tokens.token(number, acr=level), rules=2, acr_values=["substantial", "high"])
    assert refused.value.code == "sign-in-too-weak"


def test_level_is_not_checked_if_the_provider_enforces_it() -> None:
    token = id_tokens.token(ADA, acr=None)
    assert verify(token, rules=2, provider_enforces_level=True).identifiers == (ADA,)


def test_issue_time_replaces_only_a_missing_sign_in_time() -> None:
    now = int(time.time())
    person = verify(id_tokens.token(ADA, auth_time=None, iat=now), rules=2, iat_is_auth_time=True)
    assert person.expires_ms == (now + 600) * 1_000
    for times in ({"auth_time": now - 700}, {"auth_time": None, "iat": now - 700}):
        with pytest.raises(SignInRefused, match="more than 10 minutes ago"):
            verify(id_tokens.token(ADA, **times), rules=2, iat_is_auth_time=True)


@pytest.mark.parametrize(
    ("rules", "lifetime_s", "session_s"),
    [(1, 300, 300), (1, 190, 250), (1, 900, 600), (2, 40, 600)],
)
def test_sign_in_outlasts_its_token_only_under_rules_2(
    rules: int, lifetime_s: int, session_s: int
) -> None:
    then = int(time.time()) - 200
    token = id_tokens.token(ADA, iat=then, auth_time=then, exp=then + lifetime_s)
    assert verify(token, rules=rules).expires_ms == (then + session_s) * 1_000


def test_token_is_rejected_after_issuer_key_rotation() -> None:
    old = id_tokens.token(ADA)
    assert verify(old).identifiers == (ADA,)
    for keys in (FixedKeys(OTHER_KEY), FixedKeys(id_tokens.KEYS["RS256"])):
        with pytest.raises(SignInRefused, match="not signed by a current key"):
            verify(old, keys=keys)


def test_token_is_rejected_for_department_without_portal() -> None:
    with pytest.raises(SignInRefused, match="the portal is service-desk, not tax-office"):
        verify(id_tokens.token(ADA), portal="tax-office")


@given(st.text() | st.lists(st.text("abcAZ09-_="), min_size=2, max_size=5).map(".".join))
def test_arbitrary_string_is_rejected(text: str) -> None:
    with pytest.raises(SignInRefused):
        verify(text)


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    max_leaves=5,
)
NAMES = (
    "iss",
    "aud",
    "azp",
    "exp",
    "iat",
    "nbf",
    "typ",
    "sub",
    "auth_time",
    "acr",
    "nonce",
    "number",
    "represents",
)


@given(st.dictionaries(st.sampled_from(NAMES), JSON, min_size=1))
def test_arbitrary_signed_claims_are_rejected_or_yield_identifier(changes: dict[str, Any]) -> None:
    token = id_tokens.token(**{"number": ADA, "algorithm": "Ed25519"} | changes)
    with suppress(SignInRefused):
        found = verify(token).identifiers
        assert found and all(found)


def test_oversized_token_is_rejected() -> None:
    with pytest.raises(SignInRefused, match="not an ID token"):
        verify(id_tokens.token("SYN-" + "0" * id_token.ID_TOKEN_LENGTH_MAX))


@pytest.mark.parametrize(
    ("block_h", "clock_h", "same_time", "is_accepted"),
    [
        pytest.param(0, 500, [50], True, id="delivered late"),
        pytest.param(24, 24, [50], False, id="reused a day later"),
        pytest.param(24, 24, [48, 49, 50, 51], False, id="reused in a burst of blocks"),
        pytest.param(24, 0, [50], True, id="ledger time is ahead"),
        pytest.param(24, 5, [50], True, id="ledger time is ahead, delivered late"),
        pytest.param(24, 500, range(49, 70), True, id="early in a past standstill"),
        pytest.param(24, 500, range(30, 51), True, id="last in a past standstill"),
        pytest.param(37, 13, range(30, 70), False, id="older than the largest jump"),
        pytest.param(-1, 500, range(30, 70), False, id="issued after the block"),
    ],
)
def test_recorded_token_is_verified_as_of_the_real_time_of_its_block(
    monkeypatch: pytest.MonkeyPatch,
    block_h: int,
    clock_h: int,
    same_time: Sequence[int],
    is_accepted: bool,
) -> None:
    """Times are hours after the sign-in. `same_time` lists the heights with block 50's time."""
    token, issued_ms = id_tokens.token(ADA), time.time_ns() // 1_000_000
    event = GrantEvent(50, issued_ms + block_h * 3_600_000, id_tokens.PORTAL, "my-data")
    node = Mock()
    node.view.return_value = FakeLedger(id_tokens.issuer())
    node.clock.now_ms.return_value = issued_ms + clock_h * 3_600_000
    times_ms = dict.fromkeys(same_time, event.time_ms)
    monkeypatch.setattr(ledger_time, "get_block_time_ms", lambda _, height: times_ms.get(height, 0))
    with nullcontext() if is_accepted else pytest.raises(SignInRefused, match="not valid now"):
        person = asyncio.run(verify_recorded_id_token(node, token, FixedKeys(), event=event))
        assert person.identifiers == (ADA,)
