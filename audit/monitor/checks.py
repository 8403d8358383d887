"""The checks on a mirror: reconciliation, alert rules, policy replay and clock skew.

A cursor in the findings file marks the checked blocks, so each block is read only once.
"""

import sqlite3
from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from audit.analysis import reconciliation
from audit.analysis.clock_skew import SKEW_TOLERANCE_MS, ClockSample, iter_clock_samples
from audit.analysis.policy_replay import (
    DECISION_KINDS,
    DEFINITION_KINDS,
    PolicyReplayer,
    ReplayedDecision,
)
from audit.analysis.reconciliation import DISCREPANCIES, GRACE_MS, Discrepancy, Reconciler
from audit.mirror import Mirror
from audit.monitor import alerts
from audit.monitor.store import FindingStore, MonitorFinding, derive_id
from contracts.calendars import DAY_MS, get_working_days
from contracts.consortium import get_node
from contracts.ledger_reader import TRACKED_KINDS, GrantTracker, read_attachment
from ledger import store_keys
from ledger.blocks import BlockHeader, parse_any_leaf
from ledger.records import Record, parse_leaf
from ledger.types import LeafIndex

BATCH_BYTES = 4 * 1024 * 1024
"""Size of the leaves and attachments after which a transaction ends with the current block."""

_SCHEMA = """
CREATE TABLE IF NOT EXISTS progress (tree_size, height, last_leaf, missing_attachments);
CREATE TABLE IF NOT EXISTS definitions (leaf_index INTEGER PRIMARY KEY);
CREATE TABLE IF NOT EXISTS clock_skews (day INTEGER PRIMARY KEY, skew_ms INTEGER, finding BLOB);
"""

_DEFINING_KINDS = {*TRACKED_KINDS, *DEFINITION_KINDS} - {"subjects.key", "retention.expire"}
"""The records that each run reads again. No check needs those that every period adds."""

_DERIVED_TABLES = ("progress", "definitions", "clock_skews", "items", "incomplete_grants", "usage")


def list_findings(mirror: Mirror, *, include_acknowledged: bool = False) -> list[MonitorFinding]:
    """Check a mirror's new blocks, and return its findings, newest first. Raises MirrorError."""
    with FindingStore.open(mirror.path) as store:
        findings = LedgerChecker(store).audit(mirror)
    return [finding for finding in findings if include_acknowledged or finding.note is None]


class LedgerChecker:
    """Runs the checks. A reused instance need not read grants, datasets and policies again."""

    def __init__(self, store: FindingStore) -> None:
        self._store = store
        self._db: sqlite3.Connection = store.db
        self._db.executescript(_SCHEMA + reconciliation.SCHEMA + alerts.SCHEMA)
        self._forget_definitions()

    def audit(
        self, mirror: Mirror, *, grace_ms: int = GRACE_MS, skew_ms: int = SKEW_TOLERANCE_MS
    ) -> list[MonitorFinding]:
        """Check the new blocks, and return all findings with their notes, newest first.

        Args:
            grace_ms: How long a receipt may remain unacknowledged, in block time.
            skew_ms: The tolerance between a block's time and its signers' clocks.
        """
        is_done = False
        while not is_done:
            with self._store.transaction():
                is_done = self._audit_batch(mirror)
        unmatched = self._reconciler.list_unmatched(mirror.status.time_ms, grace_ms)
        rows = self._db.execute("SELECT finding FROM clock_skews WHERE skew_ms > ?", (skew_ms,))
        skews = [msgspec.json.decode(data, type=MonitorFinding) for (data,) in rows]
        return self._store.merge([*map(_describe_discrepancy, unmatched), *skews])

    def _forget_definitions(self) -> None:
        self._grants = GrantTracker()
        self._policies = PolicyReplayer(self._grants)
        self._reconciler = Reconciler(self._db, self._grants)
        self._last_definition = -1

    def _define(self, index: int, record: Record) -> None:
        self._grants.apply(record)
        self._policies.apply(record)
        self._last_definition = index

    def _resume(self, mirror: Mirror) -> tuple[int, int]:
        """Return the checked tree size and height. Start over if the mirror was replaced."""
        progress = self._db.execute("SELECT * FROM progress").fetchone()
        if progress is None:
            return 0, 0
        tree_size, height, last_leaf, missing_attachments = progress
        is_same = mirror.ledger.get(store_keys.leaf_key(LeafIndex(tree_size - 1))) == last_leaf
        if not is_same or mirror.status.missing_attachments < missing_attachments:
            for table in _DERIVED_TABLES:
                self._db.execute(f"DELETE FROM {table}")  # noqa: S608
            self._forget_definitions()
            return 0, 0
        sql = "SELECT leaf_index FROM definitions WHERE leaf_index > ? ORDER BY 1"
        for (index,) in self._db.execute(sql, (self._last_definition,)):
            leaf = store_keys.read_leaf(mirror.ledger.get, index)
            self._define(index, _read_record(mirror, index, leaf))
        return tree_size, height

    def _audit_batch(self, mirror: Mirror) -> bool:
        """Check the next blocks. Return True if there were none."""
        tree_size, height = self._resume(mirror)
        if tree_size >= mirror.status.tree_size:
            return True
        mirror.report_progress("Checking records", tree_size, mirror.status.tree_size)
        usage = alerts.AlertEvaluator(self._db, self._grants, get_working_days(_State(mirror)))
        for block, records in _iter_batch(mirror, tree_size):
            for index, record in records:
                self._audit_record(block, index, record)
                usage.count_record(block, record)
        for finding in usage.evaluate(block.time_ms):
            self._store.put(finding)
        for sample in iter_clock_samples(mirror.ledger, after_height=height):
            if sample.height > block.height:
                break
            self._add_clock_sample(mirror, sample)
        last_index = LeafIndex(block.tree_size + block.record_count)
        last_leaf = store_keys.read_leaf(mirror.ledger.get, last_index)
        self._db.execute(
            "INSERT OR REPLACE INTO progress (rowid, tree_size, height, last_leaf, "
            "missing_attachments) VALUES (1, ?, ?, ?, ?)",
            (last_index + 1, block.height, last_leaf, mirror.status.missing_attachments),
        )
        return False

    def _audit_record(self, block: BlockHeader, index: int, record: Record) -> None:
        kind = record.header.kind
        if kind in _DEFINING_KINDS:
            self._db.execute("INSERT INTO definitions VALUES (?)", (index,))
            self._define(index, record)
        elif kind in DECISION_KINDS:
            decision = self._policies.replay(record)
            if not decision.supported:
                self._store.put(_describe_decision(decision, block))
        for discrepancy in self._reconciler.add_record(block, record):
            self._store.put(_describe_discrepancy(discrepancy))

    def _add_clock_sample(self, mirror: Mirror, sample: ClockSample) -> None:
        """Keep each day's largest skew, so that one wrong clock is one finding per day."""
        day, (node_id, offset_s) = sample.block_ms // DAY_MS, sample.furthest
        node = get_node(_State(mirror), node_id)
        finding = MonitorFinding(
            derive_id("clock-skew", day),
            "clock-skew",
            sample.block_ms,
            (),
            f"The time of block {sample.height} differs by {sample.skew_ms / 1_000:+.1f} s from "
            f"the median of its {sample.signers} signers' clocks.",
            "Ask the operators: a clock was wrong, or the block was backdated or committed late.",
            {
                "height": sample.height,
                "skew_ms": sample.skew_ms,
                "furthest_signer": node_id.hex() if node is None else node.department,
                "furthest_signer_offset_s": offset_s,
            },
        )
        self._db.execute(
            "INSERT INTO clock_skews VALUES (?, ?, ?) ON CONFLICT DO UPDATE SET skew_ms = "
            "excluded.skew_ms, finding = excluded.finding WHERE excluded.skew_ms > skew_ms",
            (day, min(abs(sample.skew_ms), 2**62), msgspec.json.encode(finding)),
        )


class _State(NamedTuple):
    """The contracts' view of the state after a mirror's last block."""

    mirror: Mirror

    def get(self, key: bytes) -> bytes | None:
        return self.mirror.ledger.get(store_keys.state_key(key))


def _read_record(mirror: Mirror, index: int, leaf: bytes) -> Record:
    record = parse_leaf(leaf)
    return msgspec.structs.replace(record, attached=read_attachment(mirror.ledger, index, record))


def _iter_batch(
    mirror: Mirror, first: int
) -> Iterator[tuple[BlockHeader, list[tuple[int, Record]]]]:
    """Yield about BATCH_BYTES of blocks from leaf `first`, with their records by leaf index."""
    records: list[tuple[int, Record]] = []
    size_bytes = 0
    for index in range(first, mirror.status.tree_size):
        leaf = store_keys.read_leaf(mirror.ledger.get, LeafIndex(index))
        size_bytes += len(leaf)
        if isinstance(header := parse_any_leaf(leaf), BlockHeader):
            yield header, records
            if size_bytes >= BATCH_BYTES:
                return
            records = []
        else:
            record = _read_record(mirror, index, leaf)
            records.append((index, record))
            size_bytes += len(record.attached or b"")


def _describe_discrepancy(discrepancy: Discrepancy) -> MonitorFinding:
    code, at, exchange_id = discrepancy.code, discrepancy.location, discrepancy.exchange_id
    meaning, remedy = DISCREPANCIES[code].meaning, DISCREPANCIES[code].remedy
    return MonitorFinding(
        derive_id(code, at.record_id, at.grant_id, exchange_id),
        code,
        at.time_ms,
        (discrepancy.provider, discrepancy.consumer),
        f"{meaning.removesuffix('.')}: {discrepancy.detail}." if discrepancy.detail else meaning,
        remedy,
        {
            **({"exchange_id": exchange_id.hex()} if exchange_id else {}),
            "grant_id": at.grant_id.hex(),
            "record_id": at.record_id.hex(),
            "height": at.height,
        },
    )


def _describe_decision(decision: ReplayedDecision, block: BlockHeader) -> MonitorFinding:
    recorded, evaluated = (
        f"{result.verdict} ({', '.join(result.policies) or 'no policy applies'})"
        for result in (decision.recorded, decision.evaluated)
    )
    return MonitorFinding(
        derive_id("policy-mismatch", decision.record_id),
        "policy-mismatch",
        block.time_ms,
        (decision.department,),
        f"An automatic decision was recorded as {recorded}, but its policy yields {evaluated}.",
        "Ask the provider why its policy engine decided otherwise, and review the grant.",
        {
            "grant_id": decision.grant_id.hex(),
            "record_id": decision.record_id.hex(),
            "height": block.height,
            "engine": decision.engine,
        },
    )
