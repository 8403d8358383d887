"""Helpers for building proofs from a running node's ledger."""

import threading
from collections.abc import Callable
from contextlib import ExitStack, closing

from audit.proofs.build import Prover
from contracts.ledger_reader import NOT_INDEXED, IndexedLeaves
from contracts.state_machine import parse_tip
from ledger.checkpoints import Certificate
from ledger.store_keys import TIP_MARK, KeyValueReader
from node.replication.replica.ports import StoreReader
from node.replication.runtime.node import Node

CERTIFICATION_POLLS_MAX = 200
CERTIFICATION_POLL_INTERVAL_S = 0.01
"""How many times, and at what interval, to check whether the newest block is certified."""


class NotCertified(Exception):
    """The newest block was not certified in time. The caller may retry."""


class CertifiedSnapshot:
    """A context manager that opens a store snapshot whose newest block is certified.

    Entering it blocks, and raises `NotCertified` on a timeout.

    Attributes:
        certificate: That block's certificate, once the context is entered.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self._stack = ExitStack()
        self.certificate: Certificate | None = None

    def __enter__(self) -> StoreReader:
        for _ in range(CERTIFICATION_POLLS_MAX):
            reader = self._stack.enter_context(closing(self._node.store.snapshot()))
            tip, newest = reader.get(TIP_MARK), self._node.certificate
            if tip and newest and parse_tip(tip).height == newest.height:
                self.certificate = newest
                return reader
            self._stack.close()
            self._node.certify_eagerly()
            # `time.sleep` fails under libfaketime, which is used to rehearse clock faults.
            threading.Event().wait(CERTIFICATION_POLL_INTERVAL_S)
        raise NotCertified("the newest block is not certified")

    def __exit__(self, *_: object) -> None:
        self._stack.close()


def create_prover(
    node: Node,
    source: KeyValueReader,
    certificate: Certificate | None,
    find_indexed: Callable[[bytes], IndexedLeaves] = lambda _: NOT_INDEXED,
) -> Prover:
    """Create a prover that does not replay the ledger and uses the node's caches."""
    return Prover(
        node.genesis,
        source,
        certificate,
        include_departments=False,
        roots=node.tile_roots,
        state_pages=node.state_pages,
        find_indexed=find_indexed,
    )
