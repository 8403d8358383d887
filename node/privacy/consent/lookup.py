"""The provider's side of consents: looks up those that an exchange or an officer needs."""

from collections.abc import Collection, Iterator

from contracts.calendars import DAY_MS
from contracts.consents import ConsentSet, get_deregistered_ms
from contracts.grants import Grant, get_grant, needs_consent
from contracts.state import grants_list
from node.privacy.consent.fetcher import ConsentFetcher
from node.privacy.consent.messages import ConsentEntry, StoredConsent
from node.privacy.consent.recovery import get_provider
from node.privacy.consent.store import ConsentStore, index_by_grant
from node.replication.peers.rpc import RpcError
from node.replication.runtime.node import Node
from node.system.threads import in_thread


class ConsentLookup:
    """Finds the active consents to the use of one provider's data."""

    def __init__(self, *, node: Node, store: ConsentStore, fetcher: ConsentFetcher) -> None:
        self._node = node
        self._store = store
        self._fetcher = fetcher

    async def find_active(self, grant: Grant, named: Collection[str]) -> ConsentSet | None:
        """Return an active consent for each named person, or None if any of them has none.

        Raises:
            RpcError: The node cannot tell until it has recovered further consents.
            Unavailable: The vault cannot be read.
        """
        values = {index_by_grant(grant, identifier) for identifier in named}
        active = await self._read_active(grant, values)
        if len(active) < len(values):  # this node may have missed some, or lag
            has_all = await self._fetcher.fetch_now() and not self._lacks_consent_to(grant)
            active = await self._read_active(grant, values)
            if len(active) < len(values) and not has_all:
                raise RpcError("not-ready", "the provider's node is still recovering consents")
        if not active or len(active) < len(values):
            return None
        # The consumer gets this time, so it must not give away a child's date of birth.
        ends_ms = [entry.stored.valid_until_ms for entry in active.values()]
        until_ms = min(self._node.ledger_clock.now_ms() + DAY_MS, *ends_ms)
        return ConsentSet(tuple(entry.terms.consent_id for entry in active.values()), until_ms)

    async def list_for(self, identifiers: Collection[str]) -> tuple[list[ConsentEntry], bool]:
        """Return a person's consents to the provider's grants, newest first.

        Returns:
            The consents, and whether the list is complete. It is not while the node is recovering
            consents, or cannot confirm that it has caught up with the ledger.
        """
        is_exhaustive = await self._fetcher.fetch_now()
        view, provider = self._node.view(), self._fetcher.department
        lacks_any = any(
            state.withdrawn is None and get_provider(view, state) == provider
            for state in self._fetcher.list_missing()
        )
        found = await in_thread(lambda: list(self._iter_stored(identifiers)))
        entries = [each for grant, stored in found for each in self._store.evaluate(stored, grant)]
        entries.sort(key=lambda entry: -entry.state.given.height)
        return entries, is_exhaustive and not lacks_any

    def _iter_stored(
        self, identifiers: Collection[str]
    ) -> Iterator[tuple[Grant, Collection[StoredConsent]]]:
        """Yield a person's consents by grant, which is how a provider indexes them. Blocking."""
        view, provider = self._node.view(), self._fetcher.department
        for dataset in view.datasets(provider):
            for grant_id in view.list_items(grants_list(provider, dataset.offer.name)):
                grant = get_grant(view, grant_id)
                if grant is not None and needs_consent(view, grant.request, dataset):
                    values = [index_by_grant(grant, each) for each in identifiers]
                    yield grant, self._store.find(values)

    def _lacks_consent_to(self, grant: Grant) -> bool:
        """Return True if a consent that may be active has yet to be fetched."""
        view = self._node.executed_view()
        return any(
            state.grant_id == grant.grant_id
            and state.withdrawn is None
            and not state.is_replaced
            and get_deregistered_ms(view, state) is None
            for state in self._fetcher.list_missing()
        )

    async def _read_active(self, grant: Grant, values: Collection[str]) -> dict[str, ConsentEntry]:
        """Return the active consents that this node has, by index value."""
        found = await in_thread(lambda: {value: self._store.find([value]) for value in values})
        active = {}
        for value, consents in found.items():
            for entry in self._store.evaluate_decisions(consents, grant):
                if entry.status == "active":
                    active[value] = entry
        return active
