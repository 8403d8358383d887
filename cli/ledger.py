"""`concordat ledger`: list and show records and blocks, as a node reports them."""

import json
import re
import shlex
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import tzinfo
from functools import reduce
from itertools import groupby, islice
from typing import Any

import click

from cli.cells import flatten
from cli.client import Client, connect, node_options
from cli.output import (
    Output,
    collapse_whitespace,
    console,
    error_console,
    output_options,
    print_fields,
    print_labelled,
)
from cli.python_client import connect_python_client
from common.click_help import SectionedGroup
from contracts.text_formatting import format_count
from ledger.timestamps import format_time

Record = dict[str, Any]

PAGE_RECORDS_MAX = 500

ROUTINE_PAGES_MAX = 20
"""Limits the search for decisions at a node that has no index of them, and must scan its ledger."""


@click.group(cls=SectionedGroup)
def ledger() -> None:
    """Browse the ledger's records and blocks."""


def _parse_leaves(
    _context: click.Context, _option: click.Parameter, text: str | None
) -> dict[str, int]:
    if text is None:
        return {}
    bounds = re.fullmatch("([0-9]{1,18})-([0-9]{1,18})", text)
    if bounds is None or int(bounds[1]) > int(bounds[2]):
        raise click.BadParameter("give the lowest and the highest leaf index, such as 120-450")
    return {"first_leaf": int(bounds[1]), "last_leaf": int(bounds[2])}


@ledger.command("log")
@node_options
@click.option(
    "-n",
    "--max-count",
    type=click.IntRange(0, 100_000),
    default=20,
    show_default=True,
    help="Number of records to list, not counting the folded ones.",
)
@click.option("--department", help="Only records that this department signed.")
@click.option("--kind", help="Only this kind, such as grant.approve, or a group, such as grant.")
@click.option("--all", "show_all", is_flag=True, help="List routine records one by one.")
@click.option(
    "--leaves",
    metavar="FIRST-LAST",
    callback=_parse_leaves,
    help="Only the records with these leaf indexes, such as those of a folded line.",
)
@click.option("--oneline", is_flag=True, help="Print each record on one line.")
@click.option(
    "-f",
    "--follow",
    is_flag=True,
    help="List oldest first, then wait for new records. With --format json, print JSON Lines.",
)
@output_options
def ledger_log(
    url: str,
    token: str | None,
    max_count: int,
    department: str | None,
    kind: str | None,
    show_all: bool,
    leaves: dict[str, int],
    oneline: bool,
    follow: bool,
    output: Output,
) -> None:
    """List the latest certified records, newest first.

    Each run of routine records, such as receipts, is folded into one line. Nothing is folded with
    --all, --kind, --leaves or --follow, or in JSON and CSV.

    This is the node's word. `concordat audit verify` verifies its ledger.

    \b
    concordat ledger log --kind grant --department housing
    concordat ledger log --oneline --follow
    """
    if follow and (output.format == "csv" or click.get_current_context().params["result_path"]):
        raise click.UsageError("--follow prints text or JSON to standard output; redirect it")
    if follow and leaves:
        raise click.UsageError("--follow cannot be combined with --leaves")
    client = connect(url, token)
    height = client.get("/v1/status")["certified_height"]
    filters = {"kind": kind, "department": department, "newest_first": True, **leaves}
    if max_count == 0:
        client.get("/v1/records", limit=1, **filters)  # only to validate the filters
    if output.is_table and not (show_all or kind or leaves or follow):
        records = list(_iter_decisions(client, department, height=height, count=max_count))
    else:
        listed = client.pages("/v1/records", limit=min(max_count, PAGE_RECORDS_MAX), **filters)
        records = list(islice((each for each in listed if each["height"] <= height), max_count))
    if not follow:
        output.result(
            records, lambda: _print_log(records, client.zone, oneline=oneline, author=department)
        )
        if not records:
            error_console.print("No record matches.")
        _print_verification_hint(client)
        return

    def emit(record: Record) -> None:
        if output.is_json:
            click.echo(json.dumps(record))
        else:
            _print_log([record], client.zone, oneline=oneline)

    _print_verification_hint(client)
    for record in reversed(records):
        emit(record)
    with suppress(KeyboardInterrupt), connect_python_client(client.url, token) as stream_client:
        for event in stream_client.stream_events(height, kind):
            if department in (None, event.record["department"]):
                emit(event.record)


def _iter_decisions(
    client: Client, department: str | None, *, height: int, count: int
) -> Iterator[Record]:
    """Yield the latest `count` decisions up to a block, and the routine runs that follow them."""
    if height == 0 or count == 0:
        return
    block = client.get(f"/v1/blocks/{height}")
    pages = client.iter_pages(
        "/v1/ledger/decisions",
        department=department,
        last_leaf=block["tree_size"] + block["record_count"],
        limit=min(count, PAGE_RECORDS_MAX),
    )
    for is_run, group in groupby(_iter_items(pages), _is_run):
        if is_run:
            yield reduce(_join_runs, group)  # a run can continue on the next page
            continue
        for decision in group:
            yield decision
            count -= 1
            if count == 0:
                return


def _iter_items(pages: Iterator[dict[str, Any]]) -> Iterator[Record]:
    """Yield the pages' items, until `ROUTINE_PAGES_MAX` in a row have had no decision."""
    routine_pages = 0
    for page in pages:
        yield from page["items"]
        routine_pages = routine_pages + 1 if all(map(_is_run, page["items"])) else 0
        if routine_pages == ROUTINE_PAGES_MAX and page["next"] is not None:
            error_console.print("Older records were not searched. Narrow the search with --kind.")
            return


def _is_run(item: Record) -> bool:
    return "record_id" not in item


def _join_runs(newer: Record, older: Record) -> Record:
    return newer | {
        "first_leaf": older["first_leaf"],
        "count": newer["count"] + older["count"],
        "is_count_exact": newer["is_count_exact"] and older["is_count_exact"],
    }


@ledger.command("show")
@node_options
@click.argument("identifier", metavar="ID")
@output_options
def ledger_show(url: str, token: str | None, identifier: str, output: Output) -> None:
    """Show a record or a block.

    ID is a block's height, or the ID of a record, a grant, a proposal or any department's exchange.
    An ID may be abbreviated.

    This is the node's word. `concordat audit verify` verifies its ledger.
    """
    client = connect(url, token)
    found = client.get("/v1/ledger/search", q=identifier)
    block = client.get(f"/v1/blocks/{found['height']}")
    if found["record_id"] is None:
        block["records"] = list(client.pages("/v1/records", height=block["height"]))
        output.result(block, lambda: _print_block(block, client.zone))
    else:
        record = client.get(f"/v1/records/{found['record_id']}")
        output.result(
            record, lambda: _print_record(record, block, found["exchange_id"], client.zone)
        )
    _print_verification_hint(client)


def _print_verification_hint(client: Client) -> None:
    error_console.print(
        "This is the node's word, and nothing was verified. To verify it, run as an auditor or "
        f"steward:\n  concordat audit verify {shlex.quote(client.url)} --genesis genesis.json"
    )


def _print_log(
    records: Iterable[Record], zone: tzinfo, *, oneline: bool, author: str | None = None
) -> None:
    for record in records:
        if _is_run(record):
            console.print(
                _describe_run(record, author), style="dim", end="\n" if oneline else "\n\n"
            )
        elif oneline:
            console.print(record["record_id"][:16], style="yellow", end=" ")
            console.print(collapse_whitespace(record["summary"]))
        else:
            _print_entry(record, {}, zone)


def _describe_run(run: Record, author: str | None) -> str:
    """Say how many routine records a run has, and which command lists them."""
    amount = format_count(run["count"], "routine record")
    if not run["is_count_exact"]:
        amount = f"at least {amount}" if run["count"] else "routine records, if any"
    options = f"--leaves {run['first_leaf']}-{run['last_leaf']}"
    if author is not None:
        options += f" --department {author}"
    return f"... {amount}: concordat ledger log {options}"


def _print_entry(record: Record, details: dict[str, str | None], zone: tzinfo) -> None:
    headers = {
        "Author": f"{record['department']} <{record['actor']}>",
        "Date": format_time(record["created_ms"], zone),
        "Block": str(record["height"]),
    }
    _print_headers(f"record {record['record_id']}", {"Kind": record["kind"], **headers, **details})
    print_labelled("    ", collapse_whitespace(record["summary"]))
    console.print()


def _print_record(
    record: Record, block: dict[str, Any], exchange_id: str | None, zone: tzinfo
) -> None:
    details = {
        "Certified": _format_signers(block),
        "Exchange": exchange_id,
        "Key": record["key"],
        "Signature": record["signature"],
    }
    _print_entry(record, details, zone)
    body = dict(record["body"])
    if "lines" in body:
        body["lines"] = dict(enumerate(body["lines"], 1))
    print_fields("Fields", flatten(body), zone)
    if record["attached"] is not None:
        print_fields("Attachment", record["attached"])
    console.print()


def _print_block(block: dict[str, Any], zone: tzinfo) -> None:
    headers = {
        "Hash": block["hash"],
        "Previous": block["previous_hash"],
        "Date": format_time(block["time_ms"], zone),
        "Certified": _format_signers(block),
        "Records": str(block["record_count"]),
    }
    _print_headers(f"block {block['height']}", headers)
    _print_log(block["records"], zone, oneline=False)


def _format_signers(block: dict[str, Any]) -> str:
    if block["certified_height"] is None:
        return "not yet"
    return f"by {', '.join(block['signers'])}, up to block {block['certified_height']}"


def _print_headers(title: str, headers: dict[str, Any]) -> None:
    """Print a title and labelled values. Lines are not wrapped, so that IDs can be copied."""
    console.print(title, style="yellow")
    width = max(map(len, headers)) + 1
    for label, value in headers.items():
        if value is not None:
            console.print(f"{label + ':':{width}} {collapse_whitespace(value)}")
    console.print()
