"""Keeps looking for a provider's lost tags, and has those that turn up indexed.

No index waits for the holder of a sealed copy. A receipt that cannot be opened is listed in the
vault, and indexed as unopened. It is tried again at each poll while its holder is silent, and
otherwise when the recovery key changes, after a restart, and daily.
"""

import time
from collections.abc import Sequence
from itertools import groupby, islice

from contracts.grants import get_grant
from contracts.usage_index_proofs import PendingReceipt
from node.gateway.exchange.sealed_copies.fetcher import RETRY_S, CopyFetcher
from node.gateway.exchange.sealed_copies.protocol import RULES_MIN
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.exchange_tags import ExchangeTags
from node.privacy.usage_index.tree import RECEIPTS_MAX
from node.replication.runtime.node import Node
from node.system.threads import in_thread

_GrantPeriod = tuple[int, bytes]
"""A period's number and a grant id."""


class TagRecovery:
    """One department's lost tags.

    Attributes:
        receipts: Those that could not be opened.
        is_active: Whether this node has had to ask for sealed copies since it started.
        silent: The grants whose holder was silent since the caller last discarded them.
    """

    def __init__(self, node: Node, vault: Vault, fetcher: CopyFetcher) -> None:
        self._node = node
        self.fetcher = fetcher
        self.receipts = vault.get_unopened_receipts(node.ledger_id)
        self.is_active = False
        self.silent: set[_GrantPeriod] = set()
        # When the holder last had none of a grant's lost tags, and under which recovery key.
        self._settled: dict[_GrantPeriod, tuple[float, bytes]] = {}

    async def fetch(
        self, receipts: Sequence[PendingReceipt]
    ) -> tuple[dict[bytes, ExchangeTags], set[bytes]]:
        """Return tags by access id, and the ids of the grants whose holder is silent."""
        self.is_active = True
        found: dict[bytes, ExchangeTags] = {}
        silent = set()
        for (grant_id, epoch), group in groupby(receipts, lambda each: (each.grant_id, each.epoch)):
            if (grant := get_grant(self._node.view(), grant_id)) is not None:
                fetched = await self.fetcher.fetch_tags(grant, epoch, list(group))
                found |= fetched.tags
                if not fetched.is_settled:
                    silent.add(grant_id)
        return found, silent

    def add_lost(self, period: int, receipts: Sequence[PendingReceipt], silent: set[bytes]) -> None:
        """List receipts that were just asked for in vain. Blocking."""
        for grant_id in {each.grant_id for each in receipts}:
            if grant_id in silent:
                self._settled.pop((period, grant_id), None)
                self.silent.add((period, grant_id))
            elif next(self.receipts.iter_receipts(period, grant_id), None) is None:
                self.settle(period, grant_id)
        self.receipts.add(period, receipts)

    def settle(self, period: int, grant_id: bytes) -> None:
        """Note that nobody has the tags of a grant's lost receipts."""
        self._settled[period, grant_id] = (time.monotonic(), self.fetcher.sealer.fingerprint)

    def is_settled(self, period: int, grant_id: bytes) -> bool:
        """Return False if the tags of a grant's lost receipts may still arrive."""
        _, fingerprint = self._settled.get((period, grant_id), (0.0, None))
        return fingerprint == self.fetcher.sealer.fingerprint

    def is_awaited(self, period: int, grant_id: bytes) -> bool:
        """Return True if a grant has lost receipts whose sealed copies may arrive. Blocking."""
        if self._node.rules < RULES_MIN or self.is_settled(period, grant_id):
            return False
        return next(self.receipts.iter_receipts(period, grant_id), None) is not None

    def list_unsettled(self) -> list[_GrantPeriod]:
        """Return the grants whose lost tags may still arrive. Blocking."""
        return [each for each in self.receipts.list_grants() if not self.is_settled(*each)]

    async def list_due(self, retained: Sequence[int]) -> list[_GrantPeriod]:
        """Forget what has expired, and return the grants whose lost tags are to be tried again."""

        def list_grants() -> list[_GrantPeriod]:
            self.receipts.remove_expired(retained)
            if grants := self.receipts.list_grants():
                self.fetcher.sealer.refresh()
            return grants

        grants, since_s = await in_thread(list_grants), time.monotonic() - RETRY_S
        for key in list(self._settled):
            if key[0] not in retained:
                del self._settled[key]
        return [x for x in grants if not self.is_settled(*x) or self._settled[x][0] < since_s]

    def read_batch(self, period: int, grant_id: bytes, after: bytes) -> list[PendingReceipt]:
        """Return a grant's next lost receipts after an access id. Blocking."""
        return list(
            islice(self.receipts.iter_receipts(period, grant_id, after=after), RECEIPTS_MAX)
        )
