"""Finds all accesses to a person's data at a provider, whether indexed or not."""

import asyncio
import time
from functools import cache

from anyio import CapacityLimiter

from audit.usage_index import (
    SubjectAccesses,
    UnindexedAccess,
)
from contracts.catalogue import (
    normalize_identifier,
)
from contracts.grants import Grant, get_grant, get_subject_tag_key
from contracts.subjects import subject_tag
from contracts.usage_index import get_latest_index
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.store_keys import Get
from ledger.vrf import VrfKey
from node.errors import Unavailable
from node.exchange.subject_tags import TagKeys
from node.exchange.vault import Vault
from node.peers.rpc import PeerUnavailable, RpcError
from node.privacy.access_log import AccessLogService
from node.privacy.usage_index import UsageIndexer
from node.runtime.node import Node
from node.sources.base import SourceUnavailable

UNINDEXED_BUDGET_S = 30.0
"""Time budget for searching the receipts that no index covers yet, per auditor's request."""


class AccessHistory:
    """Searches one department's accesses for auditors, access reports and notices."""

    def __init__(
        self,
        *,
        node: Node,
        vault: Vault,
        indexer: UsageIndexer,
        tag_keys: TagKeys,
        access_log: AccessLogService,
    ) -> None:
        self._node = node
        self._vault = vault
        self._indexer = indexer
        self._tag_keys = tag_keys
        self._access_log = access_log
        self.audits = CapacityLimiter(1)

    def audit_subject(
        self, provider: str, identifier: str, loop: asyncio.AbstractEventLoop
    ) -> SubjectAccesses:
        """Return a person's access log, and her accesses that it does not cover. Blocking.

        Raises:
            SourceUnavailable: The index or a tag key is not available at the moment.
        """
        if get_latest_index(self._node.view(), provider) is None:
            return SubjectAccesses(
                provider, None, *self._find_unindexed(lambda _: None, identifier, loop)
            )
        try:
            # Read before the log is built, so that a new index causes an overlap and not a gap.
            _, index = self._indexer.published()
        except Unavailable as error:
            raise SourceUnavailable(str(error)) from None
        log = encode(self._access_log.build_access_log([identifier], loop))
        return SubjectAccesses(provider, log, *self._find_unindexed(index, identifier, loop))

    def _find_unindexed(
        self, index: Get, identifier: str, loop: asyncio.AbstractEventLoop
    ) -> tuple[list[UnindexedAccess], bool]:
        """Return a person's accesses that an index lacks, and whether all receipts were opened."""

        @cache
        def compute_tag(grant_id: bytes, epoch: int) -> bytes | None:
            key = self._load_tag_key(grant_id, epoch, loop)
            normalized = normalize_identifier(identifier, self._get_grant(grant_id).normalization)
            return None if key is None else subject_tag(key, grant_id, normalized)

        found: list[UnindexedAccess] = []
        is_complete, deadline_s = True, time.monotonic() + UNINDEXED_BUDGET_S
        try:
            for batch, openings in self._indexer.iter_unindexed(index):
                if time.monotonic() > deadline_s:
                    return found, False
                tag = compute_tag(batch.grant_id, batch.epoch)
                for (access, receipt), opening in zip(batch.receipts, openings, strict=True):
                    if tag is None or opening is None:
                        is_complete = is_complete and not receipt.subjects
                        continue
                    found += (
                        UnindexedAccess(batch.grant_id.hex(), access.hex(), group.fields)
                        for group in opening.groups
                        if tag in group.tags
                    )
        except (Malformed, PeerUnavailable, RpcError, Unavailable):
            return found, False
        return found, is_complete

    def _load_tag_key(
        self, grant_id: bytes, epoch: int, loop: asyncio.AbstractEventLoop
    ) -> VrfKey | None:
        """Return an epoch's private key, or None if it is lost, expired or absent. Blocking."""
        public_key = get_subject_tag_key(self._node.view(), grant_id, epoch)
        if public_key is None or self._get_grant(grant_id).get_tag_epoch(epoch) is None:
            return None
        seed = self._vault.get_tag_key(public_key)
        if seed is None:
            fetch = self._tag_keys.fetch_seed(grant_id, epoch, public_key)
            seed = asyncio.run_coroutine_threadsafe(fetch, loop).result()
        return None if seed is None else VrfKey(seed)

    def _get_grant(self, grant_id: bytes) -> Grant:
        grant = get_grant(self._node.view(), grant_id)
        assert grant is not None, "an indexed grant is in the state"
        return grant
