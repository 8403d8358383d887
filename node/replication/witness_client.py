"""Collects cosignatures on this node's checkpoints from witnesses (c2sp.org/tlog-witness).

Every `witness.interval_ms` the node sends its newest certificate to each witness, as a note with
the node's publication signature and a consistency proof from the tree size that the witness last
saw. A witness that knows a different size returns it with status 409, and the request is retried,
up to three attempts in total. Responses are verified with the witness's configured keys.

No certificate depends on a witness, so a slow or faulty one costs only its own cosignature.
"""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial

import httpx2
import structlog

from ledger.checkpoints import Certificate, origin
from ledger.errors import Malformed
from ledger.notes import ED25519_TYPE, Note, NoteSignature, key_id
from ledger.tree import consistency_proof
from ledger.types import TreeSize
from ledger.witnesses import (
    AddCheckpoint,
    VerifierKey,
    is_valid_cosignature,
    parse_cosignatures,
)
from node.outbound.http import Outgoing
from node.replication.runtime.node import Node
from node.replication.storage.leveldb import tree_node_reader
from node.system.periodic import run_periodically

ATTEMPTS_MAX = 3
"""Maximum requests to one witness per round, each from the tree size that it last reported."""

RESPONSE_BYTES_MAX = 16 * 1024
"""Maximum size of a witness's response."""

COSIGNED_AGE_MAX_INTERVALS = 3
"""For how many intervals a cosigned checkpoint is published in preference to a newer one."""

log = structlog.get_logger("concordat")


def published_note(node: Node, certificate: Certificate) -> Note:
    """Convert a certificate to a note, with this node's publication signature first."""
    note = certificate.to_note()
    name = origin(node.ledger_id)
    identity = node.identity
    signature = NoteSignature(
        name,
        key_id(name, ED25519_TYPE, identity.publication_key),
        identity.sign_publication(note.text),
    )
    return Note(note.text, (signature, *note.signatures))


@dataclass(frozen=True, slots=True)
class _CosignedNote:
    """A note with witness cosignatures, and the local time at which they were received."""

    note: Note
    tree_size: int
    received_ms: int


class WitnessClient:
    """Submits checkpoints to witnesses, and keeps the newest cosigned note.

    Args:
        witnesses: The verifier keys of each witness, by URL.
    """

    def __init__(self, node: Node, witnesses: Mapping[str, Sequence[VerifierKey]]) -> None:
        self._node = node
        self._witnesses = dict(witnesses)
        self._witness_tree_sizes = dict.fromkeys(self._witnesses, 0)
        self._newest: _CosignedNote | None = None
        self._fully_cosigned_size = 0
        self._published_size = 0

    def get_checkpoint_note(self, certificate: Certificate) -> Note:
        """Return the checkpoint note to publish. Its tree size never decreases.

        This is the newest cosigned note unless that is stale, and otherwise the certificate.
        """
        cosigned = self._newest
        if cosigned is not None and cosigned.tree_size >= self._published_size:
            age_max_ms = COSIGNED_AGE_MAX_INTERVALS * self._node.config.witness.interval_ms
            fresh = 0 <= self._node.clock.now_ms() - cosigned.received_ms <= age_max_ms
            if fresh or cosigned.tree_size == certificate.tree_size:
                self._published_size = cosigned.tree_size
                return cosigned.note
        self._published_size = max(self._published_size, certificate.tree_size)
        return published_note(self._node, certificate)

    async def run(self) -> None:
        """Submit each new certificate to the witnesses. Returns immediately if there are none."""
        if not self._witnesses:
            return
        settings = self._node.config.witness
        async with Outgoing.from_config(self._node.config).create_async_client() as http:
            step = partial(self._submit_new_certificate, http)
            await run_periodically(step, interval_s=settings.interval_ms / 1_000)

    async def _submit_new_certificate(self, http: httpx2.AsyncClient) -> None:
        certificate = self._node.certificate
        if certificate is not None and certificate.tree_size > self._fully_cosigned_size:
            await self._run_round(http, certificate)

    async def _run_round(self, http: httpx2.AsyncClient, certificate: Certificate) -> None:
        """Ask all witnesses concurrently to cosign one checkpoint."""
        note = published_note(self._node, certificate)
        requests = (
            self._request_cosignatures(http, url, note, certificate) for url in self._witnesses
        )
        responses = await asyncio.gather(*requests)
        cosignatures = tuple(cosignature for response in responses for cosignature in response)
        if all(responses):
            self._fully_cosigned_size = certificate.tree_size
        if cosignatures:
            cosigned = Note(note.text, (*note.signatures, *cosignatures))
            self._newest = _CosignedNote(cosigned, certificate.tree_size, self._node.clock.now_ms())

    async def _request_cosignatures(
        self, http: httpx2.AsyncClient, url: str, note: Note, certificate: Certificate
    ) -> tuple[NoteSignature, ...]:
        """Return a witness's valid cosignatures, or an empty tuple on failure."""
        try:
            for _ in range(ATTEMPTS_MAX):
                old_size = self._witness_tree_sizes[url]
                if old_size > certificate.tree_size:
                    return ()
                request = self._build_request(note, certificate, old_size)
                async with asyncio.timeout(self._node.config.witness.timeout_ms / 1_000):
                    status, body = await self._post(http, url, request)
                if status == 200:
                    self._witness_tree_sizes[url] = certificate.tree_size
                    return _verify_cosignatures(body, note, self._witnesses[url])
                if status != 409:
                    raise Malformed("witness response", f"status {status}")
                self._witness_tree_sizes[url] = _parse_tree_size(body)
        except (httpx2.HTTPError, TimeoutError, Malformed) as error:
            log.warning("a witness did not cosign", witness=url, error=str(error) or repr(error))
        return ()

    def _build_request(self, note: Note, certificate: Certificate, old_size: int) -> bytes:
        proof: Sequence[bytes] = ()
        if 0 < old_size < certificate.tree_size:
            size = TreeSize(certificate.tree_size)
            nodes = tree_node_reader(self._node.store, size, self._node.tile_roots)
            proof = consistency_proof(nodes, old_size=TreeSize(old_size), new_size=size)
        return AddCheckpoint(old_size, tuple(proof), note).to_bytes()

    @staticmethod
    async def _post(http: httpx2.AsyncClient, url: str, content: bytes) -> tuple[int, bytes]:
        async with http.stream("POST", f"{url}/add-checkpoint", content=content) as response:
            body = b""
            async for chunk in response.aiter_bytes():
                body += chunk
                if len(body) > RESPONSE_BYTES_MAX:
                    raise Malformed("witness response", f"more than {RESPONSE_BYTES_MAX} bytes")
            return response.status_code, body


def _parse_tree_size(body: bytes) -> int:
    text = body.removesuffix(b"\n")
    if not text.isdigit() or len(text) > 18:
        raise Malformed("witness response", "status 409 without a valid tree size")
    return int(text)


def _verify_cosignatures(
    body: bytes, note: Note, keys: Sequence[VerifierKey]
) -> tuple[NoteSignature, ...]:
    """Return the cosignatures that verify under one of the keys, or raise `Malformed`."""
    valid = tuple(
        cosignature
        for cosignature in parse_cosignatures(body)
        if any(is_valid_cosignature(cosignature, note.text, key) for key in keys)
    )
    if not valid:
        raise Malformed("witness response", "no cosignature by a key configured for this witness")
    return valid
