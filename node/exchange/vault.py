"""The vault: secrets of a department's exchanges, encrypted on disk: blindings, keys and queries.

Once an entry is destroyed, nobody can open its commitments and tags, but every proof on the ledger
still holds. Entries are encrypted with ChaCha20-Poly1305 (RFC 8439) under a key derived from the
node's secret. The entry's name is authenticated with it. Names are keyed digests, so the file names
nobody.

| key                         | value                                                              |
|-----------------------------|--------------------------------------------------------------------|
| `x` exchange id             | `ProviderEntry` or `ConsumerEntry`, never rows                              |
| `k` public key              | the private key of a grant's subject tags                          |
| `s` secret of a subject     | its tag, and the proof if a query named that person                |
| `n` secret of a public key  | number of distinct subjects who have tags under it                 |
| `c` secret of a case, id    | nothing: finds the consumer's exchanges by case number             |
| `a` secret of an actor, id  | nothing: finds them by the pseudonym of the person who asked       |
| `f` secret of a grant       | number of its exchanges, and when each field was asked first; JSON |
| `q` commitment              | a person's question, or an answer to it (`node.privacy.inquiries`)   |
| `p` secret of a person, id  | nothing: finds her questions by their commitments                  |
| `u` exchange id             | in the clear: grant id, and the height at which it was prepared    |
| `e` record id               | in the clear: grant id, and the record, which is to end the grant  |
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

from contracts.subjects import TAG_BYTES, subject_tag, tag_of, tag_proof
from ledger.records import Record, parse_record
from ledger.vrf import VrfKey
from node.credentials.identity import Identity
from node.errors import StoreMissing
from node.replica.errors import StoreCorrupt
from node.storage.group_commit import GroupCommitWriter
from node.storage.side_store import SideStore
from node.system.alarms import Alarms
from node.system.files import write_whole


@dataclass(frozen=True, slots=True)
class Unfinished:
    """An exchange that was under way. since_height: the ledger's height when it was prepared."""

    grant_id: bytes
    since_height: int


_NONCE_BYTES = 12

WITHOUT = (
    "Then nobody can open the receipts of earlier exchanges. Data subjects get new tags, which the "
    "ledger shows, and their limits count anew."
)

IF_DAMAGED = (
    "The ledger and this node's keys are whole: keep them. Stop the node, and move this folder "
    "elsewhere. `concordat-node restore-vault` takes it from a backup. If there is none, put an "
    f"empty folder there, and start the node. {WITHOUT}"
)
"""The remedy for a vault that does not open."""


class SubjectTag(NamedTuple):
    """A subject's tag, 32 bytes, and its proof, 80 bytes or none."""

    tag: bytes
    proof: bytes = b""


@dataclass(frozen=True, slots=True)
class TagKey:
    """The key of a grant's subject tags in one epoch."""

    grant_id: bytes
    epoch: int
    prover: VrfKey

    def tagged(self, identifier: str, *, proof: bool) -> SubjectTag:
        """Compute a subject's tag, which takes a quarter of a millisecond, and perhaps its
        proof."""
        if not proof:
            return SubjectTag(subject_tag(self.prover, self.grant_id, identifier))
        made = tag_proof(self.prover, self.grant_id, identifier)
        return SubjectTag(tag_of(made), made)


class ProviderEntry(msgspec.Struct, frozen=True, array_like=True, tag="provider"):
    """The entry of an exchange at its provider's node: all that opens its receipt.

    query: as the consumer sent it. subject_tags: of the answer's data subjects. subjects_epoch: of
    their key, 0 if the dataset names no subjects.
    """

    grant_id: bytes
    request_blinding: bytes
    response_blinding: bytes
    query: bytes
    fields: tuple[str, ...]
    subject_tags: tuple[bytes, ...]
    subjects_blinding: bytes
    subjects_epoch: int


class NoData(msgspec.Struct, frozen=True, array_like=True):
    """The reason why a consumer got no data. time_ms: Unix time of its request."""

    code: str
    detail: str
    time_ms: int


class ConsumerEntry(msgspec.Struct, array_like=True, tag="consumer"):
    """The entry of an exchange at its consumer's node. It grows while the exchange goes on.

    app: name of the token that asked. actor: the same, or the pseudonym of a person. tag_proofs:
    of the people whom the query names.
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
    failed: NoData | None = None


Entry = ProviderEntry | ConsumerEntry

_ENTRY = msgspec.msgpack.Decoder(Entry)

Role = Literal["case", "actor"]
"""The facts by which a consumer finds its exchanges."""


class SubjectsExhausted(Exception):
    """An answer is about more people than its grant allows."""


@dataclass(frozen=True, slots=True)
class PendingEntry:
    """A provider's exchange that is about to get its receipt. asked_ms: Unix time of its
    request."""

    exchange_id: bytes
    unfinished: Unfinished
    entry: ProviderEntry
    asked_ms: int = 0


class FieldsAsked(NamedTuple):
    """The fields that were asked for under a grant at this node of the provider.

    exchanges: number of those that this node began. It does not know which fields the others asked
    for. first: for each field, the Unix time of the first request for it, and the number of
    exchanges before that one.
    """

    exchanges: int
    first: Mapping[str, tuple[int, int]]


GRANTS_KNOWN = 2_000
"""Limit of the grants whose fields are remembered in memory."""


MADE = "vault.made"
"""The file beside a node's keys that remembers that there is a vault, which their secret opens."""


def open_vault(path: Path, identity: Identity, *, keys: Path, alarms: Alarms) -> "Vault":
    """Open the node's vault. A file beside its keys remembers that there is one.

    Raises StoreMissing if the vault has vanished, as on a disk that is not mounted. An empty vault
    in its place would allow exchanges that a grant's limit of data subjects forbids.
    """
    remembered = keys / MADE
    check_vault_there(path, keys=keys)
    vault = Vault(path, identity, alarms)
    if not remembered.exists():
        write_whole(remembered, b"", mode=0o600)
    return vault


def check_vault_there(path: Path, *, keys: Path) -> None:
    """Check that a vault that was made is still there. Raises StoreMissing."""
    if (keys / MADE).exists() and not path.is_dir():
        raise StoreMissing(
            f"{path} is not there, and this node keeps there what opens its receipts",
            remedy="Is its disk mounted, and node.spool right? Correct that and start the node "
            "again. If it is lost for good, `concordat-node restore-vault` takes it from a backup. "
            f"If there is no backup, put an empty folder there. {WITHOUT}",
        )


class Vault:
    """Encrypted entries by exchange, and the subjects' tags with their keys."""

    def __init__(self, path: Path, identity: Identity, alarms: Alarms | None = None) -> None:
        """Open or create the vault. Raises StoreInUse, StoreCorrupt, Unavailable."""
        self._identity = identity
        self._drawing = threading.Lock()
        self._cipher = ChaCha20Poly1305(identity.derive("vault"))
        self._store = SideStore(path, if_damaged=IF_DAMAGED, alarms=alarms)
        self._writer = GroupCommitWriter(self._store.write)
        self._asked: LRUCache[bytes, FieldsAsked] = LRUCache(GRANTS_KNOWN)

    async def ready(self) -> None:
        """Prepare the vault for writes, and for reads on the event loop. Raises Unavailable."""
        await self._store.ready()

    def keep(self, exchange_id: bytes, entry: Entry) -> asyncio.Future[None]:
        """Keep the entry of an exchange. The future is done once it is on disk.

        It raises Unavailable, and then nothing is kept.
        """
        changes = self._entry(exchange_id, entry)
        if isinstance(entry, ConsumerEntry):
            changes[self._index("case", entry.case) + exchange_id] = b""
            changes[self._index("actor", entry.actor) + exchange_id] = b""
        return self._writer.write(changes)

    def begin(self, exchanges: Sequence[PendingEntry]) -> asyncio.Future[None]:
        """Keep exchanges of this provider as `keep` does, and note that they are under way."""
        changes: dict[bytes, bytes | None] = {}
        asked: dict[bytes, FieldsAsked] = {}
        for each in exchanges:
            changes |= self._entry(each.exchange_id, each.entry)
            height = each.unfinished.since_height.to_bytes(8, "big")
            changes[b"u" + each.exchange_id] = each.unfinished.grant_id + height
            asked[each.unfinished.grant_id] = self._count(each)
        for grant_id, known in asked.items():
            name = self._fields(grant_id)
            changes[name] = self._seal(name, json.dumps(known).encode())
        written = self._writer.write(changes)
        written.add_done_callback(self._begun)
        return written

    def _begun(self, written: asyncio.Future[None]) -> None:
        """Forget in memory which fields were asked for, if that did not get to disk."""
        if not written.cancelled() and written.exception() is not None:
            self._asked.clear()

    def fields_asked(self, grant_id: bytes) -> FieldsAsked | None:
        """Return which fields were asked for under a grant, or None if nobody asked. Blocks."""
        name = self._fields(grant_id)
        sealed = self._store.get(name)
        if sealed is None:
            return None
        exchanges, first = json.loads(self._open(name, sealed))
        return FieldsAsked(
            exchanges, {field: (at, number) for field, (at, number) in first.items()}
        )

    def _count(self, begun: PendingEntry) -> FieldsAsked:
        """Count an exchange, and note the fields that nobody asked for before."""
        grant_id = begun.unfinished.grant_id
        known = self._asked.get(grant_id) or self.fields_asked(grant_id) or FieldsAsked(0, {})
        place = (begun.asked_ms, known.exchanges)
        first = {**dict.fromkeys(begun.entry.fields, place), **known.first}
        known = FieldsAsked(known.exchanges + 1, first)
        self._asked[grant_id] = known
        return known

    def end(self, exchange_id: bytes) -> None:
        """Note that an exchange was released or voided. That is soon on disk, so that the next
        start does not void its receipt."""
        self._writer.write_later({b"u" + exchange_id: None})

    def unfinished(self) -> dict[bytes, Unfinished]:
        """Return the exchanges that were under way when the node ended."""
        return {
            key[1:]: Unfinished(value[:32], int.from_bytes(value[32:], "big"))
            for key, value in self._store.scan(b"u")
        }

    def keep_ending(self, grant_id: bytes, record: Record) -> asyncio.Future[None]:
        """Note that a record is to end a grant. The future is done once that is on disk, or raises
        Unavailable."""
        return self._writer.write({b"e" + record.record_id: grant_id + record.to_bytes()})

    def forget_ending(self, record_id: bytes) -> None:
        """Note that the ledger has a grant's end, or has refused it."""
        self._writer.write_later({b"e" + record_id: None})

    def endings(self) -> list[tuple[bytes, Record]]:
        """Return the grants that are to end, each with the record for it."""
        return [(value[:32], parse_record(value[32:])) for _, value in self._store.scan(b"e")]

    def open_one(self) -> None:
        """Open one exchange, if there is any, which shows that the secret fits. Blocks.

        Raises StoreCorrupt.
        """
        name = next(self._store.keys(b"x"), None)
        if name is not None:
            self.get(name[1:])

    def forget_unfinished(self) -> None:
        """Forget which exchanges and ends of grants were under way. Blocks.

        A copy of the vault does not learn how they ended. With these notes, a node that starts on
        the copy would void receipts whose data has left, and suspend grants again.
        """
        self._store.write({}, (*self._store.keys(b"u"), *self._store.keys(b"e")))

    def get(self, exchange_id: bytes) -> Entry | None:
        """Return the entry of an exchange, or None if there is none (any more)."""
        name = b"x" + exchange_id
        sealed = self._store.get(name)
        return None if sealed is None else _ENTRY.decode(self._open(name, sealed))

    def requested(
        self, role: Role, value: str, *, after: bytes = b""
    ) -> Iterator[tuple[bytes, ConsumerEntry]]:
        """Yield the entries of this node's requests under a case number or by an actor, by exchange
        id. after: the id behind which to begin. Blocks."""
        prefix = self._index(role, value)
        for key in self._store.keys(prefix, after=prefix + after):
            entry = self.get(key[len(prefix) :])
            if isinstance(entry, ConsumerEntry):
                yield key[len(prefix) :], entry

    def holds(self, exchange_id: bytes) -> bool:
        """Return True if there is an entry of an exchange, of either side of this node."""
        return self._store.get(b"x" + exchange_id) is not None

    def tags(
        self, key: TagKey, identifiers: Sequence[str], *, proofs: bool, subjects_max: int = 0
    ) -> list[SubjectTag]:
        """Return the tag of each subject, and its proof if `proofs`. Blocks.

        identifiers: each once. Tags are computed on first sight, and then kept. subjects_max: limit
        of distinct subjects under the key, 0 for none. Raises SubjectsExhausted, and then
        counts nobody. If a version of the grant lowers the limit below the number seen, it allows
        no subject any more. A subject counts from its first answer on, even if that was never
        released.
        """
        made: dict[bytes, SubjectTag] = {}
        tags: list[SubjectTag] = []
        for identifier in identifiers:
            name = self._subject(key.prover.public_key, identifier)
            tagged = self._tagged(name)
            if tagged is None or (proofs and not tagged.proof):
                tagged = made[name] = key.tagged(identifier, proof=proofs)
            tags.append(tagged)
        if identifiers and (made or subjects_max):
            with self._drawing:
                count = self._counted(key, made, subjects_max)
                if made:
                    counter = self._counter(key)
                    puts = {name: self._seal(name, b"".join(each)) for name, each in made.items()}
                    puts[counter] = self._seal(counter, count.to_bytes(8, "big"))
                    self._store.write(puts)
        return tags

    def check_room(self, key: TagKey, identifiers: Iterable[str], subjects_max: int) -> None:
        """Check that a grant's limit has room for subjects now. Counts nobody. Blocks.

        Raises SubjectsExhausted.
        """
        if subjects_max:
            names = [self._subject(key.prover.public_key, each) for each in identifiers]
            self._counted(key, names, subjects_max)

    def _counted(self, key: TagKey, names: Iterable[bytes], subjects_max: int) -> int:
        """Return the number of a key's subjects once these count. Raises SubjectsExhausted."""
        counter = self._counter(key)
        stored = self._store.get(counter)
        seen = 0 if stored is None else int.from_bytes(self._open(counter, stored), "big")
        count = seen + sum(self._store.get(name) is None for name in names)
        if subjects_max and count > subjects_max:
            raise SubjectsExhausted(f"the grant allows {subjects_max} subjects in all")
        return count

    def _counter(self, key: TagKey) -> bytes:
        return b"n" + self._identity.derive("subjects", key.prover.public_key)

    def tag_proof(self, public_key: bytes, identifier: str) -> bytes | None:
        """Return the proof of a subject's tag, or None if no query named that person. Blocks.

        public_key: of the grant's tags then.
        """
        tagged = self._tagged(self._subject(public_key, identifier))
        return None if tagged is None else tagged.proof or None

    def _tagged(self, name: bytes) -> SubjectTag | None:
        sealed = self._store.get(name)
        if sealed is None:
            return None
        entry = self._open(name, sealed)
        return SubjectTag(entry[:TAG_BYTES], entry[TAG_BYTES:])

    def keep_tag_key(self, public_key: bytes, seed: bytes) -> asyncio.Future[None]:
        """Keep the key of a grant's subject tags. The future is done once it is on disk, or raises
        Unavailable."""
        name = b"k" + public_key
        return self._writer.write({name: self._seal(name, seed)})

    def tag_key(self, public_key: bytes) -> bytes | None:
        """Return the seed of a key of subject tags, 32 bytes, or None if it is not here."""
        name = b"k" + public_key
        sealed = self._store.get(name)
        return None if sealed is None else self._open(name, sealed)

    def keep_question(self, question: bytes, person: str, content: bytes) -> asyncio.Future[None]:
        """Keep a person's question, or an answer to it with the question.

        question: the commitment to it. The future is done once it is on disk, or raises
        Unavailable.
        """
        name = b"q" + question
        changes = {name: self._seal(name, content), self._person(person) + question: b""}
        return self._writer.write(changes)

    def question(self, question: bytes) -> bytes | None:
        """Return a question or an answer by the commitment to it, or None without it. Blocks."""
        name = b"q" + question
        sealed = self._store.get(name)
        return None if sealed is None else self._open(name, sealed)

    def questions_of(self, person: str) -> Iterator[bytes]:
        """Yield a person's questions and the answers to them. Blocks."""
        prefix = self._person(person)
        for key in self._store.keys(prefix):
            content = self.question(key[len(prefix) :])
            if content is not None:
                yield content

    def _person(self, person: str) -> bytes:
        return b"p" + self._identity.derive("person", person.encode())

    def exchanges(self) -> Iterator[tuple[bytes, Entry]]:
        """Yield each kept exchange of either side, by id. Blocks."""
        for name, sealed in self._store.scan(b"x"):
            yield name[1:], _ENTRY.decode(self._open(name, sealed))

    def _subject(self, public_key: bytes, identifier: str) -> bytes:
        return b"s" + self._identity.derive("subject", public_key, identifier.encode())

    def _fields(self, grant_id: bytes) -> bytes:
        return b"f" + self._identity.derive("fields", grant_id)

    def _index(self, role: Role, value: str) -> bytes:
        return role[:1].encode() + self._identity.derive(role, value.encode())

    async def idle(self) -> None:
        """Write all that is queued, as far as the disk allows it."""
        await self._writer.idle()

    def close(self) -> None:
        """Close the vault."""
        self._store.close()

    def _entry(self, exchange_id: bytes, entry: Entry) -> dict[bytes, bytes | None]:
        name = b"x" + exchange_id
        return {name: self._seal(name, msgspec.msgpack.encode(entry))}

    def _seal(self, name: bytes, content: bytes) -> bytes:
        nonce = secrets.token_bytes(_NONCE_BYTES)
        return nonce + self._cipher.encrypt(nonce, content, name)

    def _open(self, name: bytes, sealed: bytes) -> bytes:
        try:
            return self._cipher.decrypt(sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:], name)
        except InvalidTag:
            raise StoreCorrupt(
                f"an entry of {self._store.path} is damaged or under another key",
                remedy=f"Is secret.key, beside the node's other keys, still the same? {IF_DAMAGED}",
            ) from None
