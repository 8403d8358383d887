"""The vault: encrypted storage for a department's exchange secrets (blindings, keys, queries).

Once an entry is destroyed, its commitments and tags can no longer be opened, but every proof on the
ledger remains valid. Values are encrypted with ChaCha20-Poly1305 (RFC 8439) under a key derived
from the node's secret, with the store key as associated data. Identifiers appear in store keys only
as keyed hashes, written H() below, so the files identify nobody.

| key                       | value                                                            |
|---------------------------|------------------------------------------------------------------|
| `x` exchange id           | `ProviderEntry` or `ConsumerEntry`; never rows                   |
| `k` public key            | private key of a grant's subject tags                            |
| `s` H(subject)            | the subject's tag, and its proof if a query named the subject    |
| `n` H(public key)         | number of distinct subjects that are tagged under the key        |
| `c` H(case), exchange id  | empty: index of the consumer's exchanges by case number          |
| `a` H(actor), exchange id | empty: index of the consumer's exchanges by actor                |
| `f` H(grant)              | `FieldUsage` as JSON                                             |
| `l` H(grant, version)     | exact rows and bytes charged to the version's limits, as JSON    |
| `q` commitment            | a data subject's inquiry or its reply (`node.privacy.inquiries`) |
| `p` H(person), commitment | empty: index of inquiries by person                              |
| `u` exchange id           | plaintext: grant id and height of an unfinished exchange         |
| `e` record id             | plaintext: grant id and record of a pending revocation           |
"""

import asyncio
import json
import secrets
import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, NamedTuple

import msgspec
from cachetools import LRUCache
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from contracts.exchanges import TagGroup
from contracts.limits import Counts
from contracts.subjects import TAG_BYTES, subject_tag, tag_from_proof, tag_proof
from ledger.records import Record, parse_record
from ledger.vrf import VrfKey
from node.credentials.identity import Identity
from node.errors import StoreMissing
from node.replica.errors import StoreCorrupt
from node.storage.group_commit import GroupCommitWriter
from node.storage.kv_store import KeyValueStore
from node.system.alarms import Alarms
from node.system.files import write_atomically


@dataclass(frozen=True, slots=True)
class UnfinishedExchange:
    """An exchange in progress. `since_height` is the ledger height when it was prepared."""

    grant_id: bytes
    since_height: int


_NONCE_BYTES = 12

LOSS_CONSEQUENCES = (
    "The receipts of earlier exchanges can then no longer be opened. Data subjects get new tags, "
    "which is visible on the ledger, and limits on subjects, rows and bytes start again from "
    "zero."
)

CORRUPTION_REMEDY = (
    "The ledger and this node's keys are intact: keep them. Stop the node and move this "
    "directory away. Run `concordat-node restore-vault` to restore it from a backup. If there is "
    f"no backup, create an empty directory and start the node. {LOSS_CONSEQUENCES}"
)
"""Remedy for a vault that cannot be opened."""


class SubjectTag(NamedTuple):
    """A subject's 32-byte tag, and its 80-byte proof (empty if not computed)."""

    tag: bytes
    proof: bytes = b""


@dataclass(frozen=True, slots=True)
class TagKey:
    """The key of a grant's subject tags in one epoch."""

    grant_id: bytes
    epoch: int
    prover: VrfKey

    def compute_tag(self, identifier: str, *, proof: bool) -> SubjectTag:
        """Compute a subject's tag (about 0.25 ms) and optionally its proof."""
        if not proof:
            return SubjectTag(subject_tag(self.prover, self.grant_id, identifier))
        proof_bytes = tag_proof(self.prover, self.grant_id, identifier)
        return SubjectTag(tag_from_proof(proof_bytes), proof_bytes)


class ProviderEntry(msgspec.Struct, frozen=True, array_like=True, tag="provider"):
    """The provider's vault entry for an exchange: the openings of its receipt.

    Attributes:
        query: The query as the consumer sent it.
        subjects: Tags of the response's data subjects, with the fields about them.
        subjects_epoch: Epoch of the tag key, or 0 if the dataset has no subject field.
        application: The consumer's application, as in the receipt.
    """

    grant_id: bytes
    request_blinding: bytes
    response_blinding: bytes
    query: bytes
    fields: tuple[str, ...]
    subjects: tuple[TagGroup, ...]
    subjects_blinding: bytes
    subjects_epoch: int
    application: str | None = None


class StoredFailure(msgspec.Struct, frozen=True, array_like=True):
    """Why a consumer received no data. `time_ms` is the Unix time of the request."""

    code: str
    detail: str
    time_ms: int


class ConsumerEntry(msgspec.Struct, array_like=True, tag="consumer"):
    """The consumer's vault entry for an exchange, filled in as the exchange proceeds.

    Attributes:
        app: Name of the requesting token.
        actor: The same name, or an official's pseudonym.
        tag_proofs: Proofs for the data subjects that the query names. With `subjects_blinding` they
            open the receipt's subject tags. They are stored as evidence; no command exports them.
        application: The token's application, or None for a steward.
    """

    grant_id: bytes
    request_blinding: bytes
    case: str
    case_blinding: bytes
    app: str
    actor: str
    actor_blinding: bytes
    query: bytes
    fields: tuple[str, ...]
    receipt_record: bytes | None = None
    response_blinding: bytes | None = None
    subjects_blinding: bytes | None = None
    tag_proofs: bytes | None = None
    failed: StoredFailure | None = None
    application: str | None = None


Entry = ProviderEntry | ConsumerEntry

_ENTRY = msgspec.msgpack.Decoder(Entry)

IndexedAttribute = Literal["case", "actor"]
"""The attributes by which a consumer's exchanges are indexed."""


class SubjectLimitExceeded(Exception):
    """A response has more data subjects than its grant allows."""


@dataclass(frozen=True, slots=True)
class PendingEntry:
    """A provider entry to persist before its receipt is submitted. `requested_ms` is Unix time."""

    exchange_id: bytes
    unfinished: UnfinishedExchange
    entry: ProviderEntry
    requested_ms: int = 0


class FieldUsage(NamedTuple):
    """Which fields were requested under a grant. Covers this node only, not the provider's others.

    Attributes:
        exchanges: Number of exchanges that this node started.
        first: For each field, the Unix time of its first request and the number of exchanges before
            that one.
    """

    exchanges: int
    first: Mapping[str, tuple[int, int]]


CACHED_GRANTS_MAX = 2_000
"""Maximum number of grants whose field usage, or whose charged amounts, are cached in memory."""


MARKER_FILE = "vault.made"
"""Marker file in the key directory, which records that a vault was created for these keys."""


def open_vault(path: Path, identity: Identity, *, keys: Path, alarms: Alarms) -> "Vault":
    """Open or create the node's vault, and write its marker file to the `keys` directory.

    Raises:
        StoreMissing: The vault has disappeared, for example because its disk is not mounted.
            Starting with an empty one would bypass the grants' limits on data subjects.
    """
    marker = keys / MARKER_FILE
    check_vault_exists(path, keys=keys)
    vault = Vault(path, identity, alarms)
    if not marker.exists():
        write_atomically(marker, b"", mode=0o600)
    return vault


def check_vault_exists(path: Path, *, keys: Path) -> None:
    """Raise `StoreMissing` if a vault was created but its directory no longer exists."""
    if (keys / MARKER_FILE).exists() and not path.is_dir():
        raise StoreMissing(
            f"{path} is missing; it contains the openings of this node's receipts",
            remedy=(
                "Check that its disk is mounted and node.spool is correct, then start the node "
                "again. If the vault is lost, run `concordat-node restore-vault` to restore it "
                "from a backup. If there is no backup, create an empty directory. "
                f"{LOSS_CONSEQUENCES}"
            ),
        )


class Vault:
    """Stores exchange openings, subject tags and their keys, and data subjects' inquiries.

    The `put_*` and `begin` methods use group commit. They return a future that is done once the
    write is on disk, or raises `Unavailable` if nothing was stored.
    """

    def __init__(self, path: Path, identity: Identity, alarms: Alarms | None = None) -> None:
        """Open or create the vault.

        Raises:
            StoreInUse: Another process has it open.
            StoreCorrupt: The database is corrupt.
            Unavailable: The disk cannot be accessed.
        """
        self._identity = identity
        self._subject_count_lock = threading.Lock()
        self._cipher = ChaCha20Poly1305(identity.derive("vault"))
        self._store = KeyValueStore(path, corruption_remedy=CORRUPTION_REMEDY, alarms=alarms)
        self._writer = GroupCommitWriter(self._store.write)
        self._field_usage: LRUCache[bytes, FieldUsage] = LRUCache(CACHED_GRANTS_MAX)
        self._charged: LRUCache[bytes, Counts] = LRUCache(CACHED_GRANTS_MAX)

    async def ready(self) -> None:
        """Prepare the vault for writes and for reads on the event loop, or raise `Unavailable`."""
        await self._store.ensure_ready()

    def put_entry(self, exchange_id: bytes, entry: Entry) -> asyncio.Future[None]:
        """Store the entry of an exchange. A consumer's entry is indexed by case and actor."""
        changes = self._encrypt_entry(exchange_id, entry)
        if isinstance(entry, ConsumerEntry):
            changes[self._index_prefix("case", entry.case) + exchange_id] = b""
            changes[self._index_prefix("actor", entry.actor) + exchange_id] = b""
        return self._writer.write(changes)

    def begin(self, exchanges: Sequence[PendingEntry]) -> asyncio.Future[None]:
        """Store provider entries, mark their exchanges as unfinished, and update field usage."""
        changes: dict[bytes, bytes | None] = {}
        usage_by_grant: dict[bytes, FieldUsage] = {}
        for pending in exchanges:
            changes |= self._encrypt_entry(pending.exchange_id, pending.entry)
            height = pending.unfinished.since_height.to_bytes(8, "big")
            changes[b"u" + pending.exchange_id] = pending.unfinished.grant_id + height
            usage_by_grant[pending.unfinished.grant_id] = self._update_field_usage(pending)
        for grant_id, usage in usage_by_grant.items():
            store_key = self._field_usage_key(grant_id)
            changes[store_key] = self._encrypt(store_key, json.dumps(usage).encode())
        written = self._writer.write(changes)
        written.add_done_callback(self._invalidate_on_failure)
        return written

    def _invalidate_on_failure(self, written: asyncio.Future[None]) -> None:
        """Invalidate the field usage cache if the write failed."""
        if not written.cancelled() and written.exception() is not None:
            self._field_usage.clear()

    def get_field_usage(self, grant_id: bytes) -> FieldUsage | None:
        """Return which fields were requested under a grant, or None if there are none. Blocking."""
        content = self._get_plaintext(self._field_usage_key(grant_id))
        if content is None:
            return None
        exchanges, first = json.loads(content)
        return FieldUsage(
            exchanges, {field: (time_ms, number) for field, (time_ms, number) in first.items()}
        )

    def _update_field_usage(self, pending: PendingEntry) -> FieldUsage:
        """Count an exchange, and record the fields that it is the first to request."""
        grant_id = pending.unfinished.grant_id
        usage = (
            self._field_usage.get(grant_id) or self.get_field_usage(grant_id) or FieldUsage(0, {})
        )
        first_use = (pending.requested_ms, usage.exchanges)
        first = {**dict.fromkeys(pending.entry.fields, first_use), **usage.first}
        usage = FieldUsage(usage.exchanges + 1, first)
        self._field_usage[grant_id] = usage
        return usage

    def get_charged(self, grant_id: bytes, version: int) -> Counts:
        """Return the exact rows and bytes that this node has charged to a grant version."""
        store_key = self._charged_key(grant_id, version)
        if store_key not in self._charged:
            content = self._get_plaintext(store_key)
            rows, size_bytes = (0, 0) if content is None else json.loads(content)
            self._charged[store_key] = Counts(0, rows, size_bytes)
        return self._charged[store_key]

    def put_charged(self, grant_id: bytes, version: int, total: Counts) -> None:
        """Replace the charged amounts. They are on disk once any later write has succeeded."""
        store_key = self._charged_key(grant_id, version)
        self._charged[store_key] = total
        content = json.dumps([total.rows, total.size_bytes]).encode()
        self._writer.write_later({store_key: self._encrypt(store_key, content)})

    def _charged_key(self, grant_id: bytes, version: int) -> bytes:
        return b"l" + self._identity.derive("charged", grant_id, version.to_bytes(8, "big"))

    def end(self, exchange_id: bytes) -> None:
        """Mark an exchange as released or voided, so that recovery skips it. Written lazily."""
        self._writer.write_later({b"u" + exchange_id: None})

    def unfinished(self) -> dict[bytes, UnfinishedExchange]:
        """Return the exchanges that were in progress at the last shutdown."""
        return {
            key[1:]: UnfinishedExchange(value[:32], int.from_bytes(value[32:], "big"))
            for key, value in self._store.scan(b"u")
        }

    def put_revocation(self, grant_id: bytes, record: Record) -> asyncio.Future[None]:
        """Store a revocation or suspension until the ledger accepts or rejects it."""
        return self._writer.write({b"e" + record.record_id: grant_id + record.to_bytes()})

    def delete_revocation(self, record_id: bytes) -> None:
        """Delete a revocation that the ledger has accepted or rejected. Written lazily."""
        self._writer.write_later({b"e" + record_id: None})

    def pending_revocations(self) -> list[tuple[bytes, Record]]:
        """Return the pending revocations and suspensions, as grant id and record."""
        return [(value[:32], parse_record(value[32:])) for _, value in self._store.scan(b"e")]

    def check_secret(self) -> None:
        """Check the node's secret by decrypting one exchange entry, if there is any. Blocking.

        Raises:
            StoreCorrupt: The entry is corrupt or was encrypted under another secret.
        """
        store_key = next(self._store.keys(b"x"), None)
        if store_key is not None:
            self.get(store_key[1:])

    def clear_recovery_state(self) -> None:
        """Delete all unfinished markers and pending revocations. Blocking.

        A copy of the vault never learns their outcome. A node that started from the copy would
        otherwise void receipts whose data was delivered, and suspend grants again.
        """
        self._store.write({}, (*self._store.keys(b"u"), *self._store.keys(b"e")))

    def get(self, exchange_id: bytes) -> Entry | None:
        """Return the entry of an exchange, or None if there is none."""
        content = self._get_plaintext(b"x" + exchange_id)
        return None if content is None else _ENTRY.decode(content)

    def find_requests(
        self, attribute: IndexedAttribute, value: str, *, after: bytes = b""
    ) -> Iterator[tuple[bytes, ConsumerEntry]]:
        """Yield the id and entry of this node's requests with a case number or actor. Blocking.

        Results are ordered by exchange id, and start after the id `after`.
        """
        prefix = self._index_prefix(attribute, value)
        for key in self._store.keys(prefix, after=prefix + after):
            entry = self.get(key[len(prefix) :])
            if isinstance(entry, ConsumerEntry):
                yield key[len(prefix) :], entry

    def has_entry(self, exchange_id: bytes) -> bool:
        """Return True if the exchange has an entry, as provider or as consumer."""
        return self._store.get(b"x" + exchange_id) is not None

    def tag_subjects(
        self, key: TagKey, identifiers: Sequence[str], *, proofs: bool, subjects_max: int = 0
    ) -> list[SubjectTag]:
        """Return each subject's tag, and count new subjects against the limit. Blocking.

        Tags are computed on first use and then stored. A subject counts from its first response on,
        even if that was never released. If a new grant version lowers the limit below the current
        count, all subjects are refused.

        Args:
            identifiers: Distinct subject identifiers.
            proofs: Whether the tags must include proofs.
            subjects_max: Maximum number of distinct subjects under the key; 0 for no limit.

        Raises:
            SubjectLimitExceeded: The limit would be exceeded. No subject was counted.
        """
        computed: dict[bytes, SubjectTag] = {}
        tags: list[SubjectTag] = []
        for identifier in identifiers:
            store_key = self._subject_key(key.prover.public_key, identifier)
            tag = self._get_tag(store_key)
            if tag is None or (proofs and not tag.proof):
                tag = computed[store_key] = key.compute_tag(identifier, proof=proofs)
            tags.append(tag)
        if identifiers and (computed or subjects_max):
            with self._subject_count_lock:
                count = self._count_subjects(key, computed, subjects_max)
                if computed:
                    counter = self._counter_key(key)
                    puts = {
                        store_key: self._encrypt(store_key, b"".join(computed_tag))
                        for store_key, computed_tag in computed.items()
                    }
                    puts[counter] = self._encrypt(counter, count.to_bytes(8, "big"))
                    self._store.write(puts)
        return tags

    def check_subject_limit(
        self, key: TagKey, identifiers: Iterable[str], subjects_max: int
    ) -> None:
        """Raise `SubjectLimitExceeded` if the subjects exceed the limit. Counts none. Blocking."""
        if subjects_max:
            store_keys = [
                self._subject_key(key.prover.public_key, identifier) for identifier in identifiers
            ]
            self._count_subjects(key, store_keys, subjects_max)

    def _count_subjects(self, key: TagKey, store_keys: Iterable[bytes], subjects_max: int) -> int:
        """Return the key's subject count including these, or raise `SubjectLimitExceeded`."""
        stored = self._get_plaintext(self._counter_key(key))
        seen = 0 if stored is None else int.from_bytes(stored, "big")
        count = seen + sum(self._store.get(store_key) is None for store_key in store_keys)
        if subjects_max and count > subjects_max:
            raise SubjectLimitExceeded(f"the grant allows {subjects_max} subjects in all")
        return count

    def _counter_key(self, key: TagKey) -> bytes:
        return b"n" + self._identity.derive("subjects", key.prover.public_key)

    def get_tag_proof(self, public_key: bytes, identifier: str) -> bytes | None:
        """Return a subject's tag proof under a key, or None if no query named it. Blocking."""
        tag = self._get_tag(self._subject_key(public_key, identifier))
        return None if tag is None else tag.proof or None

    def _get_tag(self, store_key: bytes) -> SubjectTag | None:
        content = self._get_plaintext(store_key)
        return None if content is None else SubjectTag(content[:TAG_BYTES], content[TAG_BYTES:])

    def put_tag_key(self, public_key: bytes, seed: bytes) -> asyncio.Future[None]:
        """Store the private key of a grant's subject tags."""
        store_key = b"k" + public_key
        return self._writer.write({store_key: self._encrypt(store_key, seed)})

    def get_tag_key(self, public_key: bytes) -> bytes | None:
        """Return the 32-byte seed of a subject tag key, or None if it is not stored."""
        return self._get_plaintext(b"k" + public_key)

    def put_inquiry(self, commitment: bytes, person: str, content: bytes) -> asyncio.Future[None]:
        """Store a data subject's inquiry, or a reply with its inquiry, under its commitment."""
        store_key = b"q" + commitment
        changes = {
            store_key: self._encrypt(store_key, content),
            self._person_prefix(person) + commitment: b"",
        }
        return self._writer.write(changes)

    def get_inquiry(self, commitment: bytes) -> bytes | None:
        """Return the inquiry or reply with this commitment, or None. Blocking."""
        return self._get_plaintext(b"q" + commitment)

    def find_inquiries(self, person: str) -> Iterator[bytes]:
        """Yield a person's inquiries and their replies. Blocking."""
        prefix = self._person_prefix(person)
        for key in self._store.keys(prefix):
            content = self.get_inquiry(key[len(prefix) :])
            if content is not None:
                yield content

    def _person_prefix(self, person: str) -> bytes:
        return b"p" + self._identity.derive("person", person.encode())

    def exchanges(self) -> Iterator[tuple[bytes, Entry]]:
        """Yield the id and entry of every exchange, ordered by id. Blocking."""
        for store_key, ciphertext in self._store.scan(b"x"):
            yield store_key[1:], _ENTRY.decode(self._decrypt(store_key, ciphertext))

    def _subject_key(self, public_key: bytes, identifier: str) -> bytes:
        return b"s" + self._identity.derive("subject", public_key, identifier.encode())

    def _field_usage_key(self, grant_id: bytes) -> bytes:
        return b"f" + self._identity.derive("fields", grant_id)

    def _index_prefix(self, attribute: IndexedAttribute, value: str) -> bytes:
        return attribute[:1].encode() + self._identity.derive(attribute, value.encode())

    async def flush(self) -> None:
        """Write all queued changes, as far as the disk allows."""
        await self._writer.flush()

    def close(self) -> None:
        """Close the vault."""
        self._store.close()

    def _encrypt_entry(self, exchange_id: bytes, entry: Entry) -> dict[bytes, bytes | None]:
        store_key = b"x" + exchange_id
        return {store_key: self._encrypt(store_key, msgspec.msgpack.encode(entry))}

    def _encrypt(self, store_key: bytes, content: bytes) -> bytes:
        nonce = secrets.token_bytes(_NONCE_BYTES)
        return nonce + self._cipher.encrypt(nonce, content, store_key)

    def _get_plaintext(self, store_key: bytes) -> bytes | None:
        ciphertext = self._store.get(store_key)
        return None if ciphertext is None else self._decrypt(store_key, ciphertext)

    def _decrypt(self, store_key: bytes, ciphertext: bytes) -> bytes:
        try:
            return self._cipher.decrypt(
                ciphertext[:_NONCE_BYTES], ciphertext[_NONCE_BYTES:], store_key
            )
        except InvalidTag:
            raise StoreCorrupt(
                f"an entry in {self._store.path} is corrupt or encrypted under another key",
                remedy=(
                    "Check that secret.key in the node's key directory is unchanged. "
                    f"{CORRUPTION_REMEDY}"
                ),
            ) from None
