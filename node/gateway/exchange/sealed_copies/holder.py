"""Stores other departments' sealed copies, and returns them to their providers.

A provider cannot fill the disk. It gets room for one key per tag epoch and node, and for one copy
per certified receipt, of the size that the receipt implies. The disk's reserve is never used.
"""

from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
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
    DEPOSIT,
    FETCH,
    RESPONSE_TARGET_BYTES,
    CopyPart,
    Deposit,
    DepositResponse,
    Fetch,
    FetchResponse,
    get_holder,
)
from node.gateway.exchange.sealed_copies.sealing import (
    OVERHEAD_BYTES,
    PART_BYTES,
    get_copy_bytes_max,
)
from node.gateway.exchange.spool import check_free_space
from node.gateway.exchange.vault import Vault
from node.replication.peers.rpc import RpcError
from node.replication.runtime.node import Node
from node.replication.storage.scope_schedule import Scope
from node.system.threads import in_thread

CATCH_UP_S = 2.0
"""How long a holder waits for the record of a receipt that the provider has seen certified."""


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
            grant = self._authorize(sender, deposit.grant_id)
            if get_holder(self._node.executed_view(), grant) != self._department:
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
            scope = _find_scope(grant, epoch)
            if scope is None or get_subject_tag_key(view, grant.grant_id, epoch) != key.public_key:
                raise RpcError("epoch-mismatch", "this node does not have that key on its ledger")
            changes |= self._copies.prepare_key(scope, sender, key)
            # A retired node's recovery key may have been stolen.
            outdated += self._copies.locate_keys(
                scope, key.public_key, lambda each: not may_act_for(view, NodeId(each), provider)
            )
        receipts = {
            (record_id, item.subjects_root): (item, _find_scope(grant, line.subjects_epoch))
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
            if receipt is None or scope is None or not _fits(part, receipt, field_count):
                raise RpcError("malformed-request", "no unexpired receipt accounts for this copy")
            changes |= self._copies.prepare_part(scope, part.root, part.number, part.sealed)
        if changes or outdated:
            check_free_space(self._directory, sum(map(len, changes.values())), "sealed copies")
            self._copies.write(changes, outdated)
        wanted = tuple(
            root
            for epoch, root in deposit.offered
            if (scope := _find_scope(grant, epoch)) and not self._copies.has_copy(scope, root)
        )
        return DepositResponse(self._vault.restore_state.get_generation(), wanted)

    def _load(self, grant: Grant, request: Fetch) -> FetchResponse:
        scope = _find_scope(grant, request.epoch)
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


def _find_scope(grant: Grant, epoch: int) -> Scope | None:
    state = grant.get_tag_epoch(epoch)
    return None if state is None else Scope(grant.grant_id, state.period)


def _fits(part: CopyPart, receipt: Receipt, field_count: int) -> bool:
    room_bytes = get_copy_bytes_max(receipt, field_count) - part.number * PART_BYTES
    return room_bytes > 0 and len(part.sealed) <= min(room_bytes, PART_BYTES) + OVERHEAD_BYTES


@contextmanager
def _translate_errors() -> Iterator[None]:
    try:
        yield
    except Malformed as error:
        raise RpcError("malformed-request", str(error)) from None
    except Unavailable as error:
        raise RpcError(*describe_unavailable(error)) from None
