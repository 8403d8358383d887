"""`concordat audit check` confirms a file only with a trust anchor."""

import json
import shutil
from pathlib import Path

import concordat_client
import pytest
from click.testing import CliRunner, Result
from conformance.vectors.anchors import CURRENT, build_attack
from support.access_logs import PatientRegister
from support.browser_verifier import verify_in_browser
from support.forged_ledgers import Branch, write_store
from support.mirrors import create_mirror, mirror_branch
from support.paths import PROJECT

from audit.proofs.build import Prover
from audit.proofs.verify import check_proof
from cli.main import main

GOLDEN = PROJECT / "tests/conformance/vectors/proofs"


@pytest.fixture(autouse=True)
def _write_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Write the files of a ledger whose voters have changed, and of a forgery by former voters."""
    monkeypatch.chdir(tmp_path)
    for name, data in build_attack().files.items():
        Path(name.replace(" ", "-")).write_bytes(data)


def audit(line: str, exit_code: int = 0) -> Result:
    result = CliRunner().invoke(main, f"audit {line} --genesis genesis")
    assert result.exit_code == exit_code, result.output
    return result


def assert_unconfirmed(name: str) -> None:
    result = json.loads(audit(f"check {name} --json", 4).stdout)
    assert (result["verdict"], result["proved"]) == ("unconfirmed", False)
    assert "--voters" in result["remedy"]
    text = audit(f"check {name}", 4).output
    assert "is unconfirmed" in text and f"{name} proves" not in text


def sync(branch: Branch) -> None:
    audit(f"sync {write_store(branch, Path('data'))}")


@pytest.mark.parametrize("name", sorted({each.stem for each in GOLDEN.iterdir()} - {"genesis"}))
def test_no_kind_of_file_is_confirmed_by_the_genesis(name: str) -> None:
    shutil.copy(GOLDEN / "genesis.json", "genesis")
    shutil.copy(GOLDEN / f"{name}.json", name)
    assert_unconfirmed(name)


def test_tlog_proof_and_access_log_are_not_confirmed_by_the_genesis() -> None:
    register = PatientRegister()
    grant_id = register.add_grant()
    register.exchange(grant_id, {"ADA": ("name",)})
    register.publish_index()
    Path("log").write_bytes(register.prove(register.build_log("ADA")))
    prover = Prover(register.branch.genesis, register.branch)
    Path("tlog").write_bytes(prover.tlog_proof(grant_id))
    Path("genesis").write_bytes(register.branch.genesis.to_json())
    Path("chain").write_bytes(prover.voters())
    for name in ("log", "tlog"):
        assert_unconfirmed(name)
    audit("check tlog --voters chain")


def test_access_log_that_may_lack_a_lookup_is_not_called_confirmed() -> None:
    register = PatientRegister()
    register.exchange(register.add_grant(), {"ADA": ("name",)})
    register.publish_index(confirmed=False)
    log = register.prove(register.build_log("ADA"))
    assert not check_proof(log, register.branch.genesis).facts["has_all_lookups"]
    Path("log").write_bytes(log)
    Path("genesis").write_bytes(register.branch.genesis.to_json())
    Path("chain").write_bytes(Prover(register.branch.genesis, register.branch).voters())
    result = json.loads(audit("check log --voters chain --json", 4).stdout)
    assert result["verdict"] == "unconfirmed"


def test_own_mirror_confirms_proofs_from_before_and_after_a_voter_change() -> None:
    sync(build_attack().current)
    for name in ("old-proof", "new-proof"):
        assert json.loads(audit(f"check {name} --json").stdout)["verdict"] == "confirmed"
    audit("check forged-proof", 4)


def test_mirror_that_is_behind_the_saved_anchor_still_confirms() -> None:
    later = build_attack().current.copy()
    sync(later)
    later.block()
    later.certify(CURRENT)
    audit(f"verify {write_store(later, Path('later'))}")
    audit("check old-proof")


def test_mirror_that_came_with_the_proof_is_no_anchor() -> None:
    forged = write_store(build_attack().forged, Path("forged"))
    create_mirror(forged, Path("genesis"), Path("audit-mirror"))
    assert_unconfirmed("forged-proof")
    audit(f"verify {write_store(build_attack().current, Path('data'))}")
    audit("check forged-proof", 4)


def test_mirror_in_the_environment_is_an_anchor(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CONCORDAT_MIRROR", str(mirror_branch(build_attack().current, Path())))
    audit("check old-proof")


def test_damaged_mirror_does_not_change_the_verdict() -> None:
    sync(build_attack().current)
    Path("audit-mirror/mirror.json").write_text("{}")
    audit("check old-proof", 4)


def test_first_audit_does_not_call_the_ledger_confirmed() -> None:
    command = f"verify {write_store(build_attack().current, Path('data'))} --json"
    assert [json.loads(audit(command).stdout)["confirmed"] for _ in range(2)] == [None, True]


def test_client_and_browser_say_whether_an_anchor_confirms_the_proof() -> None:
    files = build_attack().files
    cases = [(files["forged proof"], None), (files["new proof"], files["chain"])]
    in_client = [
        concordat_client.check_proof(proof, concordat_client.TrustRoot(files["genesis"], chain))
        for proof, chain in cases
    ]
    assert [each.is_confirmed for each in in_client] == [False, True]
    genesis = files["genesis"].decode()
    in_browser = verify_in_browser(
        PROJECT / "client/concordat_client/browser/verify.js",
        [
            {
                "proof": proof.decode(),
                "genesis": genesis,
                "voters": chain.decode() if chain else None,
            }
            for proof, chain in cases
        ],
    )
    assert [each["is_confirmed"] for each in in_browser] == [False, True]
