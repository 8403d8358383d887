"""The client's and the auditor's verifiers agree on valid and mutated proofs."""

import json
import random
from collections import Counter
from collections.abc import Iterator
from functools import partial
from itertools import combinations

import pytest
from concordat_client.errors import InvalidProof, NewerVersion
from concordat_client.receipts import verify_checkpoint
from concordat_client.trust import TrustRoot
from support.paths import VECTORS

from audit.proofs.trust import TrustRoot as AuditorsTrust
from conformance.verifiers.differential import VerifierComparison, flip_bits, mutate_json
from conformance.verifiers.simulated_ledgers import sample_proofs, simulate_ledgers
from conformance.verifiers.voter_change import (
    build_voter_change_ledger,
    get_voter_chain,
    proofs_after_change,
)
from ledger.checkpoints import Certificate, parse_certificate
from ledger.errors import LedgerError
from ledger.genesis import GenesisFile, parse_genesis_file
from ledger.store_keys import certificate_key

pytestmark = pytest.mark.slow

GOLDEN = VECTORS / "proofs"
KINDS = ("grant", "receipt", "receipts", "record")

AGREED: Counter[str] = Counter()
"""Number of files on which the verifiers agreed, by source."""


@pytest.fixture(scope="module", autouse=True)
def total(request: pytest.FixtureRequest) -> Iterator[None]:
    """Print the totals after the last test."""
    yield
    found = ", ".join(f"{count:,} {name}" for name, count in AGREED.items())
    with request.config.pluginmanager.get_plugin("capturemanager").global_and_fixture_disabled():
        print(f"\nboth verifiers agree on {found}")


@pytest.fixture(scope="module")
def golden_genesis() -> GenesisFile:
    return parse_genesis_file((GOLDEN / "genesis.json").read_bytes())


def check_mutations(
    comparison: VerifierComparison,
    proof: bytes,
    chance: random.Random,
    *,
    flips: int,
    changes: int,
    source: str = "golden",
) -> None:
    """Assert that the proof is valid, bit flips invalidate it, and the verifiers agree on
    mutations.

    Args:
        flips: Sampling step for bit flips.
        changes: Sampling step for value mutations.
        source: Label under which the files are counted.
    """
    assert comparison.compare_verdicts(proof)
    AGREED[f"{source} proofs"] += 1
    for spoilt in flip_bits(proof, chance, flips):
        assert not comparison.compare_verdicts(spoilt)
        AGREED["proofs with a changed bit"] += 1
    for changed in mutate_json(proof, chance, changes):
        comparison.compare_verdicts(changed)
        AGREED["proofs with a changed value"] += 1


@pytest.mark.parametrize("kind", KINDS)
def test_verifiers_agree_on_golden_proofs_and_sampled_mutations(
    kind: str, golden_genesis: GenesisFile
) -> None:
    comparison = VerifierComparison(golden_genesis)
    proof = (GOLDEN / f"{kind}.json").read_bytes()
    check_mutations(comparison, proof, random.Random(kind), flips=10, changes=2)
    assert comparison.counts["refused"] > 200


@pytest.mark.extended
@pytest.mark.parametrize("kind", KINDS)
def test_verifiers_agree_on_all_mutations(kind: str, golden_genesis: GenesisFile) -> None:
    comparison = VerifierComparison(golden_genesis)
    proof = (GOLDEN / f"{kind}.json").read_bytes()
    check_mutations(comparison, proof, random.Random(), flips=1, changes=1)
    assert comparison.counts["refused"] > len(proof)


def trusts(genesis: bytes, voters: bytes | None = None) -> tuple[bool, bool]:
    """Return whether the auditor and the client trust a genesis file and voter chain."""
    found = []
    for make, refuses in ((AuditorsTrust, LedgerError), (TrustRoot, (InvalidProof, NewerVersion))):
        try:
            make(parse_genesis_file(genesis) if make is AuditorsTrust else genesis, voters)
            found.append(True)
        except refuses:
            found.append(False)
    return found[0], found[1]


def test_verifiers_agree_on_mutated_genesis_file() -> None:
    genesis, chance = (GOLDEN / "genesis.json").read_bytes(), random.Random(7)
    verdicts = Counter(map(trusts, [genesis, *flip_bits(genesis, chance, 2)]))
    assert set(verdicts) == {(True, True), (False, False)}, verdicts
    AGREED["changed genesis files"] += verdicts.total() - 1


def test_verifiers_agree_on_each_proof_kind_after_voter_change() -> None:
    branch, chance = build_voter_change_ledger(), random.Random(2)
    comparison = VerifierComparison(branch.genesis, get_voter_chain(branch))
    for proof in proofs_after_change(branch):
        check_mutations(comparison, proof, chance, flips=300, changes=30, source="elected")
        assert not VerifierComparison(branch.genesis).compare_verdicts(proof), (
            "it needs the voter chain"
        )


def test_verifiers_agree_on_required_signers_of_voter_change_block() -> None:
    branch = build_voter_change_ledger()
    chain = get_voter_chain(branch)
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
    """Compare the verifiers on proofs and voter chains of simulated ledgers, with mutations."""
    chance = random.Random(count)
    for genesis, prover, disk in simulate_ledgers(count):
        comparison, voters = VerifierComparison(genesis, prover.voters()), prover.voters()
        for proof in sample_proofs(prover, disk):
            check_mutations(
                comparison, proof, chance, flips=10 * step, changes=step, source="simulated"
            )
            # Many proofs need the voter chain, and some do not.
            VerifierComparison(genesis).compare_verdicts(proof)
        chains = [*flip_bits(voters, chance, 10 * step), *mutate_json(voters, chance, step)]
        for chain in chains:
            one, other = trusts(genesis.to_json(), chain)
            assert one == other, chain
            AGREED["changed voter chains"] += 1


def test_verifiers_agree_on_simulated_voter_change() -> None:
    compare_simulated(1, step=50)


@pytest.mark.extended
def test_verifiers_agree_on_many_simulated_ledgers() -> None:
    compare_simulated(3, step=20)
