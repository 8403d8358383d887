"""The browser verifier agrees with the Python client on valid and mutated proofs."""

import random
from itertools import islice
from pathlib import Path

import pytest
from concordat_client import Client
from support.browser_verifier import compare
from support.dev_consortium import ADA, PURPOSE, DevConsortium
from support.paths import VECTORS

from conformance.verifiers.differential import flip_bits, mutate_json
from conformance.verifiers.simulated_ledgers import sample_proofs, simulate_ledgers
from conformance.verifiers.voter_change import (
    build_voter_change_ledger,
    get_voter_chain,
    proofs_after_change,
)

pytestmark = pytest.mark.slow

GOLDEN = VECTORS / "proofs"
KINDS = ("record", "receipt", "grant")
SIZE_BYTES_MAX = 33_500
"""The script is one file, and lists every record kind and enumeration to recognize newer ones."""


@pytest.fixture(scope="module")
def verify_js(project: Path) -> Path:
    return project / "client" / "concordat_client" / "browser" / "verify.js"


def test_verifier_script_is_small(verify_js: Path) -> None:
    text = verify_js.read_text(encoding="utf-8")
    assert len(text.encode()) <= SIZE_BYTES_MAX
    assert "import " not in "".join(line for line in text.splitlines() if line[:2] != "//")


def test_browser_accepts_proofs_served_by_node(verify_js: Path, node: DevConsortium) -> None:
    with Client(node.url, node.token, genesis=node.genesis) as client:
        answer = client.exchange(node.grant_id, purpose=PURPOSE, case="A-1", query=ADA)
        proofs = (
            client.prove_receipt(answer.receipt_record, answer.exchange_id),
            client.prove_record(answer.receipt_record),
            client.prove_grant(node.grant_id),
        )
        voters = client.get_voter_chain()
    genesis = node.genesis.read_bytes()
    assert compare(verify_js, [(proof, genesis, voters) for proof in proofs]) == len(proofs)


def compare_golden(verify_js: Path, step: int) -> None:
    """Compare the verifiers on golden proofs and on every `step`-th mutation."""
    genesis, chance = (GOLDEN / "genesis.json").read_bytes(), random.Random(step)
    proofs = [(GOLDEN / f"{kind}.json").read_bytes() for kind in KINDS]
    files: list[tuple[bytes, bytes, bytes | None]] = [(proof, genesis, None) for proof in proofs]
    for proof in proofs:
        changed = [*flip_bits(proof, chance, 10 * step), *mutate_json(proof, chance, step)]
        files += [(each, genesis, None) for each in changed]
    files += [(proofs[0], each, None) for each in flip_bits(genesis, chance, 10 * step)]
    assert compare(verify_js, files) >= len(KINDS)


def test_verifiers_agree_on_golden_proofs_and_sampled_mutations(verify_js: Path) -> None:
    compare_golden(verify_js, 10)


@pytest.mark.extended
def test_verifiers_agree_on_all_mutations(verify_js: Path) -> None:
    compare_golden(verify_js, 1)


def test_verifiers_agree_on_each_proof_kind_after_voter_change(verify_js: Path) -> None:
    branch, chance = build_voter_change_ledger(), random.Random(2)
    genesis, voters = branch.genesis.to_json(), get_voter_chain(branch)
    files: list[tuple[bytes, bytes, bytes | None]] = []
    for proof in islice(proofs_after_change(branch), len(KINDS)):
        files += [(proof, genesis, voters), (proof, genesis, None)]
        files += [(each, genesis, voters) for each in mutate_json(proof, chance, 10)]
    assert compare(verify_js, files) == len(KINDS)


def compare_simulated(verify_js: Path, count: int, step: int) -> None:
    """Compare the verifiers on records and voter chains of simulated ledgers."""
    chance = random.Random(step)
    for genesis, prover, disk in simulate_ledgers(count):
        trusted, voters = genesis.to_json(), prover.voters()
        proofs = list(sample_proofs(prover, disk))
        files: list[tuple[bytes, bytes, bytes | None]] = []
        for proof in proofs[:: step // 5 + 1]:
            files += [(proof, trusted, voters), (proof, trusted, None)]
        chains = [*flip_bits(voters, chance, 40 * step), *mutate_json(voters, chance, 4 * step)]
        files += [(proofs[-1], trusted, each) for each in chains]
        assert 0 < compare(verify_js, files) < len(files)


def test_verifiers_agree_on_simulated_voter_change(verify_js: Path) -> None:
    compare_simulated(verify_js, 1, 10)


@pytest.mark.extended
def test_verifiers_agree_on_many_simulated_voter_changes(verify_js: Path) -> None:
    compare_simulated(verify_js, 2, 4)


def test_client_and_browser_reject_accusation_proof(verify_js: Path) -> None:
    proof, genesis = ((GOLDEN / f"{name}.json").read_bytes() for name in ("omission", "genesis"))
    assert compare(verify_js, [(proof, genesis, None)]) == 0
