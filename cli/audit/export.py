"""`concordat audit export` and `consistency`: output for transparency-log tools."""

import base64
from pathlib import Path

import click

from audit.evidence.forks import build_consistency_path, check_backfill_complete, compute_roots
from audit.export import ExportError, export_ledger
from cli.audit.prove import GenesisOption, check_path_is_free, read_genesis
from cli.audit.target import open_target
from cli.client import target_options
from cli.output import CommandError, JsonOption, console, emit_json
from ledger.checkpoints import cosigner_name, from_note
from ledger.notes import COSIGNATURE_TYPE, parse_note, verifier_key


@click.command()
@click.argument("target")
@GenesisOption
@click.option(
    "-o",
    "--output",
    required=True,
    type=click.Path(path_type=Path, file_okay=False),
    help="Directory to create; it must not exist.",
)
@target_options
def export(target: str, genesis_path: Path, output: Path, token: str | None) -> None:
    """Export the ledger in TARGET as static files for transparency-log tools (C2SP tlog-tiles).

    TARGET is a data directory or a copy of one, another export, or a running node's URL. Any web
    server can serve the export, and `audit verify` and `audit compare` accept it as a target. The
    command prints the verifier keys of the nodes that signed `checkpoint`. It writes nothing if the
    leaves do not hash to the certified root.

    \b
    concordat audit export node-a/data --genesis genesis.json -o public
    concordat audit export https://node.example:8400 --genesis genesis.json \\
        --token @auditor.token -o public
    """
    genesis = read_genesis(genesis_path)
    check_path_is_free(output)
    count = 0
    try:
        with open_target(target, token, genesis) as source:
            for name, data in export_ledger(source, genesis):
                path = output / name
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(data)
                count += 1
    except ExportError as error:
        raise CommandError(str(error), error.remedy) from None
    except OSError as error:
        raise CommandError(
            f"cannot write {output}: {error.strerror}",
            "Check the path and the free disk space, and remove the partial export.",
        ) from None
    console.print(f"Wrote {count} files to {output}. Verify the checkpoint with these keys:")
    for key in _read_verifier_keys(output / "checkpoint"):
        console.print(key, markup=False)


def _read_verifier_keys(path: Path) -> list[str]:
    """Return the verifier keys of the nodes that cosigned a checkpoint."""
    entry, cosignatures = from_note(parse_note(path.read_bytes()))
    return [
        verifier_key(
            cosigner_name(entry.ledger_id, cosignature.node_id),
            COSIGNATURE_TYPE,
            cosignature.node_id,
        )
        for cosignature in cosignatures
    ]


@click.command()
@click.argument("old_size", type=click.IntRange(min=1))
@click.argument("new_size", type=click.IntRange(min=1))
@click.argument("target")
@target_options
@JsonOption
def consistency(
    old_size: int, new_size: int, target: str, token: str | None, as_json: bool
) -> None:
    """Prove that the tree of OLD_SIZE leaves is a prefix of that of NEW_SIZE (RFC 9162 §2.1.4).

    See `audit export` for TARGET. Prints both roots and the proof's hashes, lowest level first.
    """
    if old_size > new_size:
        raise click.UsageError("OLD_SIZE must not exceed NEW_SIZE")
    with open_target(target, token) as source:
        check_backfill_complete(source)
        roots = compute_roots(source, [old_size, new_size])
        if new_size not in roots:
            raise CommandError(
                f"the ledger has fewer than {new_size} leaves", "Specify a smaller size."
            )
        path = (
            build_consistency_path(source, old_size=old_size, new_size=new_size)
            if old_size < new_size
            else ()
        )
    # If the old size is a power of two, the first hash is the old root, which RFC 9162 omits.
    if path and old_size.bit_count() == 1:
        path = path[1:]
    hashes = [base64.b64encode(digest).decode("ascii") for digest in path]
    old_root, new_root = (
        base64.b64encode(roots[size]).decode("ascii") for size in (old_size, new_size)
    )
    if as_json:
        emit_json(
            {
                "old_size": old_size,
                "old_root": old_root,
                "new_size": new_size,
                "new_root": new_root,
                "hashes": hashes,
            }
        )
        return
    console.print(f"old {old_size} {old_root}\nnew {new_size} {new_root}", markup=False)
    for line in hashes:
        console.print(line, markup=False)
