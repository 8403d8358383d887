"""Fetches the sealed copies of a provider's lost tag keys and tags.

The holder is asked first. The other departments follow, because a change of members or hosts can
have changed the holder. Only the holder's silence leaves a question open.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from cachetools import TTLCache

from contracts.consortium import get_active_departments, get_member, list_serving_nodes
from contracts.grants import Grant, get_subject_tag_key
from contracts.usage_index_proofs import PendingReceipt, get_matching_tags
from node.gateway.exchange.sealed_copies.client import HolderClient
from node.gateway.exchange.sealed_copies.protocol import (
    FETCH_RESPONSE,
    RESPONSE_TARGET_BYTES,
    RULES_MIN,
    Fetch,
    find_scope,
    get_holder,
)
from node.gateway.exchange.sealed_copies.sealer import Sealer
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.exchange_tags import ExchangeTags
from node.replication.runtime.node import Node
from node.system.threads import in_thread

MISSES_MAX = 16_384
"""Maximum number of tag keys of which the node remembers that nobody has a usable copy."""

RETRY_S = 86_400.0
"""After this long, the node asks again for what nobody had."""


class FetchedTags(NamedTuple):
    """The verified tags of receipts by access id, and whether the holder has none of the others."""

    tags: dict[bytes, ExchangeTags]
    is_settled: bool


class CopyFetcher:
    """Fetches one department's sealed copies. Finds none before rules 2."""

    def __init__(self, node: Node, vault: Vault, sealer: Sealer) -> None:
        self._node = node
        self._vault = vault
        self.sealer = sealer
        self.client = HolderClient(node)
        self._misses: TTLCache[tuple[bytes, bytes], bool] = TTLCache(MISSES_MAX, RETRY_S)
        self._mismatched: dict[bytes, bytes] = {}  # by public key: the fingerprint that failed

    def has_wrong_key(self) -> bool:
        """Return True if a missing tag key has a copy that the recovery key does not open."""
        return any(
            fingerprint == self.sealer.fingerprint and not self._vault.subjects.get_tag_key(key)
            for key, fingerprint in self._mismatched.copy().items()
        )

    async def fetch_key(self, grant: Grant, epoch: int, *, ask_again: bool = False) -> bool | None:
        """Store a tag key that the vault lacks. Raises `Unavailable` if the vault fails.

        Args:
            ask_again: Even if nobody had the key recently.

        Returns:
            Whether the vault now has it, or None if a node of the holder may have it but is silent.
        """
        scope = find_scope(grant, epoch)
        public_key = get_subject_tag_key(self._node.executed_view(), grant.grant_id, epoch)
        if scope is None or public_key is None:
            return False
        if self._vault.subjects.get_tag_key(public_key) is not None:
            return True
        await in_thread(self.sealer.refresh)
        fingerprint, is_settled, is_mismatched = self.sealer.fingerprint, True, False
        is_known_miss = not ask_again and (fingerprint, public_key) in self._misses
        if self._node.rules < RULES_MIN or is_known_miss:
            return False
        for department, node_id, is_holder in self._iter_nodes(grant):
            request = Fetch(grant.grant_id, epoch)
            response = await self.client.call(node_id, department, request, FETCH_RESPONSE)
            is_settled &= response is not None or not is_holder
            for key in response.keys if response else ():
                if key.public_key == public_key and (seed := self.sealer.unseal_key(key)):
                    await self._vault.subjects.put_tag_key(public_key, seed, scope=scope)
                    return True
                is_mismatched = True
        if is_mismatched and (public_key in self._mismatched or len(self._mismatched) < MISSES_MAX):
            self._mismatched[public_key] = fingerprint
        if not is_settled:
            return None
        self._misses[fingerprint, public_key] = True
        return False

    async def fetch_tags(
        self, grant: Grant, epoch: int, receipts: Sequence[PendingReceipt]
    ) -> FetchedTags:
        """Fetch the tags of at most `NAMES_MAX` receipts of one epoch, and its key if needed."""
        found: dict[bytes, ExchangeTags] = {}
        if self._node.rules < RULES_MIN:
            return FetchedTags(found, is_settled=True)
        if not (has_key := await self.fetch_key(grant, epoch, ask_again=True)):
            return FetchedTags(found, is_settled=has_key is not None)
        is_settled = True
        for department, node_id, is_holder in self._iter_nodes(grant):
            missing = [each for each in receipts if each.access not in found]
            while missing:
                roots = tuple(each.receipt.subjects_root for each in missing)
                request = Fetch(grant.grant_id, epoch, roots)
                response = await self.client.call(node_id, department, request, FETCH_RESPONSE)
                if response is None or not response.copies:
                    is_settled &= not is_holder
                    break
                found |= await in_thread(self._unseal, grant, missing, response.copies)
                missing = missing[len(response.copies) :]
                size_bytes = sum(len(part) for parts in response.copies for part in parts)
                if missing and size_bytes <= RESPONSE_TARGET_BYTES:  # it is stalling
                    self.client.pause(node_id)
        return FetchedTags(found, is_settled or len(found) == len(receipts))

    def _unseal(
        self, grant: Grant, receipts: Sequence[PendingReceipt], copies: Sequence[Sequence[bytes]]
    ) -> dict[bytes, ExchangeTags]:
        found, first_ledger_id = {}, self._node.first_ledger_id
        for each, parts in zip(receipts, copies, strict=False):
            tags = self.sealer.unseal(grant, each.epoch, each.terms.version, each.receipt, parts)
            if tags and get_matching_tags(first_ledger_id, each.receipt, tags.opening) is not None:
                found[each.access] = tags
        return found

    def _iter_nodes(self, grant: Grant) -> Iterator[tuple[str, bytes, bool]]:
        """Yield a department, one of its nodes, and whether it is the grant's holder."""
        view = self._node.view()
        holder = get_holder(view, grant)
        for node_id in list_serving_nodes(view, holder) if holder else ():
            yield holder or "", node_id, True
        if holder != grant.consumer:
            for node_id in list_serving_nodes(view, grant.consumer):
                yield grant.consumer, node_id, False
        for name in get_active_departments(view):
            member = get_member(view, name)
            if member and name not in (holder, grant.consumer, grant.request.provider):
                for node_id in member.nodes:
                    yield name, node_id, False
