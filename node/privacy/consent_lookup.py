"""The provider's side of consents: looks up those that an exchange needs."""

import asyncio
from collections.abc import Collection

from contracts.calendars import DAY_MS
from contracts.consents import ConsentSet
from contracts.grants import Grant
from node.exchange.provider.authorizer import CATCH_UP_S
from node.privacy.consent_store import ConsentStore, index_by_grant
from node.privacy.consents import ConsentEntry
from node.runtime.node import Node
from node.system.threads import in_thread


class ConsentLookup:
    """Finds the active consents to the use of one provider's data."""

    def __init__(self, *, node: Node, store: ConsentStore) -> None:
        self._node = node
        self._store = store

    async def find_active(self, grant: Grant, named: Collection[str]) -> ConsentSet | None:
        """Return an active consent for each named person, or None if any of them has none.

        Args:
            named: Normalized identifiers.

        Raises:
            Unavailable: The vault cannot be read.
        """
        values = {index_by_grant(grant, identifier) for identifier in named}
        active = await self._read_active(grant, values)
        missing = sorted(values - active.keys())
        if missing:  # this node may have missed them, or lag
            barrier = self._node.read_barrier(timeout_s=CATCH_UP_S)
            await asyncio.gather(self._store.fetch_from_peers(missing), barrier)
            active = await self._read_active(grant, values)
        if not active or len(active) < len(values):
            return None
        # The consumer gets this time, so it must not give away a child's date of birth.
        ends_ms = [entry.stored.valid_until_ms for entry in active.values()]
        until_ms = min(self._node.ledger_clock.now_ms() + DAY_MS, *ends_ms)
        return ConsentSet(tuple(entry.terms.consent_id for entry in active.values()), until_ms)

    async def _read_active(self, grant: Grant, values: Collection[str]) -> dict[str, ConsentEntry]:
        """Return the active consents that this node has, by index value."""
        found = await in_thread(lambda: {value: self._store.find([value]) for value in values})
        active = {}
        for value, consents in found.items():
            for entry in self._store.evaluate(consents, grant):
                if entry.status == "active":
                    active[value] = entry
        return active
