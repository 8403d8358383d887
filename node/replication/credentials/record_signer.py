"""Builds and signs a department's records, with support for idempotency keys.

The nonce is derived from the client's token and its `Idempotency-Key`, so a retry produces the same
nonce even after a restart. If the ledger has a record with that nonce, that record is returned.
Until then the signer caches the record that it built, for as long as it is valid.

An attempt from before a restart may still be in flight when the retry is built. There are then two
records with the same nonce, and the contracts accept only one of them.
"""

import secrets
from collections.abc import Callable
from dataclasses import dataclass, replace
from hashlib import sha256
from typing import NamedTuple

import msgspec
from cachetools import FIFOCache

from common.typed_numbers import mask_numbers
from contracts.resident_number import get_patterns
from contracts.state import setting_key
from ledger import store_keys
from ledger.attachments import attach_document, attach_items
from ledger.codec import Format, encode
from ledger.records import Record, RecordHeader, assemble_record, parse_leaf
from ledger.statements import record_statement
from ledger.store_keys import read_leaf
from node.replication.credentials.identity import Identity
from node.replication.credentials.public_text import mask_body
from node.replication.replica.ports import Clock, StoreReader

CACHE_ENTRIES_MAX = 10_000
"""Maximum number of idempotency keys whose records are cached."""


CACHE_BYTES_MAX = 64 * 1024 * 1024
"""Maximum total size of the cached records' attachments."""


VALID_MS = 120_000
"""Validity period of the records that a node builds, unless the ledger's limit is shorter.

Until it expires, any member can resubmit a refused record. After a longer outage, a retry builds a
new record with the same nonce.
"""


WINDOW_CACHE_TTL_MS = 1_000
"""How long the ledger's `record-window-ms` setting is cached. This saves one read per record."""


_WINDOW_KEY = store_keys.state_key(setting_key("record-window-ms"))


class IdempotencyKeyReused(Exception):
    """An idempotency key was reused with different content."""


@dataclass(frozen=True, slots=True)
class UnsignedRecord:
    """The content of a record to be signed. `items` and `document` are mutually exclusive.

    Attributes:
        items_root: The Merkle root of the items, if it is already known.
    """

    kind: str
    body: Format
    actor: str
    items: tuple[bytes, ...] = ()
    document: bytes | None = None
    items_root: bytes | None = None


class _CachedRecord(NamedTuple):
    content_digest: bytes
    record: Record


class _State(NamedTuple):
    store: StoreReader

    def get(self, key: bytes) -> bytes | None:
        return self.store.get(store_keys.state_key(key))


def _cache_cost(entry: _CachedRecord) -> int:
    # The minimum cost makes the byte limit bound the number of entries as well.
    return max(len(entry.record.attached or b""), CACHE_BYTES_MAX // CACHE_ENTRIES_MAX)


class RecordSigner:
    """Builds records in a department's name, and signs them with its record key on this node.

    Args:
        check_clock: Raises `SigningUnavailable` if the clock must not be used for a record.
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
        check_clock: Callable[[], None] = lambda: None,
    ) -> None:
        self._ledger_id = ledger_id
        self.department = department
        self.identity = identity
        self._clock = clock
        self._check_clock = check_clock
        self._store = store
        self._validity_ms_max = valid_ms
        self._ledger_window_ms = valid_ms
        self._ledger_window_read_ms: int | None = None
        # A retry of an evicted record builds another one with the same nonce. The ledger accepts
        # only one of them.
        self._cache: FIFOCache[bytes, _CachedRecord] = FIFOCache(
            CACHE_BYTES_MAX, getsizeof=_cache_cost
        )

    def build(
        self, unsigned: UnsignedRecord, *, idempotency: tuple[str, str] | None = None
    ) -> Record:
        """Build a signed record, with the content that `mask` returns.

        Args:
            idempotency: The token name and idempotency key. With None, every call builds a new
                record.

        Raises:
            IdempotencyKeyReused: The key was used before with different content.
            Malformed: The record is too large.
        """
        unsigned = self.mask(unsigned)
        if idempotency is None:
            # As in UUIDv7 (RFC 9562), the time comes first. A long ledger then looks up and stores
            # each nonce next to the previous one, instead of in a random place on the disk.
            timestamp = self._clock.now_ms().to_bytes(6, "big")
            return self._sign(unsigned, timestamp + secrets.token_bytes(10))
        token, key = idempotency
        nonce = self._derive_nonce(token, key)
        content_digest = _digest(unsigned)
        stored = self._find_on_ledger(nonce)
        if stored is not None:
            if not _has_same_content(stored, unsigned):
                raise IdempotencyKeyReused(key)
            return stored
        cached = self._cache.get(nonce)
        if cached is not None:
            if cached.content_digest != content_digest:
                raise IdempotencyKeyReused(key)
            if self._is_still_valid(cached.record.header):
                return cached.record
        record = self._sign(unsigned, nonce)
        self._cache[nonce] = _CachedRecord(content_digest, record)
        return record

    def mask(self, unsigned: UnsignedRecord) -> UnsignedRecord:
        """Mask resident numbers in the actor's name, and in a record that must not wait."""
        if unsigned.items and unsigned.actor.isalpha():
            return unsigned  # This node's receipts have no typed text, so save them the read.
        patterns = get_patterns(_State(self._store))
        return replace(
            unsigned,
            actor=mask_numbers(patterns, unsigned.actor),
            body=mask_body(patterns, unsigned.kind, unsigned.body),
        )

    def renew(self, record: Record) -> Record:
        """Re-sign a record for this ledger, with the same nonce and a new validity period."""
        return self._sign_header(record.header, attachment=record.attached)

    def find_first_attempt(self, token: str, key: str) -> RecordHeader | None:
        """Return the header for an idempotency key from the ledger or else the cache, or None."""
        nonce = self._derive_nonce(token, key)
        stored = self._find_on_ledger(nonce)
        if stored is not None:
            return stored.header
        cached = self._cache.get(nonce)
        return None if cached is None else cached.record.header

    def _derive_nonce(self, token: str, key: str) -> bytes:
        return self.identity.derive("nonce", token.encode(), key.encode())[:16]

    def _find_on_ledger(self, nonce: bytes) -> Record | None:
        """Return the record in the ledger that used this nonce, or None."""
        leaf_index = self._store.get(store_keys.nonce_key(self.identity.record_key, nonce))
        if leaf_index is None:
            return None
        return parse_leaf(read_leaf(self._store.get, store_keys.read_number(leaf_index)))

    def _is_still_valid(self, header: RecordHeader) -> bool:
        now_ms = self._clock.now_ms()
        validity_ms = header.valid_until_ms - header.created_ms
        return header.valid_until_ms > now_ms and validity_ms <= self._get_validity_ms(now_ms)

    def _get_validity_ms(self, now_ms: int) -> int:
        """Return the validity period for a new record, capped by the ledger's limit."""
        read_ms = self._ledger_window_read_ms
        if read_ms is None or not 0 <= now_ms - read_ms < WINDOW_CACHE_TTL_MS:
            setting = self._store.get(_WINDOW_KEY)
            self._ledger_window_ms = (
                self._validity_ms_max if setting is None else store_keys.read_number(setting)
            )
            self._ledger_window_read_ms = now_ms
        return min(self._validity_ms_max, self._ledger_window_ms)

    def _sign(self, unsigned: UnsignedRecord, nonce: bytes) -> Record:
        attachment_ref = attachment = None
        if unsigned.items:
            attachment_ref, attachment = attach_items(unsigned.items, unsigned.items_root)
        elif unsigned.document is not None:
            attachment_ref, attachment = attach_document(unsigned.document)
        header = RecordHeader(
            version=1,
            ledger_id=self._ledger_id,
            kind=unsigned.kind,
            department=self.department,
            actor=unsigned.actor,
            key=self.identity.record_key,
            created_ms=0,
            valid_until_ms=0,
            nonce=nonce,
            body=msgspec.Raw(encode(unsigned.body)),
            attached=attachment_ref,
        )
        return self._sign_header(header, attachment=attachment)

    def _sign_header(self, header: RecordHeader, *, attachment: bytes | None) -> Record:
        """Sign a header with this node's key, with a validity period that starts now."""
        self._check_clock()
        now_ms = self._clock.now_ms()
        validity_ms = self._get_validity_ms(now_ms)
        header = msgspec.structs.replace(
            header,
            ledger_id=self._ledger_id,
            key=self.identity.record_key,
            created_ms=now_ms,
            valid_until_ms=now_ms + validity_ms,
        )
        statement = record_statement(self._ledger_id, encode(header))
        return assemble_record(header, self.identity.sign_record(statement), attached=attachment)


def _digest(unsigned: UnsignedRecord) -> bytes:
    digest = sha256(unsigned.kind.encode() + b"\x00" + encode(unsigned.body))
    for part in (*unsigned.items, unsigned.document or b""):
        digest.update(sha256(part).digest())
    return digest.digest()


def _has_same_content(record: Record, unsigned: UnsignedRecord) -> bool:
    header = record.header
    attachment_ref = None
    if unsigned.items:
        attachment_ref, _ = attach_items(unsigned.items)
    elif unsigned.document is not None:
        attachment_ref, _ = attach_document(unsigned.document)
    same_body = bytes(header.body) == encode(unsigned.body)
    return header.kind == unsigned.kind and same_body and header.attached == attachment_ref
