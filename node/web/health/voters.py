"""Counts the working voters, for `concordat-node doctor` and `maintenance on`.

1. A *working voter* is reachable and has signed the height that was certified `SIGNING_LAG_MS` ago.
2. On an idle ledger, an old signature says nothing about the next block. A voter must therefore
   also report that it follows the leader, can sign and write, and is not about to be stopped.
3. Every voter set needs a certificate quorum of working voters. That is at least a majority, and
   they follow the leader, so they are also a quorum for Raft.
"""

from collections.abc import Collection, Mapping
from typing import Literal

import msgspec

from ledger.blocks import VoterSets
from ledger.checkpoints import signatures_needed
from ledger.types import Natural, NodeId
from node.errors import LocalizedText
from node.replication.replica.rollback_guard import ReplicaStatus
from node.replication.runtime.ledger_time import get_block_time_ms
from node.replication.runtime.node import Node

SIGNING_LAG_MS = 10_000

VoterFault = Literal["unreachable", "maintenance", "cannot-sign", "cut-off", "behind"]

VOTER_FAULTS: Mapping[VoterFault, str] = {
    "unreachable": LocalizedText("it cannot be reached"),
    "maintenance": LocalizedText("it is in maintenance"),
    "cannot-sign": LocalizedText("it cannot sign at the moment"),
    "cut-off": LocalizedText("it is catching up, or has no contact with a leader"),
    "behind": LocalizedText("it has not signed the recent blocks"),
}


class VoterReport(msgspec.Struct, frozen=True):
    """What a node says about itself. It is not verified: a node that lies could as well stop."""

    signed_height: Natural = 0
    fault: VoterFault | None = None


def build_voter_report(node: Node) -> VoterReport:
    """Return this node's report. Call it on the event loop."""
    disk = node.fsyncs.get_slow_disk("ledger")
    fault: VoterFault | None = None
    if node.in_maintenance:
        fault = "maintenance"
    elif (
        node.status is not ReplicaStatus.ACTIVE
        or node.out_of_service
        or node.alarms.get_details("signing-unavailable")
        or (disk is not None and disk.is_stalled)
    ):
        fault = "cannot-sign"
    elif node.cut_off_reason is not None:
        fault = "cut-off"
    return VoterReport(node.replica.signed_height, fault)


def find_voter_fault(
    node: Node, report: VoterReport | None, *, certified_height: int
) -> VoterFault | None:
    """Return why a voter is not working, or None if it is.

    Args:
        report: None if the voter did not respond.
        certified_height: This node's, from before it asked for the report.
    """
    if report is None:
        return "unreachable"
    if report.fault is None and is_overdue(node, report.signed_height, target=certified_height):
        return "behind"
    return report.fault


def is_overdue(node: Node, height: int, *, target: int) -> bool:
    """Return True if `height` is below `target`, and the block after it is not a recent one."""
    if height >= target:
        return False
    age_ms = node.clock.now_ms() - get_block_time_ms(node.store.get, height + 1)
    return abs(age_ms) > SIGNING_LAG_MS  # a block that is dated in the future can have any age


def count_spare_voters(
    voters: VoterSets, working: Collection[NodeId], *, byzantine_voters: int
) -> int:
    """Return how many more voters may fail, whichever they are. Negative if too few work."""
    return min(
        sum(voter in working for voter in group)
        - signatures_needed(len(group), byzantine_voters=byzantine_voters)
        for group in voters.sets()
    )
