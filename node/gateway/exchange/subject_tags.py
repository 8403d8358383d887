"""Subject tags (`contracts.subjects`): the provider's keys, and the consumer's proof checks.

The first exchange of personal data under a grant in each retention period generates a random key.
All nodes of the department use the same key, so that a data subject has the same tag whichever node
serves a request. The private key leaves a node only for the department's other nodes, in vault
backups, and sealed under the recovery key (`sealed_copies`):

    generate ── store ── send to the other nodes ── record the public key ── deposit ── use

1. A node that has missed a key fetches it from its siblings in the background, or on first use.
2. A key is *lost* while every sibling denies having it, and no sealed copy arrives. If it is the
   current one, the node generates another, whose record starts a new epoch.
3. A key is *unavailable* while a sibling that may have it does not respond. A lookup then starts a
   new epoch too, but only one per grant and period, because data subjects count again meanwhile.
"""

import asyncio
import secrets
from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing, suppress
from hashlib import sha256

import structlog
from cachetools import LRUCache

from contracts.grants import Grant, get_grant, get_subject_tag_key
from contracts.periods import period_of
from contracts.state import View
from contracts.subjects import SubjectsKey, get_proven_tag, is_key_due
from contracts.usage_index_proofs import iter_period_grants
from ledger.codec import Decoder, Format, encode_for_peer
from ledger.errors import Malformed
from ledger.quotas import GenerationalCache
from ledger.store_keys import Get
from ledger.types import Hash, Natural, PublicKey
from ledger.vrf import PROOF_BYTES, VrfKey
from node.errors import SigningUnavailable, Unavailable, describe_unavailable
from node.gateway.exchange.batcher import ACTOR, TIMEOUT_S
from node.gateway.exchange.sealed_copies.depositor import CopyDepositor
from node.gateway.exchange.sealed_copies.fetcher import CopyFetcher
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.subjects import TagKey
from node.replication.credentials.record_signer import RecordSigner, UnsignedRecord
from node.replication.peers.rpc import ResponsePart, RpcError, method_name_at
from node.replication.replica import ports
from node.replication.runtime.department_rpc import call_node, list_siblings
from node.replication.runtime.node import Node, OutcomeUnknown
from node.replication.storage.scope_schedule import Scope
from node.system.futures import shield
from node.system.threads import in_thread

NO_SUBJECTS = bytes(32)
"""The `subjects_root` of a receipt without subject tags."""

TAG_KEY_METHOD = "tag-key"
"""Name of the RPC with which the nodes of one department share keys."""

CACHED_KEYS_MAX = 4_096
"""Maximum number of current keys that are cached for exchanges."""

STORED_KEYS_CACHED_MAX = 16_384
"""Maximum number of keys of any epoch that are cached for access logs, at about 450 bytes each."""

ATTEMPTS_MAX = 3
"""Maximum number of attempts to find or record a key."""

SEND_TIMEOUT_S = 1.0
"""Timeout for sending a new key to another node, which can still fetch it later."""

RECORD_WAIT_S = 2.0
"""How long a node waits for the record of a sibling that was first to start an epoch."""

CACHED_TAGS_MAX = 32_768
"""Maximum number of verified tags that a consumer caches, at about 250 bytes each."""

INLINE_PROOFS_MAX = 4
"""Maximum number of proofs that are verified on the event loop.

Larger sets are verified in a thread, one set at a time: a thousand proofs take most of a second,
and the vault's writes need threads too.
"""

log = structlog.get_logger("concordat.exchange")


class SharedKey(Format, frozen=True):
    """Body of the `tag-key` RPC between the nodes of one department.

    Attributes:
        key: The public key.
        seed: The private key, for the receiver to store; or None to request it. The response to a
            request is the seed, or empty if the receiver does not have it.
        period: The retention period with which the key expires.
    """

    key: PublicKey
    seed: Hash | None
    grant_id: Hash
    period: Natural


_SHARED_KEY: Decoder[SharedKey] = Decoder(SharedKey, what="subject tag key", bytes_max=256)


class TagKeyUnavailable(RpcError):
    """This node lacks a tag key, and a sibling that may have it does not respond."""

    def __init__(self) -> None:
        super().__init__(
            "tag-key-unavailable", "a node of the provider that may have the key does not respond"
        )


class TagKeys:
    """Manages the subject tag keys of the grants that one department provides."""

    def __init__(
        self,
        *,
        node: Node,
        author: RecordSigner,
        vault: Vault,
        copies: CopyFetcher,
        depositor: CopyDepositor,
    ) -> None:
        self.copies = copies
        self._depositor = depositor
        self._node = node
        self._author = author
        self._vault = vault
        self._cache: LRUCache[bytes, TagKey] = LRUCache(CACHED_KEYS_MAX)
        self._stored: GenerationalCache[bytes, VrfKey] = GenerationalCache(STORED_KEYS_CACHED_MAX)
        self._lookups: dict[bytes, asyncio.Task[TagKey]] = {}

    async def get_or_create(self, grant: Grant) -> TagKey:
        """Return a grant's current key, generating and recording one if necessary.

        Raises:
            RpcError: The key could not be fetched, stored or recorded.
        """
        cached = self._cache.get(grant.grant_id)
        is_due = is_key_due(grant, self._current_period())
        if cached is not None and cached.epoch == grant.subjects_epoch and not is_due:
            return cached
        lookup = self._lookups.get(grant.grant_id)
        if lookup is None:
            lookup = asyncio.create_task(self._load_or_create(grant.grant_id))
            self._lookups[grant.grant_id] = lookup
            lookup.add_done_callback(lambda _: self._lookups.pop(grant.grant_id))
        return await shield(lookup)

    def load_stored(self, public_key: bytes) -> VrfKey | None:
        """Return a private key, or None if the vault lacks it. Blocking and thread-safe."""
        # If the key is destroyed while it is read, it goes into the cache that `clear_cache` drops.
        cache = self._stored
        key = cache.get(public_key)
        if key is None and (seed := self._vault.subjects.get_tag_key(public_key)) is not None:
            key = VrfKey(seed)
            cache.put(public_key, key)
        return key

    def clear_cache(self) -> None:
        """Forget the cached keys, some of which may have expired."""
        self._cache.clear()
        self.copies.sealer.clear_cache()
        self._stored = GenerationalCache(STORED_KEYS_CACHED_MAX)

    async def fetch_seed(self, grant_id: bytes, epoch: int, public_key: bytes) -> bytes | None:
        """Fetch the private key of an epoch from another node. Return None if lost or expired.

        If the current key is lost, a new epoch is started, which makes the loss public.

        Raises:
            TagKeyUnavailable: A node that may have the key does not respond.
            RpcError: The key could not be stored, or a new one was not recorded.
        """
        grant = get_grant(self._node.executed_view(), grant_id)
        if grant is None:
            return None
        state = grant.get_tag_epoch(epoch)
        if state is None:
            return None
        seed = await self._recover(
            grant, epoch, SharedKey(public_key, None, grant_id, state.period)
        )
        if seed is None and grant.subjects_epoch == epoch:
            await self.get_or_create(grant)
        return seed

    def list_missing(self, ledger: Get, period: int) -> list[SharedKey]:
        """Return requests for the unexpired keys of a period that the vault lacks. Blocking."""
        view, missing = self._node.view(), []
        for grant, used in iter_period_grants(ledger, view, self._author.department, period):
            for epoch in used.epochs:
                state = grant.get_tag_epoch(epoch)
                public_key = get_subject_tag_key(view, grant.grant_id, epoch)
                if state and public_key and self._vault.subjects.get_tag_key(public_key) is None:
                    missing.append(SharedKey(public_key, None, grant.grant_id, state.period))
        return missing

    async def fetch_missing(self, requests: Sequence[SharedKey]) -> bool:
        """Fetch and store keys, without starting an epoch. Return False if some are unavailable."""
        is_settled = True
        for request in requests:
            try:
                await self._fetch_from_peers(request)
            except RpcError:
                is_settled = False
        return is_settled

    async def fetch_current(self, grant: Grant) -> None:
        """Fetch a grant's latest key if the vault lacks it and a sibling sends it."""
        key = get_subject_tag_key(self._node.executed_view(), grant.grant_id, grant.subjects_epoch)
        if key and grant.tag_epochs and self._vault.subjects.get_tag_key(key) is None:
            period = grant.tag_epochs[-1].period
            await self.fetch_missing([SharedKey(key, None, grant.grant_id, period)])

    async def serve(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `tag-key` RPC for the other nodes of this department."""
        if sender not in self._list_siblings():
            raise RpcError("not-the-provider", "only nodes of the same department share keys")
        try:
            shared = _SHARED_KEY.decode(body)
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        try:
            await self._vault.ready()
        except Unavailable as error:
            raise RpcError(*describe_unavailable(error)) from None
        if shared.seed is not None:
            await self._store_key(shared, shared.seed)
        elif (seed := self._vault.subjects.get_tag_key(shared.key)) is not None:
            yield seed

    async def _load_or_create(self, grant_id: bytes) -> TagKey:
        current = self._current_period()  # read once: a period may be shorter than an attempt
        for _ in range(ATTEMPTS_MAX):
            view = self._node.executed_view()
            grant = get_grant(view, grant_id)
            assert grant is not None, "the grant of an exchange exists"
            epoch = grant.subjects_epoch
            period = current
            public_key = get_subject_tag_key(view, grant_id, epoch)
            if public_key is not None and not is_key_due(grant, period):
                period = grant.tag_epochs[-1].period
                seed = await self._load_current_seed(grant, public_key)
                if seed is not None:
                    await self._depositor.deposit_key(grant, epoch)
                    key = TagKey(grant_id, epoch, VrfKey(seed), period, _list_earlier(view, grant))
                    self._cache[grant_id] = key
                    return key
            await self._start_epoch(grant_id, epoch + 1, period)
        raise RpcError("not-ready", "other nodes of the provider are recording keys for this grant")

    async def _load_current_seed(self, grant: Grant, public_key: bytes) -> bytes | None:
        """Return the private key of a grant's current epoch, or None if it is to be replaced."""
        period = grant.tag_epochs[-1].period
        seed = self._vault.subjects.get_tag_key(public_key)
        about = {"grant": grant.grant_id.hex(), "epoch": grant.subjects_epoch}
        try:
            request = SharedKey(public_key, None, grant.grant_id, period)
            seed = seed or await self._recover(grant, grant.subjects_epoch, request)
        except TagKeyUnavailable:
            if sum(each.period == period for each in grant.tag_epochs) > 1:
                raise
            log.warning("subject tag key is unavailable; starting a new epoch", **about)
            return None
        if seed is None:
            log.warning("subject tag key is lost", **about)
        return seed

    def _current_period(self) -> int:
        return period_of(self._node.executed_view(), self._node.ledger_clock.now_ms())

    async def _start_epoch(self, grant_id: bytes, epoch: int, period: int) -> None:
        """Generate, distribute and record an epoch's key, unless another node is first."""
        seed = secrets.token_bytes(32)
        public_key = VrfKey(seed).public_key
        shared = SharedKey(public_key, seed, grant_id, period)
        await self._store_key(shared, seed)
        with suppress(TimeoutError):
            async with asyncio.timeout(SEND_TIMEOUT_S):
                await asyncio.gather(*(self._call(each, shared) for each in self._list_siblings()))
        body = SubjectsKey(grant_id, epoch, public_key, period)
        try:
            record = self._author.build(UnsignedRecord("subjects.key", body, ACTOR)).to_bytes()
        except SigningUnavailable as error:
            raise RpcError(*describe_unavailable(error)) from None
        outcome = await self._node.submit(record, wait="certified", timeout_s=TIMEOUT_S)
        if isinstance(outcome, OutcomeUnknown):
            raise RpcError("not-certified", "the subject tag key was not certified in time")
        if isinstance(outcome, ports.Rejected):
            if outcome.code != "epoch-mismatch":
                raise RpcError(outcome.code, outcome.detail)
            await self._wait_for_epoch(grant_id, epoch)

    async def _wait_for_epoch(self, grant_id: bytes, epoch: int) -> None:
        """Wait for a sibling's key record: the leader's rejection can arrive before its block."""
        heights = self._node.events.heights(-1, certified=False)
        with suppress(TimeoutError):
            async with asyncio.timeout(RECORD_WAIT_S), aclosing(heights):
                async for _ in heights:
                    if get_subject_tag_key(self._node.executed_view(), grant_id, epoch):
                        return

    async def _recover(self, grant: Grant, epoch: int, request: SharedKey) -> bytes | None:
        """Like `_fetch_from_peers`, but then also ask for the key's sealed copy."""
        silence = None
        try:
            if seed := await self._fetch_from_peers(request):
                return seed
        except TagKeyUnavailable as error:
            silence = error
        try:
            if await self.copies.fetch_key(grant, epoch):
                return self._vault.subjects.get_tag_key(request.key)
        except Unavailable as error:
            raise RpcError(*describe_unavailable(error)) from None
        if silence is not None:
            raise silence
        return None

    async def _fetch_from_peers(self, request: SharedKey) -> bytes | None:
        """Ask all siblings for a key at once, and store it. Return None if they all deny having it.

        Raises:
            TagKeyUnavailable: None of them sent the key, and one did not deny having it.
        """
        calls = [asyncio.create_task(self._call(each, request)) for each in self._list_siblings()]
        is_lost = True
        try:
            for call in asyncio.as_completed(calls):
                seed = await call
                if seed:
                    await self._store_key(request, seed)
                    return seed
                is_lost &= seed is not None
        finally:
            for pending in calls:
                pending.cancel()
        if not is_lost:
            raise TagKeyUnavailable
        return None

    async def _store_key(self, shared: SharedKey, seed: bytes) -> None:
        if VrfKey(seed).public_key != shared.key:
            raise RpcError("malformed-request", "the seed does not match the public key")
        try:
            await self._vault.subjects.put_tag_key(
                shared.key, seed, scope=Scope(shared.grant_id, shared.period)
            )
        except Unavailable as error:
            raise RpcError(*describe_unavailable(error)) from None

    async def _call(self, node_id: bytes, shared: SharedKey) -> bytes | None:
        """Return a sibling's response, which is empty if it lacks the key, or None if it fails."""
        node, department = self._node, self._author.department
        assert node.network is not None, "a running node has a network"
        if not node.network.is_responsive(node_id):
            return None
        response = await call_node(
            node, node_id, department, TAG_KEY_METHOD, encode_for_peer(shared, node.rules)
        )
        if not isinstance(response, RpcError):
            return response
        # A node of the host need not serve every hosted department.
        method = method_name_at(node.view(), node_id, TAG_KEY_METHOD, department)
        return b"" if response.code == "unknown-method" and method != TAG_KEY_METHOD else None

    def _list_siblings(self) -> list[bytes]:
        return list_siblings(self._node, self._author.department)


def _list_earlier(view: View, grant: Grant) -> tuple[bytes, ...]:
    """Return the public keys that a grant had before its current one in the same period."""
    *earlier, (_, current) = zip(grant.unexpired_epochs, grant.tag_epochs, strict=True)
    epochs = (epoch for epoch, state in earlier if state.period == current.period)
    return tuple(filter(None, (get_subject_tag_key(view, grant.grant_id, x) for x in epochs)))


class TagVerifier:
    """Verifies subject tag proofs for a consumer, and caches the verified tags."""

    def __init__(self) -> None:
        self._cache: LRUCache[bytes, bytes] = LRUCache(CACHED_TAGS_MAX)
        self._thread_lock = asyncio.Lock()

    def clear_cache(self) -> None:
        """Forget the verified tags, some of which may have expired."""
        self._cache.clear()

    async def get_proven_tags(
        self, public_key: bytes, grant_id: bytes, subjects: Sequence[str], proofs: bytes
    ) -> list[bytes] | None:
        """Return the subjects' tags in order, or None if a proof is missing or invalid.

        Args:
            proofs: One proof of 80 bytes per subject, concatenated.
        """
        if len(proofs) != PROOF_BYTES * len(subjects):
            return None
        offsets = range(0, len(proofs), PROOF_BYTES)
        pairs = [
            (identifier, proofs[offset : offset + PROOF_BYTES])
            for identifier, offset in zip(subjects, offsets, strict=True)
        ]
        cache_keys = [
            sha256(public_key + grant_id + proof + identifier.encode()).digest()
            for identifier, proof in pairs
        ]
        tags = {cache_key: self._cache.get(cache_key) for cache_key in cache_keys}
        unverified = {
            cache_key: pair
            for cache_key, pair in zip(cache_keys, pairs, strict=True)
            if tags[cache_key] is None
        }

        def derive_tags() -> None:
            for cache_key, pair in unverified.items():
                tags[cache_key] = get_proven_tag(public_key, grant_id, *pair)

        if len(unverified) > INLINE_PROOFS_MAX:
            async with self._thread_lock:
                await in_thread(derive_tags)
        else:
            derive_tags()
        for cache_key in unverified:
            tag = tags[cache_key]
            if tag is None:
                return None
            self._cache[cache_key] = tag
        ordered = [tags[cache_key] for cache_key in cache_keys]
        return [tag for tag in ordered if tag is not None]
