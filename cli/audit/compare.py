"""`concordat audit compare`: detect forks, and identify the nodes that equivocated."""

from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from itertools import combinations, product
from pathlib import Path
from typing import Any

import click

from audit.evidence.blame import collect_evidence
from audit.evidence.forks import (
    Relation,
    compare_checkpoint,
    compare_ledgers,
    is_signed_by,
    read_head_anchor,
)
from audit.evidence.format import VerifiedEvidence, check_evidence
from audit.evidence.statements import CheckpointSignature, Statements, parse_served_proposal
from audit.file_limits import VOTER_CHAIN_FILE
from audit.leaves import compute_roots, read_ledger_id
from audit.proofs.build import Prover, Unprovable
from audit.proofs.trust import TrustRoot
from audit.sources.live_source import LiveSource
from audit.sources.loader import CheckpointFile, check_ledger, is_live, open_ledger, read_checkpoint
from audit.sources.replayed_source import with_derived_keys
from audit.verify.trusted_checkpoint import TrustedCheckpointStore
from audit.verify.verifier import LedgerSource, SourceUnreadable
from cli.audit.check import evidence_as_json, print_evidence
from cli.client import CaOption, load_credentials, prefer_context
from cli.output import CommandError, ExitCode, Output, console, output_options, print_labelled
from cli.proof_files import (
    GenesisOption,
    VotersOption,
    check_path_is_free,
    find_genesis,
    write_new_file,
)
from common.paths import is_directory
from common.text_files import read_text_file
from ledger.anchors import Anchor
from ledger.checkpoints import are_conflicting, parse_certificate
from ledger.errors import LedgerError, Malformed
from ledger.genesis import GenesisFile
from ledger.signatures import self_test
from ledger.store_keys import CERTIFICATE, KeyValueReader, prefix_end

Target = LedgerSource | CheckpointFile

TokensOption = click.option(
    "--token",
    "tokens",
    multiple=True,
    envvar="CONCORDAT_TOKEN",
    show_envvar=True,
    callback=prefer_context,
    help="An auditor token, or @FILE. Repeat it for each URL, in the same order.",
)

_VERDICTS: dict[Relation, str] = {
    "fork": "FORKED",
    "unknown": "unknown, because a checkpoint is beyond the end of what it is compared with",
    "prefix": "the same history, at different heights",
    "same": "the same",
}
"""The relations in words, worst first."""


@click.command(name="compare")
@click.argument("targets", metavar="ONE OTHER...", nargs=-1, required=True)
@TokensOption
@CaOption
@GenesisOption
@VotersOption
@click.option(
    "--evidence",
    "evidence_path",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Evidence file to create for `audit check`. A successor ledger gets NAME-2.json.",
)
@output_options
def compare_command(
    targets: tuple[str, ...],
    tokens: tuple[str, ...],
    genesis_path: Path | None,
    voters_path: Path | None,
    evidence_path: Path | None,
    output: Output,
) -> None:
    """Check that ledgers have the same history, and name the departments that signed a fork.

    Each target is a node's URL, a mirror, an export, a data directory, or a checkpoint file (a
    signed note, a certificate, or a checkpoint saved by `audit verify`).

    With --genesis, a department is accused if it signed two checkpoints that cannot belong to one
    ledger, or two conflicting proposals in one term. Lagging, lost messages and crashes never lead
    to an accusation. One target is then enough, if its node has stored evidence. For a department
    that joined later, compare the fingerprint of its enrolment.

    Exits with 1 for a fork or an accusation. Exits with 4 if a checkpoint is beyond the end of the
    ledgers, the trust anchor does not confirm them, or the only evidence is against former voters,
    who may have discarded their keys.

    \b
    concordat audit compare https://a.example:8400 https://b.example:8400 \\
        --token @a.token --token @b.token --genesis genesis.json \\
        --evidence fork.json
    """
    genesis = find_genesis(genesis_path)
    if genesis is None and (len(targets) < 2 or voters_path or evidence_path):
        raise click.UsageError("a single target, --voters and --evidence need --genesis")
    anchors = [] if genesis is None else _load_anchors(genesis, voters_path)
    if evidence_path is not None:
        check_path_is_free(evidence_path)
    with ExitStack() as stack:
        ledgers = _open_targets(targets, tokens, stack, genesis)
        pairs = _compare_all(targets, ledgers)
        evidence = [] if genesis is None else _blame(ledgers, genesis, anchors, evidence_path)
        relations = {pair["relation"] for pair in pairs}
        relation: Relation = next((each for each in _VERDICTS if each in relations), "same")
        doubtful = []
        if genesis is not None:
            doubtful = _find_unconfirmed(targets, ledgers, relation, genesis, anchors)
    result: dict[str, Any] = {"relation": relation, "pairs": pairs, "evidence": None}
    result["unconfirmed"] = doubtful
    accused = tuple(node for file in evidence for node in file.accused)
    if evidence:
        unconfirmed = tuple(node for file in evidence for node in file.unconfirmed)
        combined = replace(evidence[0], accused=accused, unconfirmed=unconfirmed)
        result["evidence"] = evidence_as_json(combined)

    output.result(result, lambda: _print_result(result, len(targets), evidence, genesis))
    if accused or (relation == "fork" and not evidence):
        raise SystemExit(ExitCode.FINDING)
    if evidence or doubtful or relation == "unknown":
        raise SystemExit(ExitCode.UNCONFIRMED)


def _print_result(
    result: dict[str, Any],
    target_count: int,
    evidence: Sequence[VerifiedEvidence],
    genesis: GenesisFile | None,
) -> None:
    relation = result["relation"]
    for pair in result["pairs"]:
        if pair["relation"] == relation and relation in ("fork", "unknown"):
            console.print(f"{pair['one']} and {pair['other']}: {_VERDICTS[relation]}")
            for name, value in list(pair.items())[3:]:
                print_labelled(f"  {name.replace('_', ' '):18} ", str(value))
    if result["pairs"]:
        console.print(f"{target_count} ledgers: {_VERDICTS[relation]}")
    for target in result["unconfirmed"]:
        console.print(f"{target} is unconfirmed: the voters of the trust anchor did not sign it.")
    for file in evidence:
        print_evidence(file)
    if genesis is None:
        console.print("No signatures were checked. With --genesis, conflicting ones are named.")
    elif not evidence:
        console.print("No conflicting signatures were found.")


def _load_anchors(genesis: GenesisFile, voters_path: Path | None) -> list[Anchor]:
    voters = None if voters_path is None else read_text_file(voters_path, VOTER_CHAIN_FILE)
    saved = TrustedCheckpointStore().list_anchors(genesis.ledger_id)
    return [TrustRoot(genesis, voters).anchor, *saved]


def _find_unconfirmed(
    targets: Sequence[str],
    ledgers: Sequence[Target],
    relation: Relation,
    genesis: GenesisFile,
    anchors: Sequence[Anchor],
) -> list[str]:
    """Return the targets that are neither confirmed, nor a prefix of one that is."""
    unconfirmed_sizes, confirmed_size = {}, -1
    for target, ledger in zip(targets, ledgers, strict=True):
        newest = ledger if isinstance(ledger, CheckpointFile) else _read_newest_certificate(ledger)
        size = 0 if newest is None else newest.checkpoint.tree_size
        if not all(_is_confirmed(ledger, newest, anchor, genesis) for anchor in anchors):
            unconfirmed_sizes[target] = size
        elif relation in ("same", "prefix"):
            confirmed_size = max(confirmed_size, size)
    return [target for target, size in unconfirmed_sizes.items() if size > confirmed_size]


def _is_confirmed(
    ledger: Target, newest: CheckpointFile | None, anchor: Anchor, genesis: GenesisFile
) -> bool:
    """Return whether a target's newest certificate is the anchor, or follows from its voters."""
    if anchor.checkpoint is None or anchor.voters is None:
        return True
    if newest is None:
        return False
    checkpoint, byzantine_voters = newest.checkpoint, genesis.genesis.byzantine_voters
    is_trusted = checkpoint == anchor.checkpoint or all(
        is_signed_by(checkpoint, newest.cosignatures, voters, byzantine_voters)
        for voters in anchor.voters.sets()
    )
    if isinstance(ledger, CheckpointFile):
        return is_trusted
    if is_trusted:
        roots = compute_roots(ledger, [checkpoint.tree_size])
        return roots.get(checkpoint.tree_size) == checkpoint.root
    if checkpoint.height <= anchor.height:
        return False
    try:  # the voters may have changed since
        prover = Prover(genesis, with_derived_keys(genesis, ledger), include_departments=False)
        TrustRoot(genesis, prover.voters(), trusted=[anchor]).confirm(prover.certificate.checkpoint)
    except LedgerError, SourceUnreadable, Unprovable:
        return False
    return True


def _read_newest_certificate(store: KeyValueReader) -> CheckpointFile | None:
    for _, value in reversed(list(store.scan(CERTIFICATE, prefix_end(CERTIFICATE)))):
        with suppress(Malformed):
            certificate = parse_certificate(value)
            return CheckpointFile(certificate.checkpoint, certificate.signers)
    return None


def assign_tokens(targets: Sequence[str], tokens: Sequence[str]) -> list[str | None]:
    """Return each target's token. None is reused, because a node could replay it at its issuer."""
    urls = list(filter(is_live, targets))
    if not tokens:
        tokens = [token for url in urls if (token := load_credentials(url, None))]
    if urls and len(tokens) != len(urls):
        raise click.UsageError(
            f"log in to each node, or pass one --token for each URL: {len(urls)}, not {len(tokens)}"
        )
    remaining = iter(tokens)
    return [load_credentials(each, next(remaining)) if is_live(each) else None for each in targets]


def _open_targets(
    targets: Sequence[str], tokens: Sequence[str], stack: ExitStack, genesis: GenesisFile | None
) -> list[Target]:
    """Open copies of one ledger. With `genesis`, also fetch the nodes' signed statements."""
    ledgers: list[Target] = []
    ids = set()
    for target, token in zip(targets, assign_tokens(targets, tokens), strict=True):
        try:
            ledger: Target
            if is_live(target) or is_directory(Path(target)):
                opened = open_ledger(target, token, statements=genesis is not None)
                ledger = stack.enter_context(opened)
                ledger_id = read_ledger_id(ledger)
            else:
                ledger = read_checkpoint(Path(target))
                ledger_id = ledger.checkpoint.ledger_id
            if genesis is not None:
                check_ledger(target, ledger_id, genesis)
        except SourceUnreadable as error:
            message = f"target {len(ledgers) + 1}: {error}"
            raise CommandError(message, error.remedy, code=error.code) from None
        ledgers.append(ledger)
        ids.add(ledger_id)
        if genesis is None and len(ids - {None}) > 1:
            raise CommandError(
                f"{targets[0]} and {target} are different ledgers", "Compare copies of one ledger."
            )
    return ledgers


def _compare_all(targets: Sequence[str], ledgers: Sequence[Target]) -> list[dict[str, Any]]:
    """Compare every pair, but skip a target once another is known to contain it."""
    pairs = []
    contained: set[int] = set()
    for first, second in combinations(range(len(targets)), 2):
        if contained & {first, second}:
            continue
        one, other = targets[first], targets[second]
        try:
            pair = {"one": one, "other": other, **_compare(ledgers[first], ledgers[second])}
        except Malformed as error:
            raise CommandError(
                f"{one} and {other} cannot be compared: {error}",
                "Run `concordat audit verify` on each to see what is missing.",
            ) from None
        pairs.append(pair)
        if pair["relation"] in ("same", "prefix"):
            is_checkpoint = isinstance(ledgers[first], CheckpointFile)
            contained.add(first if is_checkpoint or pair.get("shorter") == "one" else second)
    return pairs


def _compare(one: Target, other: Target) -> dict[str, Any]:
    if isinstance(one, CheckpointFile):
        checkpoint = one.checkpoint
        if not isinstance(other, CheckpointFile):
            relation = compare_checkpoint(checkpoint, other)
        elif checkpoint == other.checkpoint:
            relation = "same"
        else:
            relation = "fork" if are_conflicting(checkpoint, other.checkpoint) else "unknown"
        return {"relation": relation, "checkpoint_height": checkpoint.height}
    if isinstance(other, CheckpointFile):
        return _compare(other, one)
    comparison = compare_ledgers(one, other)
    result = {
        "relation": comparison.relation,
        "common_height": comparison.common.height,
        "common_leaves": comparison.common.tree_size,
        "common_root": comparison.common.root.hex(),
        "differs_at_leaf": comparison.leaf_index,
    }
    for index, (name, head) in enumerate(zip(("one", "other"), comparison.heads, strict=True)):
        result |= {f"{name}_height": head.height, f"{name}_root": head.root.hex()}
        if comparison.shorter == index:
            result["shorter"] = name
    return result


def _blame(
    ledgers: Sequence[Target], genesis: GenesisFile, anchors: Sequence[Anchor], path: Path | None
) -> list[VerifiedEvidence]:
    """Find equivocations, write their evidence to `path`, and confirm it against every anchor."""
    self_test()
    checkpoints, proposals = [], []
    for ledger in ledgers:
        if isinstance(ledger, CheckpointFile):
            checkpoints += [CheckpointSignature(ledger.checkpoint, s) for s in ledger.cosignatures]
        elif isinstance(ledger, LiveSource):
            for data, file in product(ledger.proposals, genesis.lineage):
                with suppress(Malformed):
                    proposals.append(parse_served_proposal(data, file.ledger_id))
    stores = [ledger for ledger in ledgers if not isinstance(ledger, CheckpointFile)]
    files = collect_evidence(genesis, stores, Statements(tuple(checkpoints), tuple(proposals)))
    if files:
        anchors = [*anchors, *filter(None, map(read_head_anchor, stores))]
    if path is not None:
        for number, data in enumerate(files, 1):
            write_new_file(
                path if number == 1 else path.with_stem(f"{path.stem}-{number}"),
                data,
                is_public=True,
            )
    return [check_evidence(data, genesis).confirm(anchors) for data in files]
