"""`concordat audit compare` and `blame`: detect forks and identify nodes that equivocated."""

from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, NoReturn

import click

from audit.evidence.admissions import collect_signatories
from audit.evidence.equivocation import find_equivocations
from audit.evidence.forks import (
    Comparison,
    KeyValueReader,
    Relation,
    compare_checkpoint,
    compare_ledgers,
    read_head_anchor,
    read_ledger_id,
)
from audit.evidence.format import VerifiedEvidence, build_evidence_file, check_evidence
from audit.evidence.statements import (
    CheckpointSignature,
    ProposalSignature,
    Statements,
    parse_served_proposal,
)
from audit.proofs.trust import TrustRoot
from audit.sources.live_source import LiveSource
from audit.sources.loader import CheckpointFile, check_ledger, is_live, open_ledger, read_checkpoint
from audit.verify.verifier import SourceUnreadable
from cli.audit.prove import (
    GenesisOption,
    VotersOption,
    check_path_is_free,
    evidence_as_json,
    load_saved_anchors,
    print_evidence,
    read_genesis,
    write_new_file,
)
from cli.audit.target import unreadable_error
from cli.client import target_options
from cli.output import EXIT_UNCONFIRMED, CommandError, JsonOption, console, emit_json
from ledger.anchors import Anchor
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
        ledgers = _open_targets((one, other), token, other_tokens, stack)
        ids = [_ledger_id(ledger) for ledger in ledgers]
        if None not in ids and ids[0] != ids[1]:
            raise CommandError(
                f"{one} and {other} are different ledgers", "Compare two copies of one ledger."
            )
        try:
            result = _compare(ledgers)
        except Malformed as error:
            raise CommandError(
                f"{one} and {other} cannot be compared: {error}",
                "Run `concordat audit verify` on each to see what is missing.",
            ) from None
    if as_json:
        emit_json({"one": one, "other": other, **result})
    else:
        console.print(f"{one} and {other}: {_RELATION_LABELS[result['relation']]}", markup=False)
        for name, value in result.items():
            if name != "relation" and value is not None:
                console.print(f"  {name.replace('_', ' '):18} {value}", markup=False)
        if result["relation"] == "fork":
            console.print(f"\nRun `concordat audit blame {one} {other}` to see who signed both.")
    if result["relation"] in ("fork", "unknown"):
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
    ledgers: list[KeyValueReader | CheckpointFile] = []
    for target in targets:
        target_token = (
            (tokens.pop(0) if len(tokens) > 1 else tokens[0]) if is_live(target) else None
        )
        try:
            if is_live(target) or Path(target).is_dir():
                opened = open_ledger(target, target_token, statements=genesis is not None)
                ledgers.append(stack.enter_context(opened))
            else:
                ledgers.append(read_checkpoint(Path(target)))
            if genesis is not None:
                check_ledger(target, _ledger_id(ledgers[-1]), genesis)
        except SourceUnreadable as error:
            raise unreadable_error(error, target) from None
    return ledgers


def _ledger_id(ledger: KeyValueReader | CheckpointFile) -> bytes | None:
    return (
        ledger.checkpoint.ledger_id
        if isinstance(ledger, CheckpointFile)
        else read_ledger_id(ledger)
    )


def _compare(ledgers: list[KeyValueReader | CheckpointFile]) -> dict[str, Any]:
    one, other = ledgers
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


def _format_checkpoint(file: CheckpointFile) -> str:
    checkpoint = file.checkpoint
    return (
        f"height {checkpoint.height}, {checkpoint.tree_size} leaves, root {checkpoint.root.hex()}"
    )


def _comparison_as_json(comparison: Comparison) -> dict[str, Any]:
    names = ("one", "other")
    return {
        "relation": comparison.relation,
        "common_height": comparison.common.height,
        "common_leaves": comparison.common.tree_size,
        "common_root": comparison.common.root.hex(),
        "differs_at_leaf": comparison.leaf_index,
        "shorter": None if comparison.shorter is None else names[comparison.shorter],
        **{
            f"{name}_height": head.height
            for name, head in zip(names, comparison.heads, strict=True)
        },
        **{
            f"{name}_root": head.root.hex()
            for name, head in zip(names, comparison.heads, strict=True)
        },
    }


def _collect_statements(
    ledgers: Sequence[KeyValueReader | CheckpointFile], ledger_id: bytes
) -> Statements:
    """Collect the signatures from checkpoint files and the proposals served by running nodes."""
    checkpoints: list[CheckpointSignature] = []
    proposals: list[ProposalSignature] = []
    for ledger in ledgers:
        if isinstance(ledger, CheckpointFile):
            if ledger.checkpoint.ledger_id == ledger_id:
                checkpoints += [
                    CheckpointSignature(ledger.checkpoint, cosignature)
                    for cosignature in ledger.cosignatures
                ]
        elif isinstance(ledger, LiveSource):
            for data in ledger.proposals:
                with suppress(Malformed):
                    proposals.append(parse_served_proposal(data, ledger_id))
    return Statements(tuple(checkpoints), tuple(proposals))


@click.command(name="blame")
@click.argument("targets", nargs=-1, required=True)
@GenesisOption
@VotersOption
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
    voters_path: Path | None,
    output: Path | None,
    other_tokens: tuple[str, ...],
    token: str | None,
    as_json: bool,
) -> None:
    """Identify the departments that signed two conflicting statements (equivocation).

    TARGETS are data directories or copies, running nodes' URLs, and signed checkpoint files. One
    directory or node is enough if that node stored evidence. Exits with 1 if a department is
    accused. A node that is not a voter in every target, in --voters and at the saved checkpoint may
    have discarded its keys: evidence against it alone is unconfirmed, and the exit code is 4.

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
    if output is not None:
        check_path_is_free(output)
    voters = None if voters_path is None else voters_path.read_bytes()
    anchors = [TrustRoot(genesis, voters).anchor, *load_saved_anchors(genesis.ledger_id)]
    with ExitStack() as stack:
        ledgers = _open_targets(targets, token, other_tokens, stack, genesis)
        stores = [ledger for ledger in ledgers if not isinstance(ledger, CheckpointFile)]
        evidence = []
        for file in genesis.lineage:
            signatories = collect_signatories(file, stores)
            statements = _collect_statements(ledgers, file.ledger_id)
            equivocations = find_equivocations(
                signatories, file.ledger_id, stores, extra=statements
            )
            if equivocations:
                evidence.append(build_evidence_file(equivocations, file, signatories))
        if evidence:
            anchors += filter(None, map(read_head_anchor, stores))
    if not evidence:
        if as_json:
            emit_json({"departments": [], "vouched": [], "accused": []})
        else:
            console.print("No conflicting signatures were found.")
        return
    if output is not None:
        for number, data in enumerate(evidence, 1):
            name = output.stem if number == 1 else f"{output.stem}-{number}"
            write_new_file(output.with_stem(name), data)
    _report_evidence([check_evidence(data, genesis) for data in evidence], anchors, as_json=as_json)


def _report_evidence(
    files: Sequence[VerifiedEvidence], anchors: Sequence[Anchor], *, as_json: bool
) -> NoReturn:
    accused = tuple(entry for verified in files for entry in verified.accused)
    combined = replace(files[0], accused=accused).confirm(anchors)
    if as_json:
        emit_json(evidence_as_json(combined))
    else:
        for verified in files:
            print_evidence(verified.confirm(anchors))
    raise SystemExit(1 if combined.accused else EXIT_UNCONFIRMED)
