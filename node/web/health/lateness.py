"""Measures how long usage indexes, recounts and destructions have been pending.

1. Delays come from the ledger, the disk and the clock, never from the jobs' own reports. They are
   therefore also true while a job hangs, and after a restart.
2. The jobs go by block time, and an idle ledger has no new blocks. A delay therefore counts from
   the first block that allows the work.
3. The time allowed for a rebuild, or for the recount of a closed period, is not a delay
   (`node.privacy.usage_index.schedule`). Daily work has no such allowance: if it takes longer than
   a day, the node is falling behind.
4. Work is *late* once its delay exceeds `index-interval-ms` plus `MARGIN_MS`.
"""

import time
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from contracts.consortium import get_member, get_setting, is_retired
from contracts.grants import get_grant
from contracts.periods import (
    Period,
    get_cutoff_after_ms,
    get_next_cutoff_ms,
    get_period,
    get_provider_periods,
)
from contracts.retention import get_latest_expiry_ms
from contracts.usage_index import IndexState, get_index, get_latest_index, get_recounters
from contracts.usage_index_proofs import iter_providers
from ledger.timestamps import format_date, format_time
from node.errors import LocalizedText, Unavailable
from node.gateway.exchange.sealed_copies.protocol import RULES_MIN, get_holder
from node.privacy.retention.enforcer import RetentionEnforcer
from node.privacy.usage_index.indexer import UsageIndexer
from node.privacy.usage_index.schedule import (
    get_rebuild_allowance_ms,
    list_due_recounters,
)
from node.privacy.usage_index.stores import StoreId
from node.replication.runtime.ledger_time import get_block_time_ms
from node.replication.runtime.node import Node
from node.system.periodic import run_periodically
from node.system.threads import in_thread
from node.web.health.checks import HealthCheck, catch_as_failed_check, format_names

INTERVAL_S = 60.0
"""Time between measurements. Each reads one state value per period and a few per grant."""

RECOVERY_INTERVAL_S = 5.0
"""Time between measurements while a restored node counts what it has lost."""

DEPOSIT_OUTAGE_S = 600.0
"""How long sealed copies may fail to reach their holder before that is a warning."""

MARGIN_MS = 60_000
"""Allows for the jobs' polling, which matters only if the index interval is very short."""

_REMEDIES = {
    "usage-index": LocalizedText(
        "Search the node's log for `usage index is delayed`, which gives the cause. If there is "
        "none and the node is idle, restart it."
    ),
    "recount": LocalizedText(
        "Check that the provider and the assigned departments are connected. Ask the operators of "
        "those departments to search their logs for `usage index is delayed`."
    ),
    "openings": LocalizedText(
        "If another node of the department is down, start it. Otherwise tell the data protection "
        "officer. The next usage index states the loss on the ledger."
    ),
    "destruction": LocalizedText(
        "Fix the `usage-index` check first. Then search the node's log for `background task "
        "failed`, remove the cause, and restart the node."
    ),
}


class ServedDepartment(NamedTuple):
    """A department that this node serves, with the components that own its files."""

    name: str
    indexer: UsageIndexer
    retention: RetentionEnforcer


class Delay(NamedTuple):
    """Pending work that concerns a department of this node, and its description."""

    department: str
    delay_ms: int
    text: str


@dataclass
class Lateness:
    """The result of one measurement.

    Attributes:
        limit_ms: The delay beyond which work is late.
        delays_ms: By check name and department, the longest delay, or 0 if nothing is pending.
    """

    limit_ms: int = 0
    delays_ms: dict[str, dict[str, int]] = field(default_factory=dict)
    checks: list[HealthCheck] = field(default_factory=list)


class LatenessMonitor:
    """Measures the delays of a node's departments in a thread.

    Attributes:
        latest: The latest measurement. It is empty until the node has a certified block.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self._stores_due_ms: dict[tuple[str, StoreId], int] = {}
        self.departments: list[ServedDepartment] = []
        self.latest = Lateness()

    async def run(self) -> None:
        """Call `poll` now and then periodically."""
        await self._node.wait_until_caught_up()
        await run_periodically(self.poll, interval_s=INTERVAL_S)

    async def poll(self) -> float | None:
        """Update `latest`. Returns the seconds until the next poll if that is due early."""
        if self._node.certificate is None or not self._node.has_caught_up:
            return 1.0
        counting = await in_thread(self._list_counting_departments)
        self.latest = await in_thread(self._measure, counting)
        return RECOVERY_INTERVAL_S if counting else None

    def _list_counting_departments(self) -> list[str]:
        return [x.name for x in self.departments if x.indexer.is_counting_losses()]

    def _measure(self, counting: Sequence[str]) -> Lateness:
        lateness = Lateness(get_setting(self._node.view(), "index-interval-ms") + MARGIN_MS)
        for name, iter_delays in (
            ("usage-index", self._iter_index_delays),
            ("recount", self._iter_recount_delays),
            ("destruction", self._iter_destruction_delays),
        ):
            with catch_as_failed_check(name, lateness.checks):
                delays = sorted(iter_delays(), key=lambda each: each.delay_ms, reverse=True)
                longest_ms = {each.name: 0 for each in self.departments}
                for delay in delays:
                    longest_ms[delay.department] = max(longest_ms[delay.department], delay.delay_ms)
                lateness.delays_ms[name] = longest_ms
                lateness.checks.append(_check_delays(name, delays, lateness.limit_ms))
        with catch_as_failed_check("recount", lateness.checks):
            lateness.checks.extend(self._check_recount_results())
        with catch_as_failed_check("usage-index", lateness.checks):
            lateness.checks.extend(self._check_missing_indexes())
        with catch_as_failed_check("openings", lateness.checks):
            lateness.checks.extend(self._check_openings(counting))
        return lateness

    def _check_openings(self, counting: Sequence[str]) -> Iterator[HealthCheck]:
        """State the number of unopened receipts. It is a warning until the ledger states it too."""
        view = self._node.view()
        for name, indexer, _ in self.departments:
            if name in counting:
                text = LocalizedText(
                    "the receipts of %(name)s that cannot be opened since its restore are still "
                    "being counted",
                    name=name,
                )
                remedy = LocalizedText("Wait until the node has caught up and built its indexes.")
                yield HealthCheck("openings", "warning", text, remedy)
                continue
            if self._lacks_recovery_key(name, indexer):
                text = LocalizedText(
                    "the access logs of %(name)s would not survive the loss of this disk, because "
                    "`backup.key` is missing or unusable",
                    name=name,
                )
                remedy = LocalizedText(
                    "Run `concordat-node backup-key`, and enter the recovery key."
                )
                yield HealthCheck("openings", "warning", text, remedy)
            since_s = time.monotonic() - DEPOSIT_OUTAGE_S
            failing = indexer.recovery.fetcher.client.failing_since_s
            if holders := sorted(key for key, each in failing.items() if each <= since_s):
                text = LocalizedText(
                    "%(name)s cannot leave the sealed copies of its access logs with %(holders)s",
                    name=name,
                    holders=format_names(holders),
                )
                remedy = LocalizedText(
                    "Ask their operators to start their nodes, or to free disk space. Until then, "
                    "make backups often."
                )
                yield HealthCheck("openings", "warning", text, remedy)
            if has_wrong_key := indexer.recovery.fetcher.has_wrong_key():
                text = LocalizedText(
                    "some sealed copies of the access logs of %(name)s need another recovery key",
                    name=name,
                )
                remedy = LocalizedText(
                    "Run `concordat-node backup-key`, and enter the lost node's recovery key. If "
                    "you have done so, try the one before it."
                )
                yield HealthCheck("openings", "warning", text, remedy)
            if waiting := indexer.recovery.list_unsettled():
                grants = filter(None, (get_grant(view, grant_id) for _, grant_id in waiting))
                text = LocalizedText(
                    "%(name)s is still fetching the sealed copies of lost tags from %(holders)s",
                    name=name,
                    holders=format_names(sorted({get_holder(view, x) or "?" for x in grants})),
                )
                remedy = LocalizedText("Wait, or ask their operators to start their nodes.")
                yield HealthCheck("openings", "warning", text, remedy)
            if waiting or has_wrong_key:
                continue
            count = published = 0
            for number in get_provider_periods(view, name).retained:
                in_period, on_ledger = self._count_unopened(name, indexer, number)
                count += in_period
                published += on_ledger
            text = LocalizedText(
                "%(count)s of the receipts of %(name)s cannot be opened, so the access logs of "
                "their periods are incomplete",
                count=count,
                name=name,
            )
            if count > published:
                yield HealthCheck("openings", "warning", text, _REMEDIES["openings"])
            elif count:
                yield HealthCheck("openings", "ok", text)

    def _lacks_recovery_key(self, name: str, indexer: UsageIndexer) -> bool:
        view = self._node.view()
        member = get_member(view, name)
        is_needed = self._node.rules >= RULES_MIN and get_provider_periods(view, name).retained
        has_one = member is not None and member.recovery_key is not None  # unlike in `dev`
        return bool(is_needed) and has_one and not indexer.recovery.fetcher.sealer.fingerprint

    def _count_unopened(self, name: str, indexer: UsageIndexer, period: int) -> tuple[int, int]:
        """Return a period's number of unopened receipts, and the number that the ledger states."""
        view = self._node.view()
        while True:
            latest = get_latest_index(view, name, period)
            count = indexer.publisher.count_unopened(period)
            with suppress(Unavailable):  # `_check_missing_indexes` reports it
                count += sum(indexer.unindexed.count_unopened(period).values())
            # A new index moves receipts from the second count to the first, so both can miss them.
            if get_latest_index(view, name, period) == latest:
                return count, 0 if latest is None else latest.index.unopened

    def _check_missing_indexes(self) -> Iterator[HealthCheck]:
        missing = [
            _describe_index(department.name, period.start_ms)
            for department in self.departments
            for period in reversed(department.indexer.publisher.list_missing())
        ]
        if missing:
            text = LocalizedText(
                "some access logs are unavailable until this node has built %(indexes)s",
                indexes=format_names(missing),
            )
            yield HealthCheck("usage-index", "warning", text, _REMEDIES["usage-index"])

    def _iter_index_delays(self) -> Iterator[Delay]:
        view = self._node.view()
        for department in self.departments:
            if is_retired(view, department.name):
                continue
            for period in get_provider_periods(view, department.name).retained.values():
                if (due_ms := get_next_cutoff_ms(view, period)) is not None:
                    text = LocalizedText(
                        "%(index)s has been due since %(time)s",
                        index=_describe_index(department.name, period.start_ms),
                        time=format_time(due_ms),
                    )
                    allowed_ms = self._get_index_allowance_ms(department.name, period)
                    yield Delay(department.name, self._get_delay_ms(due_ms) - allowed_ms, text)

    def _get_index_allowance_ms(self, provider: str, period: Period) -> int:
        """Return the time allowed for a period's next index after an expiry or a disclosure."""
        until_ms, now_ms = period.indexed_until_ms, self._node.clock.now_ms()
        if period.has_expiry_since(until_ms) or period.has_disclosure_between(until_ms, now_ms):
            return get_rebuild_allowance_ms(self._node.view(), provider, period.number)
        return 0

    def _iter_recount_delays(self) -> Iterator[Delay]:
        """Yield each pending recount for its provider, and for the departments assigned so far."""
        view = self._node.view()
        served = {each.name for each in self.departments}
        for provider in iter_providers(self._node.store.get):
            for state in self._iter_current_indexes(provider):
                if state.is_recounted:
                    continue
                # The block after an index draws its recounters.
                since_ms = self._get_block_time_ms(state.pending_height + 1)
                assigned = list_due_recounters(self._node, state)
                if not since_ms or not assigned:
                    continue
                text = LocalizedText(
                    "%(index)s has awaited a recount since %(time)s (assigned: %(names)s)",
                    index=_describe_index(provider, state.start_ms),
                    time=format_time(since_ms),
                    names=format_names(assigned),
                )
                due_ms = since_ms
                if state.is_closed:
                    due_ms += get_rebuild_allowance_ms(view, provider, state.index.period)
                for name in served & {provider, *assigned}:
                    yield Delay(name, self._node.clock.now_ms() - due_ms, text)

    def _check_recount_results(self) -> Iterator[HealthCheck]:
        """Report the indexes that are not late, but disputed or without an eligible recounter."""
        for department in self.departments:
            states = list(self._iter_current_indexes(department.name))
            if states and not get_recounters(self._node.view(), department.name, b""):
                text = LocalizedText(
                    "no department is eligible to recount the usage indexes of %(who)s",
                    who=department.name,
                )
                yield HealthCheck("recount", "ok", text)
            disputes = [
                LocalizedText(
                    "%(index)s is disputed by %(names)s",
                    index=_describe_index(department.name, state.start_ms),
                    names=format_names(state.differing),
                )
                for state in states
                if state.differing
            ]
            if disputes:
                remedy = LocalizedText(
                    "Ask their operators for the details of the alarm `usage-index-mismatch`, "
                    "and inform the auditor."
                )
                yield HealthCheck("recount", "warning", format_names(disputes), remedy)

    def _iter_current_indexes(self, provider: str) -> Iterator[IndexState]:
        """Yield the latest index of each period, unless it can no longer be recounted."""
        view = self._node.view()
        if is_retired(view, provider):
            return
        for period in get_provider_periods(view, provider).retained.values():
            state = get_index(view, provider, period.number, period.indexed_until_ms)
            if state is not None and not period.has_expiry_since(period.indexed_until_ms):
                yield state

    def _iter_destruction_delays(self) -> Iterator[Delay]:
        stores_due_ms = {}
        for name, indexer, retention in self.departments:
            if (due_ms := retention.find_overdue_since_ms()) is not None:
                text = LocalizedText(
                    "the vault of %(who)s has data that was due for destruction at %(time)s",
                    who=name,
                    time=format_time(due_ms),
                )
                yield Delay(name, self._get_delay_ms(due_ms), text)
            for store_id in indexer.list_expired_stores():
                # The state has only the latest expiry, which must not restart the count.
                key = (name, store_id)
                due_ms = self._stores_due_ms.get(key) or self._get_removal_due_ms(name, store_id)
                stores_due_ms[key] = due_ms
                text = LocalizedText(
                    "%(who)s still stores expired tags from a usage index of %(provider)s",
                    who=name,
                    provider=store_id.provider,
                )
                yield Delay(name, self._get_delay_ms(due_ms), text)
        self._stores_due_ms = stores_due_ms

    def _get_removal_due_ms(self, department: str, store_id: StoreId) -> int:
        """Return when an expired store can be removed. A provider first has to replace it."""
        view = self._node.view()
        period = get_period(view, store_id.provider, store_id.period)
        if period is None:
            return get_latest_expiry_ms(view, store_id.provider) + 1
        if department != store_id.provider:
            return period.expired_ms + 1
        allowed_ms = get_rebuild_allowance_ms(view, department, period.number)
        return get_cutoff_after_ms(view, period.expired_ms) + allowed_ms

    def _get_delay_ms(self, due_ms: int) -> int:
        """Return the age of the first block at or after `due_ms`, or 0 if there is none."""
        heights = range(self._node.events.height + 1)
        height = bisect_left(heights, due_ms, key=self._get_block_time_ms)
        if height not in heights:
            return 0
        return self._node.clock.now_ms() - self._get_block_time_ms(height)

    def _get_block_time_ms(self, height: int) -> int:
        return get_block_time_ms(self._node.store.get, height)


def _check_delays(name: str, delays: Sequence[Delay], limit_ms: int) -> HealthCheck:
    late = dict.fromkeys(each.text for each in delays if each.delay_ms > limit_ms)
    if not late:
        return HealthCheck(name, "ok", LocalizedText("nothing is late"))
    return HealthCheck(name, "warning", format_names(list(late)), _REMEDIES[name])


def _describe_index(provider: str, start_ms: int) -> str:
    return LocalizedText(
        "the usage index of %(who)s for the period from %(day)s",
        who=provider,
        day=format_date(start_ms),
    )
