"""`concordat audit prove` and `check`: create and verify stand-alone proof files."""

import inspect
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import click

from audit.click_types import ExistingFile
from audit.evidence.forks import KeyValueReader
from audit.evidence.format import EVIDENCE_PREFIX, VerifiedEvidence, check_evidence
from audit.id_prefix import PREFIX_LENGTH_MIN, find_ids
from audit.proofs.build import Prover, Unprovable
from audit.proofs.format import PROOF_BYTES_MAX, InvalidProof
from audit.proofs.trust import TrustRoot
from audit.proofs.verify import VerifiedProof, check_proof, check_tlog_proof
from audit.sources.loader import open_ledger
from audit.sources.replayed_source import ReplayedSource
from cli.client import parse_dataset_name, target_options, validate_short_name
from cli.output import ROUNDING_NOTE, CommandError, JsonOption, console, emit_json
from contracts.refusals import format_time
from ledger.errors import LedgerError
from ledger.genesis import GenesisFile, parse_genesis_file
from ledger.signatures import self_test
from ledger.tlog_proofs import FIRST_LINE

GenesisOption = click.option(
    "--genesis",
    "genesis_path",
    required=True,
    type=ExistingFile,
    help="The genesis file, which is the only trust anchor.",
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
    "voters": ((), "the voters since genesis; many proofs share this file"),
}
"""Arguments and description of each proof kind, keyed by the name of its `Prover` method."""

VotersOption = click.option(
    "--voters",
    "voters_path",
    type=ExistingFile,
    help="The ledger's voter chain; required once the voters have changed.",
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
@JsonOption
def check(file: Path, genesis_path: Path, voters_path: Path | None, as_json: bool) -> None:
    """Verify the proof or evidence in FILE offline, and print what it proves.

    Exits with 0 only if the file is valid. A proof applies to the height that it states. Evidence
    identifies the departments that signed two conflicting statements.

    \b
    concordat audit check record.json --genesis genesis.json \\
        --voters voters.json
    """
    self_test()
    genesis = read_genesis(genesis_path)
    try:
        with file.open("rb") as opened:
            data = opened.read(PROOF_BYTES_MAX + 1)
        voters = None if voters_path is None else voters_path.read_bytes()
        verified = check_file(data, genesis, voters)
    except InvalidProof as error:
        if not as_json:
            raise CommandError(f"{file} proves nothing: {error}", error.remedy) from None
        emit_json({"file": str(file), "proved": False, "why": str(error), "remedy": error.remedy})
        raise SystemExit(1) from None
    if as_json:
        emit_json(_as_json(file, verified))
    elif isinstance(verified, VerifiedEvidence):
        print_evidence(verified)
    else:
        _print_proof(file, verified)


def check_file(
    data: bytes, genesis: GenesisFile, voters: bytes | None = None
) -> VerifiedProof | VerifiedEvidence:
    """Verify a proof or evidence file and return what it proves.

    Raises:
        InvalidProof: The file is invalid or is not a proof.
    """
    if data.startswith(FIRST_LINE.encode()):
        return check_tlog_proof(data, TrustRoot(genesis, voters))
    if data.startswith(EVIDENCE_PREFIX):
        return check_evidence(data, genesis)
    for prefix, description, remedy in _NON_PROOF_FILES:
        if data.startswith(prefix):
            raise InvalidProof("file", f"it is {description}, not a proof", remedy=remedy)
    return check_proof(data, genesis, voters)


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
    console.print(f"\naccused: {', '.join(evidence.departments) or 'nobody'}", markup=False)
    if evidence.vouched_departments:
        line = f"accused (vouched for by founders): {', '.join(evidence.vouched_departments)}"
        console.print(line, markup=False)
    for entry in evidence.accused:
        role = "a voter at genesis" if entry.voter else "not a voter at genesis"
        console.print(f"\n{entry.department}, {role}:", markup=False)
        for sentence in entry.sentences:
            console.print(f"  {sentence}", markup=False)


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
        return {**common, "kind": "evidence", **verified.facts()}
    checkpoint = verified.checkpoint
    return {
        **common,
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
