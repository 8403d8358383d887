"""`concordat audit openings` and `subjects`: count the data subjects of exchanges again."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO

import click

from audit.openings import Opening, parse_openings
from audit.reports.subject_counts import SUBJECT_FAULTS, Recount, SubjectFault, recount
from cli.audit.prove import GenesisOption, read_genesis
from cli.audit.verify import certified
from cli.client import ReasonOption, connect, node_options, target_options
from cli.output import Failure, JsonOption, console, emit_json, table
from contracts.refusals import format_time
from ledger.errors import Malformed


@click.command()
@click.option("--grant", "grant_id", help="One grant's exchanges only.")
@click.option(
    "--queries",
    is_flag=True,
    help="Also what was asked, with the identifiers of the people whom the queries name.",
)
@ReasonOption
@click.option(
    "-o",
    "--output",
    required=True,
    type=click.Path(path_type=Path, dir_okay=False),
    help="File to write, readable by you alone; nothing is overwritten.",
)
@node_options
def openings(
    grant_id: str | None,
    queries: bool,
    reason: str,
    output: Path,
    url: str,
    token: str | None,
) -> None:
    """Fetch the openings of a provider's receipts from its node, for `audit subjects`.

    The file has a line for each exchange that this node provided and still keeps, with tags that
    name nobody. --queries adds the queries, which name people: ask for them only where the
    auditor may see them. The node shows nothing before a record of this look is certified, with the
    reason: `audit ask node-acts` lists them.

    \b
    concordat audit openings -o shown.ndjson --reason "yearly audit" \\
        --url http://127.0.0.1:8400 --token @auditor.token
    concordat audit openings -o shown.ndjson --grant $GRANT --queries --reason "complaint 7"
    """
    client = connect(url, token)
    parts = client.stream("/v1/openings", grant_id=grant_id, queries=queries or None, reason=reason)
    count = 0
    try:
        made = os.open(output, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with _removed_unless_whole(output), open(made, "wb") as file:
            for part in parts:
                count += part.count(b"\n")
                file.write(part)
    except OSError as error:
        raise Failure(
            f"cannot write {output}: {error.strerror}",
            "Check the path, and the space that is left.",
        ) from None
    console.print(f"{output}: {count} exchanges", markup=False)


@contextmanager
def _removed_unless_whole(path: Path) -> Iterator[None]:
    """Remove the file if writing it fails."""
    try:
        yield
    except BaseException:
        path.unlink()
        raise


@click.command()
@click.argument("target")
@click.argument("shown", type=click.Path(path_type=Path, dir_okay=False))
@GenesisOption
@target_options
@JsonOption
def subjects(
    target: str,
    shown: Path,
    genesis_path: Path,
    token: str | None,
    as_json: bool,
) -> None:
    """Count the data subjects of limited grants in TARGET again, from the openings in the file
    SHOWN.

    TARGET is a data directory or copy, an export, or a running node's URL. The command verifies it
    in full first, and reads it up to its newest certificate. SHOWN is a file of `audit openings`,
    or several such files joined. Exit 1 if something does not fit.

    The provider's node enforces the limits that need content: how many people a grant may be about
    over its life, and that a query names them. This command checks that it did. It counts a tag
    only if a receipt on the ledger commits to it, and names what is not shown. Codes:
    docs/reference/errors.md.
    """
    genesis = read_genesis(genesis_path)
    with _lines(shown) as lines, certified(target, token, genesis) as source:
        found = recount(source, _openings(shown, lines))
    if as_json:
        emit_json(_as_json(target, found))
    else:
        _show(found)
    if found.faults:
        raise SystemExit(1)


@contextmanager
def _lines(shown: Path) -> Iterator[BinaryIO]:
    try:
        file = shown.open("rb")
    except OSError as error:
        raise Failure(f"cannot read {shown}: {error.strerror}", "Check the path.") from None
    with file:
        yield file


def _openings(shown: Path, lines: BinaryIO) -> Iterator[Opening]:
    """Parse the openings in the file. Raises Failure, which blames the file, not the ledger."""
    try:
        yield from parse_openings(lines)
    except Malformed as error:
        raise Failure(f"{shown}: {error}", "Fetch it again: `audit openings`.") from None


def _show(found: Recount) -> None:
    table(
        "grants that limit data subjects",
        ("grant", "provider", "consumer", "receipts", "shown", "queries", "subjects", "at most"),
        [
            (
                f"{each.grant_id.hex()[:16]}…",
                each.provider,
                each.consumer,
                each.receipts,
                each.opened,
                each.queries,
                each.subjects,
                each.subjects_max or "any",
            )
            for each in found.grants
        ],
    )
    console.print(f"as of height {found.height}, {format_time(found.time_ms)}", markup=False)
    for count, what in (
        (found.aside, "openings of other exchanges, or shown before, were passed over"),
        (found.unheld, "records cannot be compared: their items are not held here"),
        (found.undescribed, "queries cannot be read: their dataset's description is not held"),
    ):
        if count:
            console.print(f"{count} {what}", markup=False)
    for fault in found.faults:
        detail = f" ({fault.detail})" if fault.detail else ""
        for line in (
            f"\n{fault.code}: exchange {fault.exchange_id.hex()}{detail}",
            f"  {SUBJECT_FAULTS[fault.code].meaning}",
            f"  what to do: {SUBJECT_FAULTS[fault.code].remedy}",
            f"  {fault.provider} to {fault.consumer}, grant {fault.place.grant_id.hex()}",
            f"  record {fault.place.record_id.hex()}, height {fault.place.height}",
        ):
            console.print(line, markup=False)
    count = len(found.faults)
    console.print(f"\n{count} faults" if count else "\neverything that was shown fits")


def _as_json(target: str, found: Recount) -> dict[str, Any]:
    return {
        "target": target,
        "height": found.height,
        "tree_size": found.tree_size,
        "time_ms": found.time_ms,
        "openings_aside": found.aside,
        "unheld_records": found.unheld,
        "undescribed_queries": found.undescribed,
        "grants": [
            {
                "grant_id": each.grant_id.hex(),
                "provider": each.provider,
                "consumer": each.consumer,
                "receipts": each.receipts,
                "shown": each.opened,
                "queries": each.queries,
                "subjects": each.subjects,
                "subjects_max": each.subjects_max,
            }
            for each in found.grants
        ],
        "faults": [_fault(fault) for fault in found.faults],
    }


def _fault(fault: SubjectFault) -> dict[str, Any]:
    return {
        "code": fault.code,
        "meaning": SUBJECT_FAULTS[fault.code].meaning,
        "remedy": SUBJECT_FAULTS[fault.code].remedy,
        "exchange_id": fault.exchange_id.hex(),
        "grant_id": fault.place.grant_id.hex(),
        "record_id": fault.place.record_id.hex(),
        "height": fault.place.height,
        "provider": fault.provider,
        "consumer": fault.consumer,
        "detail": fault.detail,
    }
