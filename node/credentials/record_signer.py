"""Builds and signs a department's records."""

import secrets
from dataclasses import dataclass
from hashlib import sha256

import msgspec
from cachetools import FIFOCache

from contracts.state import setting_key
from ledger import store_keys
from ledger.attachments import attach_document, attach_items
from ledger.codec import Format, encode
from ledger.records import Record, RecordHeader, assemble_record, parse_leaf
from ledger.statements import record_statement
from ledger.store_keys import read_leaf
from node.credentials.identity import Identity
from node.replica.ports import Clock, StoreReader

REMEMBERED_MAX = 10_000
"""Limit of idempotency keys whose records are remembered."""


REMEMBERED_BYTES_MAX = 64 * 1024 * 1024
"""Limit of the attachments of these records, in bytes."""


VALID_MS = 120_000
"""Validity of the records that a node builds, in milliseconds, unless the ledger's is shorter.

Until it ends, any member can hand in a refused record again. After a longer outage, a retry builds
another record with the same nonce.
"""


WINDOW_REMEMBERED_MS = 1_000
"""Time for which the ledger's window is remembered, in milliseconds. It saves a read a record."""


_WINDOW_KEY = store_keys.state_key(setting_key("record-window-ms"))


class KeyReused(Exception):
    """An idempotency key that came again with another content."""


@dataclass(frozen=True, slots=True)
class UnsignedRecord:
    """A record's content as a client wants it. items and document exclude each other.

    items_root: Merkle root of the items, if it is known.
    """

    kind: str
    body: Format
    actor: str
    items: tuple[bytes, ...] = ()
    document: bytes | None = None
    items_root: bytes | None = None


def _cache_cost(entry: tuple[bytes, Record]) -> int:
    # The minimum cost makes the byte limit bound the number of entries as well.
    return max(len(entry[1].attached or b""), REMEMBERED_BYTES_MAX // REMEMBERED_MAX)


class RecordSigner:
    """A builder and signer of records, with this node's record key of a department.

    department: in whose name it signs. identity: the keys that it uses.
    """

    def __init__(
        self,
        *,
        ledger_id: bytes,
        department: str,
        identity: Identity,
        clock: Clock,
        store: StoreReader,
        valid_ms: int = VALID_MS,
    ) -> None:
        self._ledger_id = ledger_id
        self.department = department
        self.identity = identity
        self._clock = clock
        self._store = store
        self._valid_ms = valid_ms
        self._agreed_ms = valid_ms
        self._agreed_read_ms: int | None = None
        # A retry of an evicted record builds another one with the same nonce. The ledger accepts
        # only one of them.
        self._built: FIFOCache[bytes, tuple[bytes, Record]] = FIFOCache(
            REMEMBERED_BYTES_MAX, getsizeof=_cache_cost
        )

    def build(self, draft: UnsignedRecord, *, idempotency: tuple[str, str] | None = None) -> Record:
        """Build a signed record.

        idempotency: token name and key. None: every call makes another record. Raises KeyReused, or
        Malformed if the draft is too large.
        """
        if idempotency is None:
            return self._sign(draft, secrets.token_bytes(16))
        token, key = idempotency
        nonce = self._nonce(token, key)
        content = _digest(draft)
        stored = self._stored(nonce)
        if stored is not None:
            if not _is_same(stored, draft):
                raise KeyReused(key)
            return stored
        known = self._built.get(nonce)
        if known is not None:
            if known[0] != content:
                raise KeyReused(key)
            if self._still_counts(known[1].header):
                return known[1]
        record = self._sign(draft, nonce)
        self._built[nonce] = (content, record)
        return record

    def renew(self, record: Record) -> Record:
        """Sign a record anew, with the same nonce, for this ledger and to be valid from now on."""
        return self._signed(record.header, attached=record.attached)

    def first_try(self, token: str, key: str) -> RecordHeader | None:
        """Return the header of a key's record: that on the ledger, else the last built, or None."""
        nonce = self._nonce(token, key)
        record = self._stored(nonce) or self._built.get(nonce, (b"", None))[1]
        return None if record is None else record.header

    def _nonce(self, token: str, key: str) -> bytes:
        return self.identity.derive("nonce", token.encode(), key.encode())[:16]

    def _stored(self, nonce: bytes) -> Record | None:
        """Return the record in the ledger that used this nonce, or None."""
        place = self._store.get(store_keys.nonce_key(self.identity.record_key, nonce))
        if place is None:
            return None
        return parse_leaf(read_leaf(self._store.get, store_keys.read_number(place)))

    def _still_counts(self, header: RecordHeader) -> bool:
        now_ms = self._clock.now_ms()
        window_ms = header.valid_until_ms - header.created_ms
        return header.valid_until_ms > now_ms and window_ms <= self._window_ms(now_ms)

    def _window_ms(self, now_ms: int) -> int:
        """Return the validity of a record built now, within the longest that the ledger allows."""
        read_ms = self._agreed_read_ms
        if read_ms is None or not 0 <= now_ms - read_ms < WINDOW_REMEMBERED_MS:
            agreed = self._store.get(_WINDOW_KEY)
            self._agreed_ms = self._valid_ms if agreed is None else store_keys.read_number(agreed)
            self._agreed_read_ms = now_ms
        return min(self._valid_ms, self._agreed_ms)

    def _sign(self, draft: UnsignedRecord, nonce: bytes) -> Record:
        attached = data = None
        if draft.items:
            attached, data = attach_items(draft.items, draft.items_root)
        elif draft.document is not None:
            attached, data = attach_document(draft.document)
        header = RecordHeader(
            version=1,
            ledger_id=self._ledger_id,
            kind=draft.kind,
            department=self.department,
            actor=draft.actor,
            key=self.identity.record_key,
            created_ms=0,
            valid_until_ms=0,
            nonce=nonce,
            body=msgspec.Raw(encode(draft.body)),
            attached=attached,
        )
        return self._signed(header, attached=data)

    def _signed(self, header: RecordHeader, *, attached: bytes | None) -> Record:
        """Sign a header with this node's key, to be valid from now on."""
        now_ms = self._clock.now_ms()
        window_ms = self._window_ms(now_ms)
        header = msgspec.structs.replace(
            header,
            ledger_id=self._ledger_id,
            key=self.identity.record_key,
            created_ms=now_ms,
            valid_until_ms=now_ms + window_ms,
        )
        statement = record_statement(self._ledger_id, encode(header))
        return assemble_record(header, self.identity.sign_record(statement), attached=attached)


def _digest(draft: UnsignedRecord) -> bytes:
    digest = sha256(draft.kind.encode() + b"\x00" + encode(draft.body))
    for part in (*draft.items, draft.document or b""):
        digest.update(sha256(part).digest())
    return digest.digest()


def _is_same(record: Record, draft: UnsignedRecord) -> bool:
    header = record.header
    attached = None
    if draft.items:
        attached, _ = attach_items(draft.items)
    elif draft.document is not None:
        attached, _ = attach_document(draft.document)
    same_body = bytes(header.body) == encode(draft.body)
    return header.kind == draft.kind and same_body and header.attached == attached
