"""`concordat audit prove` and `check`: create and verify stand-alone proof files."""

import inspect
import re
from collections.abc import Iterator, Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import Any, NoReturn

import click

from audit.click_types import ExistingFile
from audit.evidence.forks import KeyValueReader
from audit.evidence.format import EVIDENCE_PREFIX, VerifiedEvidence, check_evidence
from audit.id_prefix import PREFIX_LENGTH_MIN, find_ids
from audit.proofs.build import Prover, Unprovable
from audit.proofs.format import PROOF_BYTES_MAX, InvalidProof, parse_proof
from audit.proofs.trust import TrustRoot, UnconfirmedProof, describe_anchor
from audit.proofs.verify import VerifiedProof, check_proof, check_tlog_proof
from audit.sources.loader import open_ledger
from audit.sources.replayed_source import ReplayedSource
from audit.verify.trusted_checkpoint import (
    CheckpointStoreCorrupt,
    TrustedCheckpointStore,
    default_directory,
)
from audit.verify.verifier import LedgerSource
from cli.client import parse_dataset_name, target_options, validate_short_name
from cli.output import EXIT_UNCONFIRMED, ROUNDING_NOTE, CommandError, JsonOption, console, emit_json
from contracts.refusals import format_time
from ledger.anchors import Anchor
from ledger.errors import LedgerError
from ledger.genesis import GenesisFile, parse_genesis_file
from ledger.signatures import self_test
from ledger.tlog_proofs import FIRST_LINE

GenesisOption = click.option(
    "--genesis",
    "genesis_path",
    required=True,
    type=ExistingFile,
    help="The genesis file, from which all trust derives.",
)

KINDS = {
    "record": (("RECORD_ID",), "the record is in the ledger"),
    "receipt": (("EXCHANGE_ID",), "the exchange has this receipt"),
    "grant": (("GRANT_ID",), "the grant's terms and status"),
    "absence": (("CONSUMER", "PUBLISHER/DATASET"), "no grant lets CONSUMER read it"),
    "receipts": (("GRANT_ID",), "all receipts under the grant"),
    "grants": (("PUBLISHER/DATASET",), "all grants on the dataset"),
    "datasets": (("DEPARTMENT",), "all datasets of the department"),
    "timeline": (("GRANT_ID",), "all records about the grant"),
    "emergencies": ((), "all grants that began as an emergency"),
    "voters": ((), "the voters since genesis, up to a trust anchor"),
}
"""Arguments and description of each proof kind, keyed by the name of its `Prover` method."""

VotersOption = click.option(
    "--voters",
    "voters_path",
    type=ExistingFile,
    help="A recent voter chain from a source that you trust. It ends at the trust anchor.",
)


@click.command()
@click.argument("kind", type=click.Choice(tuple(KINDS)))
@click.argument("arguments", nargs=-1)
@click.argument("target")
@GenesisOption
@click.option(
    "-o",
    "--output",
    required=True,
    type=click.Path(path_type=Path, dir_okay=False),
    help="File to create; it must not exist.",
)
@click.option(
    "--format",
    "output_format",
    type=click.Choice(("json", "tlog-proof")),
    default="json",
    help="Output format. C2SP tlog-proof is available only for records.",
)
@target_options
def prove(
    kind: str,
    arguments: tuple[str, ...],
    target: str,
    genesis_path: Path,
    output: Path,
    output_format: str,
    token: str | None,
) -> None:
    """Write a proof of one statement about the ledger in TARGET, for `audit check`.

    TARGET is a stopped node's data directory or a copy of one. It can also be an export or a
    running node's URL, in which case the ledger is replayed locally first. The proof refers to the
    newest certificate.

    \b
    KIND and ARGUMENTS:
    {kinds}

    \b
    concordat audit prove record 5b88423e… /var/lib/concordat/data \\
        --genesis genesis.json -o record.json
    concordat audit prove absence housing health/vaccinations data \\
        --genesis genesis.json -o none.json
    concordat audit prove grant $GRANT https://node.example:8400 \\
        --token @auditor.token --genesis genesis.json -o grant.json
    """
    argument_names, _ = KINDS[kind]
    if len(arguments) != len(argument_names):
        raise click.UsageError(f"{kind} takes {' '.join(argument_names) or 'nothing'}, then TARGET")
    if output_format != "json" and kind != "record":
        raise click.UsageError(
            f"{output_format} supports only records; use json for other statements"
        )
    check_path_is_free(output)
    self_test()
    genesis = read_genesis(genesis_path)
    try:
        with open_ledger(target, token, genesis=genesis) as source:
            store = source if source.is_full_store else ReplayedSource(genesis, source)
            prover = Prover(genesis, store)
            build_proof = getattr(prover, kind if output_format == "json" else "tlog_proof")
            data = build_proof(*_parse_arguments(store, argument_names, arguments))
    except Unprovable as error:
        raise CommandError(str(error), error.remedy) from None
    write_new_file(output, data)
    height = prover.certificate.height
    console.print(f"{output}: {len(data)} bytes, as of height {height}", markup=False)


prove.help = inspect.cleandoc(prove.help or "").format(
    kinds="\n".join(
        f"  {' '.join((kind, *argument_names)):37}{meaning}"
        for kind, (argument_names, meaning) in KINDS.items()
    )
)


def _parse_arguments(
    source: KeyValueReader, argument_names: Sequence[str], texts: Sequence[str]
) -> Iterator[str | bytes]:
    """Parse a proof kind's arguments according to their names in `KINDS`."""
    for name, text in zip(argument_names, texts, strict=True):
        if name == "EXCHANGE_ID" and len(text) < 64:
            raise CommandError(f"{text} is not a full exchange id", "Specify all 64 digits.")
        if name.endswith("_ID"):
            yield _resolve_id(source, text, kind="grant" if name == "GRANT_ID" else "record")
        elif name == "PUBLISHER/DATASET":
            yield from parse_dataset_name(text)
        else:
            yield validate_short_name(text)


def _resolve_id(source: KeyValueReader, text: str, *, kind: str) -> bytes:
    """Expand an id prefix that matches exactly one id. A full id is not looked up."""
    if not re.fullmatch(rf"[0-9a-fA-F]{{{PREFIX_LENGTH_MIN},64}}", text):
        raise CommandError(
            f"{text} is not an id",
            f"Specify 64 hexadecimal digits, or a prefix of at least {PREFIX_LENGTH_MIN}.",
        )
    matches = [text] if len(text) == 64 else find_ids(source, text.lower(), kind=kind)
    if len(matches) != 1:
        count = "more than one" if matches else "no"
        raise CommandError(f"{count} {kind} matches {text}", "Specify the full id.")
    return bytes.fromhex(matches[0])


@click.command()
@click.argument("file", type=ExistingFile)
@GenesisOption
@VotersOption
@click.option(
    "--ledger",
    "target",
    metavar="TARGET",
    help=(
        "A node's URL, an export or a data directory that you trust. It supplies the voter chain, "
        "and confirms genuine proofs that former voters signed."
    ),
)
@target_options
@JsonOption
def check(
    file: Path,
    genesis_path: Path,
    voters_path: Path | None,
    target: str | None,
    token: str | None,
    as_json: bool,
) -> None:
    """Verify the proof or evidence in FILE, and print what it proves.

    A proof applies to the height that it states. Evidence identifies the departments that signed
    two conflicting statements.

    The keys of former voters can forge both, so FILE must be confirmed by every trust anchor at
    hand: --voters or --ledger, and the checkpoint that `audit verify` saved. Without any, the
    anchor is the genesis. Exits with 0 if FILE is confirmed, 4 if it is unconfirmed, and 1 if it is
    invalid.

    \b
    concordat audit check record.json --genesis genesis.json \\
        --voters voters.json
    """
    self_test()
    genesis = read_genesis(genesis_path)
    with file.open("rb") as opened:
        data = opened.read(PROOF_BYTES_MAX + 1)
    voters = None if voters_path is None else voters_path.read_bytes()
    trusted = load_saved_anchors(genesis.ledger_id)
    source = nullcontext() if target is None else open_ledger(target, token, genesis=genesis)
    try:
        with source as ledger:
            if ledger is not None and voters is None and not _is_about_predecessor(data, genesis):
                voters = _build_voter_chain(genesis, ledger)
            verified = check_file(data, genesis, voters, trusted=trusted, ledger=ledger)
    except (InvalidProof, UnconfirmedProof) as error:
        _reject(file, error, as_json=as_json)
    if as_json:
        emit_json(_as_json(file, verified))
    elif isinstance(verified, VerifiedEvidence):
        print_evidence(verified)
    else:
        _print_proof(file, verified)
    if isinstance(verified, VerifiedEvidence) and not verified.accused:
        raise SystemExit(EXIT_UNCONFIRMED)


def _reject(file: Path, error: InvalidProof | UnconfirmedProof, *, as_json: bool) -> NoReturn:
    verdict, text, exit_code = "invalid", "proves nothing", 1
    if isinstance(error, UnconfirmedProof):
        verdict, text, exit_code = "unconfirmed", "is unconfirmed", EXIT_UNCONFIRMED
    if not as_json:
        raise CommandError(f"{file} {text}: {error}", error.remedy, exit_code=exit_code) from None
    reasons = {"why": str(error), "remedy": error.remedy}
    emit_json({"file": str(file), "proved": False, "verdict": verdict, **reasons})
    raise SystemExit(exit_code) from None


def _is_about_predecessor(data: bytes, genesis: GenesisFile) -> bool:
    predecessors = {file.ledger_id.hex() for file in genesis.lineage[:-1]}
    return data.startswith(_PROOF_PREFIX) and parse_proof(data).ledger_id in predecessors


def _build_voter_chain(genesis: GenesisFile, source: LedgerSource) -> bytes:
    try:
        store = source if source.is_full_store else ReplayedSource(genesis, source)
        return Prover(genesis, store).voters()
    except Unprovable as error:
        raise CommandError(str(error), error.remedy) from None


def load_saved_anchors(ledger_id: bytes) -> list[Anchor]:
    """Return the trust anchor that `audit verify` saved for a ledger, or an empty list."""
    try:
        saved = TrustedCheckpointStore(default_directory()).load_anchor(ledger_id)
    except CheckpointStoreCorrupt as error:
        raise CommandError(str(error), error.remedy) from None
    return [] if saved is None else [saved]


def check_file(
    data: bytes,
    genesis: GenesisFile,
    voters: bytes | None = None,
    *,
    trusted: Sequence[Anchor] = (),
    ledger: KeyValueReader | None = None,
) -> VerifiedProof | VerifiedEvidence:
    """Verify a proof or evidence file and return what it proves. Arguments as in `check_proof`.

    Raises:
        InvalidProof: The file is invalid or is not a proof.
        UnconfirmedProof: Former voters signed the proof.
    """
    if data.startswith(FIRST_LINE.encode()):
        return check_tlog_proof(data, TrustRoot(genesis, voters, trusted=trusted, ledger=ledger))
    if data.startswith(EVIDENCE_PREFIX):
        trust = TrustRoot(genesis, voters, trusted=trusted)
        return check_evidence(data, genesis).confirm(trust.anchors)
    for prefix, description, remedy in _NON_PROOF_FILES:
        if data.startswith(prefix):
            raise InvalidProof("file", f"it is {description}, not a proof", remedy=remedy)
    return check_proof(data, genesis, voters, trusted=trusted, ledger=ledger)


_PROOF_PREFIX = b'{\n "format": "concordat/proof/'

_NON_PROOF_FILES = (
    (
        b'{\n "format": "concordat/voters/1"',
        "a voter chain",
        "Pass it with --voters, and the proof as FILE.",
    ),
    (
        b'{\n  "concordat": "genesis',
        "a genesis file",
        "Pass it with --genesis, and the proof as FILE.",
    ),
)
"""Files that are easily mistaken for proofs, as (leading bytes, description, remedy)."""


def print_evidence(evidence: VerifiedEvidence) -> None:
    """Print the departments that an evidence file accuses."""
    console.print(f"ledger      {evidence.ledger_id.hex()}", markup=False)
    console.print(f"fingerprint {evidence.fingerprint}  (compare it by telephone)", markup=False)
    console.print(_format_anchor(evidence.anchor), markup=False)
    console.print(f"\naccused: {', '.join(evidence.departments) or 'nobody'}", markup=False)
    if evidence.vouched_departments:
        line = f"accused (vouched for by founders): {', '.join(evidence.vouched_departments)}"
        console.print(line, markup=False)
    for entry in evidence.accused:
        role = "a voter at genesis" if entry.voter else "not a voter at genesis"
        console.print(f"\n{entry.department}, {role}:", markup=False)
        for sentence in entry.sentences:
            console.print(f"  {sentence}", markup=False)
    for node_id in sorted({entry.node_id for entry in evidence.unconfirmed}):
        console.print(
            f"\nunconfirmed: the keys of node {node_id.hex()} signed conflicting statements, "
            "but it is not a voter at the anchor. Anyone who found its discarded keys could have "
            "signed them.",
            markup=False,
        )


def _format_anchor(anchor: Anchor | None) -> str:
    if anchor is not None and anchor.checkpoint is not None:
        return f"anchor      {describe_anchor(anchor)}"
    return (
        f"anchor      {'genesis' if anchor is None else describe_anchor(anchor)}\n"
        "            Keys that were discarded since then could have forged this. To rule that out, "
        "pass a recent voter chain with --voters."
    )


def evidence_as_json(evidence: VerifiedEvidence) -> dict[str, Any]:
    """Return what evidence establishes, with its verdict, as JSON values."""
    return evidence.facts() | {
        "verdict": "confirmed" if evidence.accused else "unconfirmed",
        "anchor": _anchor_as_json(evidence.anchor),
        "unconfirmed_nodes": sorted({entry.node_id.hex() for entry in evidence.unconfirmed}),
    }


def _anchor_as_json(anchor: Anchor | None) -> dict[str, int] | None:
    return None if anchor is None else {"height": anchor.height, "time_ms": anchor.time_ms}


def check_path_is_free(path: Path) -> None:
    """Raise `CommandError` if an output path already exists."""
    if path.exists():
        raise CommandError(f"{path} already exists", "Choose another name; nothing is overwritten.")


def write_new_file(path: Path, data: bytes) -> None:
    """Create a file, removing it again if the write fails.

    Raises:
        CommandError: The file exists or cannot be written.
    """
    is_created = False
    try:
        with path.open("xb") as file:
            is_created = True
            file.write(data)
    except OSError as error:
        if is_created:
            path.unlink()
        raise CommandError(
            f"cannot write {path}: {error.strerror}", "Check the path and the free disk space."
        ) from None


def read_genesis(path: Path) -> GenesisFile:
    """Read a genesis file, raising `CommandError` if it is invalid."""
    try:
        return parse_genesis_file(path.read_bytes())
    except LedgerError as error:
        raise CommandError(f"{path}: {error}", error.remedy) from None


def _print_proof(file: Path, proof: VerifiedProof) -> None:
    checkpoint = proof.checkpoint
    count = f"{len(proof.signers)} of {proof.voters} voters"
    lines = (
        f"ledger      {proof.ledger_id.hex()}",
        f"fingerprint {proof.fingerprint}  (compare it by telephone)",
        f"as of       height {checkpoint.height}, {format_time(proof.time_ms)}",
        f"checkpoint  {checkpoint.tree_size} leaves, root {checkpoint.root.hex()}",
        f"signed by   {', '.join(proof.signers)} ({count})",
        _format_anchor(proof.anchor),
        "",
        f"{file} proves:",
        *(f"  {sentence}" for sentence in proof.sentences),
        *_rounding_notes(proof),
    )
    for line in lines:
        console.print(line, markup=False)


def _rounding_notes(proof: VerifiedProof) -> list[str]:
    """Return the note on rounding if the proof states amounts."""
    has_amounts = any(re.search(r"\d rows[,.]", sentence) for sentence in proof.sentences)
    return (
        [f"Rows, bytes and data subjects are upper bounds. {ROUNDING_NOTE}"] if has_amounts else []
    )


def _as_json(file: Path, verified: VerifiedProof | VerifiedEvidence) -> dict[str, Any]:
    common = {
        "file": str(file),
        "proved": True,
        "ledger_id": verified.ledger_id.hex(),
        "fingerprint": verified.fingerprint,
    }
    if isinstance(verified, VerifiedEvidence):
        return {
            **common,
            "kind": "evidence",
            "proved": bool(verified.accused),
            **evidence_as_json(verified),
        }
    checkpoint = verified.checkpoint
    return {
        **common,
        "verdict": "confirmed",
        "anchor": _anchor_as_json(verified.anchor),
        "height": checkpoint.height,
        "tree_size": checkpoint.tree_size,
        "root": checkpoint.root.hex(),
        "time_ms": verified.time_ms,
        "signed_by": list(verified.signers),
        "voters": verified.voters,
        "kind": verified.kind,
        "statement": list(verified.sentences),
        "notes": _rounding_notes(verified),
        "facts": verified.facts,
    }
