"""`concordat audit openings` and `subjects`: recount the data subjects of exchanges."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO

import click

from audit.openings import Opening, parse_openings
from audit.reports.subject_counts import SUBJECT_VIOLATIONS, Recount, SubjectViolation, recount
from cli.audit.prove import GenesisOption, read_genesis
from cli.audit.verify import open_certified
from cli.client import ReasonOption, connect, node_options, target_options
from cli.output import CommandError, JsonOption, console, emit_json, print_table
from contracts.refusals import format_time
from ledger.errors import Malformed


@click.command()
@click.option("--grant", "grant_id", help="Include only this grant's exchanges.")
@click.option(
    "--queries",
    is_flag=True,
    help="Include the queries, which contain the identifiers of data subjects.",
)
@ReasonOption
@click.option(
    "-o",
    "--output",
    required=True,
    type=click.Path(path_type=Path, dir_okay=False),
    help="File to create, readable only by you; it must not exist.",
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
    """Download the openings of a provider's receipts from its node, for `audit subjects`.

    The file has one line per exchange that the node provided and still retains. Its subject tags
    identify nobody. --queries adds the queries, which do identify people: use it only if the
    auditor may see them. The node returns nothing until this access and its reason are certified on
    the ledger; `audit ask admin-events` lists such accesses.

    \b
    concordat audit openings -o openings.ndjson --reason "yearly audit" \\
        --url http://127.0.0.1:8400 --token @auditor.token
    concordat audit openings -o openings.ndjson --grant $GRANT --queries \\
        --reason "complaint 7"
    """
    client = connect(url, token)
    parts = client.stream("/v1/openings", grant_id=grant_id, queries=queries or None, reason=reason)
    count = 0
    try:
        made = os.open(output, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with _remove_on_error(output), open(made, "wb") as file:
            for part in parts:
                count += part.count(b"\n")
                file.write(part)
    except OSError as error:
        raise CommandError(
            f"cannot write {output}: {error.strerror}",
            "Check the path and the free disk space.",
        ) from None
    console.print(f"{output}: {count} exchanges", markup=False)


@contextmanager
def _remove_on_error(path: Path) -> Iterator[None]:
    try:
        yield
    except BaseException:
        path.unlink()
        raise


@click.command()
@click.argument("target")
@click.argument("openings_file", type=click.Path(path_type=Path, dir_okay=False))
@GenesisOption
@target_options
@JsonOption
def subjects(
    target: str,
    openings_file: Path,
    genesis_path: Path,
    token: str | None,
    as_json: bool,
) -> None:
    """Recount the data subjects of limited grants in TARGET, using OPENINGS_FILE.

    TARGET is a data directory or a copy of one, an export, or a running node's URL. It is verified
    in full first and read up to its newest certificate. OPENINGS_FILE is the output of
    `audit openings`, or several such files concatenated.

    Only the provider's node can enforce the limits that depend on content: how many data subjects a
    grant may cover over its lifetime, and that queries identify them. This command checks that it
    did. It counts a tag only if a receipt on the ledger commits to it, and reports missing
    openings.

    Exits with 1 if there is a discrepancy. The codes are listed in docs/reference/errors.md.
    """
    genesis = read_genesis(genesis_path)
    with _open_file(openings_file) as lines, open_certified(target, token, genesis) as source:
        found = recount(source, _read_openings(openings_file, lines))
    if as_json:
        emit_json(_as_json(target, found))
    else:
        _print_recount(found)
    if found.violations:
        raise SystemExit(1)


@contextmanager
def _open_file(shown: Path) -> Iterator[BinaryIO]:
    try:
        file = shown.open("rb")
    except OSError as error:
        raise CommandError(f"cannot read {shown}: {error.strerror}", "Check the path.") from None
    with file:
        yield file


def _read_openings(shown: Path, lines: BinaryIO) -> Iterator[Opening]:
    """Parse the openings, attributing errors to the file rather than to the ledger."""
    try:
        yield from parse_openings(lines)
    except Malformed as error:
        raise CommandError(f"{shown}: {error}", "Fetch it again: `audit openings`.") from None


def _print_recount(found: Recount) -> None:
    print_table(
        "grants that limit data subjects",
        ("grant", "provider", "consumer", "receipts", "opened", "queries", "subjects", "at most"),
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
        (found.ignored, "unrelated or duplicate openings were ignored"),
        (found.incomplete_records, "records cannot be compared: their items are missing"),
        (found.undescribed, "queries cannot be read: their dataset's description is missing"),
    ):
        if count:
            console.print(f"{count} {what}", markup=False)
    for fault in found.violations:
        detail = f" ({fault.detail})" if fault.detail else ""
        for line in (
            f"\n{fault.code}: exchange {fault.exchange_id.hex()}{detail}",
            f"  {SUBJECT_VIOLATIONS[fault.code].meaning}",
            f"  what to do: {SUBJECT_VIOLATIONS[fault.code].remedy}",
            f"  {fault.provider} to {fault.consumer}, grant {fault.location.grant_id.hex()}",
            f"  record {fault.location.record_id.hex()}, height {fault.location.height}",
        ):
            console.print(line, markup=False)
    count = len(found.violations)
    console.print(f"\n{count} violations" if count else "\nno violations in the provided openings")


def _as_json(target: str, found: Recount) -> dict[str, Any]:
    return {
        "target": target,
        "height": found.height,
        "tree_size": found.tree_size,
        "time_ms": found.time_ms,
        "openings_ignored": found.ignored,
        "incomplete_records": found.incomplete_records,
        "undescribed_queries": found.undescribed,
        "grants": [
            {
                "grant_id": each.grant_id.hex(),
                "provider": each.provider,
                "consumer": each.consumer,
                "receipts": each.receipts,
                "opened": each.opened,
                "queries": each.queries,
                "subjects": each.subjects,
                "subjects_max": each.subjects_max,
            }
            for each in found.grants
        ],
        "violations": [_fault_as_json(fault) for fault in found.violations],
    }


def _fault_as_json(fault: SubjectViolation) -> dict[str, Any]:
    return {
        "code": fault.code,
        "meaning": SUBJECT_VIOLATIONS[fault.code].meaning,
        "remedy": SUBJECT_VIOLATIONS[fault.code].remedy,
        "exchange_id": fault.exchange_id.hex(),
        "grant_id": fault.location.grant_id.hex(),
        "record_id": fault.location.record_id.hex(),
        "height": fault.location.height,
        "provider": fault.provider,
        "consumer": fault.consumer,
        "detail": fault.detail,
    }
