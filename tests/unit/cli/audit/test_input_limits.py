"""Oversized and malformed files are refused under a cap on memory and CPU time."""

import sys
from pathlib import Path

import pytest
from support.bundle_verdicts import BUNDLE_JS
from support.bundles import BundleLedger
from support.capped import run_capped
from support.cluster import build_command
from support.factories import InMemoryConsortium
from support.forged_ledgers import Branch
from support.requirements import needs_tool

from audit.proofs.build import Prover, Unprovable
from audit.proofs.format import JSON_VALUES_MAX

CAPS = {"memory_mb": 700, "cpu_s": 10}
MANY_VALUES = b"[" + b"{}," * 10_000_000 + b"{}]"
EMPTY_PARTS = b",".join([b'{"leaf":"","leaf_index":0,"path":""}'] * (JSON_VALUES_MAX // 4 - 100))


@pytest.fixture(scope="module")
def ledger() -> BundleLedger:
    return BundleLedger(Branch(InMemoryConsortium(("civil-affairs", "health", "housing"), 3)))


@pytest.fixture(scope="module")
def folder(ledger: BundleLedger, tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("limits")
    bundle = ledger.prove(ledger.exchange("A-1"))
    (path / "genesis").write_bytes(ledger.branch.genesis.to_json())
    (path / "valid").write_bytes(bundle)
    (path / "many").write_bytes(bundle.replace(b'"events": []', b'"events": ' + MANY_VALUES))
    (path / "parts").write_bytes(
        bundle.replace(b'"events": []', b'"later": [%s]' % EMPTY_PARTS).replace(
            b'"bundle"', b'"later"'
        )
    )
    for name in ("huge", "mirror/mirror.json", "node/node.toml"):
        (path / name).parent.mkdir(exist_ok=True)
        with (path / name).open("wb") as file:
            file.truncate(2**33)
    return path


@pytest.mark.parametrize(
    ("line", "exit_code", "refusal"),
    [
        ("check @many", 1, "300000 JSON values"),
        ("check @parts", 1, "proves nothing"),
        ("check @valid --voters @many", 1, "300000 JSON values"),
        ("check @valid --content @huge", 3, "the limits for a query's result"),
        ("check @valid --content @many", 3, "the limits for a query's result"),
        ("compare @many", 3, "300000 JSON values"),
        ("compare @huge", 3, "at most 67108864"),
        ("prove voters @mirror -o @out", 3, "larger than 1048576"),
        ("prove voters @node -o @out", 3, "larger than 16777216"),
    ],
)
def test_command_refuses(folder: Path, line: str, exit_code: int, refusal: str) -> None:
    words = [word.replace("@", f"{folder}/") for word in f"audit {line} --genesis @genesis".split()]
    done = run_capped(build_command("concordat", *words), **CAPS)
    assert done.returncode == exit_code and refusal in " ".join(done.stdout.split()), done.stdout


@pytest.mark.parametrize(("name", "refusal"), [("many", "300000 JSON"), ("huge", "268435456")])
def test_client_refuses(folder: Path, name: str, refusal: str) -> None:
    program = "import sys, concordat_client; concordat_client.check_proof(*sys.argv[1:])"
    done = run_capped([sys.executable, "-c", program, folder / name, folder / "genesis"], **CAPS)
    assert f"limit of {refusal}" in done.stdout, done.stdout


def test_browser_refuses(folder: Path) -> None:
    needs_tool("node")
    program = f"""
        import {{ readFileSync }} from "node:fs";
        import {{ verify }} from "{BUNDLE_JS.with_name("verify.js").as_uri()}";
        const files = process.argv.slice(1).map((path) => readFileSync(path, "utf8"));
        await verify(...files).catch((error) => console.log(error.code));
    """
    command = ["node", "--input-type=module", "-e", program, folder / "many", folder / "genesis"]
    assert "too-long" in run_capped(command, cpu_s=10).stdout


def test_too_many_receipts_are_refused_before_they_are_read(
    ledger: BundleLedger, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("audit.proofs.build.PROOF_BYTES_MAX", 100)
    monkeypatch.setattr(Prover, "_record_part", lambda *_: pytest.fail("a record was read"))
    with pytest.raises(Unprovable, match="at most 100 are allowed"):
        Prover(ledger.branch.genesis, ledger.branch).receipts(ledger.grant_id)
