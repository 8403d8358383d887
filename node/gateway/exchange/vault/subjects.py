"""The data subjects of each grant: their tags, the keys of the tags, and their number."""

import asyncio
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import batched
from typing import NamedTuple

from contracts.subjects import TAG_BYTES, subject_tag, tag_from_proof, tag_proof
from ledger.vrf import VrfKey
from node.errors import Unavailable
from node.gateway.exchange.vault.documents import DocumentStore, search_term
from node.gateway.exchange.vault.subject_counts import SubjectCounter, SubjectLimitExceeded
from node.replication.storage.scope_schedule import Scope
from node.replication.storage.scoped_store import ScopedStore
from node.system.threads import in_thread

STORED_TAGS_MAX = 2_000
"""New tags are stored this many at a time, because other exchanges wait meanwhile."""


class SubjectTag(NamedTuple):
    """A subject's 32-byte tag, and its 80-byte proof (empty if not computed)."""

    tag: bytes
    proof: bytes = b""


@dataclass(frozen=True, slots=True)
class TagKey:
    """The key of a grant's subject tags in one epoch, which expires with `period`.

    Attributes:
        earlier_keys: The public keys of the period's earlier epochs.
    """

    grant_id: bytes
    epoch: int
    prover: VrfKey
    period: int
    earlier_keys: tuple[bytes, ...] = ()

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


class SubjectStore:
    """Tags data subjects, and counts them against their grant's limit."""

    def __init__(self, scoped: ScopedStore, documents: DocumentStore) -> None:
        self._scoped = scoped
        self._documents = documents
        self.counter = SubjectCounter(scoped)
        self._lock = threading.Lock()
        # The subjects of the exchanges in progress, and those of them who are in no receipt yet.
        # Unlike the counter's reservations, these decide which tags stay stored, under any grant.
        self._pending_subjects: dict[bytes, tuple[TagKey, set[bytes]]] = {}
        self._refundable_subjects: set[bytes] = set()

    def put_tag_key(self, public_key: bytes, seed: bytes, *, scope: Scope) -> asyncio.Future[None]:
        """Store the private key of a grant's subject tags."""
        return self._documents.put("tag-key", public_key, seed, scope=scope)

    def get_tag_key(self, public_key: bytes) -> bytes | None:
        """Return the 32-byte seed of a subject tag key, or None if it is not stored."""
        return self._documents.get("tag-key", public_key)

    def get_tag_proof(self, public_key: bytes, identifier: str) -> bytes | None:
        """Return a subject's tag proof under a key, or None if no query named it. Blocking."""
        for scope in self._scoped.locate(search_term("tag-key", public_key)):
            if (tag := self._get_tag(scope, public_key + identifier.encode())) is not None:
                return tag.proof or None
        return None

    def list_tags(self, scope: Scope) -> set[bytes]:
        """Return the tags on disk. They lack those that a limit on subjects refused. Blocking."""
        return {content[:TAG_BYTES] for content in self._scoped.values(scope, "subject") if content}

    def tag(
        self,
        key: TagKey,
        identifiers: Sequence[str],
        *,
        proofs: bool,
        subjects_max: int = 0,
        exchange_id: bytes | None = None,
    ) -> list[SubjectTag]:
        """Return each subject's tag, and count new subjects against the limit. Blocking.

        Tags are computed on first use. They are on disk once the next `ExchangeJournal.begin` has
        succeeded, and so before any receipt that depends on them. A subject counts from its first
        receipt on, even if nothing was released.

        Args:
            identifiers: Distinct subject identifiers.
            proofs: Whether the tags must include proofs.
            subjects_max: Maximum number of distinct subjects in the key's period; 0 for no limit.
            exchange_id: Makes the count provisional. The caller must then end the exchange with
                `confirm` or `refund`.

        Raises:
            SubjectLimitExceeded: The limit would be exceeded. No subject was counted.
        """
        computed: dict[bytes, bytes] = {}
        tags: list[SubjectTag] = []
        scope = key.scope
        names = [key.prover.public_key + identifier.encode() for identifier in identifiers]
        with self._lock:  # from here on, no other exchange refunds these subjects
            if exchange_id is None:
                self._refundable_subjects.difference_update(names)
            else:
                _, pending = self._pending_subjects.setdefault(exchange_id, (key, set()))
                pending.update(names)
        if subjects_max and len(names) > subjects_max:  # before the tags, which are slow
            raise SubjectLimitExceeded(subjects_max, is_provisional=False)
        for identifier, name in zip(identifiers, names, strict=True):
            tag = self._get_tag(scope, name)
            if tag is None or (proofs and not tag.proof):
                tag = key.compute_tag(identifier, proof=proofs)
                computed[name] = b"".join(tag)
            tags.append(tag)
        if subjects_max and tags:
            counted = self._select_counted(key, identifiers, [each.tag for each in tags])
            self.counter.reserve(scope, exchange_id, counted, subjects_max=subjects_max)
        for batch in batched(computed, STORED_TAGS_MAX, strict=False):
            with self._lock:
                new = [name for name in batch if self._get_tag(scope, name) is None]
                self._stage_tags(scope, {name: computed[name] for name in batch})
                if exchange_id is None:
                    self._refundable_subjects.difference_update(names)
                else:
                    self._refundable_subjects.update(new)
        return tags

    def _select_counted(
        self, key: TagKey, identifiers: Sequence[str], tags: list[bytes]
    ) -> list[bytes]:
        """Replace the tags of persons who already count under a key that was missing for a time."""
        for prover in map(VrfKey, filter(None, map(self.get_tag_key, key.earlier_keys))):
            earlier = [subject_tag(prover, key.grant_id, each) for each in identifiers]
            new = self.counter.select_new(key.scope, earlier)
            tags = [tag if old in new else old for tag, old in zip(tags, earlier, strict=True)]
        return tags

    def confirm(self, exchange_id: bytes) -> None:
        """Count the subjects of an exchange for good, because it has or may get a receipt."""
        self.counter.confirm(exchange_id)
        # The event loop must not wait for the lock. `_refund_subjects` reads in the reverse order.
        if exchange_id in self._pending_subjects:
            _, names = self._pending_subjects[exchange_id]
            self._refundable_subjects.difference_update(names)
            del self._pending_subjects[exchange_id]

    async def refund(self, exchange_id: bytes) -> None:
        """Forget the subjects that only an exchange without a receipt has added.

        Otherwise the remaining quota, or the time that a stored tag saves, would tell the consumer
        whom its read had found.
        """
        if exchange_id in self._pending_subjects:
            with suppress(Unavailable):  # the store raises an alarm
                await in_thread(self._refund_subjects, exchange_id)

    def _refund_subjects(self, exchange_id: bytes) -> None:
        self.counter.refund(exchange_id)
        with self._lock:
            key, names = self._pending_subjects.pop(exchange_id)
            for _, others in list(self._pending_subjects.values()):
                names -= others
            names &= self._refundable_subjects
            self._refundable_subjects.difference_update(names)
            self._stage_tags(key.scope, dict.fromkeys(names, b""))

    def _stage_tags(self, scope: Scope, tags: Mapping[bytes, bytes]) -> None:
        if tags:
            self._scoped.stage(self._scoped.prepare(scope, "subject", tags))

    def _get_tag(self, scope: Scope, name: bytes) -> SubjectTag | None:
        content = self._scoped.get(scope, "subject", name)
        if not content:  # a refunded subject has an empty value
            return None
        return SubjectTag(content[:TAG_BYTES], content[TAG_BYTES:])
