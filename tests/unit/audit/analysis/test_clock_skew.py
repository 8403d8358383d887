"""Clock skew between a block's timestamp and its signers' clocks."""

from pathlib import Path

import pytest
from click.testing import CliRunner
from support.factories import START_MS, InMemoryConsortium
from support.forged_ledgers import Branch, write_store
from support.mirrors import create_mirror

from audit.analysis.clock_skew import iter_clock_samples
from cli.main import main
from ledger import store_keys
from ledger.checkpoints import Certificate, Cosignature, cosignature_message
from ledger.types import Height

NOW_S = START_MS // 1_000


@pytest.fixture(scope="module")
def branch() -> Branch:
    """Return three certified blocks: on time, backdated by an hour, and with a fast signer."""
    city = InMemoryConsortium()
    made = Branch(city)
    for block_s, clocks in (
        (10, {"health": 10, "housing": 11, "tourism": 11}),
        (20, {"health": 3_620, "housing": 3_621, "tourism": 3_620}),
        (3_700, {"health": 3_701, "housing": 3_700, "tourism": 4_000}),
    ):
        made.block(time_ms=START_MS + 1_000 * block_s)
        signed = []
        for name, clock_s in clocks.items():
            signer = city.checkpoint_signer(name)
            message = cosignature_message(made.checkpoint, NOW_S + clock_s)
            signed.append(Cosignature(signer.public_key, NOW_S + clock_s, signer.sign(message)))
        key = store_keys.certificate_key(Height(made.checkpoint.height))
        made.values[key] = Certificate.of(made.checkpoint, signed).to_bytes()
    return made


def test_each_certified_block_is_compared_with_signer_clocks(branch: Branch) -> None:
    found = list(iter_clock_samples(branch))
    assert [each.skew_ms for each in found] == [-1_000, -3_600_000, -1_000]
    assert found[2].furthest == (branch.consortium.checkpoint_signer("tourism").public_key, 299)
    assert list(iter_clock_samples(branch, after_height=2)) == found[2:]


def test_backdated_block_is_a_finding(branch: Branch, tmp_path: Path) -> None:
    folder, genesis = write_store(branch, tmp_path / "data"), tmp_path / "genesis.json"
    genesis.write_bytes(branch.genesis.to_json())
    mirror = create_mirror(folder, genesis, tmp_path / "mirror")
    command = ["audit", "findings", "--mirror", str(mirror)]
    done = CliRunner().invoke(main, command)
    assert done.exit_code == 1 and "block 2 differs by -3600.0 s" in done.output
    assert CliRunner().invoke(main, [*command, "--skew-seconds", "4000"]).exit_code == 0
