"""The theoretical throughput limit if nodes did only the unavoidable work.

The model counts signing, signature verification, hashing and sequential fsynced writes. Decoding,
execution, storage, networking and clients are assumed to be free.
"""

from dataclasses import astuple, dataclass, replace
from operator import add

from benchmarks.machine import Primitives
from node.replication.replica.settings import ReplicaSettings

RECORD_HASHES = 10
"""SHA-256 hashes per record and node: the ID, the leaf, one ledger tree node and about seven state
tree nodes.
"""

RECEIPT_HASHES = 4
"""Hashes per receipt in a large record: a leaf and an inner node in both trees (ADR 0003)."""

BLOCK_FSYNCS = 2
"""Sequential fsynced writes per block.

A block is executed once its entry is durable on a majority, and signed once the block itself is
durable.
"""


@dataclass(frozen=True, slots=True)
class Cost:
    """The cost of one operation, summed over all nodes. `fsyncs` counts sequential fsyncs only."""

    checks: float
    signatures: float
    hashes: float
    fsyncs: int

    def __add__(self, other: Cost) -> Cost:
        return Cost(*map(add, astuple(self), astuple(other), strict=True))

    def rate_max(self, primitives: Primitives, cores: int, in_flight: int) -> float:
        """Return the maximum operations per second with `in_flight` concurrent operations."""
        cpu_us = (
            self.checks * primitives.check_us
            + self.signatures * primitives.sign_us
            + self.hashes * primitives.hash_us
        ) / cores
        return 1e6 / max(cpu_us, (self.fsyncs * primitives.sync_us + cpu_us) / in_flight)


def records(nodes: int, in_flight: int) -> Cost:
    """Return the cost of a signed record, including its share of the block's certificate.

    For a certificate, each node signs once and verifies the other signatures of a majority.
    """
    share = nodes / min(in_flight, ReplicaSettings().block_records_max)
    return Cost(nodes + share * (nodes // 2), share, nodes * RECORD_HASHES, BLOCK_FSYNCS)


def receipts(nodes: int, in_record: int) -> Cost:
    """Return the cost of one of `in_record` receipts in a record that is alone in its block."""
    record = records(nodes, 1)
    return Cost(
        record.checks / in_record,
        (1 + record.signatures) / in_record,
        record.hashes / in_record + nodes * RECEIPT_HASHES,
        record.fsyncs,
    )


def exchanges(nodes: int, in_flight: int) -> Cost:
    """Return the cost of an exchange: a signed request, a receipt and an acknowledgement.

    The response waits only for the receipt. Concurrent exchanges share their records.
    """
    receipt = receipts(nodes, in_flight)
    return Cost(1, 1, 0, 0) + receipt + replace(receipt, fsyncs=0)


def approvals(nodes: int, in_flight: int) -> Cost:
    """Return the cost of a grant request and its approval, each signed by a node."""
    record = records(nodes, in_flight)
    return Cost(0, 2, 0, 0) + record + record
