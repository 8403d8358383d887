"""Makers of proofs from a running node's own ledger."""

import time
from contextlib import ExitStack, closing

from audit.evidence.forks import KeyValueReader
from audit.proofs.build import Prover
from contracts.state_machine import parse_tip
from ledger.checkpoints import Certificate
from ledger.store_keys import TIP_MARK
from node.replica.ports import StoreReader
from node.runtime.node import Node

CERTIFIED_TRIES = 200
CERTIFIED_PAUSE_S = 0.01
"""A node checks this many times, at this interval, whether its newest block is certified."""


class NotCertified(Exception):
    """The newest block was not certified in time. The caller may retry."""


class CertifiedSnapshot:
    """A context manager that opens a snapshot of the store whose newest block is certified.

    certificate: that block's certificate, once entered.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self._stack = ExitStack()
        self.certificate: Certificate | None = None

    def __enter__(self) -> StoreReader:
        """Open the snapshot. Blocks. Raises NotCertified."""
        for _ in range(CERTIFIED_TRIES):
            reader = self._stack.enter_context(closing(self._node.store.snapshot()))
            tip, newest = reader.get(TIP_MARK), self._node.certificate
            if tip and newest and parse_tip(tip).height == newest.height:
                self.certificate = newest
                return reader
            self._stack.close()
            self._node.certify_at_once()
            time.sleep(CERTIFIED_PAUSE_S)
        raise NotCertified("the newest block is not certified")

    def __exit__(self, *_: object) -> None:
        self._stack.close()


def prover_of(node: Node, source: KeyValueReader, certificate: Certificate | None) -> Prover:
    """Make a prover that neither executes the ledger again nor hashes its tiles each time."""
    return Prover(
        node.genesis, source, certificate, include_departments=False, roots=node.tile_roots
    )
