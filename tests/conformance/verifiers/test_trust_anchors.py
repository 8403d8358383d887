"""The discarded keys of former voters convince no verifier that has a recent trust anchor."""

import json
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import Any

import concordat_client
import httpx2
import pytest
from click.testing import CliRunner, Result
from support.browser_verifier import verify_in_browser
from support.forged_ledgers import Branch, make_successor_genesis

from audit.evidence.equivocation import find_equivocations
from audit.evidence.format import build_evidence_file
from audit.evidence.statements import genesis_signatories
from audit.proofs.build import Prover
from audit.proofs.consistency import open_tree
from audit.proofs.format import InvalidProof
from audit.proofs.trust import UnconfirmedProof
from audit.proofs.verify import check_proof
from cli.main import main
from conformance.vectors.anchors import CASES, RETIRED, build_attack

EXPECTED = [verdict for _, _, verdict in CASES]


def get_verdicts(check: Callable[[bytes, bytes | None], object]) -> list[str]:
    files, verdicts = build_attack().files, []
    for proof, chain, _ in CASES:
        try:
            check(files[proof], files[chain] if chain else None)
            verdicts.append("confirmed")
        except UnconfirmedProof, concordat_client.UnconfirmedProof:
            verdicts.append("unconfirmed")
        except InvalidProof, concordat_client.InvalidProof:
            verdicts.append("invalid")
    return verdicts


def test_auditor_gives_shared_verdicts() -> None:
    genesis = build_attack().old.genesis
    assert get_verdicts(lambda proof, chain: check_proof(proof, genesis, chain)) == EXPECTED


def test_client_gives_shared_verdicts() -> None:
    def check(proof: bytes, chain: bytes | None) -> None:
        trust = concordat_client.TrustRoot(build_attack().files["genesis"], chain)
        concordat_client.check_proof(proof, trust)

    assert get_verdicts(check) == EXPECTED


def test_browser_gives_shared_verdicts(project: Path) -> None:
    texts = {name: data.decode() for name, data in build_attack().files.items()}
    inputs = [
        {"proof": texts[proof], "genesis": texts["genesis"], "voters": chain and texts[chain]}
        for proof, chain, _ in CASES
    ]
    results = verify_in_browser(
        project / "client" / "concordat_client" / "browser" / "verify.js", inputs
    )
    verdicts = ["confirmed" if isinstance(each, dict) else each or "invalid" for each in results]
    assert verdicts == EXPECTED
    assert results[0]["anchor"]["height"] == build_attack().current.checkpoint.height


def connect(branch: Branch, checkpoint_file: Path) -> concordat_client.Client:
    """Return a client of a node that serves the checkpoint and voter chain of `branch`."""
    prover = Prover(branch.genesis, branch)

    def respond(request: httpx2.Request) -> httpx2.Response:
        content = prover.certificate.to_note().to_bytes()
        if request.url.path == "/v1/ledger/voters":
            content = prover.voters(int(request.url.params["tree_size"]))
        headers = {"X-Request-Id": request.headers["X-Request-Id"]}
        return httpx2.Response(200, content=content, headers=headers)

    return concordat_client.Client(
        "http://127.0.0.1:1",
        "cct_token",
        genesis=branch.genesis.to_json(),
        checkpoint_file=checkpoint_file,
        http_factory=lambda: httpx2.Client(transport=httpx2.MockTransport(respond)),
    )


def test_client_confirms_only_genuine_old_proof_with_its_node(tmp_path: Path) -> None:
    attack = build_attack()
    with connect(attack.current, tmp_path / "seen") as client:
        verified = client.check_proof(attack.files["old proof"])
        assert verified.anchor.height == attack.current.checkpoint.height
        with pytest.raises(concordat_client.UnconfirmedProof):
            client.check_proof(attack.files["forged proof"])


def test_restarted_client_refuses_node_with_forged_voter_chain(tmp_path: Path) -> None:
    attack = build_attack()
    with connect(attack.current, tmp_path / "seen") as client:
        client.get_checkpoint()
    with (
        connect(attack.forged, tmp_path / "seen") as client,
        pytest.raises(concordat_client.UnconfirmedProof),
    ):
        client.check_proof(attack.files["forged proof"])


Audit = Callable[..., Result]


@pytest.fixture
def audit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Audit:
    """Return a function that runs `concordat audit` among the attack's files and ledgers."""
    attack = build_attack()
    genesis, branches = attack.old.genesis, (attack.current, attack.forged)
    signatories = genesis_signatories(genesis.genesis)
    found = find_equivocations(signatories, genesis.ledger_id, branches)
    for name, data in (attack.files | {"evidence": build_evidence_file(found, genesis)}).items():
        (tmp_path / name).write_bytes(data)
    for name in ("old", "current", "forged"):
        (tmp_path / name).mkdir()
    monkeypatch.chdir(tmp_path)

    def open_source(target: str, *_: Any, **__: Any) -> Any:
        return nullcontext(getattr(attack, target))

    monkeypatch.setattr("audit.sources.loader._open_directory", open_source)
    return lambda *words: CliRunner().invoke(main, ["audit", *words, "--genesis", "genesis"])


def test_check_has_own_exit_code_for_unconfirmed_proof(audit: Audit) -> None:
    result = audit("check", "forged proof", "--voters", "chain", "--format", "json")
    assert (result.exit_code, json.loads(result.output)["verdict"]) == (4, "unconfirmed")
    assert "could have forged this" in " ".join(audit("check", "forged proof").output.split())


def test_ledger_confirms_old_proof_and_refutes_forged_proof(audit: Audit) -> None:
    assert audit("check", "old proof", "--voters", "chain").exit_code == 4
    assert audit("check", "old proof", "--ledger", "current").exit_code == 0
    assert audit("check", "forged proof", "--ledger", "current").exit_code == 1


def test_saved_checkpoint_exposes_forged_chain_and_ledger(audit: Audit) -> None:
    assert audit("verify", "current").exit_code == 0
    assert audit("check", "forged proof").exit_code == 4
    assert audit("check", "forged proof", "--voters", "forged chain").exit_code == 4
    assert audit("check", "forged proof", "--ledger", "forged").exit_code == 4
    assert audit("check", "old proof", "--voters", "chain for old proof").exit_code == 0
    # It ends before the saved checkpoint, so it looks like an older copy with former voters.
    assert audit("verify", "forged").exit_code == 4


def test_evidence_signed_with_retired_keys_accuses_nobody(audit: Audit) -> None:
    assert json.loads(audit("check", "evidence", "--format", "json").output)["departments"] == [
        *RETIRED
    ]
    for words in (("check", "evidence", "--voters", "chain"), ("compare", "current", "forged")):
        result = audit(*words, "--format=json")
        shown = json.loads(result.output)
        shown = shown["evidence"] if words[0] == "compare" else shown
        assert (result.exit_code, shown["departments"]) == (4, [])
        assert len(shown["unconfirmed_nodes"]) == len(RETIRED)


def test_successor_genesis_confirms_only_prefixes_of_old_ledger() -> None:
    attack = build_attack()
    final = Prover(attack.old.genesis, attack.current).certificate
    genesis = make_successor_genesis(attack.current, final)
    for name in ("old proof", "forged proof"):
        with pytest.raises(UnconfirmedProof):
            check_proof(attack.files[name], genesis)
    check_proof(attack.files["old proof"], genesis, ledger=partial(open_tree, attack.current))
    check_proof(attack.files["old proof"], genesis, attack.files["chain for old proof"])
    with pytest.raises(InvalidProof, match="not in the ledger's history"):
        check_proof(
            attack.files["forged proof"], genesis, ledger=partial(open_tree, attack.current)
        )
