"""Recounts other providers' usage indexes when this department is assigned to them.

A recounter has one store per draw (`contracts.usage_index.RecountDraw`). It therefore extends its
store daily while it follows an open period, and starts from scratch for a closing or rebuilt root.
It also starts again if the provider has lost openings that the store still contains, or regained
some: a loss that the provider states is not an omission.
"""

import time
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from pathlib import Path

from common.paths import path_exists
from contracts.consortium import is_retired
from contracts.grants import get_grant
from contracts.periods import get_period, get_provider_periods
from contracts.usage_index import (
    IndexState,
    SubjectsRecount,
    get_index,
    get_latest_index,
    is_recount_settled,
    must_recount,
)
from contracts.usage_index_proofs import OmittedAccess, iter_providers, read_access
from ledger.codec import Format
from ledger.timestamps import format_time
from ledger.types import HASH_BYTES
from node.alarms import Alarm
from node.privacy.usage_index.builder import INDEX_ENTRY_METHOD, IndexBuilder
from node.privacy.usage_index.schedule import is_recount_window_closed, list_due_recounters
from node.privacy.usage_index.stores import IndexStores, StoreId
from node.privacy.usage_index.tree import find_omitted_access, read_receipt
from node.replication.runtime.department_rpc import list_siblings
from node.replication.runtime.node import Node
from node.replication.runtime.prover import CertifiedSnapshot, create_prover
from node.system.files import write_atomically
from node.system.threads import in_thread


class IndexRecounter:
    """Recounts usage indexes for one department, and proves the omissions that it finds.

    Args:
        submit: Submits a record of a kind, unless another node of the department was first.
    """

    def __init__(
        self,
        node: Node,
        department: str,
        stores: IndexStores,
        builder: IndexBuilder,
        submit: Callable[[str, Format], Awaitable[None]],
    ) -> None:
        self._node = node
        self._department = department
        self._stores = stores
        self._builder = builder
        self._submit = submit
        self._finished: set[tuple[str, int, int]] = set()  # provider, period and cutoff
        self._restarted: set[tuple[str, int, int]] = set()

    def list_due(self, settled_ms: int) -> list[IndexState]:
        """Return the indexes up to `settled_ms` that this department has to recount. Blocking.

        That includes an index that it disputed before the node started, because the node has then
        lost its alarm and may be missing the proof.
        """
        view = self._node.view()
        latest = {
            (provider, period.number, period.indexed_until_ms)
            for provider in iter_providers(self._node.store.get)
            if provider != self._department and not is_retired(view, provider)
            for period in get_provider_periods(view, provider).retained.values()
            if period.expired_ms < period.indexed_until_ms <= settled_ms
        }
        self._finished &= latest
        self._restarted &= latest
        due = []
        for key in sorted(latest - self._finished, reverse=True):
            state = get_index(view, *key)
            assert state is not None, "a period refers to its latest index"
            assigned = list_due_recounters(self._node, state)
            if must_recount(state, self._department, assigned):
                due.append(state)
            elif is_recount_window_closed(self._node, state) or is_recount_settled(
                state, self._department, assigned
            ):
                self._finished.add(key)
        return due

    async def recount(self, state: IndexState) -> bool:
        """Recount an index for one time slice, and record the result if it is finished.

        Returns:
            False if there is work left. Raises the same as `IndexBuilder`, and also `NotCertified`
            and `Unprovable`.
        """
        index, store_id = state.index, _get_store_id(state)
        summary = await self._builder.run(self._builder.extend, store_id, index.until_ms)
        if summary is None:
            return False
        key = (store_id.provider, index.period, index.until_ms)
        if self._department not in state.differing:
            _, unopened = summary
            is_extended = store_id.first_cutoff_ms < index.until_ms
            if is_extended and unopened != index.unopened and key not in self._restarted:
                self._restarted.add(key)
                await in_thread(self._stores.remove, store_id)
                return False
            await self._submit("subjects.recount", SubjectsRecount(*key, *summary))
        # The ledger rejects a recount that may differ only because of an expiry.
        recorded = get_index(self._node.view(), *key) or state
        if self._department not in (*recorded.confirmed, *recorded.differing):
            return True
        if summary == index.summary:
            self._node.alarms.clear("usage-index-mismatch", about=_get_name(state))
        else:
            await self._report_mismatch(state)
        self._finished.add(key)
        await in_thread(self.remove_unused)
        return True

    async def _report_mismatch(self, state: IndexState) -> None:
        """Try to prove an omission, and raise an alarm in any case."""
        proof = self._stores.directory / f"{_get_name(state)}-{state.index.until_ms}.json"
        try:
            if not path_exists(proof):
                await self._builder.run(self._write_omission_proof, state, proof)
        finally:
            start = format_time(state.start_ms)
            end = format_time(min(state.end_ms, state.index.until_ms))
            index = f"{state.event.department}'s usage index from {start} to {end}"
            detail = f"{index} differs from this node's recount, but no omission could be proven"
            if path_exists(proof):
                detail = f"{index} omits an access. The proof is {proof}"
            alarm = Alarm("usage-index-mismatch", detail)
            self._node.alarms.activate(alarm, about=_get_name(state))

    def _write_omission_proof(self, state: IndexState, path: Path) -> None:
        """Write a proof that a provider's index omits an access. Blocking.

        Writes nothing if the provider's nodes do not disclose their version of the index.
        """
        provider, index = state.event.department, state.index
        omission = self._find_omission(state)
        if omission is None:
            return
        grant_id = omission.tagged.key[:HASH_BYTES]
        with closing(self._node.store.snapshot()) as ledger:
            receipt = read_receipt(ledger.get, omission.access)
            time_ms = read_access(ledger.get, grant_id, omission.access).time_ms
        [shared] = self._builder.collect_openings(provider, index.period, [receipt])
        if shared is None:
            return
        certified = CertifiedSnapshot(self._node)
        with certified as reader:
            prover = create_prover(self._node, reader, certified.certificate)
            proof = prover.omission(
                provider, index.period, index.until_ms, omission, shared.opening
            )
        receipt_note = grant_id + time_ms.to_bytes(8, "big")
        write_atomically(path.with_suffix(".receipt"), receipt_note, mode=0o600)
        write_atomically(path, proof, mode=0o600)

    def _find_omission(self, state: IndexState) -> OmittedAccess | None:
        provider, index = state.event.department, state.index
        with self._stores.open(_get_store_id(state)) as store:
            for node_id in list_siblings(self._node, provider):
                get_remote = partial(
                    self._builder.call, node_id, provider, INDEX_ENTRY_METHOD, index.period
                )
                seed = time.monotonic_ns()
                if omission := find_omitted_access(store.get, get_remote, index.root, seed=seed):
                    return omission
        return None

    def remove_unused(self) -> None:
        """Remove the stores that no recount needs, and the proofs of expired receipts. Blocking."""
        for store_id in self._stores.list_ids():
            if store_id.provider != self._department and not self._is_needed(store_id):
                self._stores.remove(store_id)
        for path in self._stores.directory.glob("*.receipt"):
            receipt_note = path.read_bytes()
            grant = get_grant(self._node.view(), receipt_note[:HASH_BYTES])
            if grant and int.from_bytes(receipt_note[HASH_BYTES:], "big") < grant.expired_until_ms:
                path.with_suffix(".json").unlink(missing_ok=True)  # it contains a tag
                path.unlink(missing_ok=True)

    def clear_expired_alarms(self) -> None:
        """Clear the alarms about indexes whose period has wholly expired."""
        for name in self._node.alarms.get_subjects("usage-index-mismatch"):
            provider, _, period = name.rpartition("-")
            if get_period(self._node.view(), provider, int(period)) is None:
                self._node.alarms.clear("usage-index-mismatch", about=name)

    def _is_needed(self, store_id: StoreId) -> bool:
        view = self._node.view()
        state = get_latest_index(view, store_id.provider, store_id.period)
        if state is None or store_id != _get_store_id(state) or store_id.is_expired(view):
            return False
        assigned = list_due_recounters(self._node, state)
        return not state.is_closed or must_recount(state, self._department, assigned)


def _get_store_id(state: IndexState) -> StoreId:
    return StoreId(state.event.department, state.index.period, state.draw.until_ms)


def _get_name(state: IndexState) -> str:
    return f"{state.event.department}-{state.index.period}"
