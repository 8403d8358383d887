"""Witnesses' cosignatures on this node's own checkpoints (c2sp.org/tlog-witness).

Every `witness.interval_ms` the node sends the newest certificate to each witness, as a note with
this node's log signature. A consistency proof from the size that the witness saw last goes with it.
A witness that knows another size answers with that size (status 409) and is asked again, three
times in all. The node checks the answers with the witness's configured keys. A witness that is
silent, slow or wrong costs only its cosignature: no certificate depends on one.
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
from node.runtime.node import Node
from node.storage.leveldb import stored_nodes
from node.system.periodic import run_periodically

ATTEMPTS_MAX = 3
"""Limit of requests to one witness in a round, each from the size that it named."""

ANSWER_BYTES_MAX = 16 * 1024
"""Limit of a witness's answer, in bytes."""

HELD_ROUNDS = 3
"""Intervals for which a cosigned checkpoint is shown instead of a newer one, at most."""

log = structlog.get_logger("concordat")


def published_note(node: Node, certificate: Certificate) -> Note:
    """Return a certificate as a note, with this node's publication signature in front."""
    note = certificate.to_note()
    name = origin(node.ledger_id)
    identity = node.identity
    line = NoteSignature(
        name,
        key_id(name, ED25519_TYPE, identity.publication_key),
        identity.sign_publication(note.text),
    )
    return Note(note.text, (line, *note.signatures))


@dataclass(frozen=True, slots=True)
class _Cosigned:
    """A note with witnesses' cosignatures. at_ms: when they came, by this node's clock."""

    note: Note
    tree_size: int
    at_ms: int


class WitnessClient:
    """The work that asks witnesses, and the newest note that they cosigned.

    witnesses: their keys by URL.
    """

    def __init__(self, node: Node, witnesses: Mapping[str, Sequence[VerifierKey]]) -> None:
        self._node = node
        self._witnesses = dict(witnesses)
        self._sizes = dict.fromkeys(self._witnesses, 0)
        self._newest: _Cosigned | None = None
        self._last_size = 0
        self._shown_size = 0

    def shown(self, certificate: Certificate) -> Note:
        """Return the note that this node shows of its log: never a smaller tree than before.

        This is the newest note that a witness cosigned, unless that is too old; else the
        certificate.
        """
        found = self._newest
        if found is not None and found.tree_size >= self._shown_size:
            held_ms = HELD_ROUNDS * self._node.config.witness.interval_ms
            fresh = self._node.clock.now_ms() - found.at_ms <= held_ms
            if fresh or found.tree_size == certificate.tree_size:
                self._shown_size = found.tree_size
                return found.note
        self._shown_size = max(self._shown_size, certificate.tree_size)
        return published_note(self._node, certificate)

    async def run(self) -> None:
        """Ask the witnesses about each new certificate. Returns at once if there are none."""
        if not self._witnesses:
            return
        settings = self._node.config.witness
        await self._node.until_whole()
        async with httpx2.AsyncClient(
            timeout=settings.timeout_ms / 1_000, follow_redirects=False, trust_env=False
        ) as http:
            step = partial(self._submit_new_certificate, http)
            await run_periodically(step, interval_s=settings.interval_ms / 1_000)

    async def _submit_new_certificate(self, http: httpx2.AsyncClient) -> None:
        certificate = self._node.certificate
        if certificate is not None and certificate.tree_size > self._last_size:
            await self._round(http, certificate)

    async def _round(self, http: httpx2.AsyncClient, certificate: Certificate) -> None:
        """Ask all witnesses at once to cosign one checkpoint."""
        note = published_note(self._node, certificate)
        asked = (self._ask(http, url, note, certificate) for url in self._witnesses)
        answers = await asyncio.gather(*asked)
        lines = tuple(line for answer in answers for line in answer)
        if all(answers):
            self._last_size = certificate.tree_size
        if lines:
            cosigned = Note(note.text, (*note.signatures, *lines))
            self._newest = _Cosigned(cosigned, certificate.tree_size, self._node.clock.now_ms())

    async def _ask(
        self, http: httpx2.AsyncClient, url: str, note: Note, certificate: Certificate
    ) -> tuple[NoteSignature, ...]:
        """Return a witness's cosignatures, or none if it gives no valid one."""
        try:
            for _ in range(ATTEMPTS_MAX):
                old = self._sizes[url]
                if old > certificate.tree_size:
                    return ()
                request = self._request(note, certificate, old)
                # The client's own limit counts anew from each byte, and all others would wait.
                async with asyncio.timeout(self._node.config.witness.timeout_ms / 1_000):
                    status, body = await self._post(http, url, request)
                if status == 200:
                    self._sizes[url] = certificate.tree_size
                    return _good_lines(body, note, self._witnesses[url])
                if status != 409:
                    raise Malformed("answer", f"status {status}")
                self._sizes[url] = _size(body)
        except (httpx2.HTTPError, TimeoutError, Malformed) as error:
            log.warning("a witness does not cosign", witness=url, why=str(error) or repr(error))
        return ()

    def _request(self, note: Note, certificate: Certificate, old: int) -> bytes:
        proof: Sequence[bytes] = ()
        if 0 < old < certificate.tree_size:
            size = TreeSize(certificate.tree_size)
            nodes = stored_nodes(self._node.store, size, self._node.tile_roots)
            proof = consistency_proof(nodes, old_size=TreeSize(old), new_size=size)
        return AddCheckpoint(old, tuple(proof), note).to_bytes()

    @staticmethod
    async def _post(http: httpx2.AsyncClient, url: str, content: bytes) -> tuple[int, bytes]:
        async with http.stream("POST", f"{url}/add-checkpoint", content=content) as answer:
            body = b""
            async for part in answer.aiter_bytes():
                body += part
                if len(body) > ANSWER_BYTES_MAX:
                    raise Malformed("answer", f"more than {ANSWER_BYTES_MAX} bytes")
            return answer.status_code, body


def _size(body: bytes) -> int:
    text = body.removesuffix(b"\n")
    if not text.isdigit() or len(text) > 18:
        raise Malformed("answer", "a conflict without a size")
    return int(text)


def _good_lines(body: bytes, note: Note, keys: Sequence[VerifierKey]) -> tuple[NoteSignature, ...]:
    """Return the lines that one of the keys made. Raises Malformed if there is none."""
    good = tuple(
        line
        for line in parse_cosignatures(body)
        if any(is_valid_cosignature(line, note.text, key) for key in keys)
    )
    if not good:
        raise Malformed("answer", "no cosignature by a key that is configured for it")
    return good
