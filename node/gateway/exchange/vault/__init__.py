"""The vault: encrypted storage for a department's exchange secrets (blindings, keys, queries).

Whatever links a receipt to a person belongs to a *scope*, usually one grant in one period, and is
stored under that scope's own key (`node.replication.storage.scoped_store`). Once a scope is
destroyed, its commitments and tags can no longer be opened, but every proof on the ledger remains
valid.

| table in a scope | name                | value                                                  |
|------------------|---------------------|--------------------------------------------------------|
| `exchange`       | exchange id         | `ProviderEntry` or `ConsumerEntry`; never rows         |
| `case`, `actor`  | the value           | empty; the exchange id follows the hashed name         |
| `subject`        | public key, subject | the subject's tag, and its proof if a query named her  |
| `subject-count`  | public key          | number of distinct subjects tagged under the key       |
| `tagged-access`  | period, tag, number | an `AccessRow` (`exchange.access_table`)               |
| `copied-tags`    | exchange id         | `ExchangeTags` from another node of the department     |
| `write-call`     | commitment          | the call of a consumer's write, for its proof of filing |
| `first-seen`     | empty               | when a sweep found the scope without its document      |
| any other        | document id         | a document: a tag key, a consent, or its loss marker   |

The other entries say nothing about a person, and outlive the scopes. They are encrypted under the
node's secret unless marked as plaintext. H() is a hash that is keyed with that secret.

| key                   | value                                                         |
|-----------------------|---------------------------------------------------------------|
| `x` exchange id       | plaintext: the scope. It also keeps the id from being reused  |
| `y` exchange id       | plaintext: the scope of its copied tags                       |
| `o` commitment        | plaintext: the scope of a write's call                        |
| `f` H(grant)          | `FieldUsage` as JSON                                          |
| `l` H(grant, version) | exact rows and bytes charged to the version's limits, as JSON |
| `w` exchange id       | marker of a provider's write: its outcome if the node crashes |
| `u` exchange id       | plaintext: grant id and height of an unfinished exchange      |
| `e` record id         | plaintext: grant id and record of a pending revocation        |
| `a` period, grant     | plaintext: the grant's `AccessCursor`                         |
| `j` job               | plaintext: a job's `Progress`, or the unsent acknowledgements |
| `v`                   | empty: verifies the node's secret                             |
| `r`                   | plaintext: the time of a copy, whose scopes may have expired  |
| `i`                   | plaintext: each restore's `VaultGap`                          |
"""

import asyncio
import heapq
import json
import threading
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, NamedTuple

import msgspec
from cachetools import LRUCache

from contracts.access_lists import OpenedTags
from contracts.exchanges import TagGroup
from contracts.limits import Counts
from contracts.subjects import TAG_BYTES, subject_tag, tag_from_proof, tag_proof
from contracts.writes import WriteOutcome
from ledger.codec import encode
from ledger.records import Record, parse_record
from ledger.vrf import VrfKey
from node.errors import StoreMissing, Unavailable, VaultTooOld
from node.gateway.exchange.access_table import AccessTable
from node.gateway.exchange.messages import SubjectProofs
from node.replication.credentials.identity import Identity
from node.replication.storage.group_commit import GroupCommitWriter
from node.replication.storage.kv_store import KeyValueStore, SyncTimer
from node.replication.storage.scope_schedule import Scope as Scope
from node.replication.storage.scoped_store import Cipher, ScopedStore
from node.system.active_alarms import Alarms
from node.system.files import write_atomically
from node.system.threads import in_thread


@dataclass(frozen=True, slots=True)
class UnfinishedExchange:
    """An exchange in progress. `since_height` is the ledger height when it was prepared."""

    grant_id: bytes
    since_height: int


class ExchangeTags(NamedTuple):
    """The opening of a receipt's subject tags, with the grant and the epoch of their key.

    Attributes:
        named: In a copy, the tags of the persons whom the request named. None if this node served
            the exchange, and so has the query itself.
    """

    grant_id: bytes
    epoch: int
    opening: OpenedTags
    named: tuple[bytes, ...] | None = None


@dataclass(frozen=True, slots=True)
class VaultGap:
    """The Unix times of a backup and of its restore. What the node stored in between is lost."""

    from_ms: int
    until_ms: int


class Progress(NamedTuple):
    """How many items of a list on the ledger a job has seen, and which of them need more work."""

    seen_count: int = 0
    unfinished: tuple[bytes, ...] = ()


class Listing(NamedTuple):
    """A document's position in a list that is ordered by Unix time. It is stored as plaintext."""

    name: str
    time_ms: int


UNLOCK_TIMEOUT_S = 10.0
"""How long `Vault.ready` waits for a restored vault to be unlocked."""

MERGED_PAGE_KEYS = 64
"""Number of index keys that a search reads at a time from each scope."""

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
    """The key of a grant's subject tags in one epoch, which expires with `period`."""

    grant_id: bytes
    epoch: int
    prover: VrfKey
    period: int

    @property
    def scope(self) -> Scope:
        """The scope of the key, of its tags, and of the entries of its exchanges."""
        return Scope(self.grant_id, self.period)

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
        prepared_height: The ledger's height when the receipt was built. It is in a later block.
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
    prepared_height: int = 0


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
        subjects: Proves that the receipt has the tags of the persons whom the request names. It is
            stored as evidence; no command exports it.
        application: The token's application, or None for a steward.
        head: The encoded status and headers of a service's response. Its commitment covers them, so
            an evidence bundle needs them to check the body.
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
    subjects: SubjectProofs | None = None
    failed: StoredFailure | None = None
    application: str | None = None
    head: bytes | None = None


Entry = ProviderEntry | ConsumerEntry

_ENTRY = msgspec.msgpack.Decoder(Entry)


class _Document(msgspec.Struct, frozen=True, array_like=True):
    content: bytes
    index: Sequence[str]


_DOCUMENT = msgspec.msgpack.Decoder(_Document)

IndexedAttribute = Literal["case", "actor"]
"""The attributes by which a consumer's exchanges are indexed."""


class SubjectLimitExceeded(Exception):
    """A response has more data subjects than its grant allows.

    Attributes:
        is_provisional: Whether it would fit without the exchanges that have no receipt yet.
    """

    def __init__(self, subjects_max: int, *, is_provisional: bool) -> None:
        super().__init__(f"the grant allows {subjects_max} subjects per period")
        self.is_provisional = is_provisional


@dataclass(frozen=True, slots=True)
class PendingEntry:
    """A provider entry to persist before its receipt is submitted.

    Attributes:
        unfinished: None for a reported exchange, which the node does not release.
        period: That of the tag key or, if there is none, the current retention period.
        requested_ms: Unix time.
    """

    exchange_id: bytes
    unfinished: UnfinishedExchange | None
    entry: ProviderEntry
    period: int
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


CACHED_GRANTS_MAX = 4_096
"""Maximum number of grants whose field usage, or whose charged amounts, are cached in memory."""


MARKER_FILE = "vault.made"
"""Marker file in the key directory, which records that a vault was created for these keys."""


def open_vault(
    path: Path,
    identity: Identity,
    *,
    keys: Path,
    alarms: Alarms,
    measure_sync: SyncTimer = nullcontext,
) -> "Vault":
    """Open or create the node's vault, and write its marker file to the `keys` directory.

    Raises:
        StoreMissing: The vault has disappeared, for example because its disk is not mounted.
            Starting with an empty one would bypass the grants' limits on data subjects.
    """
    marker = keys / MARKER_FILE
    check_vault_exists(path, keys=keys)
    vault = Vault(path, identity, alarms, measure_sync)
    vault.lock_if_restored()
    if not marker.exists():
        write_atomically(marker, b"", mode=0o600)
    return vault


def check_vault_exists(path: Path, *, keys: Path) -> None:
    """Raise `StoreMissing` if a vault was created but its directory no longer exists.

    Raises `VaultTooOld` if the directory contains a vault of an earlier format.
    """
    _check_format(path)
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


def _check_format(path: Path) -> None:
    with suppress(OSError):  # opening the vault reports it
        if (path / "scopes").exists():
            raise VaultTooOld(f"an older version of Concordat wrote the vault in {path}")


class Vault:
    """Stores exchange openings, subject tags and their keys, and documents about people.

    The `put_*` and `begin` methods use group commit. They return a future that is done once the
    write is on disk, or raises `Unavailable` if nothing was stored. A destroyed scope reads as
    empty, and writes to it are discarded. Any other scope without its key raises `StoreCorrupt`.

    Attributes:
        schedule: The scopes in the order in which they may fall due.
    """

    def __init__(
        self,
        path: Path,
        identity: Identity,
        alarms: Alarms | None = None,
        measure_sync: SyncTimer = nullcontext,
    ) -> None:
        """Open or create the vault.

        Raises:
            StoreInUse: Another process has it open.
            StoreCorrupt: The database is corrupt.
            Unavailable: The disk cannot be accessed.
            VaultTooOld: It has an earlier format. Nothing was changed.
        """
        _check_format(path)
        self._identity = identity
        self._subject_count_lock = threading.Lock()
        # The subjects of the exchanges in progress, and those of them who are in no receipt yet.
        self._pending_subjects: dict[bytes, tuple[TagKey, set[bytes]]] = {}
        self._refundable_subjects: set[bytes] = set()
        self._store = KeyValueStore(
            path,
            corruption_remedy=CORRUPTION_REMEDY,
            alarms=alarms,
            measure_sync=measure_sync,
            is_large=True,
        )
        self._scoped = ScopedStore(
            self._store, identity.derive("vault"), corruption_remedy=CORRUPTION_REMEDY
        )
        self.schedule = self._scoped.schedule
        self._encrypt = self._scoped.cipher.encrypt
        self._decrypt = self._scoped.cipher.decrypt
        if self._store.get(b"v") is None:
            self._store.write({b"v": self._encrypt(b"v", b"")})
        self._unlocked = asyncio.Event()
        self._writer = GroupCommitWriter(self._scoped.write)
        self._field_usage: LRUCache[bytes, FieldUsage] = LRUCache(CACHED_GRANTS_MAX)
        self._charged: LRUCache[bytes, Counts] = LRUCache(CACHED_GRANTS_MAX)

    async def ready(self) -> None:
        """Prepare the vault for writes and for reads on the event loop, or raise `Unavailable`.

        If it is locked, wait a while for it to be unlocked.
        """
        await self._store.ensure_ready()
        if self.is_locked:
            with suppress(TimeoutError):  # reads then raise `VaultLocked`
                await asyncio.wait_for(self._unlocked.wait(), UNLOCK_TIMEOUT_S)

    @property
    def is_locked(self) -> bool:
        """True while the scopes of a restored vault cannot be used, only listed and destroyed."""
        return self._scoped.is_locked

    def lock_if_restored(self) -> None:
        """Lock the vault if it comes from a backup and has not been unlocked since."""
        self._scoped.is_locked = self._store.get(b"r") is not None

    def unlock(self) -> None:
        """Unlock a restored vault, once the scopes that expired after the backup are destroyed."""
        self._scoped.is_locked = False
        self._unlocked.set()
        self._writer.write_later({b"r": None})

    def put_entry(self, exchange_id: bytes, entry: Entry, *, period: int) -> asyncio.Future[None]:
        """Store the entry of an exchange. A consumer's entry is indexed by case and actor."""
        return self._writer.write(self._prepare_entry(exchange_id, entry, period))

    def begin(self, exchanges: Sequence[PendingEntry]) -> asyncio.Future[None]:
        """Store provider entries, mark their exchanges as unfinished, and update field usage."""
        changes: dict[bytes, bytes | None] = {}
        usage_by_grant: dict[bytes, FieldUsage] = {}
        for pending in exchanges:
            changes |= self._prepare_entry(pending.exchange_id, pending.entry, pending.period)
            if pending.unfinished is not None:
                height = pending.unfinished.since_height.to_bytes(8, "big")
                changes[b"u" + pending.exchange_id] = pending.unfinished.grant_id + height
            usage_by_grant[pending.entry.grant_id] = self._update_field_usage(pending)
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
        grant_id = pending.entry.grant_id
        usage = self._field_usage.get(grant_id)
        if usage is None:
            usage = self.get_field_usage(grant_id)
        if usage is None:
            usage = FieldUsage(0, {})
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

    def put_write_marker(self, outcome: WriteOutcome) -> asyncio.Future[None]:
        """Store the outcome that a write must get if this node stops now."""
        store_key = b"w" + outcome.request.exchange_id
        return self._writer.write({store_key: self._encrypt(store_key, encode(outcome))})

    def delete_write_marker(self, exchange_id: bytes) -> None:
        """Delete the marker of a write that needs no further record. Written lazily."""
        self._writer.write_later({b"w" + exchange_id: None})

    def write_markers(self) -> list[WriteOutcome]:
        """Return the markers of the writes that were in progress at the last shutdown."""
        return [
            msgspec.msgpack.decode(self._decrypt(key, value), type=WriteOutcome)
            for key, value in self._store.scan(b"w")
        ]

    def put_write_call(
        self, commitment: bytes, call: bytes, *, scope: Scope
    ) -> asyncio.Future[None]:
        """Store the call of a write under its commitment."""
        puts = self._scoped.prepare(scope, "write-call", {commitment: call})
        return self._writer.write(puts | {b"o" + commitment: scope.to_bytes()})

    def get_write_call(self, commitment: bytes) -> bytes | None:
        """Return the call of a write, or None if this node has not seen it or it has expired."""
        scope = self._read_scope(b"o" + commitment)
        return None if scope is None else self._scoped.get(scope, "write-call", commitment)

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
        """Raise `StoreCorrupt` if the vault was created under another secret. Blocking."""
        self._get_plaintext(b"v")

    def mark_as_copy(self, now_ms: int) -> None:
        """Mark a backup's snapshot, and delete its markers and pending revocations. Blocking.

        A copy of the vault never learns their outcome. A node that started from the copy would
        otherwise void receipts whose data was delivered, suspend grants again, and report writes
        as never sent that were sent later.
        """
        markers = [key for prefix in (b"u", b"w", b"e") for key in self._store.keys(prefix)]
        self._store.write({b"r": self._store.get(b"r") or now_ms.to_bytes(8, "big")}, markers)

    def record_gap(self, now_ms: int) -> None:
        """Record that a copy has been restored. Do nothing if this is no copy. Blocking."""
        if copied := self._store.get(b"r"):
            gap = VaultGap(int.from_bytes(copied, "big"), now_ms)
            earlier = [each for each in self.list_gaps() if each.from_ms != gap.from_ms]
            self._store.write({b"i": msgspec.msgpack.encode([*earlier, gap])})

    def list_gaps(self) -> list[VaultGap]:
        """Return what each restore has lost, oldest first. Blocking."""
        stored = self._store.get(b"i")
        return [] if stored is None else msgspec.msgpack.decode(stored, type=list[VaultGap])

    def erase_orphans(self) -> None:
        """Erase the keys and search terms that a backup has without their data. Blocking."""
        self._scoped.erase_orphans()

    def get(self, exchange_id: bytes) -> Entry | None:
        """Return the entry of an exchange, or None if there is none or it has expired."""
        scope = self.get_scope(exchange_id)
        content = None if scope is None else self._scoped.get(scope, "exchange", exchange_id)
        return None if content is None else _ENTRY.decode(content)

    def find_by_prefix(self, prefix: bytes) -> Entry | None:
        """Return the entry of the first exchange whose id starts with `prefix`, or None."""
        for key in self._store.keys(b"x" + prefix, page_keys=1):
            return self.get(key[1:])
        return None

    def find_requests(
        self, attribute: IndexedAttribute, value: str, *, after: bytes = b""
    ) -> Iterator[tuple[bytes, ConsumerEntry]]:
        """Yield the id and entry of this node's requests with a case number or actor. Blocking.

        Results are ordered by exchange id, and start after the id `after`.
        """

        def iter_ids(scope: Scope) -> Iterator[bytes]:
            if prefix := self._scoped.store_key(scope, attribute, value.encode()):
                keys = self._store.keys(prefix, after=prefix + after, page_keys=MERGED_PAGE_KEYS)
                yield from (key[len(prefix) :] for key in keys)

        for exchange_id in heapq.merge(*map(iter_ids, self._scoped.scopes(attribute))):
            entry = self.get(exchange_id)
            if isinstance(entry, ConsumerEntry):
                yield exchange_id, entry

    def has_entry(self, exchange_id: bytes) -> bool:
        """Return True if the exchange has or had an entry, as provider or as consumer."""
        return self._store.get(b"x" + exchange_id) is not None

    def tag_subjects(
        self,
        key: TagKey,
        identifiers: Sequence[str],
        *,
        proofs: bool,
        subjects_max: int = 0,
        exchange_id: bytes | None = None,
    ) -> list[SubjectTag]:
        """Return each subject's tag, and count new subjects against the limit. Blocking.

        Tags are computed on first use. They and the count are on disk once the next `begin` has
        succeeded, and so before any receipt that depends on them. A subject counts from its first
        receipt on, even if nothing was released. If a new grant version lowers the limit below
        the current count, all subjects are refused.

        Args:
            identifiers: Distinct subject identifiers.
            proofs: Whether the tags must include proofs.
            subjects_max: Maximum number of distinct subjects under the key; 0 for no limit.
            exchange_id: Makes the count provisional. The caller must then end the exchange with
                `confirm_subjects` or `refund_subjects`.

        Raises:
            SubjectLimitExceeded: The limit would be exceeded. No subject was counted.
        """
        computed: dict[bytes, bytes] = {}
        tags: list[SubjectTag] = []
        scope = key.scope
        names = [key.prover.public_key + identifier.encode() for identifier in identifiers]
        with self._subject_count_lock:  # from here on, no other exchange refunds these subjects
            if exchange_id is None:
                self._refundable_subjects.difference_update(names)
            else:
                _, pending = self._pending_subjects.setdefault(exchange_id, (key, set()))
                pending.update(names)
        if subjects_max and names:  # before the tags are computed, which is slow
            self._count_subjects(key, names, subjects_max)
        for identifier, name in zip(identifiers, names, strict=True):
            tag = self._get_tag(scope, name)
            if tag is None or (proofs and not tag.proof):
                tag = key.compute_tag(identifier, proof=proofs)
                computed[name] = b"".join(tag)
            tags.append(tag)
        if computed:
            with self._subject_count_lock:
                new, count = self._count_subjects(key, computed, subjects_max)
                self._stage_subjects(key, computed, count)
                if exchange_id is None:
                    self._refundable_subjects.difference_update(names)
                else:
                    self._refundable_subjects.update(new)
        return tags

    def confirm_subjects(self, exchange_id: bytes) -> None:
        """Count the subjects of an exchange for good, because it has or may get a receipt."""
        # The event loop must not wait for the lock. `_refund_subjects` reads in the reverse order.
        if exchange_id in self._pending_subjects:
            _, names = self._pending_subjects[exchange_id]
            self._refundable_subjects.difference_update(names)
            del self._pending_subjects[exchange_id]

    async def refund_subjects(self, exchange_id: bytes) -> None:
        """Stop counting the subjects that only an exchange without a receipt has added.

        Otherwise the remaining quota would tell the consumer whom its read had found.
        """
        if exchange_id in self._pending_subjects:
            with suppress(Unavailable):  # the store raises an alarm
                await in_thread(self._refund_subjects, exchange_id)

    def _refund_subjects(self, exchange_id: bytes) -> None:
        with self._subject_count_lock:
            key, names = self._pending_subjects.pop(exchange_id)
            for _, others in list(self._pending_subjects.values()):
                names -= others
            names &= self._refundable_subjects
            self._refundable_subjects.difference_update(names)
            count = max(0, self._get_subject_count(key) - len(names))  # the scope may be destroyed
            self._stage_subjects(key, dict.fromkeys(names, b""), count)

    def _count_subjects(
        self, key: TagKey, names: Collection[bytes], subjects_max: int
    ) -> tuple[list[bytes], int]:
        """Return the new subjects and the count including them, or raise `SubjectLimitExceeded`."""
        seen = self._get_subject_count(key)
        new = [name for name in names if self._get_tag(key.scope, name) is None]
        if subjects_max and seen + len(new) > subjects_max:
            others = self._refundable_subjects.difference(names)
            provisional = sum(name.startswith(key.prover.public_key) for name in others)
            would_fit = seen - provisional + len(new) <= subjects_max
            raise SubjectLimitExceeded(subjects_max, is_provisional=would_fit)
        return new, seen + len(new)

    def _stage_subjects(self, key: TagKey, tags: Mapping[bytes, bytes], count: int) -> None:
        if tags:
            stored = {key.prover.public_key: count.to_bytes(8, "big")}
            self._scoped.stage(
                self._scoped.prepare(key.scope, "subject", tags)
                | self._scoped.prepare(key.scope, "subject-count", stored)
            )

    def _get_subject_count(self, key: TagKey) -> int:
        stored = self._scoped.get(key.scope, "subject-count", key.prover.public_key)
        return 0 if stored is None else int.from_bytes(stored, "big")

    def get_tag_proof(self, public_key: bytes, identifier: str) -> bytes | None:
        """Return a subject's tag proof under a key, or None if no query named it. Blocking."""
        for scope in self._scoped.locate(_term("tag-key", public_key)):
            if (tag := self._get_tag(scope, public_key + identifier.encode())) is not None:
                return tag.proof or None
        return None

    def _get_tag(self, scope: Scope, name: bytes) -> SubjectTag | None:
        content = self._scoped.get(scope, "subject", name)
        if not content:  # a refunded subject has an empty value
            return None
        return SubjectTag(content[:TAG_BYTES], content[TAG_BYTES:])

    def get_tags(self, exchange_id: bytes) -> ExchangeTags | None:
        """Return the tags of an exchange that this node served or has copied, or None."""
        entry = self.get(exchange_id)
        if isinstance(entry, ProviderEntry):
            opening = OpenedTags(entry.subjects_blinding, entry.subjects)
            return ExchangeTags(entry.grant_id, entry.subjects_epoch, opening)
        scope = self._read_scope(b"y" + exchange_id)
        stored = None if scope is None else self._scoped.get(scope, "copied-tags", exchange_id)
        return None if stored is None else msgspec.msgpack.decode(stored, type=ExchangeTags)

    def put_copied_tags(self, copies: Iterable[tuple[Scope, bytes, ExchangeTags]]) -> None:
        """Store tags from the department's other nodes, by scope and exchange id. Blocking."""
        puts: dict[bytes, bytes] = {}
        for scope, exchange_id, tags in copies:
            values = {exchange_id: msgspec.msgpack.encode(tags)}
            puts |= self._scoped.prepare(scope, "copied-tags", values)
            puts[b"y" + exchange_id] = scope.to_bytes()
        if puts:
            self._scoped.write(puts)

    def get_access_table(self, ledger_id: bytes, period: int) -> AccessTable:
        """Return the provider's table of one period's accesses by subject tag."""
        return AccessTable(self._store, self._scoped, ledger_id, period)

    def put_tag_key(self, public_key: bytes, seed: bytes, *, scope: Scope) -> asyncio.Future[None]:
        """Store the private key of a grant's subject tags."""
        return self.put_document("tag-key", public_key, seed, scope=scope)

    def get_tag_key(self, public_key: bytes) -> bytes | None:
        """Return the 32-byte seed of a subject tag key, or None if it is not stored."""
        return self.get_document("tag-key", public_key)

    def put_document(
        self,
        kind: str,
        document_id: bytes,
        content: bytes,
        *,
        scope: Scope,
        index: Sequence[str] = (),
        listings: Sequence[Listing] = (),
    ) -> asyncio.Future[None]:
        """Store or replace a document. It costs a few syncs of its own.

        Args:
            document_id: Unique within the kind. A document never changes its scope.
            index: Values by which `find_documents` finds it, such as a person's identifiers.
            listings: The lists of `iter_documents` to add it to.
        """
        terms = [_term(kind, document_id)]
        terms.extend(_term(kind, value) for value in index)
        stored = {document_id: msgspec.msgpack.encode(_Document(content, index))}
        changes: dict[bytes, bytes | None] = {}
        changes |= self._scoped.prepare(scope, kind, stored, terms=terms)
        if store_key := self._scoped.store_key(scope, kind, document_id):
            for name, time_ms in listings:
                changes |= self._scoped.prepare_list_entry(name, time_ms, store_key)
        return self._writer.write(changes)

    def get_document(self, kind: str, document_id: bytes) -> bytes | None:
        """Return a document's content, or None if it is unknown or has expired."""
        for scope in self._scoped.locate(_term(kind, document_id)):
            if (stored := self._scoped.get(scope, kind, document_id)) is not None:
                return _DOCUMENT.decode(stored).content
        return None

    def find_documents(self, kind: str, index_value: str) -> Iterator[bytes]:
        """Yield the content of each document that is indexed by a value. Blocking."""
        for scope in self._scoped.locate(_term(kind, index_value)):
            for document in map(_DOCUMENT.decode, self._scoped.values(scope, kind)):
                if index_value in document.index:
                    yield document.content

    def iter_documents(self, list_name: str) -> Iterator[bytes]:
        """Yield the content of the documents in a list, oldest first. Blocking."""
        for stored in self._scoped.iter_list(list_name):
            yield _DOCUMENT.decode(stored).content

    def is_used(self, scope: Scope) -> bool:
        """Return True if the scope has been written to, and is not yet completely destroyed."""
        return self._scoped.is_used(scope)

    def get_first_seen_ms(self, scope: Scope) -> int | None:
        """Return the Unix time at which a sweep found a scope without its document, or None."""
        stored = self._scoped.get(scope, "first-seen", b"")
        return None if stored is None else int.from_bytes(stored, "big")

    def put_first_seen_ms(self, scope: Scope, time_ms: int) -> None:
        """Save the time for `get_first_seen_ms`. It is destroyed with the scope. Blocking."""
        values = {b"": time_ms.to_bytes(8, "big")}
        self._scoped.write(self._scoped.prepare(scope, "first-seen", values))

    def get_progress(self, job: bytes) -> Progress:
        """Return how far a job has followed a list on the ledger. Blocking."""
        stored = self._store.get(b"j" + job)
        return Progress() if stored is None else msgspec.msgpack.decode(stored, type=Progress)

    def put_progress(self, job: bytes, progress: Progress) -> None:
        """Save a job's progress. A restored backup rewinds it with the job's results. Blocking."""
        if progress != self.get_progress(job):
            self._store.write({b"j" + job: msgspec.msgpack.encode(progress)})

    def get_scope(self, exchange_id: bytes) -> Scope | None:
        """Return the scope of an exchange, even a destroyed one, or None if it has no entry."""
        return self._read_scope(b"x" + exchange_id)

    def has_expired(self, exchange_id: bytes) -> bool:
        """Return True if an exchange had an entry, and that has been destroyed."""
        scope = self.get_scope(exchange_id)
        return scope is not None and self.is_destroyed(scope)

    async def create_scope(self, scope: Scope) -> None:
        """Ensure that a scope's key is on disk, for `get_cipher`. Raises `Unavailable`."""
        if not self._scoped.is_saved(scope):
            await self._writer.write(self._scoped.prepare(scope, "exchange", {}))

    def get_cipher(self, scope: Scope) -> Cipher | None:
        """Return the cipher with which other stores expire with a scope, or None if it has none."""
        return self._scoped.get_cipher(scope)

    def is_destroyed(self, scope: Scope) -> bool:
        """Return True if the scope has been destroyed."""
        return self._scoped.is_destroyed(scope)

    def destroy(self, scope: Scope) -> None:
        """Erase everything in a scope, irreversibly. Idempotent and crash-safe. Blocking.

        The scope then reads as empty, and later writes to it are discarded.
        """
        self._scoped.destroy(scope)

    def _field_usage_key(self, grant_id: bytes) -> bytes:
        return b"f" + self._identity.derive("fields", grant_id)

    async def flush(self) -> None:
        """Write all queued changes, as far as the disk allows."""
        await self._writer.flush()

    def close(self) -> None:
        """Close the vault. Changes that are written lazily are lost unless they were flushed."""
        self._writer.close()
        self._store.close()

    def _prepare_entry(self, exchange_id: bytes, entry: Entry, period: int) -> dict[bytes, bytes]:
        scope = Scope(entry.grant_id, period)
        puts = self._scoped.prepare(scope, "exchange", {exchange_id: msgspec.msgpack.encode(entry)})
        if isinstance(entry, ConsumerEntry):
            for attribute, value in (("case", entry.case), ("actor", entry.actor)):
                if prefix := self._scoped.store_key(scope, attribute, value.encode()):
                    puts |= self._scoped.prepare(scope, attribute, {}) | {prefix + exchange_id: b""}
        return puts | {b"x" + exchange_id: scope.to_bytes()}

    def _read_scope(self, store_key: bytes) -> Scope | None:
        stored = self._store.get(store_key)
        return None if stored is None else Scope.from_bytes(stored)

    def _get_plaintext(self, store_key: bytes) -> bytes | None:
        ciphertext = self._store.get(store_key)
        return None if ciphertext is None else self._decrypt(store_key, ciphertext)


def _term(kind: str, name: bytes | str) -> bytes:
    """Return the search term for a document's id (bytes) or index value (string)."""
    return msgspec.msgpack.encode((kind, name))
