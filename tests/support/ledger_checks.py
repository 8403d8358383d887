"""Runs reconciliation and policy replay over a whole store, which need not be certified."""

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing

import msgspec

from audit.analysis.policy_replay import DECISION_KINDS, PolicyReplayer, ReplayedDecision
from audit.analysis.reconciliation import GRACE_MS, SCHEMA, Discrepancy, Reconciler
from audit.analysis.subject_counts import Recount, recount
from audit.leaves import iter_all_leaves, read_ledger_id
from audit.openings import Opening
from contracts.ledger_reader import GrantTracker, read_attachment
from ledger.blocks import BlockHeader, parse_any_leaf
from ledger.records import Record, parse_leaf
from ledger.store_keys import KeyValueReader


def iter_blocks(source: KeyValueReader) -> Iterator[tuple[BlockHeader, list[tuple[int, Record]]]]:
    """Yield each block's header and its (leaf index, record) pairs, in ledger order.

    Raises:
        Malformed: A block is missing.
    """
    records: list[tuple[int, Record]] = []
    for index, data in enumerate(iter_all_leaves(source)):
        leaf = parse_any_leaf(data)
        if isinstance(leaf, BlockHeader):
            yield leaf, records
            records = []
        else:
            records.append((index, parse_leaf(data)))


def _iter_records(source: KeyValueReader) -> Iterator[tuple[BlockHeader, Record]]:
    for block, records in iter_blocks(source):
        for index, record in records:
            attached = read_attachment(source, index, record)
            yield block, msgspec.structs.replace(record, attached=attached)


def reconcile(source: KeyValueReader, *, grace_ms: int = GRACE_MS) -> list[Discrepancy]:
    """Return the discrepancies as of the last block, in ledger order."""
    grants, found = GrantTracker(), []
    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript(SCHEMA)
        reconciler = Reconciler(db, grants)
        for block, record in _iter_records(source):
            grants.apply(record)
            found += reconciler.add_record(block, record)
        time_ms = max(block.time_ms for block, _ in iter_blocks(source))
        found += reconciler.list_unmatched(time_ms, grace_ms)
    return sorted(found, key=lambda discrepancy: discrepancy.location.height)


def replay_decisions(source: KeyValueReader) -> list[ReplayedDecision]:
    """Re-evaluate all automatic decisions in order."""
    grants, decisions = GrantTracker(), []
    policies = PolicyReplayer(grants)
    for _, record in _iter_records(source):
        grants.apply(record)
        policies.apply(record)
        if record.header.kind in DECISION_KINDS:
            decisions.append(policies.replay(record))
    return decisions


def recount_all(source: KeyValueReader, openings: Iterable[Opening]) -> Recount:
    """Recount the data subjects from every record of a ledger, without a mirror."""
    indexes = [index for _, records in iter_blocks(source) for index, _ in records]
    return recount(source, read_ledger_id(source) or b"", openings, indexes)
