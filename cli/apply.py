"""`concordat apply`: bring a department's datasets and grant requests in line with files."""

import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import click

from cli.api_bodies import DatasetBody
from cli.apply_datasets import plan_dataset
from cli.apply_files import Definition, load_definitions, raise_invalid
from cli.apply_grants import GrantPlanner
from cli.apply_steps import Refused, Step
from cli.client import CHECK_TIMEOUT_S, Client, connect, node_options
from cli.grant_comparison import (
    PAGE_ITEMS,
    GrantName,
    is_live,
    list_names,
    list_own_grants,
    parse_dataset,
)
from cli.output import (
    CommandError,
    ExitCode,
    Output,
    collapse_whitespace,
    console,
    output_options,
    print_summary,
    progress_bar,
)
from cli.prompts import confirm_on_terminal
from cli.terms import summarize_rows
from common.id_prefix import normalize_id
from contracts.catalogue import ACCESS_LOG_DATASET
from contracts.text_formatting import format_count

CONCURRENCY = 8
"""Requests in flight. Their records share blocks, and the node's quota per token is far higher."""

BUSY_ATTEMPTS_MAX = 10
"""How often a request is sent, a second apart, while the node says that it is busy."""

UNLISTED_SHOWN_MAX = 20
"""Further objects that the files lack are only counted, except in JSON and CSV."""

_BUSY_CODES = ("busy", "too-many-requests")
_RUN_FAILURES = (*_BUSY_CODES, "unreachable", "no-response", "wrong-role", "could-not-run")


@click.command("apply")
@click.argument(
    "paths", metavar="FILES...", nargs=-1, required=True, type=click.Path(True, path_type=Path)
)
@click.option(
    "--dry-run", is_flag=True, help="Only show the plan. Exits with 1 if anything differs."
)
@click.option(
    "--request-again",
    "again",
    multiple=True,
    metavar="GRANT",
    type=normalize_id,
    help="Request what was refused, retracted, withdrawn or revoked in this grant; repeatable.",
)
@click.option(
    "--skip-source-check",
    is_flag=True,
    help="Publish even if a source is down or does not match the fields.",
)
@node_options
@output_options
def apply(
    paths: tuple[Path, ...],
    dry_run: bool,
    again: tuple[str, ...],
    skip_source_check: bool,
    url: str,
    token: str | None,
    output: Output,
) -> None:
    """Publish datasets and request grants from files.

    FILES are YAML or JSON files, or directories of them, with bodies of `POST /v1/datasets` and
    `POST /v1/grants`. `concordat save` writes such files. A grant is identified by its dataset,
    purpose and description. The command creates what is missing and changes what differs. It never
    approves, revokes or withdraws, and only lists what the files lack.

    It exits with 1 if a difference remains, such as a revoked grant that the files still request.
    If anything is invalid, it signs nothing and exits with 3.

    \b
    concordat apply --dry-run sharing/
    concordat apply sharing/
    """
    client = connect(url, token)
    definitions = load_definitions(paths)
    if any(isinstance(each.body, DatasetBody) for each in definitions):
        client.timeout_s = CHECK_TIMEOUT_S
    client.announce()
    planner = _Planner(client, again, skip_source_check=skip_source_check)
    steps = planner.plan(definitions)
    if output.is_table:
        output.result(None, partial(_print_plan, steps))
    writes = [] if dry_run else [step for step in steps if step.write is not None]
    if output.is_table and any(step.warnings for step in writes):
        confirm_on_terminal("Apply this despite the warnings?")
    shown = {(step.name, warning) for step in steps for warning in step.warnings}
    try:
        _run_concurrently("applying", planner.submit, writes)
    finally:
        report = partial(_print_outcome, steps, shown, dry_run=dry_run)
        output.result([step.to_json() for step in steps], report)
    if any(step.action == "blocked" or (step.write and not step.record_id) for step in steps):
        sys.exit(ExitCode.FINDING)


class _Planner:
    """Reads the department's state once, and plans and submits steps from several threads."""

    def __init__(self, client: Client, again: Sequence[str], *, skip_source_check: bool) -> None:
        self._client = client
        self._skip_source_check = skip_source_check
        self._department: str = client.get("/v1/whoami")["department"]
        self._grants = {
            each["grant_id"]: each for each in list_own_grants(client, self._department)
        }
        self._again = {client.get(f"/v1/grants/{each}")["grant_id"] for each in again}
        self._by_name: dict[GrantName, list[dict[str, Any]]] = defaultdict(list)
        for grant in self._grants.values():
            for name in list_names(grant):
                self._by_name[name].append(grant)
        entries = client.pages("/v1/datasets", internal=True, limit=PAGE_ITEMS)
        self._catalogue = {(entry["publisher"], entry["name"]): entry for entry in entries}

    def plan(self, definitions: Sequence[Definition]) -> list[Step]:
        """Return a step for each definition, then for what they lack. Raises CommandError."""
        results = _run_concurrently("planning", self._evaluate, definitions)
        if errors := [result for result in results if isinstance(result, str)]:
            raise_invalid(errors, "Correct the files or their sources, and run the command again.")
        steps = [result for result in results if isinstance(result, Step)]
        return steps + self._list_unlisted({each.name for each in definitions})

    def _evaluate(self, definition: Definition) -> Step | str:
        try:
            return replace(self._plan_one(definition), location=definition.location)
        except Refused as error:
            reason = str(error)
        except CommandError as error:
            if error.code in _RUN_FAILURES:
                raise
            reason = f"{error.message}. {error.remedy}"
        return f"{definition.location}: {definition.name}: {reason}"

    def _plan_one(self, definition: Definition) -> Step:
        body = definition.body
        if isinstance(body, DatasetBody):
            entry = self._catalogue.get((self._department, body.name))
            return plan_dataset(
                self._client, body, entry, skip_source_check=self._skip_source_check
            )
        entry = self._catalogue.get((body.provider, body.dataset))
        if entry is None:
            raise Refused(
                "there is no such dataset, or the token may not see it. Correct the name, or wait "
                f"until {body.provider} has published it."
            )
        return GrantPlanner(
            client=self._client,
            consumer=self._department,
            body=body,
            dataset=parse_dataset(entry),
            grants=self._by_name.get(GrantName.of(body), ()),
            again=self._again,
        ).plan()

    def _list_unlisted(self, names: set[str | GrantName]) -> list[Step]:
        datasets = [
            Step(kind="dataset", name=name, action="unlisted")
            for (publisher, name), entry in self._catalogue.items()
            if publisher == self._department and entry["status"] == "offered"
            if name not in names and name != ACCESS_LOG_DATASET
        ]
        grants = [
            Step(
                kind="grant",
                name=str(GrantName.from_json(grant)),
                action="unlisted",
                grant_id=key,
            )
            for key, grant in self._grants.items()
            if is_live(grant) and grant["dataset"] != ACCESS_LOG_DATASET
            if names.isdisjoint(list_names(grant))
        ]
        return datasets + grants

    def submit(self, step: Step) -> None:
        """Carry out a step, and note its record and the node's further warnings in it."""
        write = step.write
        assert write is not None, "only steps that write are submitted"
        options = {"skip_source_check": self._skip_source_check} if step.kind == "dataset" else {}
        while step.record_id is None:
            headers = {"Idempotency-Key": write.idempotency_key}
            try:
                result = self._client.write(
                    write.method, write.path, write.body, headers=headers, **options
                )
            except CommandError as error:
                raise CommandError(
                    f"the run stopped at {step.location}: {step.name}: {error.message}",
                    f"{error.remedy} Running the command again applies only what is missing.",
                    code=error.code,
                ) from None
            if result["record_id"] in self._grants:
                # The same request once created a grant, which has another description by now.
                write = replace(write, basis=result["record_id"])
            else:
                step.record_id = result["record_id"]
        if step.kind == "grant":
            step.grant_id = step.grant_id or step.record_id
        step.warnings = list(dict.fromkeys([*step.warnings, *result.get("warnings", ())]))


def _run_concurrently[Item, Result](
    description: str, function: Callable[[Item], Result], items: Sequence[Item]
) -> list[Result]:
    """Return the results in order. After an error or an interruption, no further item starts."""

    def run(item: Item) -> Result:
        for _ in range(BUSY_ATTEMPTS_MAX - 1):
            try:
                return function(item)
            except CommandError as error:
                if error.code not in _BUSY_CODES:
                    raise
            time.sleep(1)
        return function(item)

    results: list[Result] = []
    with progress_bar(description, len(items)) as update, ThreadPoolExecutor(CONCURRENCY) as pool:
        for result in pool.map(run, items, buffersize=2 * CONCURRENCY):
            results.append(result)
            update(len(results))
    return results


def _print_plan(steps: Sequence[Step]) -> None:
    unlisted = [step for step in steps if step.action == "unlisted"]
    for step in steps:
        title = f"{step.action}: {step.kind} {step.name}"
        if step.action == "unchanged" and step.note:
            console.print(collapse_whitespace(f"{title}: {step.note}"))
        elif step.action not in ("unchanged", "unlisted"):
            grant_id = step.grant_id and step.grant_id[:16]
            lines = {"Defined in": step.location, "Grant": grant_id, **summarize_rows(step.rows)}
            print_summary(title, lines | {"Note": step.note, "Warning": step.warnings})
    for step in unlisted[:UNLISTED_SHOWN_MAX]:
        label = f"grant {step.grant_id[:16]}" if step.grant_id else "dataset"
        console.print(collapse_whitespace(f"not in the files: {label} {step.name}"))
    if (more := len(unlisted) - UNLISTED_SHOWN_MAX) > 0:
        console.print(f"not in the files: {more:,} more, which --json lists")


def _print_outcome(
    steps: Sequence[Step], shown: Collection[tuple[str, str]], *, dry_run: bool
) -> None:
    for step in steps:
        if step.kind == "grant" and step.grant_id and step.record_id:
            console.print(collapse_whitespace(f"requested: grant {step.grant_id[:16]} {step.name}"))
        for warning in step.warnings:
            if (step.name, warning) not in shown:
                console.print(collapse_whitespace(f"warning: {step.name}: {warning}"))
    counts = Counter(step.action for step in steps if dry_run or step.record_id or not step.write)
    verbs = ("to create", "to change") if dry_run else ("created", "changed")
    parts = [f"{counts['create']} {verbs[0]}", f"{counts['change']} {verbs[1]}"]
    parts += [f"{counts['unchanged']} unchanged", f"{counts['blocked']} blocked"]
    if remaining := len(steps) - counts.total():
        parts.append(f"{format_count(remaining, 'step')} not confirmed")
    console.print(", ".join(parts))
