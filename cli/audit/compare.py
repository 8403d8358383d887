"""`concordat audit compare` and `blame`: detect forks and identify nodes that equivocated."""

from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from audit.evidence.admissions import collect_signatories
from audit.evidence.equivocation import find_equivocations
from audit.evidence.forks import (
    Comparison,
    KeyValueReader,
    Relation,
    compare_checkpoint,
    compare_ledgers,
    read_ledger_id,
)
from audit.evidence.format import build_evidence_file, check_evidence
from audit.evidence.statements import (
    CheckpointSignature,
    ProposalSignature,
    Statements,
    parse_served_proposal,
)
from audit.sources.live import LiveSource
from audit.sources.open import CheckpointFile, check_ledger, is_live, open_ledger, read_checkpoint
from audit.verify.verifier import SourceUnreadable
from cli.audit.prove import GenesisOption, print_evidence, read_genesis, write_new_file
from cli.audit.target import unreadable_error
from cli.client import target_options
from cli.output import CommandError, JsonOption, console, emit_json
from ledger.checkpoints import are_conflicting
from ledger.errors import Malformed
from ledger.genesis import GenesisFile
from ledger.signatures import self_test

OtherTokenOption = click.option(
    "--other-token",
    "other_tokens",
    multiple=True,
    help="Token for the second node URL. Repeat for the third, and so on.",
)

_RELATION_LABELS: dict[Relation, str] = {
    "same": "the same",
    "prefix": "one is a prefix of the other",
    "fork": "FORKED",
    "unknown": "unknown",
}


@click.command(name="compare")
@click.argument("one")
@click.argument("other")
@OtherTokenOption
@target_options
@JsonOption
def compare_command(
    one: str,
    other: str,
    other_tokens: tuple[str, ...],
    token: str | None,
    as_json: bool,
) -> None:
    """Check whether the ledgers ONE and OTHER are equal, one is a prefix, or they have forked.

    Each is a data directory or a copy of one, a running node's URL, or a checkpoint file (a signed
    note, a certificate, or a checkpoint saved by `audit verify`).

    Exits with 0 if they are equal or one is a prefix. Exits with 1 if they have forked (the output
    shows where) or a checkpoint is beyond the end of the other ledger.

    \b
    concordat audit compare old-checkpoint.note https://node.example:8400 \\
        --token @auditor.token
    concordat audit compare https://a.example:8400 https://b.example:8400 \\
        --token @a.token --other-token @b.token
    """
    with ExitStack() as stack:
        sides = _open_targets((one, other), token, other_tokens, stack)
        ids = [_ledger_id(side) for side in sides]
        if None not in ids and ids[0] != ids[1]:
            raise CommandError(
                f"{one} and {other} are different ledgers", "Compare two copies of one ledger."
            )
        try:
            facts = _compare(sides)
        except Malformed as error:
            raise CommandError(
                f"{one} and {other} cannot be compared: {error}",
                "Run `concordat audit verify` on each to see what is missing.",
            ) from None
    if as_json:
        emit_json({"one": one, "other": other, **facts})
    else:
        console.print(f"{one} and {other}: {_RELATION_LABELS[facts['relation']]}", markup=False)
        for name, value in facts.items():
            if name != "relation" and value is not None:
                console.print(f"  {name.replace('_', ' '):18} {value}", markup=False)
        if facts["relation"] == "fork":
            console.print(f"\nRun `concordat audit blame {one} {other}` to see who signed both.")
    if facts["relation"] in ("fork", "unknown"):
        raise SystemExit(1)


def _open_targets(
    targets: Sequence[str],
    token: str | None,
    other_tokens: Sequence[str],
    stack: ExitStack,
    genesis: GenesisFile | None = None,
) -> list[KeyValueReader | CheckpointFile]:
    """Open each target as a ledger or a checkpoint file.

    Tokens are assigned to running nodes in order, and the last one is reused for the remaining
    nodes. If `genesis` is given, other ledgers are rejected and the nodes' signed statements are
    fetched too.
    """
    tokens = [token, *other_tokens]
    sides: list[KeyValueReader | CheckpointFile] = []
    for target in targets:
        used = (tokens.pop(0) if len(tokens) > 1 else tokens[0]) if is_live(target) else None
        try:
            if is_live(target) or Path(target).is_dir():
                opened = open_ledger(target, used, statements=genesis is not None)
                sides.append(stack.enter_context(opened))
            else:
                sides.append(read_checkpoint(Path(target)))
            if genesis is not None:
                check_ledger(target, _ledger_id(sides[-1]), genesis)
        except SourceUnreadable as error:
            raise unreadable_error(error, target) from None
    return sides


def _ledger_id(side: KeyValueReader | CheckpointFile) -> bytes | None:
    return side.checkpoint.ledger_id if isinstance(side, CheckpointFile) else read_ledger_id(side)


def _compare(sides: list[KeyValueReader | CheckpointFile]) -> dict[str, Any]:
    one, other = sides
    if isinstance(one, CheckpointFile) and isinstance(other, CheckpointFile):
        return {"relation": _compare_checkpoints(one, other)}
    if isinstance(one, CheckpointFile):
        assert not isinstance(other, CheckpointFile)
        return {
            "relation": compare_checkpoint(one.checkpoint, other),
            "checkpoint": _format_checkpoint(one),
        }
    if isinstance(other, CheckpointFile):
        return {
            "relation": compare_checkpoint(other.checkpoint, one),
            "checkpoint": _format_checkpoint(other),
        }
    return _comparison_as_json(compare_ledgers(one, other))


def _compare_checkpoints(one: CheckpointFile, other: CheckpointFile) -> Relation:
    if one.checkpoint == other.checkpoint:
        return "same"
    return "fork" if are_conflicting(one.checkpoint, other.checkpoint) else "unknown"


def _format_checkpoint(old: CheckpointFile) -> str:
    entry = old.checkpoint
    return f"height {entry.height}, {entry.tree_size} leaves, root {entry.root.hex()}"


def _comparison_as_json(found: Comparison) -> dict[str, Any]:
    names = ("one", "other")
    return {
        "relation": found.relation,
        "common_height": found.common.height,
        "common_leaves": found.common.tree_size,
        "common_root": found.common.root.hex(),
        "differs_at_leaf": found.leaf_index,
        "shorter": None if found.shorter is None else names[found.shorter],
        **{f"{name}_height": end.height for name, end in zip(names, found.heads, strict=True)},
        **{f"{name}_root": end.root.hex() for name, end in zip(names, found.heads, strict=True)},
    }


def _collect_statements(
    sides: Sequence[KeyValueReader | CheckpointFile], ledger_id: bytes
) -> Statements:
    """Collect the signatures from checkpoint files and the proposals served by running nodes."""
    checkpoints: list[CheckpointSignature] = []
    proposals: list[ProposalSignature] = []
    for side in sides:
        if isinstance(side, CheckpointFile):
            if side.checkpoint.ledger_id == ledger_id:
                checkpoints += [
                    CheckpointSignature(side.checkpoint, each) for each in side.cosignatures
                ]
        elif isinstance(side, LiveSource):
            for data in side.proposals:
                with suppress(Malformed):
                    proposals.append(parse_served_proposal(data, ledger_id))
    return Statements(tuple(checkpoints), tuple(proposals))


@click.command(name="blame")
@click.argument("targets", nargs=-1, required=True)
@GenesisOption
@click.option(
    "-o",
    "--output",
    type=click.Path(path_type=Path, dir_okay=False),
    help=(
        "Evidence file to create for `audit check`; it must not exist. Each additional ledger "
        "gets its own file: NAME-2.json."
    ),
)
@OtherTokenOption
@target_options
@JsonOption
def blame_command(
    targets: tuple[str, ...],
    genesis_path: Path,
    output: Path | None,
    other_tokens: tuple[str, ...],
    token: str | None,
    as_json: bool,
) -> None:
    """Identify the departments that signed two conflicting statements (equivocation).

    TARGETS are data directories or copies, running nodes' URLs, and signed checkpoint files. One
    directory or node is enough if that node stored evidence. Exits with 1 if a department is
    accused.

    Conflicting statements are two checkpoints that cannot belong to the same ledger, or two
    conflicting proposals by one leader in one term. Ledgers of different lengths, lost messages and
    crashes never lead to an accusation. Departments that joined later are listed separately,
    because only the founders that admitted them vouch for their identity: compare the fingerprint
    of their enrolment.

    \b
    concordat audit blame node-a/data node-b/data --genesis genesis.json \\
        -o evidence.json
    concordat audit blame https://a.example:8400 https://b.example:8400 \\
        --token @a.token --other-token @b.token --genesis genesis.json
    """
    self_test()
    genesis = read_genesis(genesis_path)
    if output is not None and output.exists():
        raise CommandError(
            f"{output} already exists", "Choose another name; nothing is overwritten."
        )
    with ExitStack() as stack:
        sides = _open_targets(targets, token, other_tokens, stack, genesis)
        stores = [side for side in sides if not isinstance(side, CheckpointFile)]
        evidence = []
        for file in genesis.lineage:
            signatories = collect_signatories(file, stores)
            more = _collect_statements(sides, file.ledger_id)
            found = find_equivocations(signatories, file.ledger_id, stores, extra=more)
            if found:
                evidence.append(build_evidence_file(found, file, signatories))
    if not evidence:
        if as_json:
            emit_json({"departments": [], "vouched": [], "accused": []})
        else:
            console.print("No conflicting signatures were found.")
        return
    convicted = [check_evidence(data, genesis) for data in evidence]
    if output is not None:
        for number, data in enumerate(evidence, 1):
            name = output.stem if number == 1 else f"{output.stem}-{number}"
            write_new_file(output.with_stem(name), data)
    if as_json:
        accused = tuple(entry for each in convicted for entry in each.accused)
        emit_json(replace(convicted[0], accused=accused).facts())
    else:
        for each in convicted:
            print_evidence(each)
    raise SystemExit(1)
