"""`concordat grant renew` and `approve-renewals`, which act on many grants after one summary.

The node decides which grants qualify, first in a dry run for the summary, and again when it signs.
"""

import sys
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime, timedelta, tzinfo
from itertools import batched
from typing import Any

import click

from cli.client import Client, connect, node_options
from cli.grant_filters import filter_options, list_grants
from cli.grant_text import format_last_day, format_last_use
from cli.output import (
    CommandError,
    ExitCode,
    Output,
    output_options,
    print_table,
    print_wrapped,
)
from cli.time_options import Bound, BoundType, resolve_end
from common.click_options import add_options
from common.id_prefix import normalize_id
from contracts.text_formatting import format_count

BATCH_SIZE = 500
"""Grants per request, so that each request ends well within the timeout."""

_GRANT_MEMBERS = ("provider", "dataset", "consumer", "description", "end_ms", "last_used_ms")
"""The members of a grant that are added to the node's result for it."""

_Result = dict[str, Any]


def _bulk_options(command: Callable[..., Any]) -> Callable[..., Any]:
    return add_options(
        command,
        click.argument("grant_ids", nargs=-1, type=normalize_id),
        click.option("--yes", is_flag=True, help="Do not ask for confirmation."),
        click.option("--dry-run", is_flag=True, help="Only print the summary."),
        node_options,
        output_options,
    )


@click.command("renew")
@click.option("--days", type=click.IntRange(1, 3650), help="The new last day, counted from today.")
@click.option(
    "--until",
    type=BoundType(),
    help="The new last day in the node's time zone, such as 2027-06-30, or a time.",
)
@click.option("--all", "is_all", is_flag=True, help="All grants that have not ended.")
@filter_options("consumer", "status", "awaiting", "change")
@_bulk_options
def grant_renew(
    url: str,
    token: str | None,
    output: Output,
    grant_ids: tuple[str, ...],
    days: int | None,
    until: Bound | None,
    is_all: bool,
    yes: bool,
    dry_run: bool,
    **filters: Any,
) -> None:
    """Ask to extend many grants on their current terms.

    Name your department's grants by ID, or select them with filters. Filters leave out expired
    grants unless you pass --ended. Suspended grants, emergencies and grants with a pending version
    are skipped. Repeating the command is harmless.

    Exits with 1 if a grant fails, or if one that you named or confirmed is skipped.

    \b
    concordat grant renew --ends-before 2027-04-01 --used-since 2026-10-01 --until 2028-03-31
    """
    client = connect(url, token)
    if (days is None) == (until is None):
        raise click.UsageError("give the new end with either --days or --until")
    if bool(grant_ids) == (is_all or _has_filter(filters)):
        raise click.UsageError("select the grants either by ID, or with filters or --all")
    if until is None:
        until = datetime.now(client.zone).date() + timedelta(days or 0)
    own = {"consumer": client.get("/v1/whoami")["department"], "ended": bool(filters["ended"])}
    grants = _select_grants(client, grant_ids, filters | own)
    if not grant_ids:
        grants = [each for each in grants if each["status"] in ("approved", "suspended")]
    body = {"valid_until_ms": resolve_end(until, client.zone)}
    action = _BulkAction(
        client, "/v1/grants/bulk/renew", body, verb="request", participle="requested"
    )
    versions = [(each, each["version"]) for each in grants]
    action.run(versions, output, is_named=bool(grant_ids), yes=yes, dry_run=dry_run)


@click.command("approve-renewals")
@filter_options("status", "ended", "awaiting", "change")
@_bulk_options
def grant_approve_renewals(
    url: str,
    token: str | None,
    output: Output,
    grant_ids: tuple[str, ...],
    yes: bool,
    dry_run: bool,
    **filters: Any,
) -> None:
    """Approve many renewals that change nothing but the dates.

    Without IDs or filters, this covers all that await your department. Only the versions in the
    summary are approved. New, narrower and wider requests stay pending, and so does one that is
    replaced before you confirm. Repeating the command is harmless.

    Exits with 1 if a grant fails, or if one that you named or confirmed is skipped.

    \b
    concordat grant approve-renewals --consumer housing
    """
    if grant_ids and _has_filter(filters):
        raise click.UsageError("select the grants either by ID or with filters")
    client = connect(url, token)
    grants = _select_grants(client, grant_ids, filters | {"awaiting": "me"})
    if not grant_ids:
        grants = [each for each in grants if each["next_action"]["action"] == "decide"]
    path = "/v1/grants/bulk/approve-renewals"
    action = _BulkAction(client, path, {}, verb="approve", participle="approved")
    versions = [(each, (each["pending"] or each)["version"]) for each in grants]
    action.run(versions, output, is_named=bool(grant_ids), yes=yes, dry_run=dry_run)


def _has_filter(filters: dict[str, Any]) -> bool:
    return any(value is not None for value in filters.values())


def _select_grants(
    client: Client, grant_ids: tuple[str, ...], filters: dict[str, Any]
) -> list[dict[str, Any]]:
    """Return the grants with these IDs, each once, or else those that match the filters."""
    if grant_ids:
        named = (client.get(f"/v1/grants/{each}", consistent=True) for each in grant_ids)
        grants = list({each["grant_id"]: each for each in named}.values())
    else:
        grants = list_grants(client, filters | {"consistent": True, "limit": BATCH_SIZE})
    if any("last_used_ms" not in each for each in grants):
        raise CommandError(
            "the node runs an earlier release, which cannot renew or approve many grants at once",
            "Upgrade the node, or use `concordat grant amend` and `concordat grant approve`.",
        )
    return grants


@dataclass(frozen=True, slots=True)
class _BulkAction:
    """A route that acts on many grants, and the words for what it does to a renewal."""

    client: Client
    path: str
    body: dict[str, Any]
    verb: str
    participle: str

    def run(
        self,
        versions: list[tuple[dict[str, Any], int]],
        output: Output,
        *,
        is_named: bool,
        yes: bool,
        dry_run: bool,
    ) -> None:
        """Print the summary, ask, act on the versions in it, and print what has happened."""
        selected = [
            {"grant_id": grant["grant_id"], "version": version}
            | {name: grant[name] for name in _GRANT_MEMBERS}
            for grant, version in versions
        ]
        plan = self._send(selected, dry_run=True)
        ready = [each for each in plan if each["outcome"] == "ready"]
        if dry_run or not ready:
            results = []
            output.result(plan, lambda: self._print_summary(plan))
        else:
            with output.previewing():
                self._print_summary(plan)
            if not yes:
                _confirm(f"{self.verb.capitalize()} {format_count(len(ready), 'renewal')}?")
            results = self._send(ready, dry_run=False)
            final = {each["grant_id"]: each for each in (*plan, *results)}
            output.result(list(final.values()), lambda: self._print_results(results))
        expected = [*plan, *results] if is_named else results
        if any(each["outcome"] == "failed" for each in plan) or _list_left_out(expected):
            sys.exit(ExitCode.FINDING)

    def _send(self, items: list[_Result], *, dry_run: bool) -> list[_Result]:
        """Return the items, each with the node's result."""
        results: list[_Result] = []
        for batch in batched(items, BATCH_SIZE, strict=False):
            grants = [{"grant_id": each["grant_id"], "version": each["version"]} for each in batch]
            try:
                reply = self.client.post(self.path, self.body | {"grants": grants}, dry_run=dry_run)
            except CommandError as error:
                if dry_run:
                    raise
                done = sum(each["outcome"] == "done" for each in results)
                raise CommandError(
                    f"{error.message}\n  at least {done} of {len(items)} were {self.participle}",
                    f"{error.remedy} Repeating the command is harmless: it skips what is done.",
                    code=error.code,
                ) from None
            results += [old | new for old, new in zip(batch, reply["items"], strict=True)]
        return results

    def _print_summary(self, plan: list[_Result]) -> None:
        zone = self.client.zone
        ready = [each for each in plan if each["outcome"] == "ready"]
        if ready:
            columns = (*_COLUMNS, "version", "last use", "last day", "new last day")
            rows = [_describe_renewal(each, zone) for each in ready]
            print_table(f"renewals to {self.verb}", columns, rows)
            print_wrapped("Only the dates change. Once approved, all limits count from zero again.")
            _print_warnings(ready)
        _print_left_out(plan)
        print_wrapped(_count_outcomes(plan, {"ready": f"to {self.verb}"}))

    def _print_results(self, results: list[_Result]) -> None:
        _print_left_out(results)
        print_wrapped(_count_outcomes(results, {"done": self.participle}))
        if any(each["outcome"] == "failed" for each in results):
            print_wrapped("To try the failed ones again, repeat the command.")


def _confirm(question: str) -> None:
    if not _is_interactive():
        raise CommandError(
            "there is no terminal at which to confirm, so nothing was signed",
            "Read the summary, then repeat the command with --yes.",
        )
    click.confirm(question, abort=True, err=True)


def _is_interactive() -> bool:
    return sys.stdin.isatty()


_COLUMNS = ("grant", "dataset", "consumer", "description")


def _describe_grant(result: _Result) -> tuple[str, ...]:
    dataset = f"{result['provider']}/{result['dataset']}"
    return result["grant_id"][:16], dataset, result["consumer"], result["description"]


def _describe_renewal(result: _Result, zone: tzinfo) -> tuple[object, ...]:
    return (
        *_describe_grant(result),
        result["version"],
        format_last_use(result, zone),
        format_last_day(result["end_ms"], zone),
        format_last_day(result["valid_until_ms"], zone),
    )


def _print_warnings(results: list[_Result]) -> None:
    """Print each warning once, with the grants to which it applies."""
    grant_ids: dict[str, list[str]] = {}
    for each in results:
        for warning in each["warnings"]:
            grant_ids.setdefault(warning, []).append(each["grant_id"][:16])
    for warning, short_ids in grant_ids.items():
        print_wrapped(f"warning: {warning} ({', '.join(short_ids)})")


def _list_left_out(results: list[_Result]) -> list[_Result]:
    return [each for each in results if each["outcome"] in ("skipped", "failed")]


def _print_left_out(results: list[_Result]) -> None:
    rows = [
        (*_describe_grant(each), each["outcome"], each["detail"])
        for each in _list_left_out(results)
    ]
    if rows:
        print_table("left out", (*_COLUMNS, "outcome", "reason"), rows)


def _count_outcomes(results: list[_Result], main: dict[str, str]) -> str:
    """Return a line such as "12 approved, 1 skipped". It has the `main` outcome even for 0."""
    counts = Counter(each["outcome"] for each in results)
    labels = main | {"unchanged": "with nothing to do", "skipped": "skipped", "failed": "failed"}
    return ", ".join(
        f"{counts[name]:,} {label}"
        for name, label in labels.items()
        if counts[name] or name in main
    )
