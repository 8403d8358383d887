"""The limit: the rate of nodes that do only what the work itself needs.

That is signatures, their checks, hashes, and synced writes that have to wait for each other.
Decoding, executing, storing, sending and the clients cost nothing here.
"""

from dataclasses import astuple, dataclass, replace
from operator import add

from bench.machine import Primitives
from node.replica.settings import ReplicaSettings

RECORD_HASHES = 10
"""SHA-256 hashes at each node for a record: its id, its leaf, a node of the ledger's tree, and some
seven of the state's tree (docs/internals/performance.md, "Verifying a ledger").
"""

RECEIPT_HASHES = 4
"""Hashes for one of many receipts in a record: a leaf and a node in both trees (ADR 0003)."""

BLOCK_SYNCS = 2
"""Synced writes in turn: a block is executed once its entry is durable at a majority, and signed
once it is durable itself.
"""


@dataclass(frozen=True, slots=True)
class Need:
    """The needs of one operation at all nodes together. syncs: the number it waits for in turn."""

    checks: float
    signatures: float
    hashes: float
    syncs: int

    def __add__(self, other: "Need") -> "Need":
        return Need(*map(add, astuple(self), astuple(other)))

    def rate_max(self, primitives: Primitives, cores: int, in_flight: int) -> float:
        """Return the operations a second, with `in_flight` operations at a time."""
        cpu_us = (
            self.checks * primitives.check_us
            + self.signatures * primitives.sign_us
            + self.hashes * primitives.hash_us
        ) / cores
        return 1e6 / max(cpu_us, (self.syncs * primitives.sync_us + cpu_us) / in_flight)


def records(nodes: int, in_flight: int) -> Need:
    """Return the needs of a signed record, with its share of a block's certificate: each node
    signs, and checks the other signatures of a majority.
    """
    share = nodes / min(in_flight, ReplicaSettings().block_records_max)
    return Need(nodes + share * (nodes // 2), share, nodes * RECORD_HASHES, BLOCK_SYNCS)


def receipts(nodes: int, in_record: int) -> Need:
    """Return the needs of one of `in_record` receipts in a node's record, alone in its block."""
    record = records(nodes, 1)
    return Need(
        record.checks / in_record,
        (1 + record.signatures) / in_record,
        record.hashes / in_record + nodes * RECEIPT_HASHES,
        record.syncs,
    )


def exchanges(nodes: int, in_flight: int) -> Need:
    """Return the needs of a governed exchange: a signed request, a receipt that the answer waits
    for, and a later acknowledgement. Those of all exchanges in flight are in one record.
    """
    half = receipts(nodes, in_flight)
    return Need(1, 1, 0, 0) + half + replace(half, syncs=0)


def approvals(nodes: int, in_flight: int) -> Need:
    """Return the needs of a grant request and the approval after it, each signed by a node."""
    record = records(nodes, in_flight)
    return Need(0, 2, 0, 0) + record + record
