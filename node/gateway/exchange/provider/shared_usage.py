"""What all nodes of a provider together have used of a grant's limits on rows, bytes and subjects.

The ledger has every receipt, but only with rounded amounts. The rules:

1. Each node keeps a `Subtotal` of its certified receipts: their rounded and their exact amounts.
2. Siblings exchange all subtotals that they know: after each exchange, and when one appears.
3. What the ledger has beyond the subtotals counts at its rounded amount, which is never too low. So
   a lost message, a crash or a restore can only make a node count too much.
4. A node with siblings catches up with the ledger before it admits an exchange.

Subjects are counted by the `SubjectCensus`, at the same moments.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing, suppress
from functools import reduce
from itertools import islice
from typing import NamedTuple

from contracts.exchanges import Receipt
from contracts.grants import Grant, get_grant, parse_grant
from contracts.ledger_reader import iter_grant_receipts
from contracts.limits import Counts
from contracts.state import grant_key
from ledger import store_keys
from ledger.codec import Decoder, Format, encode_for_peer
from ledger.types import Hash, Natural
from node.errors import Unavailable
from node.gateway.exchange.provider.authorizer import CATCH_UP_S
from node.gateway.exchange.provider.sibling_calls import Siblings
from node.gateway.exchange.provider.subject_census import SubjectCensus
from node.gateway.exchange.subject_tags import TagKeys
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.grant_usage import Subtotal
from node.replication.peers.rpc import ResponsePart, RpcError
from node.replication.runtime.department_rpc import RPC_TIMEOUT_S, list_siblings
from node.replication.runtime.node import Node
from node.system.threads import in_thread

USAGE_METHOD = "grant-usage"

POLL_S = 0.25
"""Interval at which an idle node looks for siblings that have appeared."""

PAUSE_S = 0.05
"""Pause after each round of sharing, so that a busy node shares many exchanges at once."""

RETRY_S = 5.0
"""Delay before a grant is shared again with a sibling that answers pings, but not the RPC."""


class GrantUsage(Format, frozen=True):
    """Body of the `grant-usage` RPC: the subtotals that the sender knows. So is the response."""

    grant_id: Hash
    version: Natural
    subtotals: tuple[Subtotal, ...]


_USAGE: Decoder[GrantUsage] = Decoder(GrantUsage, what="grant usage", bytes_max=64 * 1024)
_SUBTOTALS: Decoder[tuple[Subtotal, ...]] = Decoder(
    tuple[Subtotal, ...], what="subtotals", bytes_max=64 * 1024
)


class Usage(NamedTuple):
    """The exact amounts of the receipts in subtotals, and the rounded ones of all others."""

    exact: Counts
    unaccounted: Counts


def limits_amounts(grant: Grant) -> bool:
    """Return True if a grant limits rows or bytes."""
    return bool(grant.request.limits.rows_max or grant.request.limits.size_bytes_max)


def needs_sharing(grant: Grant) -> bool:
    """Return True if a grant has a limit that the ledger cannot enforce exactly."""
    return limits_amounts(grant) or bool(grant.request.limits.subjects_max)


class SharedUsage:
    """Follows the rules in this module's docstring, for one department.

    Its methods raise `Unavailable` if the vault cannot be accessed.
    """

    def __init__(self, node: Node, department: str, vault: Vault, tag_keys: TagKeys) -> None:
        self._node = node
        self._department = department
        self._vault = vault
        self._tag_keys = tag_keys
        self._siblings = Siblings(node, department, vault)
        self.census = SubjectCensus(node, self._siblings, vault)
        self._started_ms = node.ledger_clock.now_ms()
        # A restored node starts a new subtotal, because its siblings may know more of the old one.
        gaps = vault.restore_state.list_gaps()
        self._owner = f"{node.identity.node_id.hex()}/{gaps[-1].until_ms if gaps else 0}"
        self._responsive: frozenset[bytes] | None = None
        self._unshared: dict[bytes, float] = {}  # by grant id: when it is due, on the loop's clock
        self._has_changed = asyncio.Event()
        self._adoption_lock = asyncio.Lock()

    def reload(self, grant: Grant) -> Grant:
        """Return a grant version with the ledger's latest counts."""
        latest = get_grant(self._node.executed_view(), grant.grant_id)
        return latest if latest is not None and latest.version == grant.version else grant

    def get(self, grant: Grant) -> Usage:
        """Return the rows and bytes that a grant version has used, as far as this node knows."""
        subtotals = self._vault.subtotals.get(grant.grant_id, grant.version)
        exact = reduce(Counts.plus, (each.exact for each in subtotals), Counts())
        rounded = reduce(Counts.plus, (each.rounded for each in subtotals), Counts())
        return Usage(exact, self.reload(grant).used().minus(rounded))

    def record(self, grant: Grant, exact: Counts, receipt: Receipt | None) -> None:
        """Add a certified receipt to this node's subtotal, or an amount that its receipt omits."""
        if limits_amounts(grant):
            rounded = Counts() if receipt is None else Counts(1, receipt.rows, receipt.size_bytes)
            with suppress(Unavailable):  # rule 3 applies, and the store raises an alarm
                subtotal = Subtotal(self._owner, rounded, exact)
                self._vault.subtotals.add(grant.grant_id, grant.version, subtotal)
        if needs_sharing(grant):
            self._unshared[grant.grant_id] = 0.0
            self._has_changed.set()

    async def catch_up(self, grant: Grant) -> None:
        """Learn of all receipts of a grant so far, and count their subjects.

        Raises:
            RpcError: That takes too long.
        """
        try:
            async with asyncio.timeout(RPC_TIMEOUT_S):
                if list_siblings(self._node, self._department):
                    await self._wait_for_ledger()
                await self._adopt_charges(grant)
                await self.census.update(grant.grant_id)
        except TimeoutError:
            raise RpcError("not-ready", "the provider's node is counting the grant's use") from None

    async def exchange_subtotals(self, grant: Grant) -> bool:
        """Exchange subtotals with the responsive siblings. Return False if one of them failed."""
        known = self._vault.subtotals.get(grant.grant_id, grant.version)
        request = GrantUsage(grant.grant_id, grant.version, known)
        siblings = self._siblings.list_responsive()
        calls = (self._siblings.call(each, USAGE_METHOD, request, _SUBTOTALS) for each in siblings)
        responses = await asyncio.gather(*calls)
        for response in filter(None, responses):
            self._vault.subtotals.merge(grant.grant_id, grant.version, response)
        return None not in responses

    async def serve(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `grant-usage` RPC. The sender may be stopping, so fetch its tags now."""
        async with self._siblings.receive(sender, body, _USAGE) as usage:
            self._vault.subtotals.merge(usage.grant_id, usage.version, usage.subtotals)
            grant = get_grant(self._node.executed_view(), usage.grant_id)
            if grant is not None and grant.request.limits.subjects_max:
                await self.catch_up(grant)
                await self._store_subjects(grant)
            response = self._vault.subtotals.get(usage.grant_id, usage.version)
        yield encode_for_peer(response, self._node.rules)

    async def run(self) -> None:
        """Share usage in the background."""
        while True:
            self._has_changed.clear()
            with suppress(Unavailable):  # the store raises an alarm
                await self._share()
            await asyncio.sleep(PAUSE_S)
            with suppress(TimeoutError):
                await asyncio.wait_for(self._has_changed.wait(), POLL_S)

    async def stop(self) -> None:
        """Hand over what the siblings do not know yet.

        A sibling that has just been restored answers only once its vault is unlocked.
        """
        self._unshared = dict.fromkeys(self._unshared, 0.0)
        with suppress(TimeoutError, Unavailable):
            async with asyncio.timeout(RPC_TIMEOUT_S):
                await self._share()  # first, because listing all grants may use up the timeout
                # Treat every sibling as new, since one may have been restored between two polls.
                self._responsive = frozenset()
                await self._share()

    async def _share(self) -> None:
        if self._vault.restore_state.is_locked:
            return
        responsive, now_s = self._siblings.list_responsive(), asyncio.get_running_loop().time()
        if self._responsive is None or responsive - self._responsive:
            self._unshared |= dict.fromkeys(await in_thread(self._list_limited_grants), 0.0)
        self._responsive = responsive
        for grant_id in [key for key, due_s in self._unshared.items() if due_s <= now_s]:
            # An exchange that ends meanwhile makes the grant due again.
            self._unshared[grant_id] = retry_s = now_s + RETRY_S
            is_shared = await self._share_grant(grant_id)
            if is_shared and self._unshared[grant_id] == retry_s:
                del self._unshared[grant_id]

    async def _share_grant(self, grant_id: bytes) -> bool:
        grant = get_grant(self._node.executed_view(), grant_id)
        assert grant is not None, "grants are never deleted"
        await self._adopt_charges(grant)
        is_shared = await self.exchange_subtotals(grant)
        if grant.request.limits.subjects_max:
            await self.census.update(grant_id)
            await self._store_subjects(grant)
        return is_shared

    async def _store_subjects(self, grant: Grant) -> None:
        await in_thread(self._vault.subjects.counter.save)
        await self._tag_keys.fetch_current(grant)  # under a new key, everybody would count again

    def _list_limited_grants(self) -> list[bytes]:
        prefix = store_keys.state_key(grant_key(b""))
        values = self._node.store.scan(prefix, store_keys.prefix_end(prefix))
        return [
            grant.grant_id
            for grant in (parse_grant(value) for _, value in values)
            if grant.request.provider == self._department
            and grant.status in ("approved", "suspended")
            and grant.exchanges
            and needs_sharing(grant)
        ]

    async def _wait_for_ledger(self) -> None:
        height = await self._node.read_barrier(timeout_s=CATCH_UP_S)
        if height is None:
            raise RpcError("not-ready", "the provider's node may be behind the ledger")
        async with aclosing(self._node.events.heights(height - 1, certified=False)) as heights:
            await anext(heights, None)

    async def _adopt_charges(self, grant: Grant) -> None:
        """Turn the total in a vault of 0.5.0 into the subtotal of this node's receipts."""
        store, owner = self._vault.subtotals, self._node.identity.node_id.hex()
        if (charges := store.get_charges(grant.grant_id, grant.version)) is None:
            return
        async with self._adoption_lock:  # it reads all receipts, which must occupy only one thread
            if all(each.owner != owner for each in store.get(grant.grant_id, grant.version)):
                rounded = await in_thread(self._sum_earlier_receipts, grant)
                store.merge(grant.grant_id, grant.version, [Subtotal(owner, rounded, charges)])

    def _sum_earlier_receipts(self, grant: Grant) -> Counts:
        durable = get_grant(self._node.view(), grant.grant_id)
        assert durable is not None, "the grant was used before this node started"
        receipts = iter_grant_receipts(self._node.store, durable, from_ms=0, to_ms=self._started_ms)
        amounts = (
            Counts(1, each.rows, each.size_bytes)
            for each in islice(receipts, grant.before.exchanges, None)
            if self._vault.entries.is_known(each.exchange_id)
        )
        return reduce(Counts.plus, amounts, Counts())
