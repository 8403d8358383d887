"""`concordat audit openings`: fetch a provider's openings into the mirror, and check them."""

import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import IO, Any

import click

from audit.analysis.subject_counts import (
    SUBJECT_VIOLATIONS,
    SubjectViolation,
    recount,
    select_records,
)
from audit.mirror import Mirror
from audit.openings import OPENING_BYTES_MAX, Opening, parse_openings
from audit.sources.loader import is_live
from audit.sql.database import QueryError
from audit.sql.requested_fields import (
    REQUESTED_FIELDS_FILE,
    ImportSummary,
    Selection,
    import_openings,
)
from cli.audit.mirror_options import describe_status, mirror_option, open_mirror, status_json
from cli.audit.query import resolve_names
from cli.client import ReasonOption, connect, target_options
from cli.output import (
    CommandError,
    ExitCode,
    Output,
    TimestampType,
    console,
    output_options,
    print_table,
    progress_bar,
)
from common.text_files import read_text_lines
from contracts.consortium import list_serving_nodes
from ledger.errors import Malformed
from ledger.timestamps import LATEST_MS

_RESULTS = {
    "verified": "their receipts commit to the requested fields",
    "stated": "the requested fields are only the provider's statement",
    "without_fields": "the provider does not state the requested fields",
    "without_receipt": "ignored, as the mirror has no such receipt for this grant and period; run "
    "`audit sync` and repeat",
    "mismatched": "rejected, as the tags do not match the receipt; ask the provider",
}
"""The meaning of each count in an `ImportSummary`."""

_RECOUNT_COLUMNS = ("grant_id", "consumer", "receipts", "opened", "subjects", "subjects_max")


@click.command()
@click.argument("sources", nargs=-1, required=True, metavar="PROVIDER_URL...")
@click.option("--grant", help="Fetch only this grant's exchanges.")
@click.option(
    "--from",
    "from_ms",
    type=TimestampType(),
    help="Fetch only exchanges receipted from this time on, in UTC: 2026-10-01.",
)
@click.option("--to", "to_ms", type=TimestampType(), help="End of that period, exclusive.")
@click.option("--tags", is_flag=True, help="Fetch the subject tags too, to verify and recount.")
@click.option(
    "--queries",
    is_flag=True,
    help="Like --tags, and check the queries, which contain the identifiers of data subjects.",
)
@ReasonOption
@mirror_option
@target_options
@output_options
def openings(
    sources: tuple[str, ...],
    grant: str | None,
    from_ms: int | None,
    to_ms: int | None,
    tags: bool,
    queries: bool,
    reason: str,
    mirror_path: Path,
    token: str | None,
    output: Output,
) -> None:
    """Fetch from one provider which fields its exchanges requested, and add them to the mirror.

    The queries `field-readers` and `over-broad` need this. Each node has only the openings of the
    exchanges that it served and still retains, so name all of the provider's nodes. The command
    says if one is missing. A file in the format of `GET /v1/openings` can stand in for a node, such
    as one that needs another token. The node first logs the access and its reason on the ledger
    (`audit query admin-events`).

    By default, the node sends nothing about persons, and the fields are only its statement. With
    --tags it also sends the pseudonyms of the data subjects. The command then verifies the fields
    against the receipts, and recounts the data subjects of the grants that limit them or exclude an
    access mode. The mirror stores neither tags nor queries. A recount covers only the receipts
    between --from and --to, so choose whole retention periods.

    Exits with 1 if an opening contradicts its receipt or the recount finds a violation.

    \b
    concordat audit openings http://127.0.0.1:8400 --reason "yearly audit"
    concordat audit openings $URL --grant $GRANT --queries --reason "complaint 7"
    """
    from_ms, to_ms = from_ms or 0, LATEST_MS if to_ms is None else to_ms
    if not 0 <= from_ms < to_ms <= LATEST_MS:
        raise click.UsageError("--to must be later than --from, and both between 1970 and 9998")
    with open_mirror(mirror_path) as mirror:
        grant = grant and resolve_names(mirror, {"grant": grant})["grant"]
    selection = Selection(grant or "", from_ms, to_ms)
    request = {"grant_id": grant, "from_ms": from_ms, "to_ms": to_ms, "reason": reason}
    request |= {"tags": tags or queries, "queries": queries}
    file_count = len({each for each in sources if not is_live(each)})
    statuses = [_fetch_status(each, token) for each in sources if is_live(each)]
    with ExitStack() as stack:
        files = [(each, stack.enter_context(_fetch(each, token, request))) for each in sources]
        mirror = stack.enter_context(open_mirror(mirror_path))
        try:
            summary = import_openings(
                mirror.database,
                mirror.genesis.first_ledger_id,
                _parse(files),
                mirror.path / REQUESTED_FIELDS_FILE,
                selection,
            )
        except QueryError as error:
            remedy = "Fetch from one provider at a time, and check the free disk space."
            raise CommandError(str(error), remedy) from None
        result = {
            "provider": summary.provider,
            "openings": {name: summary.counts[name] for name in _RESULTS},
            **_compare_nodes(mirror, summary.provider, statuses, file_count),
            **(_recount(mirror, files, summary, selection) if tags or queries else {}),
            "verified": status_json(mirror.status),
        }
    output.result(result, lambda: _print_result(result))
    if result["nodes_missed"]:
        output.note(_describe_missed_nodes(result))
    if not output.is_json:
        output.note(describe_status(mirror.status))
    if summary.counts["mismatched"] or result.get("violations"):
        raise SystemExit(ExitCode.FINDING)


def _fetch_status(url: str, token: str | None) -> Any:
    try:
        return connect(url, token).get("/v1/status")
    except CommandError as error:
        if error.code == "unknown-token":
            error.remedy = (
                f"Ask the provider for a token that all its nodes know, including {url}. Or save "
                "that node's `GET /v1/openings` with its own token, and pass the file instead."
            )
        raise


def _compare_nodes(
    mirror: Mirror, provider: str | None, statuses: Sequence[dict[str, Any]], file_count: int
) -> dict[str, Any]:
    """Return the provider's nodes that were not asked, and how many no file can stand in for."""
    provider = provider or next((each["department"] for each in statuses), None)
    nodes = {each.hex() for each in list_serving_nodes(mirror, provider)} if provider else set()
    not_asked = sorted(nodes - {each["node_id"] for each in statuses})
    return {"nodes_not_asked": not_asked, "nodes_missed": max(0, len(not_asked) - file_count)}


def _describe_missed_nodes(result: dict[str, Any]) -> str:
    names = ", ".join(node_id[:16] for node_id in result["nodes_not_asked"])
    return (
        f"incomplete: the openings of {result['nodes_missed']} of the provider's nodes are missing "
        f"(not asked: {names}). Repeat the command with the URLs of all its nodes."
    )


def _fetch(source: str, token: str | None, request: dict[str, Any]) -> IO[bytes]:
    """Open a file, or download a node's openings into a temporary file that has no name."""
    if not is_live(source):
        try:
            return Path(source).open("rb")
        except OSError as error:
            remedy = "Pass the URL of a provider's node, or a file of openings."
            raise CommandError(f"cannot read {source}: {error.strerror}", remedy) from None
    with ExitStack() as stack, progress_bar(f"Fetching openings from {source}") as update:
        file, count = stack.enter_context(tempfile.TemporaryFile()), 0
        for chunk in connect(source, token).stream("/v1/openings", **request):
            file.write(chunk)
            count += chunk.count(b"\n")
            update(count)
        stack.pop_all()
    return file


def _parse(files: Sequence[tuple[str, IO[bytes]]]) -> Iterator[Opening]:
    for source, file in files:
        try:
            yield from parse_openings(read_text_lines(file, line_length_max=OPENING_BYTES_MAX))
        except Malformed as error:
            raise CommandError(f"{source}: {error}", "Fetch the openings again.") from None


def _recount(
    mirror: Mirror,
    files: Sequence[tuple[str, IO[bytes]]],
    summary: ImportSummary,
    selection: Selection,
) -> dict[str, Any]:
    """Recount the limited grants whose openings were asked for."""
    indexes = select_records(mirror.database, selection)
    result = recount(mirror.ledger, mirror.genesis.first_ledger_id, _parse(files), indexes)
    grants = {
        counts.grant_id: counts
        for counts in result.grants
        if summary.provider in (None, counts.provider)
        and selection.grant in ("", counts.grant_id.hex())
    }
    return {
        "incomplete_records": result.incomplete_records,
        "expired_receipts": result.expired,
        "undescribed_queries": result.undescribed,
        "grants": [
            {name: getattr(counts, name) for name in _RECOUNT_COLUMNS} | {"grant_id": key.hex()}
            for key, counts in grants.items()
        ],
        "violations": [
            _describe_violation(violation)
            for violation in result.violations
            if violation.location.grant_id in grants
        ],
    }


def _describe_violation(violation: SubjectViolation) -> dict[str, Any]:
    return {
        "code": violation.code,
        "meaning": SUBJECT_VIOLATIONS[violation.code].meaning,
        "remedy": SUBJECT_VIOLATIONS[violation.code].remedy,
        "detail": violation.detail,
        "exchange_id": violation.exchange_id.hex(),
        "grant_id": violation.location.grant_id.hex(),
        "record_id": violation.location.record_id.hex(),
    }


def _print_result(result: dict[str, Any]) -> None:
    counts = result["openings"]
    provider = f" of {result['provider']}" if result["provider"] else ""
    console.print(f"Fetched {sum(counts.values())} openings{provider} into the mirror.")
    for name, meaning in _RESULTS.items():
        if counts[name]:
            console.print(f"  {counts[name]}: {meaning}")
    if "grants" not in result:
        return
    rows = [
        (
            grant["grant_id"][:16],
            *(grant[name] for name in ("consumer", "receipts", "opened", "subjects")),
            grant["subjects_max"] or "no limit",
        )
        for grant in result["grants"]
    ]
    columns = (*_RECOUNT_COLUMNS[:4], "distinct subjects", "limit per period")
    print_table("Data subjects by grant", columns, rows)
    for name, message in (
        ("incomplete_records", "records cannot be compared: their items are missing"),
        ("expired_receipts", "receipts are not recounted: their retention has ended"),
        ("undescribed_queries", "queries cannot be read: their dataset's description is missing"),
    ):
        if result[name]:
            console.print(f"{result[name]} {message}")
    for violation in result["violations"]:
        console.print(
            "\n{code}: exchange {exchange_id} {detail}\n  {meaning}\n  what to do: {remedy}\n"
            "  grant {grant_id}, record {record_id}".format(**violation)
        )
    console.print(f"{len(result['violations'])} violations in the recount")
