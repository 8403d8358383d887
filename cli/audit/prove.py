"""`concordat audit prove` and `check`: create and verify stand-alone proof files."""

import inspect
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import click

from audit.evidence.forks import KeyValueReader
from audit.evidence.format import EVIDENCE_PREFIX, VerifiedEvidence, check_evidence
from audit.id_prefix import PREFIX_LENGTH_MIN, find_ids
from audit.proofs.build import Prover, Unprovable
from audit.proofs.check import VerifiedProof, check_proof, check_tlog_proof
from audit.proofs.format import PROOF_BYTES_MAX, InvalidProof
from audit.proofs.trust import TrustRoot
from audit.sources.open import open_ledger
from audit.sources.paths import ExistingFile
from audit.sources.replayed import ReplayedSource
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
    "form",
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
    form: str,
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
    shape, _ = KINDS[kind]
    if len(arguments) != len(shape):
        raise click.UsageError(f"{kind} takes {' '.join(shape) or 'nothing'}, then TARGET")
    if form != "json" and kind != "record":
        raise click.UsageError(f"{form} supports only records; use json for other statements")
    if output.exists():
        raise CommandError(
            f"{output} already exists", "Choose another name; nothing is overwritten."
        )
    self_test()
    genesis = read_genesis(genesis_path)
    try:
        with open_ledger(target, token, genesis=genesis) as source:
            ready = source if source.is_full_store else ReplayedSource(genesis, source)
            prover = Prover(genesis, ready)
            make = getattr(prover, kind if form == "json" else "tlog_proof")
            data = make(*_parse_arguments(ready, shape, arguments))
    except Unprovable as error:
        raise CommandError(str(error), error.remedy) from None
    write_new_file(output, data)
    height = prover.certificate.height
    console.print(f"{output}: {len(data)} bytes, as of height {height}", markup=False)


prove.help = inspect.cleandoc(prove.help or "").format(
    kinds="\n".join(
        f"  {' '.join((kind, *shape)):37}{meaning}" for kind, (shape, meaning) in KINDS.items()
    )
)


def _parse_arguments(
    source: KeyValueReader, shape: Sequence[str], texts: Sequence[str]
) -> Iterator[str | bytes]:
    """Parse a proof kind's arguments according to their names in `KINDS`."""
    for name, text in zip(shape, texts, strict=True):
        if name == "EXCHANGE_ID" and len(text) < 64:
            raise CommandError(f"{text} is not a full exchange id", "Specify all 64 digits.")
        if name.endswith("_ID"):
            yield _resolve_id(source, text, what="grant" if name == "GRANT_ID" else "record")
        elif name == "PUBLISHER/DATASET":
            yield from parse_dataset_name(text)
        else:
            yield validate_short_name(text)


def _resolve_id(source: KeyValueReader, text: str, *, what: str) -> bytes:
    """Expand an id prefix that matches exactly one id. A full id is not looked up."""
    if not re.fullmatch(rf"[0-9a-fA-F]{{{PREFIX_LENGTH_MIN},64}}", text):
        raise CommandError(
            f"{text} is not an id",
            f"Specify 64 hexadecimal digits, or a prefix of at least {PREFIX_LENGTH_MIN}.",
        )
    found = [text] if len(text) == 64 else find_ids(source, text.lower(), kind=what)
    if len(found) != 1:
        count = "more than one" if found else "no"
        raise CommandError(f"{count} {what} matches {text}", "Specify the full id.")
    return bytes.fromhex(found[0])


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
        shown = check_file(data, genesis, voters)
    except InvalidProof as error:
        if not as_json:
            raise CommandError(f"{file} proves nothing: {error}", error.remedy) from None
        emit_json({"file": str(file), "proved": False, "why": str(error), "remedy": error.remedy})
        raise SystemExit(1) from None
    if as_json:
        emit_json(_as_json(file, shown))
    elif isinstance(shown, VerifiedEvidence):
        print_evidence(shown)
    else:
        _print_proof(file, shown)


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
    for start, what, remedy in _NON_PROOF_FILES:
        if data.startswith(start):
            raise InvalidProof("file", f"it is {what}, not a proof", remedy=remedy)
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


def print_evidence(convicted: VerifiedEvidence) -> None:
    """Print the departments that an evidence file accuses."""
    console.print(f"ledger      {convicted.ledger_id.hex()}", markup=False)
    console.print(f"fingerprint {convicted.fingerprint}  (compare it by telephone)", markup=False)
    console.print(f"\naccused: {', '.join(convicted.departments) or 'nobody'}", markup=False)
    if convicted.vouched_departments:
        words = f"accused (vouched for by founders): {', '.join(convicted.vouched_departments)}"
        console.print(words, markup=False)
    for entry in convicted.accused:
        voter = "a voter" if entry.voter else "not a voter"
        console.print(f"\n{entry.department}, {voter}:", markup=False)
        for sentence in entry.sentences:
            console.print(f"  {sentence}", markup=False)


def write_new_file(path: Path, data: bytes) -> None:
    """Create a file, removing it again if the write fails.

    Raises:
        CommandError: The file exists or cannot be written.
    """
    made = False
    try:
        with path.open("xb") as file:
            made = True
            file.write(data)
    except OSError as error:
        if made:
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


def _print_proof(file: Path, proved: VerifiedProof) -> None:
    checkpoint = proved.checkpoint
    count = f"{len(proved.signers)} of {proved.voters} voters"
    lines = (
        f"ledger      {proved.ledger_id.hex()}",
        f"fingerprint {proved.fingerprint}  (compare it by telephone)",
        f"as of       height {checkpoint.height}, {format_time(proved.time_ms)}",
        f"checkpoint  {checkpoint.tree_size} leaves, root {checkpoint.root.hex()}",
        f"signed by   {', '.join(proved.signers)} ({count})",
        "",
        f"{file} proves:",
        *(f"  {sentence}" for sentence in proved.sentences),
        *_rounding_notes(proved),
    )
    for line in lines:
        console.print(line, markup=False)


def _rounding_notes(proved: VerifiedProof) -> list[str]:
    """Return the note on rounding if the proof states amounts."""
    has_amounts = any(re.search(r"\d rows[,.]", sentence) for sentence in proved.sentences)
    return [f"Rows, bytes and persons are upper bounds. {ROUNDING_NOTE}"] if has_amounts else []


def _as_json(file: Path, proved: VerifiedProof | VerifiedEvidence) -> dict[str, Any]:
    of = {
        "file": str(file),
        "proved": True,
        "ledger_id": proved.ledger_id.hex(),
        "fingerprint": proved.fingerprint,
    }
    if isinstance(proved, VerifiedEvidence):
        return {**of, "kind": "evidence", **proved.facts()}
    checkpoint = proved.checkpoint
    return {
        **of,
        "height": checkpoint.height,
        "tree_size": checkpoint.tree_size,
        "root": checkpoint.root.hex(),
        "time_ms": proved.time_ms,
        "signed_by": list(proved.signers),
        "voters": proved.voters,
        "kind": proved.kind,
        "statement": list(proved.sentences),
        "notes": _rounding_notes(proved),
        "facts": proved.facts,
    }
