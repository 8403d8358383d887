"""A node requests cosignatures from an external witness over HTTP and publishes them."""

import asyncio
import shutil
from contextlib import chdir
from pathlib import Path

import pytest
from click.testing import CliRunner
from support import event_loop
from support.minimal_consortium import DOCUMENT, DRAFT, STEWARD, create_configs
from support.mirrors import create_mirror
from support.runbook_commands import code_blocks, page_section
from support.witness import FakeWitness

from cli.main import main
from ledger.checkpoints import origin
from ledger.genesis import parse_genesis_file
from ledger.notes import COSIGNATURE_TYPE, ED25519_TYPE, verifier_key
from ledger.witnesses import parse_verifier_key
from node.admin.commands import main as node_cli
from node.admin.server.wiring import run_node
from node.config import load_config
from node.errors import ConfigInvalid
from node.replication.credentials.identity import load_identity
from node.web.handlers.context import DepartmentContext
from node.web.handlers.submit import WriteOptions, write
from node.web.http.routes.tlog import get_log_checkpoint

pytestmark = pytest.mark.slow


def log_key(configuration: Path) -> str:
    """Return the log's verifier key, as `concordat-node public-keys` prints it."""
    [command] = page_section("Add a witness", guide="witnesses.md")
    done = CliRunner().invoke(
        node_cli, command.replace("node.toml", str(configuration)).split()[1:]
    )
    assert done.exit_code == 0, done.output
    (key,) = [line.split()[-1] for line in done.output.splitlines() if "+" in line]
    return key


def documented_settings(witness: FakeWitness) -> str:
    """Return the guide's section of node.toml, with this witness's URL and key."""
    [settings] = code_blocks("Add a witness", "toml", guide="witnesses.md")
    settings = settings.replace("https://witness.example", witness.url)
    return settings.replace("witness.example/w1+<key id>+<base64>", witness.verifier_key)


async def cosigned_note(
    department: DepartmentContext, witness: FakeWitness, *, beyond: int
) -> bytes:
    """Wait until `/checkpoint` serves a cosigned tree of more than `beyond` leaves."""
    async with asyncio.timeout(60):
        while True:
            if department.node.certificate is not None:
                note = bytes(get_log_checkpoint(department, STEWARD).body)
                if f"— {witness.name} ".encode() in note and size_of(note) > beyond:
                    return note
            await asyncio.sleep(0.1)


def size_of(note: bytes) -> int:
    return int(note.split(b"\n")[1])


def test_witness_cosigns_growing_ledger_across_restart(tmp_path: Path) -> None:
    (configuration,) = create_configs(tmp_path, "housing")

    async def scenario(witness: FakeWitness) -> None:
        async with run_node(load_config(configuration)) as department:
            first = await cosigned_note(department, witness, beyond=0)
            options = WriteOptions(wait="certified", dry_run=False, key="a")
            await write(
                department, STEWARD, options, kind=DRAFT.kind, body=DRAFT.body, document=DOCUMENT
            )
            grown = await cosigned_note(department, witness, beyond=size_of(first))
            witness.verify(grown)
            (tmp_path / "checkpoint.txt").write_bytes(grown)
        assert set(witness.statuses) == {200}
        # After a restart, the node learns the witness's tree size from a conflict.
        async with run_node(load_config(configuration)) as department:
            witness.verify(await cosigned_note(department, witness, beyond=size_of(first)))
        assert set(witness.statuses) == {200, 409}

    with FakeWitness(log_key(configuration)) as witness:
        with configuration.open("a", encoding="utf-8") as file:
            file.write("\n[witness]\ninterval_ms = 1_000\n")
            file.write(documented_settings(witness))
        event_loop.run(scenario(witness))

    genesis = Path(shutil.copy(configuration.parent / "genesis.json", tmp_path))
    create_mirror(configuration.parent / "data", genesis, tmp_path / "audit-mirror")
    _, compare = page_section("Check a ledger against a witnessed checkpoint", guide="witnesses.md")
    with chdir(tmp_path):
        compared = CliRunner().invoke(main, compare.split()[1:])
    assert compared.exit_code == 0, compared.output


def test_invalid_witness_settings_are_rejected(tmp_path: Path) -> None:
    (configuration,) = create_configs(tmp_path, "housing")
    key = verifier_key("w.example", COSIGNATURE_TYPE, bytes(32))
    plain = configuration.read_text(encoding="utf-8")
    for url, keys in (
        ("w.example", key),
        ("https://w.example", verifier_key("w.example", ED25519_TYPE, bytes(32))),
        ("https://w.example", key[:-1]),
        ("https://w.example", ""),
    ):
        configuration.write_text(f'{plain}\n[witnesses]\n"{url}" = "{keys}"\n', encoding="utf-8")
        with pytest.raises(ConfigInvalid, match="witnesses"):
            load_config(configuration)


def test_key_command_prints_log_key(tmp_path: Path) -> None:
    (configuration,) = create_configs(tmp_path, "housing")
    key = parse_verifier_key(log_key(configuration))
    identity = load_identity(configuration.parent / "keys")
    genesis = parse_genesis_file((configuration.parent / "genesis.json").read_bytes())
    assert (key.name, key.public_key) == (origin(genesis.ledger_id), identity.publication_key)
