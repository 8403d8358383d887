"""`ledger_search`: routine records are folded without loss, and at a bounded cost."""

from collections.abc import Iterator
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from support.usage_ledger import UsageLedger

from common.record_kinds import ROUTINE_KINDS
from node.replication.storage.ledger_view import LedgerView
from node.web.handlers import ledger_search
from node.web.handlers.ledger_search import RecordQuery, list_decisions, list_records
from node.web.handlers.record_descriptions import RecordDescriber
from node.web.handlers.schemas.sharing import RecordView, RoutineRun
from node.web.statistics.reader import UsageStatsReader
from node.web.tokens import Token

AUDITOR = Token("ann", "auditor", "", 2**50)

Entries = list[RecordView | RoutineRun]


class Ledger(UsageLedger):
    """A ledger that counts the values which a page reads."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.reads = 0
        self.view = LedgerView(self)
        self.department = Mock(usage_stats=UsageStatsReader(self.path))

    def get(self, key: bytes) -> bytes | None:
        self.reads += 1
        return self.recorder.store.get(key)

    def scan(self, *bounds: Any, **options: Any) -> Iterator[tuple[bytes, bytes]]:
        for row in self.recorder.store.scan(*bounds, **options):
            self.reads += 1
            yield row

    def serve(self, count: int) -> None:
        """Commit `count` receipts and as many acknowledgements."""
        grant_id = next(iter(self.grants))
        for _ in range(count):
            self.exchange(grant_id, number=1)
            self.acknowledge(grant_id)

    def page(self, token: Token = AUDITOR, **options: Any) -> tuple[Entries, str | None]:
        query = RecordQuery(**{"limit": 25, "newest_first": True} | options)
        describer, self.reads = RecordDescriber(self.view, token, "health"), 0
        return list_decisions(self.department, self.view, token, query, describer)

    def list_all(self, **options: Any) -> Entries:
        entries, cursor = self.page(**options)
        while cursor is not None:
            more, cursor = self.page(cursor=cursor, **options)
            entries += more
        return entries

    def list_kinds(self, leaves: range, author: str | None) -> dict[int, str]:
        records = self.view.iter_records(leaves, reverse=True)
        return {
            r.leaf_index: r.header.kind for r in records if author in (None, r.header.department)
        }


@pytest.fixture
def ledger(tmp_path: Path) -> Iterator[Ledger]:
    ledger = Ledger(tmp_path)
    with closing(ledger.recorder.store):
        yield ledger


@pytest.mark.slow
@pytest.mark.parametrize("index", ["complete", "lagging", "not built", "disabled"])
def test_pages_cover_every_record_once_whichever_bound_ends_them(
    ledger: Ledger, monkeypatch: pytest.MonkeyPatch, index: str
) -> None:
    for count in (3, 0, 1, 5):
        ledger.serve(count)
        ledger.grant("tourism")
        if index == "complete" or (index == "lagging" and count == 0):
            ledger.count()
    ledger.serve(2)
    if index == "disabled":
        ledger.department.usage_stats = None
    for bound in ("SCAN_LEAVES_MAX", "PAGE_ROWS_MAX", "RUN_LEAVES_MAX", "RUN_RECORDS_MAX"):
        for author, limit in ((None, 25), (None, 1), ("health", 2), ("tourism", 25)):
            with monkeypatch.context() as patch:
                patch.setattr(ledger_search, bound, 3)
                entries = ledger.list_all(author=author, limit=limit)
            expected = ledger.list_kinds(range(ledger.view.count_leaves()), author)
            assert unfold(ledger, entries, author) == list(expected), (bound, author, limit)


def unfold(ledger: Ledger, entries: Entries, author: str | None) -> list[int]:
    """Return the leaf indexes that entries stand for, and check what each entry claims."""
    indexes = []
    for entry in entries:
        if isinstance(entry, RecordView):
            assert entry.kind not in ROUTINE_KINDS
            indexes.append(entry.leaf_index)
            continue
        kinds = ledger.list_kinds(range(entry.first_leaf, entry.last_leaf + 1), author)
        assert set(kinds.values()) <= ROUTINE_KINDS
        assert entry.count == len(kinds) > 0 if entry.is_count_exact else entry.count <= len(kinds)
        assert entry.is_count_exact or author is not None
        assert [each.leaf_index for each in entry.latest] == list(kinds)[: len(entry.latest)]
        indexes += kinds
    return indexes


def test_first_page_has_the_decisions_at_the_same_cost_however_long_the_run(
    ledger: Ledger, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ledger_search, "SCAN_LEAVES_MAX", 10)
    reads = set()
    for total in (40, 80):
        ledger.serve(20)
        ledger.count()
        (run, *decisions), cursor = ledger.page()
        reads.add(ledger.reads)
        assert isinstance(run, RoutineRun) and (run.count, run.is_count_exact) == (total, True)
        assert len(decisions) == 7 and cursor is None
    assert len(reads) == 1
    query = RecordQuery(limit=25, kind="grant.approve", newest_first=True)
    assert len(list_records(ledger.department, ledger.view, AUDITOR, query)[0]) == 3


def test_run_is_not_split_between_pages(ledger: Ledger) -> None:
    for _ in range(3):
        ledger.serve(2)
        ledger.grant("tourism")
    are_runs = [isinstance(entry, RoutineRun) for entry in ledger.list_all(limit=1)]
    assert sum(are_runs) == 3 and not any(map(all, pairwise(are_runs)))


def test_scoped_token_gets_no_count_of_hidden_records(ledger: Ledger) -> None:
    ledger.serve(20)
    scoped = Token("bo", "auditor", "", 2**50, datasets=("health/other",))
    [run], _ = ledger.page(scoped)
    assert isinstance(run, RoutineRun)
    assert (run.count, run.is_count_exact, run.latest) == (0, False, [])
