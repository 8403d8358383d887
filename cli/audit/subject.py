"""`concordat audit subject`: list the recorded accesses to one person's data."""

import sys
import time
from collections.abc import Iterable
from dataclasses import asdict
from pathlib import Path

import click
import msgspec

from audit.analysis.subject_accesses import (
    UNACKNOWLEDGED,
    Access,
    ProviderResult,
    SubjectAudit,
    Visit,
    list_retained_periods,
)
from audit.attribution import DISPUTE_REMEDY
from audit.mirror import Mirror
from cli.audit.mirror_options import describe_status, mirror_option, open_mirror, status_json
from cli.client import Client, connect, target_options
from cli.output import (
    CommandError,
    ExitCode,
    Output,
    collapse_whitespace,
    output_options,
)
from common.subject_search import InvalidSearch, parse_searched_number
from common.text_files import read_standard_input
from contracts.consortium import is_retired
from contracts.coverage import describe_uncovered
from contracts.text_formatting import format_count
from contracts.usage_index_proofs import SubjectAccesses
from ledger.timestamps import format_time

INCOMPLETE = "The list may be INCOMPLETE."

RETIRED = "{} is retired permanently, so its accesses can no longer be listed."

LEGEND = (
    "Each access is as its provider states it. A consumer's acknowledgement confirms the request "
    "(of a reported exchange, only that it took place), but not under whom it is listed.",
    "Evidence: proven = in the provider's usage index; stated = in no index; "
    "everybody = may concern anybody, and shows all granted fields.",
    "No index covers a grant while its disclosure is deferred, so its accesses are only stated.",
    "Exchanges outside the nodes appear only if a gateway reported them.",
)


@click.command()
@click.argument("identifier", required=False)
@click.option(
    "--reason",
    required=True,
    help="Why you ask. It is logged on the ledger for all members, so it must identify nobody.",
)
@click.option(
    "--provider",
    "providers",
    metavar="URL[=TOKEN]",
    multiple=True,
    required=True,
    help="A provider's node and its auditor token or @FILE. Repeatable, with a token for each.",
)
@click.option(
    "--dataset",
    metavar="PUBLISHER/NAME",
    help="Search only this dataset, for one of its local numbers, such as a patient number.",
)
@click.option("--field", help="The local number's field, if the dataset has several.")
@target_options
@mirror_option
@output_options
def subject(
    identifier: str | None,
    reason: str,
    providers: tuple[str, ...],
    dataset: str | None,
    field: str | None,
    token: str | None,
    mirror_path: Path,
    output: Output,
) -> None:
    """List the recorded accesses to one person's data.

    IDENTIFIER is a resident number or, with --dataset, a local number. The result for a resident
    number names the datasets that it does not fully cover.

    Omit IDENTIFIER or pass - to enter it at a prompt or on standard input, which keeps it out of
    the shell's history. Each provider logs the reason, but not the person, on the ledger before it
    responds. Its response reveals nobody else and is verified against the mirror, so sync first.

    Each provider gets one request per retained period. Lookups in its tables are proven complete up
    to its newest usage index. Later accesses, and those under deferred grants, are only its word.
    Exports, searches, service calls and external exchanges can concern anybody: each export is
    listed, and the others are counted per grant.

    Exits with 4 if a provider is missing or its part is not proven, and with 1 if its response is
    false or its index is disputed.

    \b
    concordat audit subject --reason "complaint 7" \\
        --provider https://registry.example=@registry.token \\
        --provider https://health.example=@health.token
    """
    clients = _connect_providers(providers, token, dataset)
    number = _read_identifier(identifier)
    with open_mirror(mirror_path) as mirror:
        periods = list_retained_periods(mirror)
        identifier = _parse_number(mirror, number, dataset, field)
        retired = [name for name, kept in periods.items() if kept and is_retired(mirror, name)]
    search = {"identifier": number, "dataset": dataset, "field": field, "reason": reason}
    try:
        responses, failures = _fetch_accesses(clients, periods, search)
    except CommandError as error:
        error.remedy = " ".join([*(RETIRED.format(name) for name in retired), error.remedy])
        raise
    with open_mirror(mirror_path) as mirror:
        now_ms = time.time_ns() // 1_000_000
        audit = SubjectAudit(mirror, identifier, dataset=dataset, now_ms=now_ms)
        for url, provider_responses in responses:
            audit.add(provider_responses, url)
        rows, coverage, status = audit.list_accesses(), audit.list_coverage(), mirror.status
        visits = audit.list_visits()
    has_all_lookups = not failures and not any(each.gaps for each in coverage)
    has_calls = any(row.mode == "call" for row in rows)
    verdict = INCOMPLETE
    if has_all_lookups:
        verdict = _format_verdict(dataset, has_uncovered=bool(audit.uncovered), has_calls=has_calls)
    elif output.is_table:
        output.note(f"{verdict} The reasons follow the list.")
    lines = [verdict, *describe_uncovered(audit.uncovered), *failures]
    lines += (_describe(each, dataset, audit.uncovered) for each in coverage)
    if any(UNACKNOWLEDGED in row.remark for row in rows):
        lines.append(DISPUTE_REMEDY)
    lines += (*_describe_visits(visits), *LEGEND, describe_status(status))
    notes = [collapse_whitespace(line) for line in lines]
    extra = {
        "has_all_lookups": has_all_lookups,
        "is_complete": has_all_lookups and not has_calls and not audit.uncovered,
        "dataset": dataset,
        "uncovered": audit.uncovered,
        "providers": [asdict(each) for each in coverage],
        "failures": failures,
        "own_visits": [each._asdict() for each in visits],
        "verified": status_json(status),
    }
    output.rows("Accesses to one person's data", Access._fields, rows, notes=notes, extra=extra)
    if any(each.is_finding for each in coverage):
        raise SystemExit(ExitCode.FINDING)
    if not has_all_lookups:
        raise SystemExit(ExitCode.UNCONFIRMED)


def _connect_providers(
    providers: tuple[str, ...], token: str | None, dataset: str | None
) -> list[Client]:
    targets = [each.partition("=") for each in dict.fromkeys(providers)]
    if dataset is not None and len(targets) > 1:
        raise click.UsageError("with --dataset, pass only its publisher as --provider")
    if token is not None and len(targets) > 1 and not all(own_token for _, _, own_token in targets):
        # A node could replay a shared token at its issuer.
        raise click.UsageError("pass each provider's own token: --provider URL=@FILE")
    return [connect(url, own_token or token) for url, _, own_token in targets]


def _parse_number(mirror: Mirror, number: str, dataset: str | None, field: str | None) -> str:
    try:
        return parse_searched_number(mirror, number, dataset=dataset, field=field)
    except InvalidSearch as error:
        remedy = "Correct the number, --dataset or --field, or run `concordat audit sync` first."
        raise CommandError(str(error), remedy) from None


def _format_verdict(dataset: str | None, *, has_uncovered: bool, has_calls: bool) -> str:
    """Describe a list for which every provider has proven its part."""
    verdict = "The list is complete for these periods"
    if has_uncovered or has_calls:
        verdict = "The list has every lookup in a table for these periods"
    if dataset is not None:
        verdict += f", but only for this number in {dataset}"
    if has_uncovered:
        verdict += ", except in the datasets below (search them with --dataset)"
    if has_calls:
        return f"{verdict}. A service call may have concerned the person without being listed."
    return f"{verdict}."


def _describe_visits(visits: list[Visit]) -> list[str]:
    if not visits:
        return []
    return [
        f"The person's own visits to My data are not listed: {format_count(len(visits), 'request')}"
        f" for the access log, the last at {format_time(visits[-1].time_ms or 0)}. "
        "With --format json, see own_visits."
    ]


def _read_identifier(argument: str | None) -> str:
    if argument is None or argument == "-":
        is_terminal = sys.stdin.isatty()
        argument = click.prompt("Identifier", err=True) if is_terminal else _read_first_line()
    identifier = str(argument).removeprefix("\N{BYTE ORDER MARK}").rstrip("\r\n")
    if not identifier.strip():
        raise click.UsageError("the identifier is empty: is a shell variable unset?")
    return identifier


def _read_first_line() -> str:
    return read_standard_input().partition("\n")[0]


def _fetch_accesses(
    clients: list[Client], periods: dict[str, list[int]], search: dict[str, str | None]
) -> tuple[list[tuple[str, list[SubjectAccesses]]], list[str]]:
    """Return each provider's URL and responses, and a sentence per failure.

    Raises:
        CommandError: No provider has responded.
    """
    errors: dict[str, CommandError] = {}

    def fetch(client: Client, period: int | None) -> SubjectAccesses | None:
        body = {**search, "period": period}
        try:
            return msgspec.convert(client.post("/v1/subject-accesses", body), SubjectAccesses)
        except msgspec.ValidationError as error:
            errors[client.url] = CommandError(f"invalid response: {error}", "Is this a node?")
        except CommandError as error:
            errors[client.url] = error
        return None

    responses = []
    for client in clients:
        latest = fetch(client, None)  # it also tells which provider this is
        if latest is not None:
            others = [each for each in periods.get(latest.provider, ()) if each != latest.period]
            fetched = [fetch(client, period) for period in others]
            responses.append((client.url, [latest, *filter(None, fetched)]))
    if not responses:
        raise next(iter(errors.values()))
    return responses, [
        f"{url} did not answer: {e.message}. {e.remedy}" for url, e in errors.items()
    ]


def _describe(coverage: ProviderResult, dataset: str | None, uncovered: Iterable[str]) -> str:
    if coverage.is_retired and coverage.gaps:
        return RETIRED.format(coverage.provider)
    if not coverage.answered:
        unused = "" if coverage.gaps else ", but the ledger shows no retained access to its data"
        return f"{coverage.provider}: NOT asked, or did not answer{unused}."
    text = "; ".join(coverage.gaps)
    if coverage.proven_until_ms is not None:
        extent = "lookups proven complete"
        if text:
            extent = f"indexed, but not proven complete ({text}),"
        elif dataset or any(name.startswith(f"{coverage.provider}/") for name in uncovered):
            extent = "lookups under this number proven"
        until = format_time(coverage.proven_until_ms)
        text = f"{extent} up to {until}; anything later is only its word"
    if coverage.expired_until_ms:
        text = text or "no access is retained"
        text += f"; accesses before {format_time(coverage.expired_until_ms)} may have expired"
    return f"{coverage.provider}: {text or 'the ledger shows no access to its personal data'}."
