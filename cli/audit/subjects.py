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
    chunks = client.stream(
        "/v1/openings", grant_id=grant_id, queries=queries or None, reason=reason
    )
    count = 0
    try:
        descriptor = os.open(output, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with _remove_on_error(output), open(descriptor, "wb") as file:
            for chunk in chunks:
                count += chunk.count(b"\n")
                file.write(chunk)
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
        report = recount(source, _read_openings(openings_file, lines))
    if as_json:
        emit_json(_as_json(target, report))
    else:
        _print_recount(report)
    if report.violations:
        raise SystemExit(1)


@contextmanager
def _open_file(path: Path) -> Iterator[BinaryIO]:
    try:
        file = path.open("rb")
    except OSError as error:
        raise CommandError(f"cannot read {path}: {error.strerror}", "Check the path.") from None
    with file:
        yield file


def _read_openings(path: Path, lines: BinaryIO) -> Iterator[Opening]:
    """Parse the openings, attributing errors to the file rather than to the ledger."""
    try:
        yield from parse_openings(lines)
    except Malformed as error:
        raise CommandError(f"{path}: {error}", "Fetch it again: `audit openings`.") from None


def _print_recount(report: Recount) -> None:
    print_table(
        "grants that limit data subjects",
        ("grant", "provider", "consumer", "receipts", "opened", "queries", "subjects", "at most"),
        [
            (
                f"{grant.grant_id.hex()[:16]}…",
                grant.provider,
                grant.consumer,
                grant.receipts,
                grant.opened,
                grant.queries,
                grant.subjects,
                grant.subjects_max or "any",
            )
            for grant in report.grants
        ],
    )
    console.print(f"as of height {report.height}, {format_time(report.time_ms)}", markup=False)
    for count, message in (
        (report.ignored, "unrelated or duplicate openings were ignored"),
        (report.incomplete_records, "records cannot be compared: their items are missing"),
        (report.undescribed, "queries cannot be read: their dataset's description is missing"),
    ):
        if count:
            console.print(f"{count} {message}", markup=False)
    for violation in report.violations:
        detail = f" ({violation.detail})" if violation.detail else ""
        for line in (
            f"\n{violation.code}: exchange {violation.exchange_id.hex()}{detail}",
            f"  {SUBJECT_VIOLATIONS[violation.code].meaning}",
            f"  what to do: {SUBJECT_VIOLATIONS[violation.code].remedy}",
            f"  {violation.provider} to {violation.consumer}, grant "
            f"{violation.location.grant_id.hex()}",
            f"  record {violation.location.record_id.hex()}, height {violation.location.height}",
        ):
            console.print(line, markup=False)
    count = len(report.violations)
    console.print(f"\n{count} violations" if count else "\nno violations in the provided openings")


def _as_json(target: str, report: Recount) -> dict[str, Any]:
    return {
        "target": target,
        "height": report.height,
        "tree_size": report.tree_size,
        "time_ms": report.time_ms,
        "openings_ignored": report.ignored,
        "incomplete_records": report.incomplete_records,
        "undescribed_queries": report.undescribed,
        "grants": [
            {
                "grant_id": grant.grant_id.hex(),
                "provider": grant.provider,
                "consumer": grant.consumer,
                "receipts": grant.receipts,
                "opened": grant.opened,
                "queries": grant.queries,
                "subjects": grant.subjects,
                "subjects_max": grant.subjects_max,
            }
            for grant in report.grants
        ],
        "violations": [_violation_as_json(violation) for violation in report.violations],
    }


def _violation_as_json(violation: SubjectViolation) -> dict[str, Any]:
    return {
        "code": violation.code,
        "meaning": SUBJECT_VIOLATIONS[violation.code].meaning,
        "remedy": SUBJECT_VIOLATIONS[violation.code].remedy,
        "exchange_id": violation.exchange_id.hex(),
        "grant_id": violation.location.grant_id.hex(),
        "record_id": violation.location.record_id.hex(),
        "height": violation.location.height,
        "provider": violation.provider,
        "consumer": violation.consumer,
        "detail": violation.detail,
    }
