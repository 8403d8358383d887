"""`concordat audit check`: verify a stand-alone proof file, evidence bundle or evidence file."""

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

import click

from audit.evidence.format import EVIDENCE_PREFIX, VerifiedEvidence, check_evidence
from audit.file_limits import PROOF_FILE, VOTER_CHAIN_FILE
from audit.proofs.build import Prover, Unprovable
from audit.proofs.bundle import ContentReader
from audit.proofs.consistency import TreeOpener, open_tree
from audit.proofs.format import InvalidProof, parse_envelope
from audit.proofs.trust import TrustRoot, UnconfirmedProof, describe_anchor
from audit.proofs.verify import VerifiedProof, check_proof, check_tlog_proof
from audit.sources.loader import is_live, open_ledger
from audit.sources.mirror_source import (
    DEFAULT_MIRROR,
    MIRROR_VARIABLE,
    STATUS_FILE,
    MirrorSource,
    open_mirror_source,
)
from audit.sources.replayed_source import with_derived_keys
from audit.verify.trusted_checkpoint import TrustedCheckpointStore
from audit.verify.verifier import LedgerSource, SourceUnreadable
from cli.audit.bundle_content import extract_content, read_content, verify_body
from cli.audit.node_prover import NodeProver
from cli.client import target_options
from cli.output import (
    ROUNDING_NOTE,
    CommandError,
    ExitCode,
    Output,
    console,
    output_options,
    print_labelled,
)
from cli.proof_files import (
    GenesisOption,
    VotersOption,
    require_genesis,
    write_new_file,
)
from common.click_types import ExistingFile
from common.paths import is_regular_file
from common.text_files import read_text_file
from ledger.anchors import Anchor
from ledger.errors import LedgerError, NewerVersion
from ledger.genesis import GenesisFile
from ledger.signatures import self_test
from ledger.timestamps import format_time
from ledger.tlog_proofs import FIRST_LINE

VerifiedFile = VerifiedProof | VerifiedEvidence

_EXIT_CODES = {
    "confirmed": ExitCode.VALID,
    "unconfirmed": ExitCode.UNCONFIRMED,
    "content-mismatch": ExitCode.FINDING,
}

_NO_ANCHOR = "Without a trust anchor, keys that were discarded could have forged this."
_NO_ANCHOR_REMEDY = (
    "Download /verify/voters.json from a department that you trust, and pass it with --voters."
)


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
@click.option(
    "--content",
    "content_path",
    type=ExistingFile,
    help=(
        "For a bundle: check that this is what was released. It is the exported file, the body of "
        "the service's response, or a JSON object with only the query's `fields` and `rows`."
    ),
)
@click.option(
    "--body",
    "body_path",
    type=ExistingFile,
    help="For a bundle: check that this was the request body of the call.",
)
@click.option(
    "--extract",
    "extract_path",
    type=click.Path(path_type=Path, dir_okay=False),
    help="For a bundle: create this file from the content in it, if that matches.",
)
@target_options
@output_options
def check(
    file: Path,
    genesis_path: Path | None,
    voters_path: Path | None,
    target: str | None,
    content_path: Path | None,
    body_path: Path | None,
    extract_path: Path | None,
    token: str | None,
    output: Output,
) -> None:
    """Verify the evidence bundle, proof or equivocation evidence in FILE, and say what it proves.

    A bundle tells the story of one exchange or write. A proof applies to the height that it states.
    Equivocation evidence identifies the departments that signed two conflicting statements.

    The keys of former voters can forge both, so FILE must be confirmed by every trust anchor at
    hand: --voters or --ledger, and the one that `login` or an audit saved. Your mirror is used if
    those are not enough. Exits with 0 if FILE is confirmed, 4 if it is unconfirmed or there is no
    anchor, and 1 if it is invalid or its content does not match. An access log that may lack a
    lookup is unconfirmed.
    Exits with 5 if only a newer version of Concordat can tell. Until then, do not rely on FILE.

    \b
    concordat audit check record.json --genesis genesis.json \\
        --voters voters.json
    """
    if content_path and extract_path:
        raise click.UsageError("pass either --content or --extract")
    self_test()
    genesis = require_genesis(genesis_path)
    data = read_text_file(file, PROOF_FILE)
    voters = None if voters_path is None else read_text_file(voters_path, VOTER_CHAIN_FILE)
    store = TrustedCheckpointStore()
    trusted = store.list_anchors(genesis.ledger_id)
    content = None if content_path is None else partial(read_content, content_path)

    def check_with(ledger: LedgerSource | NodeProver | None) -> VerifiedFile:
        chain = _find_voter_chain(data, genesis, ledger, store) if voters is None else voters
        tree: TreeOpener | None = None
        if ledger is not None:
            tree = (
                ledger.open_tree if isinstance(ledger, NodeProver) else partial(open_tree, ledger)
            )
        return check_file(data, genesis, chain, trusted=trusted, ledger=tree, content=content)

    try:
        if target is None:
            verified = _check_with_own_anchors(check_with, has_saved_anchor=bool(trusted))
        elif is_live(target):
            verified = check_with(NodeProver(target, token, genesis))
        else:
            with open_ledger(target, token, genesis=genesis) as ledger:
                verified = check_with(ledger)
        is_bundle = isinstance(verified, VerifiedProof) and verified.kind == "bundle"
        if not is_bundle and (content_path or body_path or extract_path):
            raise click.UsageError("--content, --body and --extract apply only to a bundle")
        if body_path and isinstance(verified, VerifiedProof):
            verified = verify_body(verified, body_path)
    except (InvalidProof, UnconfirmedProof, NewerVersion) as error:
        _reject(file, error, output)
    if isinstance(verified, VerifiedEvidence):
        output.result(_as_json(file, verified), partial(print_evidence, verified))
        raise SystemExit(_EXIT_CODES[_get_verdict(verified)])
    status = verified.facts.get("content")
    if status == "no-opening" or (extract_path and status == "not-attached"):
        raise CommandError(
            f"{file} has no {'content' if extract_path else 'opening for the content'}",
            "Ask the consumer for the bundle that it saved at the time of the exchange.",
        )
    if extract_path and status == "matches":
        write_new_file(extract_path, extract_content(data))
    output.result(_as_json(file, verified), partial(_print_proof, file, verified))
    raise SystemExit(_EXIT_CODES[_get_verdict(verified)])


def _check_with_own_anchors(
    check_with: Callable[[LedgerSource | None], VerifiedFile], *, has_saved_anchor: bool
) -> VerifiedFile:
    """Check a file without a ledger, which is fast, and with the user's mirror if that fails."""
    # The working directory may have come from the proof's sender. A sync saves an anchor, which
    # exposes a forged mirror, so without an anchor the default mirror is not the user's own.
    path = os.environ.get(MIRROR_VARIABLE) or (DEFAULT_MIRROR if has_saved_anchor else None)

    def check_with_mirror() -> VerifiedFile | None:
        if path is not None and is_regular_file(Path(path, STATUS_FILE)):
            # A mirror that is stale, damaged or of another ledger says nothing about the file.
            with (
                suppress(InvalidProof, UnconfirmedProof, SourceUnreadable, Unprovable, OSError),
                open_mirror_source(Path(path)) as mirror,
            ):
                return check_with(mirror)
        return None

    try:
        verified = check_with(None)
    except InvalidProof, UnconfirmedProof:
        if (confirmed := check_with_mirror()) is None:
            raise
        return confirmed
    return verified if _has_anchor(verified) else check_with_mirror() or verified


def _has_anchor(verified: VerifiedFile) -> bool:
    return verified.anchor is not None and verified.anchor.checkpoint is not None


def _get_verdict(verified: VerifiedFile) -> str:
    if isinstance(verified, VerifiedEvidence):
        is_complete = bool(verified.accused)
    elif verified.facts.get("content") == "does-not-match":
        return "content-mismatch"
    else:
        is_complete = verified.kind != "access-log" or verified.facts["has_all_lookups"]
    return "confirmed" if is_complete and _has_anchor(verified) else "unconfirmed"


def _reject(file: Path, error: LedgerError, output: Output) -> NoReturn:
    verdict, text, exit_code = "invalid", "proves nothing", ExitCode.FINDING
    if isinstance(error, UnconfirmedProof):
        verdict, text, exit_code = "unconfirmed", "is unconfirmed", ExitCode.UNCONFIRMED
    elif isinstance(error, NewerVersion):
        verdict, exit_code = "newer", ExitCode.NEWER_VERSION
        text = "was not verified, because it seems to be from a newer version"
    if output.is_table:
        raise CommandError(f"{file} {text}: {error}", error.remedy, exit_code=exit_code) from None
    reasons = {"why": str(error), "remedy": error.remedy}
    output.result({"file": str(file), "proved": False, "verdict": verdict, **reasons}, lambda: None)
    raise SystemExit(exit_code) from None


def _find_voter_chain(
    data: bytes,
    genesis: GenesisFile,
    ledger: LedgerSource | NodeProver | None,
    store: TrustedCheckpointStore,
) -> bytes | None:
    """Return the chain of `ledger`, or else the saved chain of the ledger that a file is about."""
    for file in genesis.lineage[:-1]:
        if (
            data.startswith(_PROOF_PREFIX)
            and parse_envelope(data).ledger_id == file.ledger_id.hex()
        ):
            return store.load_chain(file.ledger_id)
    if ledger is None:
        return store.load_chain(genesis.ledger_id)
    if isinstance(ledger, NodeProver):
        return ledger.fetch_voter_chain()
    # Naming the departments of later voters takes a replay, which a mirror exists to avoid.
    has_names = not isinstance(ledger, MirrorSource)
    source = with_derived_keys(genesis, ledger)
    return Prover(genesis, source, include_departments=has_names).voters()


def check_file(
    data: bytes,
    genesis: GenesisFile,
    voters: bytes | None = None,
    *,
    trusted: Sequence[Anchor] = (),
    ledger: TreeOpener | None = None,
    content: ContentReader | None = None,
) -> VerifiedFile:
    """Verify a proof or evidence file and return what it proves. Arguments as in `check_proof`.

    Raises:
        InvalidProof: The file is invalid or is not a proof.
        UnconfirmedProof: Former voters signed the proof.
        NewerVersion: Only a later version can tell.
    """
    if data.startswith(FIRST_LINE.encode()):
        return check_tlog_proof(data, TrustRoot(genesis, voters, trusted=trusted, ledger=ledger))
    if data.startswith(EVIDENCE_PREFIX):
        trust = TrustRoot(genesis, voters, trusted=trusted)
        return check_evidence(data, genesis).confirm(trust.anchors)
    for prefix, description, remedy in _NON_PROOF_FILES:
        if data.startswith(prefix):
            raise InvalidProof("file", f"it is {description}, not a proof", remedy=remedy)
    return check_proof(data, genesis, voters, trusted=trusted, ledger=ledger, content=content)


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
    print_labelled("ledger      ", evidence.ledger_id.hex())
    print_labelled("fingerprint ", f"{evidence.fingerprint}  (compare it by telephone)")
    _print_anchor(evidence)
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


def _print_anchor(verified: VerifiedFile) -> None:
    anchor = verified.anchor
    print_labelled("anchor      ", "genesis" if anchor is None else describe_anchor(anchor))
    if not _has_anchor(verified):
        print_labelled("            ", f"The file is unconfirmed. {_NO_ANCHOR} {_NO_ANCHOR_REMEDY}")


def evidence_as_json(evidence: VerifiedEvidence) -> dict[str, Any]:
    """Return what evidence establishes, with its verdict, as JSON values."""
    return evidence.facts() | {
        "verdict": _get_verdict(evidence),
        "anchor": _anchor_as_json(evidence.anchor),
        "unconfirmed_nodes": sorted({entry.node_id.hex() for entry in evidence.unconfirmed}),
    }


def _anchor_as_json(anchor: Anchor | None) -> dict[str, int] | None:
    return None if anchor is None else {"height": anchor.height, "time_ms": anchor.time_ms}


def _print_proof(file: Path, proof: VerifiedProof) -> None:
    checkpoint = proof.checkpoint
    count = f"{len(proof.signers)} of {proof.voters} voters"
    header = {
        "ledger": proof.ledger_id.hex(),
        "fingerprint": f"{proof.fingerprint}  (compare it by telephone)",
        "as of": f"height {checkpoint.height}, {format_time(proof.time_ms)}",
        "checkpoint": f"{checkpoint.tree_size} leaves, root {checkpoint.root.hex()}",
        "signed by": f"{', '.join(proof.signers)} ({count})",
    }
    for label, text in header.items():
        print_labelled(f"{label:12}", text)
    _print_anchor(proof)
    lines = (
        "",
        f"{file} proves:" if _has_anchor(proof) else f"{file} is unconfirmed. It claims:",
        *(f"  {sentence}" for sentence in proof.sentences),
        *_rounding_notes(proof),
    )
    for line in lines:
        console.print(line, markup=False)


def _rounding_notes(proof: VerifiedProof) -> list[str]:
    """Return the note on rounding if the proof states amounts."""
    if proof.kind == "bundle":
        has_amounts = bool(proof.facts["rows"])
    else:
        has_amounts = proof.kind in ("receipt", "receipts", "grant")
    if not has_amounts:
        return []
    return [f"Rows, bytes and data subjects are upper bounds. {ROUNDING_NOTE}"]


def _as_json(file: Path, verified: VerifiedFile) -> dict[str, Any]:
    verdict = _get_verdict(verified)
    common = {
        "file": str(file),
        "proved": verdict == "confirmed",
        "verdict": verdict,
        "ledger_id": verified.ledger_id.hex(),
        "fingerprint": verified.fingerprint,
    }
    if not _has_anchor(verified):
        common |= {"why": _NO_ANCHOR, "remedy": _NO_ANCHOR_REMEDY}
    if isinstance(verified, VerifiedEvidence):
        return {**common, "kind": "evidence", **evidence_as_json(verified)}
    checkpoint = verified.checkpoint
    return {
        **common,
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
