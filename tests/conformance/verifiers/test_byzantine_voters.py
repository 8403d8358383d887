"""Both verifiers agree on values that only Byzantine voters would certify."""

import itertools
from collections.abc import Callable

import pytest

from conformance.verifiers.differential import VerifierComparison
from conformance.verifiers.forged_proofs import mutate_msgpack
from conformance.verifiers.forged_values import (
    CITY,
    HEADER,
    RECEIPT,
    forge_grant_proof,
    forge_receipt_proof,
    forge_receipts_header_proof,
    forge_record_proof,
    full_grant,
)
from ledger.codec import encode

CASES: dict[str, tuple[Callable[[bytes], bytes], bytes]] = {
    "grant": (forge_grant_proof, encode(full_grant())),
    "header": (forge_record_proof, HEADER.header_bytes),
    "receipts": (forge_receipts_header_proof, HEADER.header_bytes),
    "receipt": (forge_receipt_proof, encode(RECEIPT)),
}


def compare(name: str, step: int) -> None:
    """Compare the verifiers on every `step`-th mutation of a value."""
    make, value = CASES[name]
    comparison = VerifierComparison(CITY.genesis)
    assert comparison.compare_verdicts(make(value))
    for changed in itertools.islice(mutate_msgpack(value), step // 2, None, step):
        comparison.compare_verdicts(make(changed))
    print(f"{name}: both agree on {comparison.counts.total()} values")


def test_verifiers_agree_on_sampled_forged_grants() -> None:
    compare("grant", 20)


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=pytest.mark.extended if name == "grant" else ()) for name in CASES],
)
def test_verifiers_agree_on_all_forged_values(name: str) -> None:
    compare(name, 1)
