"""Subject tags at both sides of an exchange (`contracts.subjects`): keys, and checked proofs.

The first exchange about persons under a grant draws a random key. All nodes of the department use
the same key, so that a person has one tag wherever an app asks. The private key leaves a node only
to other nodes of the department, and in the vault's backup:

    draw ── keep in the vault ── give it to the other nodes ── record the public key ── use it

A node that lacks the recorded key asks the others for it. If all of them answer that they lack it
too, it is lost. The node then draws another one, and the record shows that a new epoch begins.
"""

import asyncio
import contextlib
import secrets
from collections.abc import AsyncIterator, Sequence
from hashlib import sha256

import structlog
from cachetools import LRUCache

from contracts.consortium import member, serving
from contracts.grants import Grant, grant, tags_key
from contracts.subjects import SubjectsKey, proved_tag
from ledger.codec import Decoder, Format, encode
from ledger.errors import Malformed
from ledger.types import Hash, PublicKey
from ledger.vrf import PROOF_BYTES, VrfKey
from node.credentials.record_signer import RecordSigner, UnsignedRecord
from node.errors import Unavailable
from node.exchange.batcher import ACTOR, DISK_UNAVAILABLE, TIMEOUT_S
from node.exchange.vault import TagKey, Vault
from node.peers.rpc import Part, PeerUnavailable, RpcError, first_chunk, method_at
from node.replica import ports
from node.runtime.node import Node, OutcomeUnknown

TAG_KEY = "tag-key"
"""The RPC between the nodes of one department."""

HELD_MAX = 4_096
"""Limit of the keys that a node holds in memory."""

TRIES_MAX = 3
"""Limit of the attempts to find or record a key."""

GIVE_S = 1.0
"""Seconds for which a new key waits for other nodes. They may ask for it later."""

ASK_S = 5.0
"""Seconds for which a node waits for the answer of another one that may have the key."""

CHECKED_MAX = 32_768
"""Limit of the checked tags that a consumer's node remembers, of about 250 bytes each."""

CHECKED_AT_ONCE = 4
"""Proofs that are checked on the event loop. More of them take a thread, one for all exchanges: a
thousand proofs take it for most of a second, and the vault's writes need threads too."""

log = structlog.get_logger("concordat.exchange")


class SharedKey(Format, frozen=True):
    """Body of the RPC `tag-key`, between the nodes of one department.

    key: the public key. seed: the private key, for the other node to keep; None to ask for it. Then
    the answer is the seed, or nothing if it is not there.
    """

    key: PublicKey
    seed: Hash | None


_SHARED: Decoder[SharedKey] = Decoder(SharedKey, what="key of subject tags", bytes_max=256)


class TagKeys:
    """The keys of one department's grants, as its provider's side uses them."""

    def __init__(self, *, node: Node, author: RecordSigner, vault: Vault) -> None:
        self._node = node
        self._author = author
        self._vault = vault
        self._held: LRUCache[bytes, TagKey] = LRUCache(HELD_MAX)
        self._finding: dict[bytes, asyncio.Task[TagKey]] = {}

    async def of(self, known: Grant) -> TagKey:
        """Return the newest key of a grant, and record one if there is none. Raises RpcError."""
        held = self._held.get(known.grant_id)
        if held is not None and held.epoch == known.subjects_epoch:
            return held
        finding = self._finding.get(known.grant_id)
        if finding is None:
            finding = asyncio.create_task(self._find(known.grant_id))
            self._finding[known.grant_id] = finding
            finding.add_done_callback(lambda _: self._finding.pop(known.grant_id))
        return await asyncio.shield(finding)

    async def elsewhere(self, grant_id: bytes, epoch: int, public_key: bytes) -> bytes | None:
        """Get the private key of an epoch from another node. Returns None if it is lost.

        If it is the newest one that is lost, the next epoch begins, which shows the loss to all.
        Raises RpcError.
        """
        seed = await self._fetched(public_key)
        known = grant(self._node.executed_view(), grant_id)
        if seed is None and known is not None and known.subjects_epoch == epoch:
            await self.of(known)
        return seed

    async def serve(self, sender: bytes, body: bytes) -> AsyncIterator[Part]:
        """Serve the RPC `tag-key` to the other nodes of this department. Raises RpcError."""
        if sender not in self._others():
            raise RpcError("not-the-provider", "only nodes of the same department share keys")
        try:
            shared = _SHARED.decode(body)
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        try:
            await self._vault.ready()
        except Unavailable:
            raise RpcError("disk-unavailable", DISK_UNAVAILABLE) from None
        if shared.seed is not None:
            await self._keep(shared.key, shared.seed)
        elif (found := self._vault.tag_key(shared.key)) is not None:
            yield found

    async def _find(self, grant_id: bytes) -> TagKey:
        for _ in range(TRIES_MAX):
            view = self._node.executed_view()
            known = grant(view, grant_id)
            assert known is not None, "an exchange has its grant"
            epoch = known.subjects_epoch
            public_key = tags_key(view, grant_id, epoch)
            if public_key is not None:
                seed = self._vault.tag_key(public_key) or await self._fetched(public_key)
                if seed is not None:
                    found = TagKey(grant_id, epoch, VrfKey(seed))
                    self._held[grant_id] = found
                    return found
                log.warning("a key of subject tags is lost", grant=grant_id.hex(), epoch=epoch)
            await self._begin(grant_id, epoch + 1)
        raise RpcError("busy", "other nodes of the provider record keys for this grant")

    async def _begin(self, grant_id: bytes, epoch: int) -> None:
        """Draw the key of an epoch and record it, unless another node is first. Raises RpcError."""
        seed = secrets.token_bytes(32)
        public_key = VrfKey(seed).public_key
        await self._keep(public_key, seed)
        shared = SharedKey(public_key, seed)
        await asyncio.gather(*(self._give(each, shared) for each in self._others()))
        draft = UnsignedRecord("subjects.key", SubjectsKey(grant_id, epoch, public_key), ACTOR)
        record = self._author.build(draft).to_bytes()
        outcome = await self._node.submit(record, wait="certified", timeout_s=TIMEOUT_S)
        if isinstance(outcome, OutcomeUnknown):
            raise RpcError("not-certified", "the key of the subject tags was not certified in time")
        if isinstance(outcome, ports.Rejected) and outcome.code != "other-epoch":
            raise RpcError(outcome.code, outcome.detail)

    async def _give(self, node_id: bytes, shared: SharedKey) -> None:
        with contextlib.suppress(PeerUnavailable, RpcError):
            await self._call(node_id, shared, timeout_s=GIVE_S)

    async def _fetched(self, public_key: bytes) -> bytes | None:
        """Ask the other nodes for a key, and keep it. Returns None if all of them lack it.

        Raises RpcError if one that may have it does not answer.
        """
        silent: Exception | None = None
        for node_id in self._others():
            try:
                seed = await self._call(node_id, SharedKey(public_key, None), timeout_s=ASK_S)
            except (PeerUnavailable, RpcError) as error:
                code = error.code if isinstance(error, RpcError) else ""
                if code != "unknown-method" or self._method(node_id) == TAG_KEY:
                    silent = error  # else it is a host's node that does not serve this guest
                continue
            if seed is not None:
                await self._keep(public_key, seed)
                return seed
        if silent is not None:
            log.warning("another node may have a key of subject tags", error=str(silent))
            raise RpcError("subjects-key-away", "another node of the provider has the key")
        return None

    async def _keep(self, public_key: bytes, seed: bytes) -> None:
        if VrfKey(seed).public_key != public_key:
            raise RpcError("malformed-request", "the seed is of another key")
        try:
            await self._vault.keep_tag_key(public_key, seed)
        except Unavailable:
            raise RpcError("disk-unavailable", DISK_UNAVAILABLE) from None

    async def _call(self, node_id: bytes, shared: SharedKey, *, timeout_s: float) -> bytes | None:
        """Return the other node's answer, or None if that is empty."""
        network = self._node.network
        assert network is not None
        method, body = self._method(node_id), encode(shared)
        return await first_chunk(network.call(node_id, method, body, timeout_s=timeout_s))

    def _method(self, node_id: bytes) -> str:
        return method_at(self._node.view(), node_id, TAG_KEY, self._author.department)

    def _others(self) -> tuple[bytes, ...]:
        """Return the ids of the other nodes that serve this department."""
        view = self._node.view()
        served_by = member(view, serving(view, self._author.department))
        nodes = () if served_by is None else served_by.nodes
        return tuple(each for each in nodes if each != self._node.identity.node_id)


class CheckedTags:
    """A consumer's cache of tags whose proofs it has checked."""

    def __init__(self) -> None:
        self._known: LRUCache[bytes, bytes] = LRUCache(CHECKED_MAX)
        self._thread = asyncio.Lock()

    async def of(
        self, public_key: bytes, grant_id: bytes, people: Sequence[str], proofs: bytes
    ) -> list[bytes] | None:
        """Return the people's tags in their order, or None if a proof is missing or invalid.

        proofs: one for each of them, 80 bytes.
        """
        if len(proofs) != PROOF_BYTES * len(people):
            return None
        places = range(0, len(proofs), PROOF_BYTES)
        each = [
            (identifier, proofs[place : place + PROOF_BYTES])
            for identifier, place in zip(people, places, strict=True)
        ]
        names = [
            sha256(public_key + grant_id + proof + identifier.encode()).digest()
            for identifier, proof in each
        ]
        known = {name: self._known.get(name) for name in names}
        new = {name: pair for name, pair in zip(names, each, strict=True) if known[name] is None}

        def check() -> None:
            for name, pair in new.items():
                known[name] = proved_tag(public_key, grant_id, *pair)

        if len(new) > CHECKED_AT_ONCE:
            async with self._thread:
                await asyncio.to_thread(check)
        else:
            check()
        for name in new:
            tag = known[name]
            if tag is None:
                return None
            self._known[name] = tag
        return [tag for name in names if (tag := known[name]) is not None]
