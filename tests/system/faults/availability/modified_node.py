"""Runs a node with modified code: `python modified_node.py BEHAVIOUR concordat-node run ...`."""

import os
import runpy
import sys

from node.gateway.exchange.provider.readiness import Readiness
from node.replication.replica.mempool import Mempool
from node.replication.replica.messages import FORWARD_RECORDS_MAX, Forward
from node.replication.replica.relay import RelayQuota


def drop() -> None:
    """Offer to relay records, but pass none on. Serve no data either, like a third department."""
    Readiness.find_not_ready_reason = lambda self: "it only votes"  # type: ignore[method-assign]
    RelayQuota.admit = lambda *_, **__: []  # type: ignore[method-assign]


def act_as_only_node() -> None:
    """Leave no request to the department's other node."""
    Readiness._has_healthy_sibling = lambda self: False  # type: ignore[method-assign]


def flood() -> None:
    """Ask every voter, at each tick, to relay more than its quota for a second."""
    tick = Mempool.tick
    message = Forward(tuple(os.urandom(8) for _ in range(FORWARD_RECORDS_MAX)), "to-relay")

    def tick_and_flood(self: Mempool) -> None:
        tick(self)
        for voter in self._chain.tip.voters.voters:
            if voter != self._raft.leader:
                self._send(voter, message)

    Mempool.tick = tick_and_flood  # type: ignore[method-assign]


if __name__ == "__main__":
    _, behaviour, *sys.argv = sys.argv
    {"drop": drop, "only-node": act_as_only_node, "flood": flood}[behaviour]()
    runpy.run_path(sys.argv[0], run_name="__main__")
