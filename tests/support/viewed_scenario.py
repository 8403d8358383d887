"""A governance scenario that handlers can read like a node's ledger."""

from collections.abc import Iterator
from typing import Any

from unit.contracts.governance_harness import GovernanceScenario
from unit.contracts.harness import CITY

from contracts.state_machine import ExecutedBlock
from node.replication.storage.ledger_view import LedgerView
from support.forged_ledgers import Branch


class _Store(Branch):
    def scan(
        self, start: bytes, stop: bytes, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        return iter(sorted(super().scan(start, stop), reverse=reverse))


class ViewedScenario(GovernanceScenario):
    """Copies each block to a store, which `view` reads."""

    def __init__(self) -> None:
        self._store = _Store(CITY)
        self.view = LedgerView(self._store)
        super().__init__()

    def execute(self, *sent: Any, **options: Any) -> ExecutedBlock:
        block = super().execute(*sent, **options)
        self._store.block(*block.accepted, time_ms=self.time_ms, step=options.get("step"))
        return block
