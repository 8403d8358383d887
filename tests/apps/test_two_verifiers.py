"""The client's verifier and the auditor's agree on each proof, and on each change of one."""

import json
import random
from collections import Counter
from collections.abc import Iterator
from functools import partial
from itertools import combinations
from pathlib import Path

import pytest
from concordat_client.errors import InvalidProof
from concordat_client.receipts import verify_checkpoint
from concordat_client.trust import TrustRoot

from apps.elected import chain_of, elected, proofs_after
from apps.simulated import proofs_of, simulated
from apps.verdicts import Comparison, flipped, rewritten
from audit.proofs.trust import TrustRoot as AuditorsTrust
from ledger.checkpoints import Certificate, parse_certificate
from ledger.errors import LedgerError
from ledger.genesis import GenesisFile, parse_genesis_file
from ledger.store_keys import certificate_key

GOLDEN = Path(__file__).resolve().parent.parent / "vectors" / "proofs"
KINDS = ("absence", "datasets", "emergencies", "grant", "grants", "receipt", "receipts", "record")
KINDS = (*KINDS, "timeline")

AGREED: Counter[str] = Counter()
"""The number of files on which both agreed, by where they come from."""


@pytest.fixture(scope="module", autouse=True)
def total(request: pytest.FixtureRequest) -> Iterator[None]:
    """Prints that number after the last test."""
    yield
    found = ", ".join(f"{count:,} {name}" for name, count in AGREED.items())
    with request.config.pluginmanager.get_plugin("capturemanager").global_and_fixture_disabled():
        print(f"\nboth verifiers agree on {found}")


@pytest.fixture(scope="module")
def golden_genesis() -> GenesisFile:
    return parse_genesis_file((GOLDEN / "genesis.json").read_bytes())


def try_all(
    comparison: Comparison,
    proof: bytes,
    chance: random.Random,
    *,
    flips: int,
    changes: int,
    source: str = "golden",
) -> None:
    """The proof holds; no bit of it can be another, and both read each change of it alike.

    flips, changes: one of how many places is changed. source: where the proof comes from.
    """
    assert comparison.judge(proof)
    AGREED[f"{source} proofs"] += 1
    for spoilt in flipped(proof, chance, flips):
        assert not comparison.judge(spoilt)
        AGREED["proofs with a changed bit"] += 1
    for changed in rewritten(proof, chance, changes):
        comparison.judge(changed)
        AGREED["proofs with a changed value"] += 1


@pytest.mark.parametrize("kind", KINDS)
def test_both_agree_on_each_golden_proof_and_on_changes_of_it(
    kind: str, golden_genesis: GenesisFile
) -> None:
    comparison = Comparison(golden_genesis)
    proof = (GOLDEN / f"{kind}.json").read_bytes()
    try_all(comparison, proof, random.Random(kind), flips=10, changes=2)
    assert comparison.counts["refused"] > 200


@pytest.mark.extended
@pytest.mark.parametrize("kind", KINDS)
def test_both_agree_on_a_change_at_each_place(kind: str, golden_genesis: GenesisFile) -> None:
    comparison = Comparison(golden_genesis)
    proof = (GOLDEN / f"{kind}.json").read_bytes()
    try_all(comparison, proof, random.Random(), flips=1, changes=1)
    assert comparison.counts["refused"] > len(proof)


def trusts(genesis: bytes, voters: bytes | None = None) -> tuple[bool, bool]:
    """Whether the auditor and the client trust a genesis file with a voter chain."""
    found = []
    for make, refuses in ((AuditorsTrust, LedgerError), (TrustRoot, InvalidProof)):
        try:
            make(parse_genesis_file(genesis) if make is AuditorsTrust else genesis, voters)
            found.append(True)
        except refuses:
            found.append(False)
    return found[0], found[1]


def test_both_agree_on_changes_of_the_genesis_file() -> None:
    genesis, chance = (GOLDEN / "genesis.json").read_bytes(), random.Random(7)
    verdicts = Counter(map(trusts, [genesis, *flipped(genesis, chance, 2)]))
    assert set(verdicts) == {(True, True), (False, False)}, verdicts
    AGREED["changed genesis files"] += verdicts.total() - 1


def test_both_agree_on_each_kind_after_the_voters_have_changed() -> None:
    branch, chance = elected(), random.Random(2)
    comparison = Comparison(branch.genesis, chain_of(branch))
    for proof in proofs_after(branch):
        try_all(comparison, proof, chance, flips=300, changes=30, source="elected")
        assert not Comparison(branch.genesis).judge(proof), "it needs the voter chain"


def test_both_agree_on_who_has_to_sign_the_checkpoint_of_a_block_that_changes_the_voters() -> None:
    branch = elected()
    chain = chain_of(branch)
    auditor, client = (
        AuditorsTrust(branch.genesis, chain),
        TrustRoot(branch.genesis.to_json(), chain),
    )
    for change in json.loads(chain)["changes"]:
        height = change["certificate"]["height"]
        whole = parse_certificate(branch.values[certificate_key(height)])
        accepted = 0
        for count in range(1, len(whole.signers) + 1):
            for signers in combinations(whole.signers, count):
                certificate = Certificate.of(whole.checkpoint, signers)
                verdicts = []
                for check, refuses in (
                    (partial(auditor.verify_certificate, certificate), LedgerError),
                    (
                        partial(verify_checkpoint, certificate.to_note().to_bytes(), client),
                        InvalidProof,
                    ),
                ):
                    try:
                        verdicts.append(bool(check()))
                    except refuses:
                        verdicts.append(False)
                assert len(set(verdicts)) == 1, (height, count, verdicts)
                accepted += verdicts[0]
        assert accepted == 6, "two of three old voters and two of three new ones"


def compare_simulated(count: int, *, step: int) -> None:
    """Both agree on proofs of so many ledgers, on their voter chains, and on changes of both."""
    chance = random.Random(count)
    for genesis, prover, disk in simulated(count):
        comparison, voters = Comparison(genesis, prover.voters()), prover.voters()
        for proof in proofs_of(genesis, prover, disk):
            try_all(comparison, proof, chance, flips=10 * step, changes=step, source="simulated")
        Comparison(genesis).judge(prover.emergencies())  # many need the voter chain, some do not
        chains = [*flipped(voters, chance, 10 * step), *rewritten(voters, chance, step)]
        for chain in chains:
            one, other = trusts(genesis.to_json(), chain)
            assert one == other, chain
            AGREED["changed voter chains"] += 1


def test_both_agree_on_proofs_of_a_simulated_ledger_whose_voters_changed() -> None:
    compare_simulated(1, step=50)


@pytest.mark.extended
def test_both_agree_on_proofs_of_many_simulated_ledgers() -> None:
    compare_simulated(3, step=20)
