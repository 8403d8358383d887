"""`concordat audit subject`: list the recorded accesses to one person's data."""

import sys
import time
from dataclasses import asdict
from pathlib import Path

import click
import msgspec

from audit.analysis.subject_accesses import Access, Coverage, SubjectAudit, list_retained_periods
from audit.mirror import Mirror
from cli.audit.mirror_options import describe_status, mirror_option, status_json
from cli.client import Client, connect, target_options
from cli.output import (
    CommandError,
    ExitCode,
    Output,
    collapse_whitespace,
    output_options,
)
from contracts.usage_index_proofs import SubjectAccesses
from ledger.timestamps import format_time

COMPLETE = "The list is complete for these periods."
LOOKUPS_ONLY = (
    "The list has every lookup in a table for these periods. "
    "A service call may have concerned the person without being listed."
)
INCOMPLETE = "The list may be INCOMPLETE."

LEGEND = (
    "Evidence: proven = in the provider's usage index; stated = only the provider's word; "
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
@target_options
@mirror_option
@output_options
def subject(
    identifier: str | None,
    reason: str,
    providers: tuple[str, ...],
    token: str | None,
    mirror_path: Path,
    output: Output,
) -> None:
    """List the recorded accesses to one person's data.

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
    targets = [each.partition("=") for each in dict.fromkeys(providers)]
    if token is not None and len(targets) > 1 and not all(own_token for _, _, own_token in targets):
        # A node could replay a shared token at its issuer.
        raise click.UsageError("pass each provider's own token: --provider URL=@FILE")
    clients = [connect(url, own_token or token) for url, _, own_token in targets]
    with Mirror.open(mirror_path) as mirror:
        periods = list_retained_periods(mirror)
    identifier = _read_identifier(identifier)
    responses, failures = _fetch_accesses(clients, periods, identifier, reason)
    with Mirror.open(mirror_path) as mirror:
        audit = SubjectAudit(mirror, identifier, now_ms=time.time_ns() // 1_000_000)
        for url, provider_responses in responses:
            audit.add(provider_responses, url)
        rows, coverage, status = audit.list_accesses(), audit.list_coverage(), mirror.status
    has_all_lookups = not failures and not any(each.gaps for each in coverage)
    is_complete = has_all_lookups and not any(row.mode == "call" for row in rows)
    verdict = COMPLETE if is_complete else LOOKUPS_ONLY if has_all_lookups else INCOMPLETE
    if output.is_table and not has_all_lookups:
        output.note(f"{verdict} The reasons follow the list.")
    lines = (verdict, *failures, *map(_describe, coverage), *LEGEND, describe_status(status))
    notes = [collapse_whitespace(line) for line in lines]
    extra = {
        "has_all_lookups": has_all_lookups,
        "is_complete": is_complete,
        "providers": [asdict(each) for each in coverage],
        "failures": failures,
        "verified": status_json(status),
    }
    output.rows("Accesses to one person's data", Access._fields, rows, notes=notes, extra=extra)
    if any(each.is_finding for each in coverage):
        raise SystemExit(ExitCode.FINDING)
    if not has_all_lookups:
        raise SystemExit(ExitCode.UNCONFIRMED)


def _read_identifier(argument: str | None) -> str:
    if argument is None or argument == "-":
        is_terminal = sys.stdin.isatty()
        argument = click.prompt("Identifier", err=True) if is_terminal else sys.stdin.readline()
    identifier = str(argument).removeprefix("\N{BYTE ORDER MARK}").rstrip("\r\n")
    if not identifier.strip():
        raise click.UsageError("the identifier is empty: is a shell variable unset?")
    return identifier


def _fetch_accesses(
    clients: list[Client], periods: dict[str, list[int]], identifier: str, reason: str
) -> tuple[list[tuple[str, list[SubjectAccesses]]], list[str]]:
    """Return each provider's URL and responses, and a sentence per failure.

    Raises:
        CommandError: No provider has responded.
    """
    errors: dict[str, CommandError] = {}

    def fetch(client: Client, period: int | None) -> SubjectAccesses | None:
        body = {"identifier": identifier, "reason": reason, "period": period}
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


def _describe(coverage: Coverage) -> str:
    if not coverage.answered:
        unused = "" if coverage.gaps else ", but the ledger shows no retained access to its data"
        return f"{coverage.provider}: NOT asked, or did not answer{unused}."
    text = "; ".join(coverage.gaps)
    if coverage.proven_until_ms is not None:
        extent = (
            f"indexed, but not proven complete ({text})," if text else "lookups proven complete"
        )
        until = format_time(coverage.proven_until_ms)
        text = f"{extent} up to {until}; anything later is only its word"
    if coverage.expired_until_ms:
        text = text or "no access is retained"
        text += f"; accesses before {format_time(coverage.expired_until_ms)} may have expired"
    return f"{coverage.provider}: {text or 'the ledger shows no access to its personal data'}."
