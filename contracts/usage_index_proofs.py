"""The access lists of a usage index: the receipts that belong in them, and their proofs.

A usage index (`contracts.usage_index`) is a Merkle tree that maps a grant id and subject tag to the
list of accesses to that person's data. Providers build it (`node.privacy.usage_index.tree`).
Portals and auditors verify what a provider returns with `VerifiableAccessLog`.

Throughout this module, `ledger` reads the ledger's store.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Annotated, NamedTuple

from msgspec import Meta, Struct

from contracts.coverage import is_searched
from contracts.exchanges import Receipt, ReceiptLine, Receipts, TagGroup, list_tags, subjects_root
from contracts.grants import Grant, get_grant
from contracts.ledger_reader import read_item
from contracts.limits import round_up_count
from contracts.periods import GrantPeriod, get_grant_period
from contracts.registry import CONTRACTS
from contracts.state import PROVIDERS_LIST, View, period_grants_list, receipts_list
from contracts.subjects import get_proven_tag
from contracts.usage_index import (
    ACCESS_ITEM_BYTES,
    COVERED_GRANT_BYTES,
    COVERED_GRANTS_KEY,
    AccessItem,
    AccessTerms,
    IndexEntry,
    IndexKey,
    IndexState,
    encode_access_id,
)
from ledger.attachments import parse_items
from ledger.blocks import parse_block_header
from ledger.codec import Decoder, Format, encode
from ledger.errors import Malformed, ProofMismatch
from ledger.records import parse_leaf
from ledger.state_tree import (
    StateProof,
    check_absence,
    check_presence,
)
from ledger.store_keys import (
    Get,
    attached_key,
    find_header,
    find_record,
    hash_key,
    list_item_key,
    read_leaf,
    read_number,
)
from ledger.tree import EMPTY_LIST
from ledger.types import HASH_BYTES, DataText, Hash, Identifier, Natural
from ledger.vrf import PROOF_BYTES

ACCESSES_MAX = 1_000_000
"""Maximum number of accesses in one proof."""


ACCESS_LOG_BYTES_MAX = 64 * 1024 * 1024
"""Maximum size of the access log that one department returns."""

ACCESS_TERMS: Decoder[AccessTerms] = Decoder(AccessTerms, what="access terms", bytes_max=64 * 1024)


class OpenedTags(Format, frozen=True):
    """The opening of a receipt's subject tags. It reveals no identities.

    Attributes:
        blinding: The blinding factor of the receipt's tags.
        groups: The tags, without duplicates, grouped by the fields about them.
    """

    blinding: Hash
    groups: tuple[TagGroup, ...]

    @property
    def tags(self) -> list[bytes]:
        """The tags of all groups, sorted."""
        return list_tags(self.groups)


def get_matching_tags(
    first_ledger_id: bytes, receipt: Receipt, opening: OpenedTags | None
) -> Sequence[TagGroup] | None:
    """Return the opened tags and fields, or None if they are absent or do not match the receipt."""
    if opening is None:
        return None
    tags = opening.tags
    if receipt.subjects != round_up_count(len(tags)) or len(set(tags)) < len(tags):
        return None
    root = subjects_root(first_ledger_id, opening.blinding, opening.groups, count=receipt.subjects)
    return opening.groups if root == receipt.subjects_root else None


class PendingReceipt(NamedTuple):
    """A receipt that has yet to be indexed.

    Attributes:
        access: Its id (`encode_access_id`).
        time_ms: The Unix time of its block.
        terms: The terms of its line, without fields.
        epoch: The tag epoch of its line.
    """

    grant_id: bytes
    access: bytes
    time_ms: int
    terms: AccessTerms
    receipt: Receipt
    epoch: int


class GrantProgress(Format, frozen=True):
    """How far a grant's receipts are indexed.

    Attributes:
        line: Zero-based position of the next line in the grant's list of receipt lines.
        offset: Number of that line's receipts that are indexed.
        epochs: The tag epochs of the indexed lines, sorted.
    """

    line: Natural
    offset: Natural = 0
    epochs: tuple[Natural, ...] = ()


def iter_providers(ledger: Get) -> Iterator[str]:
    """Yield the departments whose personal data has ever been accessed."""
    return map(bytes.decode, iter_state_list(ledger, PROVIDERS_LIST))


def iter_period_grants(
    ledger: Get, view: View, provider: str, period: int
) -> Iterator[tuple[Grant, GrantPeriod]]:
    """Yield the grants with unexpired receipts in one of a provider's periods, sorted by id."""
    for grant_id in sorted(set(iter_state_list(ledger, period_grants_list(provider, period)))):
        used = get_grant_period(view, grant_id, period)
        if used is not None:
            grant = get_grant(view, grant_id)
            assert grant is not None, "a listed grant is in the state"
            yield grant, used


def iter_pending_receipts(
    ledger: Get, grant: Grant, used: GrantPeriod, start: GrantProgress, end_ms: int
) -> Iterator[tuple[PendingReceipt | None, GrantProgress]]:
    """Yield a grant's receipts from `start` and before `end_ms`, each with the progress after it.

    A line without receipts to index, because it is an export or has expired, yields None.
    """
    offset, epochs = start.offset, start.epochs
    list_hash = hash_key(receipts_list(grant.grant_id))
    for number in range(start.line, grant.receipts.count):
        item = ledger(list_item_key(list_hash, number=number))
        assert item is not None, "a list has as many items as its head counts"
        found = _read_line(ledger, item, end_ms)
        if found is None:
            return
        line, receipts = found
        if line.subjects_epoch not in used.epochs:
            receipts = []
        elif line.subjects_epoch not in epochs:
            epochs = tuple(sorted((*epochs, line.subjects_epoch)))
        for position in range(offset, len(receipts) - 1):
            yield receipts[position], GrantProgress(number, position + 1, epochs)
        yield receipts[-1] if receipts else None, GrantProgress(number + 1, 0, epochs)
        offset = 0


def get_line_terms(line: ReceiptLine, fields: tuple[str, ...] = ()) -> AccessTerms:
    """Return the terms of an access under a receipt line that requested these fields."""
    return AccessTerms(line.version, line.purpose, line.legal_basis, line.mode, fields)


def _read_line(
    ledger: Get, item: bytes, end_ms: int
) -> tuple[ReceiptLine, list[PendingReceipt]] | None:
    """Return a line and its receipts to index, or None if its block time is `end_ms` or later."""
    record_id, line_index = item[:HASH_BYTES], int.from_bytes(item[HASH_BYTES:], "big")
    location = find_record(ledger, record_id)
    assert location is not None, "a listed record is on the ledger"
    header_index = find_header(ledger, location.height)
    assert header_index is not None, "every record belongs to a block"
    time_ms = parse_block_header(read_leaf(ledger, header_index)).time_ms
    if time_ms >= end_ms:
        return None
    header = parse_leaf(read_leaf(ledger, location.leaf_index)).header
    body = CONTRACTS["exchange.receipts"].body.reread(bytes(header.body))
    assert isinstance(body, Receipts)
    line = body.lines[line_index]
    if line.mode == "export":
        return line, []
    attached = ledger(attached_key(location.leaf_index))
    if attached is None:
        raise Malformed("ledger", f"the items of record {record_id.hex()} are missing")
    first = sum(earlier.count for earlier in body.lines[:line_index])
    items = parse_items(attached)[first : first + line.count]
    terms, epoch, receipts = get_line_terms(line), line.subjects_epoch, []
    for number, receipt in enumerate(map(read_item, items), first):
        if isinstance(receipt, Receipt):
            access = encode_access_id(record_id, number)
            receipts.append(PendingReceipt(line.grant_id, access, time_ms, terms, receipt, epoch))
    return line, receipts


class AccessListProof(Format, frozen=True):
    """The complete access list at an index key, with a Merkle proof of presence or absence.

    Attributes:
        accesses: The list items, in order (`contracts.usage_index.IndexEntry`).
    """

    key: IndexKey
    accesses: Annotated[tuple[bytes, ...], Meta(max_length=ACCESSES_MAX)]
    proof: StateProof

    def check(self, root: bytes) -> None:
        """Verify that the index has exactly these accesses, or raise ProofMismatch."""
        if not self.accesses:
            check_absence(root, self.key, self.proof)
            return
        value = IndexEntry(self.key, EMPTY_LIST.append(self.accesses))
        check_presence(root, self.key, encode(value), self.proof)


class SubjectAccessProof(Format, frozen=True):
    """Proof of all accesses to one person's data under one grant, in one tag epoch.

    Attributes:
        tag_proof: The VRF proof that the tag belongs to the person (`contracts.subjects`).
        access_list: The accesses at the grant id and tag.
    """

    grant_id: Hash
    epoch: Natural
    tag_proof: Annotated[bytes, Meta(min_length=PROOF_BYTES, max_length=PROOF_BYTES)]
    access_list: AccessListProof

    def check(self, identifier: str, *, key: bytes, root: bytes) -> None:
        """Verify that these are all of the person's accesses in the index.

        Args:
            identifier: The person's identifier (`contracts.catalogue.to_identifier`).
            key: The grant's public tag key for this epoch, taken from the ledger.
            root: The root of the provider's index, taken from the ledger.

        Raises:
            ProofMismatch: The tag or the access list does not verify.
        """
        tag = get_proven_tag(key, self.grant_id, identifier, self.tag_proof)
        if tag is None or self.access_list.key != self.grant_id + tag:
            raise ProofMismatch("access log", "the tag does not belong to this person")
        self.access_list.check(root)


def list_terms_digests(proofs: Iterable[SubjectAccessProof]) -> list[bytes]:
    """Return the digests of the `AccessTerms` that the proven accesses refer to."""
    items = (item for proof in proofs for item in proof.access_list.accesses)
    return sorted({AccessItem.from_bytes(item).terms_digest for item in items})


class IndexedAccess(NamedTuple):
    """An access as a usage index lists it. `access` is its id, and `time_ms` is Unix time."""

    access: bytes
    time_ms: int
    terms: AccessTerms


class VerifiableAccessLog(Format, frozen=True):
    """All accesses to a person's data in one provider's index, in a form the person can verify.

    Attributes:
        period: The number of the index's period.
        until_ms: The index's cutoff.
        covered: The index's list of covered grants.
        identifiers: The person's identifiers, the current one first.
        accesses: For each identifier, the accesses under each covered grant and epoch, except for
            epochs that have expired since, or whose private key was lost. Grants outside the
            search (`contracts.coverage`) are left out.
        terms: The encoded `AccessTerms` that these accesses refer to, sorted by digest.
    """

    period: Natural
    until_ms: Natural
    covered: AccessListProof
    identifiers: Annotated[tuple[DataText, ...], Meta(min_length=1)]
    accesses: tuple[tuple[SubjectAccessProof, ...], ...]
    terms: tuple[bytes, ...] = ()

    @property
    def grant_ids(self) -> list[bytes]:
        """The ids of the covered grants, sorted."""
        return sorted({item[:HASH_BYTES] for item in self.covered.accesses})

    @property
    def unopened_grant_ids(self) -> list[bytes]:
        """The ids of the covered grants with receipts that are attributed to nobody, sorted."""
        return sorted({item[:HASH_BYTES] for item in self.covered.accesses if any(item[-8:])})

    @property
    def unopened_counts(self) -> Counter[bytes]:
        """The number of those receipts, by grant id."""
        counts = Counter[bytes]()
        for item in self.covered.accesses:
            counts[item[:HASH_BYTES]] += read_number(item[-8:])
        return counts

    @property
    def tag_keys(self) -> dict[tuple[bytes, int], bytes]:
        """The public tag keys of the covered grants, by grant id and epoch."""
        return parse_tag_keys(self.covered)

    def evaluate(
        self,
        view: View,
        provider: str,
        identifiers: Sequence[str],
        published: IndexState | None,
        check_cancelled: Callable[[], None] = lambda: None,
        *,
        dataset: str | None = None,
    ) -> bool:
        """Verify that this is the person's access log in a provider's index.

        Args:
            view: The state, of which only the covered grants are read.
            published: The index with this period and cutoff, as recorded on the ledger.
            check_cancelled: Called before each grant. It stops the work by raising an exception.
            dataset: For local numbers, the "publisher/name" of their dataset.

        Returns:
            False if accesses may be missing because the provider did not use an earlier tag key
            that has not expired.

        Raises:
            ProofMismatch: The log is inconsistent or incomplete, or does not match the index.
            Malformed: The terms of an access cannot be decoded.
        """
        if (
            published is None
            or self.covered.key != COVERED_GRANTS_KEY
            or self.identifiers != tuple(identifiers)
        ):
            raise ProofMismatch(
                "access log", "the index is not on the ledger or the person does not match"
            )
        root = published.index.root
        self.covered.check(root)
        self._check_shape()
        grants = {each: _get_covered_grant(view, provider, each) for each in self.grant_ids}
        keys, is_exhaustive = self.tag_keys, True
        for identifier, entries in zip(identifiers, self.accesses, strict=True):
            proofs = {(entry.grant_id, entry.epoch): entry for entry in entries}
            if len(proofs) < len(entries) or not proofs.keys() <= keys.keys():
                raise ProofMismatch("access log", "a grant is repeated or not covered by the index")
            for (grant_id, epoch), key in keys.items():
                check_cancelled()
                grant, proof = grants[grant_id], proofs.get((grant_id, epoch))
                has_expired = grant.expiry is not None and epoch <= grant.expiry.epoch
                if proof is not None:
                    proof.check(identifier, key=key, root=root)
                elif has_expired or not is_searched(grant, dataset):
                    continue
                elif epoch < grant.subjects_epoch:
                    is_exhaustive = False
                else:
                    raise ProofMismatch("access log", f"grant {grant_id.hex()} is omitted")
        return is_exhaustive

    def _check_shape(self) -> None:
        proofs = list(chain(*self.accesses))
        if (
            len(self.accesses) != len(self.identifiers)
            or any(len(item) != COVERED_GRANT_BYTES for item in self.covered.accesses)
            or any(
                len(item) != ACCESS_ITEM_BYTES
                for proof in proofs
                for item in proof.access_list.accesses
            )
        ):
            raise ProofMismatch("access log", "the lists have inconsistent lengths")
        if [ACCESS_TERMS.decode(terms).digest for terms in self.terms] != list_terms_digests(
            proofs
        ):
            raise ProofMismatch("access log", "the terms are not those of the accesses")

    def list_accesses(self) -> list[tuple[bytes, list[IndexedAccess]]]:
        """Return the grant id and the accesses, oldest first, of each list in a verified log.

        The list of a repeated identifier is returned once.
        """
        terms = {each.digest: each for each in map(ACCESS_TERMS.decode, self.terms)}
        proofs = {proof.access_list.key: proof for proof in chain(*self.accesses)}
        return [
            (
                proof.grant_id,
                [
                    IndexedAccess(item.access, item.time_ms, terms[item.terms_digest])
                    for item in map(AccessItem.from_bytes, proof.access_list.accesses)
                ],
            )
            for proof in proofs.values()
        ]


ACCESS_LOG: Decoder[VerifiableAccessLog] = Decoder(
    VerifiableAccessLog, what="access log", bytes_max=ACCESS_LOG_BYTES_MAX
)


@dataclass(frozen=True, slots=True)
class UnindexedAccess:
    """An access that no index covers yet: hexadecimal ids, and the fields about the person."""

    grant_id: str
    access_id: str
    fields: tuple[str, ...]


class SubjectAccesses(Struct, frozen=True):
    """A provider's response to an auditor's request for one period's accesses to a person's data.

    Attributes:
        periods: The numbers of the periods that it says it retains.
        period: The period of this response, or None if none was requested and none is retained.
        log: The encoded `VerifiableAccessLog`, or None if the period has no index yet.
        is_unindexed_whole: Whether it searched all receipts that the log does not cover.
    """

    provider: Identifier
    periods: list[int]
    period: int | None
    log: bytes | None
    unindexed: list[UnindexedAccess]
    is_unindexed_whole: bool


def parse_tag_keys(covered: AccessListProof) -> dict[tuple[bytes, int], bytes]:
    """Return the public tag keys in an index's list of covered grants, by grant id and epoch."""
    items = ((item[:32], read_number(item[32:40]), item[40:72]) for item in covered.accesses)
    return {(grant_id, epoch): key for grant_id, epoch, key in items if epoch}


def _get_covered_grant(view: View, provider: str, grant_id: bytes) -> Grant:
    grant = get_grant(view, grant_id)
    if grant is None or grant.request.provider != provider:
        raise ProofMismatch("access log", f"grant {grant_id.hex()} is not for data of {provider}")
    return grant


class RecordedAccess(NamedTuple):
    """An access as recorded on the ledger. `receipt` is None if the item is missing or invalid."""

    time_ms: int
    line: ReceiptLine
    receipt: Receipt | None


def read_access(ledger: Get, grant_id: bytes, access: bytes) -> RecordedAccess:
    """Look up an indexed access on the ledger, or raise Malformed if it does not exist."""
    record_id, number = access[:HASH_BYTES], int.from_bytes(access[HASH_BYTES:], "big")
    location = find_record(ledger, record_id)
    header_index = None if location is None else find_header(ledger, location.height)
    if location is None or header_index is None:
        raise Malformed("access", f"there is no record {record_id.hex()}")
    body = CONTRACTS["exchange.receipts"].body.decode(
        bytes(parse_leaf(read_leaf(ledger, location.leaf_index)).header.body)
    )
    first = 0
    for line in body.lines:
        if line.grant_id == grant_id and first <= number < first + line.count:
            break
        first += line.count
    else:
        raise Malformed("access", f"record {record_id.hex()} has no such receipt under this grant")
    attached = ledger(attached_key(location.leaf_index))
    item = None if attached is None else read_item(parse_items(attached)[number])
    time_ms = parse_block_header(read_leaf(ledger, header_index)).time_ms
    return RecordedAccess(time_ms, line, item if isinstance(item, Receipt) else None)


class OmittedAccess(NamedTuple):
    """Proof that a provider's index omits an access, or lists it with another time or terms.

    Attributes:
        access: The id of the access.
        tagged: The provider's access list at grant id ‖ tag.
        untagged: The provider's access list at `untagged_key`.
    """

    access: bytes
    tagged: AccessListProof
    untagged: AccessListProof


def iter_state_list(ledger: Get, list_key: bytes) -> Iterator[bytes]:
    """Yield the items of a list in the ledger state, in order."""
    key_hash, number = hash_key(list_key), 0
    while (item := ledger(list_item_key(key_hash, number=number))) is not None:
        yield item
        number += 1
