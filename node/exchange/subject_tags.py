"""Subject tags (`contracts.subjects`): the provider's keys, and the consumer's proof checks.

The first exchange of personal data under a grant in each retention period generates a random key.
All nodes of the department use the same key, so that a data subject has the same tag whichever node
serves a request. The private key leaves a node only for the department's other nodes and in vault
backups:

    generate ── store in the vault ── send to the other nodes ── record the public key ── use

A node that is missing the recorded key requests it from the others. If they all respond that they
do not have it, the key is lost. The node then generates another, whose record starts a new epoch.
"""

import asyncio
import contextlib
import secrets
from collections.abc import AsyncIterator, Sequence
from hashlib import sha256

import structlog
from cachetools import LRUCache

from contracts.consortium import get_member, get_serving_department
from contracts.grants import Grant, get_grant, get_subject_tag_key
from contracts.periods import period_of
from contracts.subjects import SubjectsKey, is_key_due, verify_tag_proof
from ledger.codec import Decoder, Format, encode
from ledger.errors import Malformed
from ledger.types import Hash, Natural, PublicKey
from ledger.vrf import PROOF_BYTES, VrfKey
from node.credentials.record_signer import RecordSigner, UnsignedRecord
from node.errors import SigningUnavailable, Unavailable, describe_unavailable
from node.exchange.batcher import ACTOR, TIMEOUT_S
from node.exchange.vault import Scope, TagKey, Vault
from node.peers.rpc import PeerUnavailable, ResponsePart, RpcError, first_chunk, method_name_at
from node.replica import ports
from node.runtime.node import Node, OutcomeUnknown
from node.system.threads import in_thread

NO_SUBJECTS = bytes(32)
"""The `subjects_root` of a receipt without subject tags."""

TAG_KEY_METHOD = "tag-key"
"""Name of the RPC with which the nodes of one department share keys."""

CACHED_KEYS_MAX = 4_096
"""Maximum number of keys that are cached in memory."""

ATTEMPTS_MAX = 3
"""Maximum number of attempts to find or record a key."""

SEND_TIMEOUT_S = 1.0
"""Timeout for sending a new key to another node, which can still fetch it later."""

FETCH_TIMEOUT_S = 5.0
"""Timeout for fetching a key from another node."""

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


class TagKeys:
    """Manages the subject tag keys of the grants that one department provides."""

    def __init__(self, *, node: Node, author: RecordSigner, vault: Vault) -> None:
        self._node = node
        self._author = author
        self._vault = vault
        self._cache: LRUCache[bytes, TagKey] = LRUCache(CACHED_KEYS_MAX)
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
        return await asyncio.shield(lookup)

    def clear_cache(self) -> None:
        """Forget the cached keys, some of which may have expired."""
        self._cache.clear()

    async def fetch_seed(self, grant_id: bytes, epoch: int, public_key: bytes) -> bytes | None:
        """Fetch the private key of an epoch from another node. Return None if lost or expired.

        If the current key is lost, a new epoch is started, which makes the loss public.

        Raises:
            RpcError: A node that may have the key does not respond, or a new key was not recorded.
        """
        grant = get_grant(self._node.executed_view(), grant_id)
        if grant is None:
            return None
        state = grant.get_tag_epoch(epoch)
        if state is None:
            return None
        seed = await self._fetch_from_peers(SharedKey(public_key, None, grant_id, state.period))
        if seed is None and grant.subjects_epoch == epoch:
            await self.get_or_create(grant)
        return seed

    async def serve(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `tag-key` RPC for the other nodes of this department."""
        if sender not in self._peer_nodes():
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
        elif (seed := self._vault.get_tag_key(shared.key)) is not None:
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
                seed = self._vault.get_tag_key(public_key)
                if seed is None:
                    seed = await self._fetch_from_peers(
                        SharedKey(public_key, None, grant_id, period)
                    )
                if seed is not None:
                    key = TagKey(grant_id, epoch, VrfKey(seed), period)
                    self._cache[grant_id] = key
                    return key
                log.warning("subject tag key is lost", grant=grant_id.hex(), epoch=epoch)
            await self._start_epoch(grant_id, epoch + 1, period)
        raise RpcError("busy", "other nodes of the provider are recording keys for this grant")

    def _current_period(self) -> int:
        return period_of(self._node.view(), self._node.ledger_clock.now_ms())

    async def _start_epoch(self, grant_id: bytes, epoch: int, period: int) -> None:
        """Generate, distribute and record an epoch's key, unless another node is first."""
        seed = secrets.token_bytes(32)
        public_key = VrfKey(seed).public_key
        shared = SharedKey(public_key, seed, grant_id, period)
        await self._store_key(shared, seed)
        await asyncio.gather(*(self._send_key(node_id, shared) for node_id in self._peer_nodes()))
        body = SubjectsKey(grant_id, epoch, public_key, period)
        try:
            record = self._author.build(UnsignedRecord("subjects.key", body, ACTOR)).to_bytes()
        except SigningUnavailable as error:
            raise RpcError(*describe_unavailable(error)) from None
        outcome = await self._node.submit(record, wait="certified", timeout_s=TIMEOUT_S)
        if isinstance(outcome, OutcomeUnknown):
            raise RpcError("not-certified", "the subject tag key was not certified in time")
        if isinstance(outcome, ports.Rejected) and outcome.code != "epoch-mismatch":
            raise RpcError(outcome.code, outcome.detail)

    async def _send_key(self, node_id: bytes, shared: SharedKey) -> None:
        with contextlib.suppress(PeerUnavailable, RpcError):
            await self._call(node_id, shared, timeout_s=SEND_TIMEOUT_S)

    async def _fetch_from_peers(self, request: SharedKey) -> bytes | None:
        """Fetch a key from the other nodes and store it. Return None if none of them has it.

        Raises:
            RpcError: A node that may have the key does not respond.
        """
        failure: Exception | None = None
        for node_id in self._peer_nodes():
            try:
                seed = await self._call(node_id, request, timeout_s=FETCH_TIMEOUT_S)
            except (PeerUnavailable, RpcError) as error:
                code = error.code if isinstance(error, RpcError) else ""
                if code != "unknown-method" or self._method_name_at(node_id) == TAG_KEY_METHOD:
                    failure = error  # otherwise that node does not host this department
                continue
            if seed is not None:
                await self._store_key(request, seed)
                return seed
        if failure is not None:
            log.warning("cannot fetch subject tag key from another node", error=str(failure))
            raise RpcError("tag-key-unavailable", "another node of the provider has the key")
        return None

    async def _store_key(self, shared: SharedKey, seed: bytes) -> None:
        if VrfKey(seed).public_key != shared.key:
            raise RpcError("malformed-request", "the seed does not match the public key")
        try:
            await self._vault.put_tag_key(
                shared.key, seed, scope=Scope(shared.grant_id, shared.period)
            )
        except Unavailable as error:
            raise RpcError(*describe_unavailable(error)) from None

    async def _call(self, node_id: bytes, shared: SharedKey, *, timeout_s: float) -> bytes | None:
        """Return the other node's response, or None if it is empty."""
        network = self._node.network
        assert network is not None
        method = self._method_name_at(node_id)
        body = encode(shared)
        return await first_chunk(network.call(node_id, method, body, timeout_s=timeout_s))

    def _method_name_at(self, node_id: bytes) -> str:
        return method_name_at(self._node.view(), node_id, TAG_KEY_METHOD, self._author.department)

    def _peer_nodes(self) -> tuple[bytes, ...]:
        """Return the ids of the other nodes that serve this department."""
        view = self._node.view()
        serving_member = get_member(view, get_serving_department(view, self._author.department))
        nodes = () if serving_member is None else serving_member.nodes
        return tuple(node_id for node_id in nodes if node_id != self._node.identity.node_id)


class TagVerifier:
    """Verifies subject tag proofs for a consumer, and caches the verified tags."""

    def __init__(self) -> None:
        self._cache: LRUCache[bytes, bytes] = LRUCache(CACHED_TAGS_MAX)
        self._thread_lock = asyncio.Lock()

    def clear_cache(self) -> None:
        """Forget the verified tags, some of which may have expired."""
        self._cache.clear()

    async def verify(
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

        def check() -> None:
            for cache_key, pair in unverified.items():
                tags[cache_key] = verify_tag_proof(public_key, grant_id, *pair)

        if len(unverified) > INLINE_PROOFS_MAX:
            async with self._thread_lock:
                await in_thread(check)
        else:
            check()
        for cache_key in unverified:
            tag = tags[cache_key]
            if tag is None:
                return None
            self._cache[cache_key] = tag
        ordered = [tags[cache_key] for cache_key in cache_keys]
        return [tag for tag in ordered if tag is not None]
