"""Checks that each source can serve its dataset, before an application requests it.

The source must be reachable, and its rows must match the published fields: all of a file's, and a
sample of any other's. `concordat-node doctor` runs the same check. A running node raises an alarm
for a failing source but does not exit, because consensus needs its vote. It also scans the columns
of identifiers, so that lookups know their malformed cells.
"""

import asyncio
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from typing import NamedTuple

import structlog

from contracts import catalogue
from contracts.catalogue import SourceField
from contracts.dataset_lifecycle import is_offered
from contracts.resident_number import get_patterns
from contracts.state import View
from node.alarms import Alarm
from node.errors import ConfigInvalid, NodeError, Unavailable
from node.gateway.drafting.subject_checks import describe_list, describe_lookalike
from node.gateway.sources.base import ColumnNotFound, Source, SourceDataError, SourceUnavailable
from node.gateway.sources.files import FileSource
from node.gateway.sources.number_columns import find_column_refusal, find_malformed_error
from node.gateway.sources.subject_fields import IdentifierColumn
from node.gateway.sources.undeclared_numbers import classify_columns, list_candidates
from node.system.periodic import run_periodically
from node.system.threads import in_thread, run_in_daemon_thread
from node.web.handlers.context import DepartmentContext

POLL_INTERVAL_S = 10.0
"""Interval between polls for sources that are new, changed or due for a retry.

The check also loads and indexes a large new file before the first request needs it.
"""

BACKOFF_MAX_S = 600.0
"""Upper limit of the exponential backoff for a failing source. Sampling loads its backend."""

PROBE_INTERVAL_S = 60.0
"""Interval between connection probes of a healthy source, whose password may have changed."""

SCAN_INTERVAL_MIN_S, SCAN_INTERVAL_MAX_S = 30.0, 86_400.0
"""Limits of the interval between scans of a table's identifiers."""

SCAN_CELLS_PER_S, SCAN_PAUSE_FACTOR = 10, 100
"""Within those limits, scans read this many cells on average, and take a hundredth of the time."""

SCANS_MAX = 4
"""Maximum number of concurrent scans. Another starts only beside one that outlasts a poll."""

_PROBE_REMEDY = (
    "The dataset is not served until the API finds its test records. After changing node.toml, run "
    "`systemctl reload concordat`."
)
_FILE_REMEDY = "Replace the file with a corrected one, or correct node.toml and reload the node."
_CELL_REMEDY = "If it is a typing mistake, correct it and replace the file."
_SCHEMA_REMEDY = (
    "Correct the source, or its `columns` setting. If a field has the wrong type, correct it "
    "with `concordat dataset change`."
)

log = structlog.get_logger("concordat")


def published_fields(view: View, publisher: str, name: str) -> tuple[SourceField, ...]:
    """Return the currently published fields of a dataset, or none if it is not published."""
    dataset = catalogue.get_dataset(view, publisher, name)
    if dataset is None or not is_offered(view, dataset):
        return ()
    return catalogue.source_fields(dataset, get_patterns(view))


def find_source_errors(
    dataset: str,
    source: Source,
    fields: tuple[SourceField, ...],
    *,
    identify_rows: bool = False,
    is_draft: bool = False,
) -> list[NodeError]:
    """Return the reasons why a source cannot serve its dataset, if any. Performs blocking I/O.

    Args:
        fields: The published fields. If empty, only the connection is checked.
        identify_rows: See `Source.sample`. Alarms do not identify rows, because they end up in logs
            and emails.
        is_draft: Whether the dataset is known to be unpublished. Only then must every column in
            the setting `columns` exist: later, it may name those of removed fields.
    """
    is_accessible = False
    try:
        with nullcontext() if is_draft else suppress(ColumnNotFound):
            source.check_access()
        is_accessible = True
        mismatches = source.sample(fields, identify_rows=identify_rows) if fields else {}
    except (SourceUnavailable, SourceDataError) as error:
        remedy = error.operator_remedy
        if isinstance(error, SourceDataError) and not remedy:
            if isinstance(source, FileSource):
                remedy = _FILE_REMEDY
            elif is_accessible:
                remedy = _PROBE_REMEDY
        return [ConfigInvalid(f"sources.{error}", remedy=remedy)]
    fields_by_reason: dict[str, list[str]] = {}
    errors: list[NodeError] = []
    for name, mismatch in mismatches.items():
        if mismatch.is_cell:
            problem = f"{dataset} fails the requests that need an invalid cell: {mismatch.message}"
            errors.append(ConfigInvalid(problem, remedy=_CELL_REMEDY))
        else:
            fields_by_reason.setdefault(mismatch.message, []).append(name)
    missing = [
        each for each in fields if each.name in mismatches and mismatches[each.name].is_missing
    ]
    missing_names = [field.name for field in missing]
    return errors + [
        ConfigInvalid(
            f"{dataset} cannot serve the field {', '.join(field_names)}: {reason}",
            remedy=_advise_on_missing(dataset, missing)
            if field_names[0] in missing_names
            else _SCHEMA_REMEDY,
        )
        for reason, field_names in fields_by_reason.items()
    ]


def _advise_on_missing(dataset: str, fields: Sequence[SourceField]) -> str:
    """Name all missing fields in one command, because a change must leave the source readable."""
    remedy = "Restore the column, or correct the source's `columns` setting."
    if any(field.is_subject or field.is_change_field for field in fields):
        return f"{remedy} Subject fields and the change column cannot be removed."
    command = f"concordat dataset remove-field {dataset} {' '.join(each.name for each in fields)}"
    return f"{remedy} If it is gone for good, a steward runs `{command}`."


def scan_subject_fields(
    source: Source, fields: Sequence[SourceField]
) -> dict[SourceField, IdentifierColumn]:
    """Scan each subject field. Blocking. Raises SourceUnavailable or SourceDataError."""
    return {field: source.scan_identifiers(field) for field in fields if field.is_subject}


class _CheckResult(NamedTuple):
    """The outcome of a source's last check.

    Attributes:
        inputs: The source, its version and connection state, and the fields that were checked.
        is_healthy: True if the source can serve its dataset.
        interval_s: Delay until the next check.
        next_check_s: Time of the next check, on the event loop's clock.
    """

    inputs: tuple[Source, object, tuple[SourceField, ...]]
    is_healthy: bool
    interval_s: float
    next_check_s: float


class _Scan(NamedTuple):
    """On what the last scan of a source depended, and when the next is due on the loop's clock.

    Attributes:
        refusal: Why the dataset is not served, if the scan has found a reason.
    """

    inputs: object
    next_scan_s: float
    refusal: str | None = None


class SourceMonitor:
    """Checks a department's sources in the background and raises alarms for those that fail."""

    def __init__(self, department: DepartmentContext) -> None:
        self._department = department
        self._results: dict[str, _CheckResult] = {}
        self._scans: dict[str, _Scan] = {}
        self._running_scans: dict[str, asyncio.Task[None]] = {}
        self._scanned_sources: set[str] | None = None
        self._lock = asyncio.Lock()

    async def run(self) -> None:
        """Monitor the sources until cancelled.

        A source is checked in full whenever it, its file or its dataset changes, and again with
        exponential backoff while it fails. A healthy source is only connected to.
        """
        try:
            async with asyncio.TaskGroup() as group:  # A scan of minutes must not hide an outage.
                for step in (self.check_due_sources, self.scan_due_sources):
                    group.create_task(run_periodically(step, interval_s=POLL_INTERVAL_S))
        finally:
            for task in self._running_scans.values():
                task.cancel()

    async def scan_due_sources(self) -> None:
        """Scan the identifiers of the sources, at intervals and after a change."""
        node, qualify = self._department.node, self._department.qualified_name
        if (names := {each.name for _, each in self._department.sources}) != self._scanned_sources:
            with suppress(Unavailable):  # The disk has an alarm of its own.
                await in_thread(self._department.vault.source_scans.keep_only, names)
                self._scanned_sources = names
        for name in set(self._scans) - set(self._results):
            del self._scans[name]
            node.alarms.clear("malformed-numbers", about=qualify(name))
        running = self._running_scans
        for name in list(self._results):
            if len(running) >= SCANS_MAX:
                await asyncio.wait(running.values(), return_when=asyncio.FIRST_COMPLETED)
            if name not in running:
                running[name] = asyncio.create_task(self._run_scan(name))
                # A locked table would otherwise delay the others' scans for minutes.
                await asyncio.wait([running[name]], timeout=POLL_INTERVAL_S)

    async def _run_scan(self, name: str) -> None:
        try:
            await self._scan_if_due(name)
        except Exception:  # as in `check_due_sources`
            log.exception("could not scan a source", dataset=name)
        finally:
            del self._running_scans[name]

    async def _scan_if_due(self, name: str) -> None:
        node, qualified_name = self._department.node, self._department.qualified_name(name)
        result = self._results.get(name)
        dataset = catalogue.get_dataset(node.view(), self._department.name, name)
        if result is None or dataset is None:
            return
        now_s = asyncio.get_running_loop().time
        inputs, last = (result.inputs, result.is_healthy, dataset.version), self._scans.get(name)
        if last is not None and last.inputs == inputs and now_s() < last.next_scan_s:
            return
        started_s, interval_s = now_s(), BACKOFF_MAX_S
        earlier_refusal, refusal = last.refusal if last else None, None
        self._scans[name] = _Scan(inputs, started_s + interval_s, earlier_refusal)
        source, _, fields = result.inputs
        accepted = node.view().read_description(dataset).accepted_malformed
        problem: str | None
        try:
            columns = await run_in_daemon_thread(scan_subject_fields, source, fields)
            problem = find_malformed_error(name, columns, accepted)
            interval_s = sum(each.filled for each in columns.values()) / SCAN_CELLS_PER_S
            if any(find_column_refusal(*each, accepted) for each in columns.items()):
                refusal, interval_s = problem, 0  # until a scan finds the cells corrected
        except (SourceUnavailable, SourceDataError) as error:
            problem = f"the identifiers of {name} could not be checked: {error}"
            problem = problem if result.is_healthy else None  # The other alarm gives the cause.
        pause_s = max(interval_s, SCAN_PAUSE_FACTOR * (now_s() - started_s), SCAN_INTERVAL_MIN_S)
        self._scans[name] = _Scan(inputs, now_s() + min(pause_s, SCAN_INTERVAL_MAX_S), refusal)
        if refusal != earlier_refusal and name in self._results:
            self._results[name] = self._results[name]._replace(next_check_s=0.0)
        if problem is None:
            node.alarms.clear("malformed-numbers", about=qualified_name)
        else:
            alarm = Alarm("malformed-numbers", problem, self._department.name)
            node.alarms.activate(alarm, about=qualified_name)

    async def check_due_sources(self, *, retry: bool = False) -> None:
        """Check the sources that are new, changed or due, and with `retry` all failing ones."""
        node, qualify = self._department.node, self._department.qualified_name
        async with self._lock:
            sources = dict(self._department.sources)
            for name in set(self._results) - set(sources):
                del self._results[name]
                node.alarms.clear("source-incompatible", about=qualify(name))
            for name, source in sources.items():
                try:
                    await self._check_if_due(name, source, retry=retry)
                except Exception:  # the source was closed concurrently, or its driver has a bug
                    log.exception("could not check a source", dataset=name)

    async def _check_if_due(self, name: str, source: Source, *, retry: bool) -> None:
        node, qualified_name = self._department.node, self._department.qualified_name(name)
        now_s = asyncio.get_running_loop().time
        run_in_thread = self._department.sources.run_in_thread
        fields = published_fields(node.view(), self._department.name, name)
        state = await run_in_thread(source.version), source.is_refusing_connections()
        inputs = (source, state, fields)
        last = self._results.get(name)
        if last is not None and (last.inputs != inputs or (retry and not last.is_healthy)):
            last = None
        if last is not None and now_s() < last.next_check_s:
            return
        was_healthy = last is not None and last.is_healthy  # connecting is then enough
        await run_in_thread(source.prepare, fields)
        errors = await run_in_thread(
            find_source_errors, name, source, () if was_healthy else fields
        )
        if not errors and (scan := self._scans.get(name)) and scan.refusal:
            errors = [ConfigInvalid(scan.refusal, remedy="")]
        if fields and not errors and not was_healthy:
            errors = await self._find_withheld_fields(name, source, fields)
        if not errors:
            interval_s = PROBE_INTERVAL_S
        elif last is None or last.is_healthy:
            interval_s = POLL_INTERVAL_S
        else:
            interval_s = min(2 * last.interval_s, BACKOFF_MAX_S)
        self._results[name] = _CheckResult(inputs, not errors, interval_s, now_s() + interval_s)
        if errors:
            detail = " ".join(f"{error}. {error.remedy}".strip() for error in errors)
            alarm = Alarm("source-incompatible", detail, self._department.name)
            node.alarms.activate(alarm, about=qualified_name)
        else:
            node.alarms.clear("source-incompatible", about=qualified_name)

    async def _find_withheld_fields(
        self, name: str, source: Source, fields: tuple[SourceField, ...]
    ) -> list[NodeError]:
        """Return an error for each field that the provider's `ColumnGuard` does not release."""
        view = self._department.node.view()
        dataset, patterns = (
            catalogue.get_dataset(view, self._department.name, name),
            get_patterns(view),
        )
        candidates = list_candidates(dataset, fields) if dataset and not dataset.service else []
        unchecked = await in_thread(self._department.vault.unchecked_fields.get, name)
        problems = []
        with suppress(SourceUnavailable):  # The next probe reports it.
            contents = await self._department.sources.run_in_thread(
                classify_columns, source, candidates, fields, patterns
            )
            for field, content in contents.items():
                if content == "list":
                    problems.append(describe_list(field))
                elif content == "lookalike" and field in unchecked:
                    problems.append(describe_lookalike(field, is_published=True))
        return [ConfigInvalid(f"{name} withholds the field {each}", remedy="") for each in problems]
