"""Stores other departments' sealed copies, and returns them to their providers.

A provider cannot fill the disk. It gets room for one key per tag epoch and node, and for one copy
per certified receipt, of the size that the receipt implies. The disk's reserve is never used.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing, contextmanager, suppress
from pathlib import Path

from contracts.consortium import may_act_for
from contracts.exchanges import Receipt, ReceiptLine
from contracts.grants import Grant, get_grant, get_subject_tag_key
from ledger.codec import encode_for_peer
from ledger.errors import Malformed
from ledger.types import NodeId
from node.errors import Unavailable, describe_unavailable
from node.gateway.exchange.receipt_lookup import read_items, wait_until_certified
from node.gateway.exchange.sealed_copies.protocol import (
    CATCH_UP_S,
    DEPOSIT,
    FETCH,
    RESPONSE_TARGET_BYTES,
    Deposit,
    DepositResponse,
    Fetch,
    FetchResponse,
    find_scope,
    iter_holders,
)
from node.gateway.exchange.sealed_copies.sealing import (
    PART_BYTES,
    fits_receipt,
)
from node.gateway.exchange.spool import check_free_space
from node.gateway.exchange.vault import Vault
from node.replication.peers.rpc import RpcError
from node.replication.runtime.node import Node
from node.system.threads import in_thread


class CopyHolder:
    """Handles the `deposit-copies` and `fetch-copies` RPCs for one department.

    Args:
        directory: Where the vault is.
    """

    def __init__(self, node: Node, department: str, vault: Vault, directory: Path) -> None:
        self._node = node
        self._department = department
        self._vault = vault
        self._copies = vault.sealed_copies
        self._directory = directory

    async def serve_deposit(self, sender: bytes, body: bytes) -> AsyncIterator[bytes]:
        """Store keys and parts, and say which of the offered copies are missing."""
        with _translate_errors():
            deposit = DEPOSIT.decode(body)
            leaves = {}
            for record_id in {part.receipt_record for part in deposit.parts}:
                location = await wait_until_certified(self._node, record_id, timeout_s=CATCH_UP_S)
                if location is None:
                    raise RpcError("not-certified", "this node does not have the receipt")
                leaves[record_id] = location.leaf_index
            if deposit.keys:
                await self._wait_for_epoch(deposit.grant_id, max(each for each, _ in deposit.keys))
            grant = self._authorize(sender, deposit.grant_id)
            if self._department not in iter_holders(self._node.executed_view(), grant):
                raise RpcError("not-the-consumer", "another department holds this grant's copies")
            await self._vault.ready()
            response = await in_thread(self._store, sender, grant, deposit, leaves)
        yield encode_for_peer(response, self._node.rules)

    async def serve_fetch(self, sender: bytes, body: bytes) -> AsyncIterator[bytes]:
        """Return an epoch's keys, and as many of the copies as fit into a response."""
        with _translate_errors():
            request = FETCH.decode(body)
            grant = self._authorize(sender, request.grant_id)
            await self._vault.ready()
            response = await in_thread(self._load, grant, request)
        encoded = encode_for_peer(response, self._node.rules)
        for start in range(0, len(encoded), PART_BYTES):
            yield encoded[start : start + PART_BYTES]

    async def _wait_for_epoch(self, grant_id: bytes, epoch: int) -> None:
        heights = self._node.events.heights(-1, certified=True)
        with suppress(TimeoutError):
            async with asyncio.timeout(CATCH_UP_S), aclosing(heights):
                async for _ in heights:
                    if get_subject_tag_key(self._node.view(), grant_id, epoch):
                        return

    def _authorize(self, sender: bytes, grant_id: bytes) -> Grant:
        view = self._node.executed_view()
        grant = get_grant(view, grant_id)
        if grant is None or not may_act_for(view, NodeId(sender), grant.request.provider):
            raise RpcError("not-the-provider", "only a grant's provider has access to its copies")
        return grant

    def _store(
        self, sender: bytes, grant: Grant, deposit: Deposit, leaves: dict[bytes, int]
    ) -> DepositResponse:
        view, provider = self._node.view(), grant.request.provider
        changes: dict[bytes, bytes] = {}
        outdated: list[bytes] = []
        for epoch, key in deposit.keys:
            scope = find_scope(grant, epoch)
            if scope is None or get_subject_tag_key(view, grant.grant_id, epoch) != key.public_key:
                raise RpcError("epoch-mismatch", "this node does not have that key on its ledger")
            changes |= self._copies.prepare_key(scope, sender, key)
            # A retired node's recovery key may have been stolen.
            outdated += self._copies.locate_keys(
                scope, key.public_key, lambda each: not may_act_for(view, NodeId(each), provider)
            )
        receipts = {
            (record_id, item.subjects_root): (item, find_scope(grant, line.subjects_epoch))
            for record_id, leaf in leaves.items()
            for line, item in read_items(
                self._node, leaf, kind="exchange.receipts", department=provider
            )
            if line.grant_id == grant.grant_id
            if isinstance(line, ReceiptLine) and isinstance(item, Receipt)
        }
        field_count = len(grant.lifetime_terms.revealed_fields)
        for part in deposit.parts:
            receipt, scope = receipts.get((part.receipt_record, part.root), (None, None))
            if (
                receipt is None
                or scope is None
                or not fits_receipt(receipt, field_count, part.number, part.sealed)
            ):
                raise RpcError("malformed-request", "no unexpired receipt accounts for this copy")
            changes |= self._copies.prepare_part(scope, part.root, part.number, part.sealed)
        if changes or outdated:
            check_free_space(self._directory, sum(map(len, changes.values())), "sealed copies")
            self._copies.write(changes, outdated)
        wanted = tuple(
            root
            for epoch, root in deposit.offered
            if (scope := find_scope(grant, epoch)) and not self._copies.has_copy(scope, root)
        )
        return DepositResponse(self._vault.restore_state.get_generation(), wanted)

    def _load(self, grant: Grant, request: Fetch) -> FetchResponse:
        scope = find_scope(grant, request.epoch)
        public_key = get_subject_tag_key(self._node.view(), grant.grant_id, request.epoch)
        if scope is None or public_key is None:
            raise RpcError("epoch-mismatch", "this node does not have that key on its ledger")
        copies, size_bytes = [], 0
        for root in request.roots:
            copies.append(self._copies.get_parts(scope, root))
            size_bytes += sum(map(len, copies[-1]))
            if size_bytes > RESPONSE_TARGET_BYTES:
                break
        return FetchResponse(self._copies.list_keys(scope, public_key), tuple(copies))


@contextmanager
def _translate_errors() -> Iterator[None]:
    try:
        yield
    except Malformed as error:
        raise RpcError("malformed-request", str(error)) from None
    except Unavailable as error:
        raise RpcError(*describe_unavailable(error)) from None
