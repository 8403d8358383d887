"""The independent verifier and the audit commands accept a ledger export."""

import json
from pathlib import Path
from typing import Any

import msgpack
import pytest

from conformance.independent.export_verifier import VerificationError, check_export


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Export a ledger with more than 256 leaves through the CLI."""
    from click.testing import CliRunner
    from support.factories import START_MS, InMemoryConsortium
    from support.forged_ledgers import Branch, write_store
    from support.leveldb_ledger import dataset, grant_request
    from support.mirrors import create_mirror

    from cli.main import main

    folder = tmp_path_factory.mktemp("export")
    consortium = InMemoryConsortium(("civil-affairs", "health", "housing"), voter_count=3)
    branch = Branch(consortium)
    request = grant_request(consortium, "housing", "health", "table-0")
    (folder / "grant-id").write_text(request.record_id.hex())
    records = [*(dataset(consortium, "health", f"table-{n}") for n in range(599)), request]
    for start in range(0, 600, 60):
        branch.block(*records[start : start + 60], time_ms=START_MS + 20_000 + start)
    branch.certify(("civil-affairs", "housing"))
    write_store(branch, folder / "data")
    genesis = folder / "genesis.json"
    genesis.write_bytes(consortium.genesis_file.to_json())
    mirror = create_mirror(folder / "data", genesis, folder / "mirror")
    done = CliRunner().invoke(
        main, ["audit", "export", "--mirror", str(mirror), "-o", str(folder / "export")]
    )
    assert done.exit_code == 0, done.output
    return folder


def test_independent_verifier_accepts_export(folder: Path) -> None:
    assert check_export(folder / "export") == {
        "dataset.publish": 599,
        "grant.request": 1,
        "attachments": 599,
    }
    assert (folder / "export" / "tile" / "1" / "000.p" / "2").is_file()


@pytest.mark.parametrize(
    "name",
    [
        *("tile/entries/001", "tile/0/000", "tile/1/000.p/2", "tile/attachments/001"),
        *("tile/attachments/002.p/98", "certificates/10", "checkpoint", "genesis.json"),
    ],
)
def test_independent_verifier_rejects_modified_export(folder: Path, name: str) -> None:
    path = folder / "export" / name
    original = path.read_bytes()
    changed = bytearray(original)
    offset = 700 if name == "genesis.json" else len(original) * 2 // 3
    changed[offset] ^= 1
    path.write_bytes(bytes(changed))
    try:
        with pytest.raises((VerificationError, ValueError, msgpack.UnpackException)):
            check_export(folder / "export")
    finally:
        path.write_bytes(original)


def test_audit_commands_accept_export(folder: Path) -> None:
    from click.testing import CliRunner

    from cli.main import main

    run = CliRunner().invoke
    data, export, trusted = folder / "data", folder / "export", folder / "genesis.json"
    done = run(
        main,
        ["audit", "verify", str(export), "--genesis", str(trusted), "--no-state", "--format=json"],
    )
    assert done.exit_code == 0 and json.loads(done.output)["records"] == 600, done.output
    done = run(main, ["audit", "compare", str(export), str(data), "--format=json"])
    assert json.loads(done.output)["relation"] == "same"
    again = run(main, ["audit", "export", "--mirror", str(folder / "mirror"), "-o", str(export)])
    assert again.exit_code == 3 and "nothing is overwritten" in again.output
    grant_id = (folder / "grant-id").read_text()
    proofs = []
    for target in (data, export, folder / "mirror"):
        proof = folder / f"{target.name}.proof.json"
        prove = ["audit", "prove", "grant", grant_id, str(target), "--genesis", str(trusted)]
        done = run(main, [*prove, "-o", str(proof)])
        assert done.exit_code == 0, done.output
        proofs.append(proof.read_bytes())
    assert proofs[0] == proofs[1] == proofs[2], "what an export proves is what the store proves"

    def prove_consistency(old: str, new: str, target: Path) -> Any:
        path = folder / f"{target.name}-{old}-{new}.json"
        words = ["consistency", old, new, str(target), "--genesis", str(trusted), "-o", str(path)]
        return run(main, ["audit", "prove", *words]).exit_code or json.loads(path.read_bytes())

    proved = prove_consistency("61", "610", export)
    assert proved == prove_consistency("61", "610", data) and len(proved["hashes"]) > 3
    assert prove_consistency("9", "611", export) == prove_consistency("9", "8", export) == 3
