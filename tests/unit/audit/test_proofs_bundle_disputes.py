"""Disputes about a request, with a dishonest party, before all three verifiers.

Health is the provider, and housing the consumer. `tests/integration/exchanges/test_disputes.py`
gets such bundles from running nodes.
"""

import re
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from msgspec.structs import replace
from support.bundle_verdicts import check_bundles
from support.bundles import BundleLedger
from support.factories import InMemoryConsortium, signer
from support.forged_ledgers import Branch

from audit.proofs.format import BundleOpenings
from audit.proofs.verify import check_proof
from contracts.request_signatures import RequestSummary


@pytest.fixture
def ledger(monkeypatch: pytest.MonkeyPatch) -> BundleLedger:
    # A dishonest party does not check its bundle before it hands it over.
    monkeypatch.setattr("audit.proofs.build.check_proof", lambda *_: None)
    consortium = InMemoryConsortium(("civil-affairs", "health", "housing"), voter_count=3)
    return BundleLedger(Branch(consortium))


def deny_request(ledger: BundleLedger) -> bytes:
    exchange = ledger.exchange("A-1")
    return ledger.prove(exchange, BundleOpenings(), ledger.sign(exchange.summary))


def deny_request_after_rotation(ledger: BundleLedger) -> bytes:
    exchange = ledger.exchange("A-1")
    signature = ledger.sign(exchange.summary)
    ledger.add_key("housing")
    ledger.revoke_key(signature.key)
    return ledger.prove(exchange, signature=signature)


def deny_request_through_former_host(ledger: BundleLedger) -> bytes:
    ledger.add_key("housing", host="civil-affairs")
    return deny_request_after_rotation(ledger)


def deny_request_after_moving_to_the_provider(ledger: BundleLedger) -> bytes:
    exchange = ledger.exchange("A-1")
    signature = ledger.sign(exchange.summary)
    ledger.add_key("housing", host="health")
    return ledger.prove(exchange, signature=signature)


def acknowledge_in_the_name_of_the_provider(ledger: BundleLedger) -> bytes:
    """The consumer declares that the provider holds a key, which it uses itself."""
    exchange = ledger.exchange("A-1")
    signature = ledger.sign(exchange.summary)
    ledger.add_key("housing", host="health")
    ledger.acknowledge(exchange)
    return ledger.prove(exchange, signature=signature)


def deny_request_as_host_of_both(ledger: BundleLedger) -> bytes:
    ledger.add_key("health", host="housing")
    ledger.add_key("housing", host="housing")
    return deny_request(ledger)


def invent_request(ledger: BundleLedger) -> bytes:
    return ledger.prove(ledger.exchange("private curiosity"))


def sign_with_own_key(ledger: BundleLedger) -> bytes:
    exchange = ledger.exchange("A-1")
    return ledger.prove(exchange, signature=ledger.sign(exchange.summary, "health"))


def sign_with_unknown_key(ledger: BundleLedger) -> bytes:
    ledger.keys["housing"] = signer("never enrolled")
    return deny_request(ledger)


def sign_with_discarded_key(ledger: BundleLedger) -> bytes:
    ledger.add_key("housing")
    ledger.revoke_key(ledger.keys["housing"].public_key)
    return deny_request(ledger)


def sign_with_later_key(ledger: BundleLedger) -> bytes:
    exchange = ledger.exchange("A-1")
    ledger.add_key("housing", host="civil-affairs")
    return ledger.prove(exchange, signature=ledger.sign(exchange.summary))


def sign_and_acknowledge_as_host(ledger: BundleLedger, host: str = "health") -> bytes:
    """The bundle is made after the hosting has ended."""
    ledger.add_key("housing", host=host)
    exchange = ledger.exchange("A-1")
    signature = ledger.sign(exchange.summary)
    ledger.acknowledge(exchange)
    ledger.revoke_key(signature.key)
    return ledger.prove(exchange, signature=signature)


def sign_and_acknowledge_as_host_of_both(ledger: BundleLedger) -> bytes:
    ledger.add_key("health", host="civil-affairs")
    return sign_and_acknowledge_as_host(ledger, "civil-affairs")


def attach_signature_of_another_receipt(ledger: BundleLedger) -> bytes:
    real, invented = ledger.exchange("A-1"), ledger.exchange("A-2")
    return ledger.prove(invented, signature=ledger.sign(real.summary))


def change_field(name: str, ledger: BundleLedger) -> bytes:
    """The consumer signed another value than the one in the bundle."""
    exchange = ledger.exchange("A-1")
    stated = exchange.summary
    other_values: dict[type, Any] = {bytes: b"x" * 32, int: 2}
    asked = replace(stated, **{name: other_values.get(type(getattr(stated, name)), "another")})
    signature = replace(ledger.sign(asked), created_ms=stated.created_ms, digest=stated.digest)
    return ledger.prove(exchange, signature=signature)


PROVEN, UNPROVEN, INVALID = "proven", "unproven", "invalid"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("dispute", "expected", "words"),
    [
        (deny_request, PROVEN, "Not disclosed in this file: case, official, query"),
        (deny_request_after_rotation, PROVEN, "signed the request as revoked at height"),
        (deny_request_through_former_host, PROVEN, "held by its host, civil-affairs"),
        (deny_request_after_moving_to_the_provider, PROVEN, "housing states that the case is"),
        (acknowledge_in_the_name_of_the_provider, PROVEN, "acknowledgement as held by its host"),
        (deny_request_as_host_of_both, PROVEN, "health declared the key that signed the receipt"),
        (invent_request, UNPROVEN, 'health states that the case is "private curiosity"'),
        (sign_with_discarded_key, UNPROVEN, "adds nothing to the word of health"),
        (sign_and_acknowledge_as_host, UNPROVEN, "held by its host, health"),
        (sign_and_acknowledge_as_host_of_both, UNPROVEN, "adds nothing to the word of health"),
        (sign_with_own_key, INVALID, ""),
        (sign_with_unknown_key, INVALID, ""),
        (sign_with_later_key, INVALID, ""),
        (attach_signature_of_another_receipt, INVALID, ""),
        *(
            pytest.param(partial(change_field, name), INVALID, "", id=f"change_{name}")
            for name in RequestSummary.__struct_fields__
        ),
    ],
)
def test_all_verifiers_settle_the_dispute(
    ledger: BundleLedger, dispute: Callable[[BundleLedger], bytes], expected: str, words: str
) -> None:
    [verdict] = check_bundles(ledger.branch.genesis, dispute(ledger))
    if verdict is None:
        assert expected == INVALID
        return
    assert (PROVEN if verdict.facts["is_request_proven"] else UNPROVEN) == expected
    assert not verdict.facts["is_delivery_proven"]
    assert words in verdict.text and "health states that it released" in verdict.text
    assert ("housing signed the request" in verdict.text) == (expected == PROVEN)
    if expected == UNPROVEN:
        assert "does not prove that housing made this request" in verdict.text
        assert not re.search("housing (states|agree|acknowledged|confirmed)", verdict.text)


def test_only_the_provider_speaks_of_an_invented_request(ledger: BundleLedger) -> None:
    sentences = check_proof(invent_request(ledger), ledger.branch.genesis).sentences
    sources = r"health (states|recorded)|^(The ledger shows|The grant's|This file|If it did)"
    assert [each for each in sentences if not re.search(sources, each)] == []
