"""Finds a department's grants on a dataset by application, purpose and description.

The ledger's index of application grants stops at 128 entries, and omits some ended grants. This
one is built from the department's whole list of grants, and then follows the new blocks.
"""

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import closing
from typing import NamedTuple

from cachetools import LRUCache

from contracts.grants import GrantRequest, get_grant
from contracts.state import consumer_grants_list, grant_events_list
from node.replication.runtime.node import Node
from node.replication.storage.ledger_view import LedgerView, StoredRecord
from node.system.threads import in_thread
from node.web.handlers.grant_versions import REQUEST_KINDS, get_requested_terms

DATASETS_MAX = 1_024
"""Maximum number of indexed datasets. The least recently used one is indexed again when needed."""

INLINE_LEAVES_MAX = 64
"""More new leaves are read in a thread."""

INCREMENTAL_LEAVES_MAX = 20_000
"""Number of new leaves above which indexing a dataset again is faster than reading them."""


class GrantName(NamedTuple):
    """What a request can say to select grants. None matches any, like a steward's token."""

    application: str | None = None
    purpose: str | None = None
    description: str | None = None

    def matches(self, terms: GrantRequest) -> bool:
        """Return whether a version of a grant has this name."""
        return (
            self.application in (None, *terms.applications)
            and self.purpose in (None, terms.purpose)
            and self.description in (None, terms.description)
        )


type _Index = dict[GrantName, dict[bytes, None]]


class GrantDirectory:
    """An in-memory index of one department's grants, for use on the event loop.

    It knows every version that was requested, so callers check what was approved.
    """

    def __init__(self) -> None:
        self._indexes: LRUCache[str, _Index] = LRUCache(DATASETS_MAX)
        self._tree_size = 0
        self._lock = asyncio.Lock()

    async def find(self, node: Node, consumer: str, dataset: str, name: GrantName) -> list[bytes]:
        """Return the IDs of the grants on "publisher/name" of which any version has this name."""
        async with self._lock:
            await self._follow(node.view(), consumer)
            if dataset not in self._indexes:
                self._indexes[dataset] = await in_thread(_build_index, node, consumer, dataset)
            return list(self._indexes[dataset].get(name, ()))

    async def _follow(self, view: LedgerView, consumer: str) -> None:
        leaves = range(self._tree_size, view.count_leaves())
        if len(leaves) > INCREMENTAL_LEAVES_MAX:
            self._indexes.clear()
        if leaves and self._indexes:
            found = _select_versions(view.iter_records(leaves, kinds=REQUEST_KINDS), consumer)
            if len(leaves) > INLINE_LEAVES_MAX:
                found = iter(await in_thread(list, found))
            for grant_id, terms in found:
                if (index := self._indexes.get(terms.dataset_name)) is not None:
                    _add(index, grant_id, terms)
        self._tree_size = leaves.stop


def _build_index(node: Node, consumer: str, dataset: str) -> _Index:
    index: _Index = {}
    with closing(node.store.snapshot()) as snapshot:
        view = LedgerView(snapshot)
        for grant_id in view.list_items(consumer_grants_list(consumer, *dataset.split("/"))):
            grant = get_grant(view, grant_id)
            assert grant is not None, "a listed grant exists"
            _add(index, grant_id, grant.request)
            if grant.versions > 1:
                records = view.listed_records(grant_events_list(grant_id))
                for _, terms in _select_versions(records, consumer):
                    _add(index, grant_id, terms)
    return index


def _select_versions(
    records: Iterable[StoredRecord], consumer: str
) -> Iterator[tuple[bytes, GrantRequest]]:
    for record in records:
        if record.header.department == consumer and record.header.kind in REQUEST_KINDS:
            yield record.grant_ids[0], get_requested_terms(record)


def _add(index: _Index, grant_id: bytes, terms: GrantRequest) -> None:
    for application in (None, *terms.applications):
        for purpose in (None, terms.purpose):
            for description in (None, terms.description):
                index.setdefault(GrantName(application, purpose, description), {})[grant_id] = None
