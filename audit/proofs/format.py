"""The proof file format: human-readable, canonical JSON.

Ids are lower-case hexadecimal, all other bytes are base64, and integers are decimal. A file is
accepted only if re-encoding its content reproduces it exactly, so a change to whitespace, member
order or unused base64 bits is detected. `audit.proofs.verify` interprets the content.

A later version can add members and kinds of statement. It never changes `ProofEnvelope`,
`RecordPart`, `BlockPart` or `StatePart`, so this version can verify those in any proof.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from typing import Annotated, Any, Literal, TypeAlias

import msgspec
from msgspec import Meta
from msgspec.inspect import type_info

from contracts.exchanges import ActorKind
from ledger.checkpoints import SIGNERS_MAX
from ledger.codec import DECODE_ERRORS, check_file_kind, find_unknown_members
from ledger.errors import LedgerError, NewerFormatVersion, NewerVersion
from ledger.state_tree import DEPTH_MAX
from ledger.types import HASH_BYTES, Hash, Identifier, Natural, PublicKey, Signature
from ledger.unknown_fields import UnknownFields

PROOF_BYTES_MAX = 64 * 1024 * 1024
"""Maximum size of a proof file."""

JSON_VALUES_MAX = 300_000
"""Maximum number of JSON values in a file. The largest proof of all receipts has about 220,000.

Each value becomes an object in memory, so a file of tiny ones would cost far more than its size.
"""

PATH_HASHES_MAX = 63
"""Maximum number of hashes in an inclusion proof: the depth of a tree with 2⁶³ leaves."""

HexId: TypeAlias = Annotated[str, Meta(pattern=r"\A[0-9a-f]{64}\Z")]
"""A 32-byte ledger, node, record, grant or exchange id, in hexadecimal."""

Path: TypeAlias = Annotated[bytes, Meta(max_length=PATH_HASHES_MAX * HASH_BYTES)]
"""The concatenated hashes of an inclusion proof, from the leaf upwards."""

Siblings: TypeAlias = Annotated[bytes, Meta(max_length=DEPTH_MAX * HASH_BYTES)]
"""The concatenated sibling hashes of a state proof, from the root downwards."""


class InvalidProof(LedgerError):
    """A proof or evidence file does not prove its statement. `remedy` tells the user what to do."""

    def __init__(self, what: str, why: str, *, remedy: str | None = None) -> None:
        super().__init__(what, why)
        self.remedy = remedy or (
            "Do not rely on this file. Request another proof, preferably from another "
            "department's node."
        )


@contextmanager
def as_invalid_proof() -> Iterator[None]:
    """Report any `LedgerError` as `InvalidProof`, unless it asks for a newer version."""
    try:
        yield
    except NewerVersion:
        raise
    except LedgerError as error:
        raise InvalidProof(error.what, error.why, remedy=error.remedy) from None


class JsonObject(msgspec.Struct, frozen=True, forbid_unknown_fields=True, gc=False):
    """Base class of the JSON objects in a file. Members are encoded in definition order."""


class ProofSigner(JsonObject, frozen=True):
    """One signature in a certificate (`ledger.checkpoints`)."""

    node_id: HexId
    timestamp_s: Natural
    signature: Signature


class CertificatePart(JsonObject, frozen=True):
    """The certificate that a proof is based on. Its ledger id is that of the file.

    Attributes:
        signers: Only as many signatures as the quorum needs, sorted by node id.
    """

    height: Natural
    tree_size: Natural
    root: Hash
    signers: Annotated[tuple[ProofSigner, ...], Meta(min_length=1, max_length=SIGNERS_MAX)]


class BlockPart(JsonObject, frozen=True):
    """A block header with its inclusion proof.

    Attributes:
        header: The header's leaf. For the certified block, this is the tree's last leaf.
        path: The inclusion proof of that leaf.
    """

    header: bytes
    path: Path


class RecordPart(JsonObject, frozen=True):
    """A record with its inclusion proof.

    Attributes:
        leaf: The record's Merkle leaf.
        leaf_index: The index of that leaf.
        path: The inclusion proof of that leaf.
    """

    leaf: bytes
    leaf_index: Natural
    path: Path


class NeighbourLeafPart(JsonObject, frozen=True):
    """The only leaf in the subtree where an absent key would be (`ledger.state_tree`)."""

    key_hash: Hash
    value_hash: Hash


class StatePart(JsonObject, frozen=True):
    """A state value with its state proof (`ledger.state_tree`).

    Attributes:
        key: The state key. It must be the one that the statement calls for.
        value: The value, or null if the key is absent.
        siblings: The concatenated sibling hashes, from the root downwards.
    """

    key: bytes
    value: bytes | None
    siblings: Siblings
    other: NeighbourLeafPart | None


class ListedGrant(JsonObject, frozen=True):
    """One grant in a list, with its state."""

    grant_id: HexId
    state: StatePart


class NodePart(JsonObject, frozen=True):
    """A node with its state, which identifies the department responsible for it."""

    node_id: HexId
    state: StatePart


class VoterChange(JsonObject, frozen=True):
    """A block that changed the voters, with its certificate.

    Attributes:
        nodes: The voters after this block that appear neither in the genesis nor in an earlier
            change, sorted. A voter that is omitted here is identified only by its node id.
    """

    certificate: CertificatePart
    block: BlockPart
    nodes: tuple[NodePart, ...]


class AnchorPart(JsonObject, frozen=True):
    """The newest certified block when a voter chain was created."""

    certificate: CertificatePart
    block: BlockPart


class ConsistencyPart(JsonObject, frozen=True):
    """A consistency proof (RFC 9162 §2.1.4) from the tree of `tree_size` leaves to the anchor."""

    tree_size: Natural
    path: Annotated[bytes, Meta(max_length=2 * PATH_HASHES_MAX * HASH_BYTES)]


class VoterChain(JsonObject, frozen=True):
    """A voter chain file: every voter change from genesis to a trust anchor (`ledger.anchors`).

    Attributes:
        consistency: Confirms one checkpoint that former voters signed, if that was requested.
    """

    format: Literal["concordat/voters/1"]
    ledger_id: HexId
    changes: tuple[VoterChange, ...]
    anchor: AnchorPart
    consistency: ConsistencyPart | None

    def to_json(self) -> bytes:
        """Encode the file as canonical JSON."""
        return encode_canonical_json(self)


class RecordStatement(JsonObject, frozen=True, tag_field="kind", tag="record"):
    """Proves that a record is in the ledger. The record's id derives from its leaf."""

    record: RecordPart


class ItemPart(JsonObject, frozen=True):
    """An item under one line of an exchange record, with its inclusion proof.

    Attributes:
        item: The encoded item, which contains the exchange id.
        line: The zero-based index of the line in the record's body.
        item_index: The zero-based index of the item among the line's items.
        path: The item's inclusion proof under the line's items_root.
        record: The record that contains the line.
    """

    item: bytes
    line: Natural
    item_index: Natural
    path: Path
    record: RecordPart


class ReceiptStatement(ItemPart, frozen=True, tag_field="kind", tag="receipt"):
    """Proves that an exchange has a receipt. The members are those of an `ItemPart`."""


class GrantStatement(JsonObject, frozen=True, tag_field="kind", tag="grant"):
    """Proves the state of a grant.

    Attributes:
        state: The grant's `grant/` key.
    """

    grant_id: HexId
    state: StatePart


class ConsentStatement(JsonObject, frozen=True, tag_field="kind", tag="consent"):
    """Proves on which terms a consent was given, when, and whether and when it was ended.

    Attributes:
        terms: The encoded `ConsentTerms`, which open the commitment in the consent's state.
        state: The `consent/` key of the consent id in the terms.
        grant: The `grant/` key of the grant id in the terms.
        registration: The `registration/` key of the number in the consent's state.
    """

    terms: bytes
    state: StatePart
    grant: StatePart
    registration: StatePart


class ReceiptsStatement(JsonObject, frozen=True, tag_field="kind", tag="receipts"):
    """Proves that the listed records contain all receipts under a grant.

    Attributes:
        state: The grant's `grant/` key, which contains the head of its receipt list.
        records: The record of each receipt line, in list order.
    """

    grant_id: HexId
    state: StatePart
    records: tuple[RecordPart, ...]


class ListedIndex(JsonObject, frozen=True):
    """A person's accesses in one usage index.

    Attributes:
        state: The `index/` key with the log's period and cutoff.
        log: The encoded `VerifiableAccessLog`.
    """

    state: StatePart
    log: bytes


class ListedProvider(JsonObject, frozen=True):
    """One department's part of an access log.

    Attributes:
        periods: The department's `periods/` key, which says which indexes must exist.
        indexes: The logs that the department supplied: at most one per period, newest first.
    """

    provider: Identifier
    periods: StatePart
    indexes: tuple[ListedIndex, ...]


class AccessLogStatement(JsonObject, frozen=True, tag_field="kind", tag="access-log"):
    """Proves a person's access log (`audit.proofs.access_log`).

    Attributes:
        period: The number of the period that it covers, or null for all retained periods.
        head: The `list/providers` key, which is absent if no personal data was ever accessed.
        providers: All departments in that list, in order.
        grants: The grants that the logs cover, sorted by id.
    """

    period: Natural | None
    head: StatePart
    providers: tuple[ListedProvider, ...]
    grants: tuple[ListedGrant, ...]


class UsageIndexEntries(JsonObject, frozen=True):
    """All entries that a usage index has at one key.

    Attributes:
        uses: The concatenated entries, or empty if there are none.
        siblings: The sibling hashes on the key's path from the root of the index.
        other: For an absent key, the only leaf in the subtree where it would be.
    """

    uses: bytes
    siblings: Siblings
    other: NeighbourLeafPart | None


class OmissionStatement(JsonObject, frozen=True, tag_field="kind", tag="omission"):
    """Proves that a usage index omits an exchange whose receipt is about a data subject.

    Attributes:
        provider: The department that published the index.
        until_ms: The cutoff of that index.
        index: The `index/` key of that index.
        grant: The `grant/` key of the exchange's grant.
        receipt: The exchange's receipt.
        block: The block that contains the receipt's record.
        tag: The data subject's tag.
        fields: The fields about the data subject that the tag's leaf commits to.
        further_fields: Those of them that only the leaf's blinding binds (`TagGroup`).
        leaf: The index of the tag's leaf under the receipt's `subjects_root`.
        seed: The seed of that leaf's blinding.
        leaf_path: The inclusion proof of that leaf.
        tagged: The index entries at grant id ‖ tag.
        untagged: The index entries at grant id ‖ SHA-256(the receipt's access id), where a
            provider lists a receipt whose tags it cannot open.
    """

    provider: Identifier
    period: Natural
    until_ms: Natural
    index: StatePart
    grant: StatePart
    receipt: ReceiptStatement
    block: BlockPart
    tag: Hash
    fields: tuple[str, ...]
    further_fields: tuple[str, ...]
    leaf: Natural
    seed: Hash
    leaf_path: Path
    tagged: UsageIndexEntries
    untagged: UsageIndexEntries


class OpenedText(JsonObject, frozen=True):
    """The opening of a commitment to a string."""

    text: str
    blinding: Hash


class OpenedActor(JsonObject, frozen=True):
    """The opening of a commitment to who made a request.

    Attributes:
        kind: Whether the node authenticated an official, an application named one, or an
            application named nobody.
        name: The name that the application stated, or else that of the token.
    """

    kind: ActorKind
    name: str
    blinding: Hash


class OpenedRequest(JsonObject, frozen=True):
    """The opening of a commitment to the requested fields and to the query or call, as JSON."""

    fields: tuple[str, ...]
    query: str
    blinding: Hash


class OpenedResponse(JsonObject, frozen=True):
    """The opening of a commitment to a response. It proves nothing without the content.

    Attributes:
        head: The encoded status and headers of a service's response, otherwise null.
        chunks: The content after the head, or null if it is not in this file.
    """

    media_type: str
    blinding: Hash
    head: bytes | None
    chunks: tuple[bytes, ...] | None


class BundleOpenings(JsonObject, frozen=True):
    """What the consumer discloses in an evidence bundle. It may withhold each part.

    Attributes:
        call: Opens the commitment to the call in a write's outcome.
    """

    request: OpenedRequest | None = None
    case: OpenedText | None = None
    official: OpenedActor | None = None
    call: OpenedText | None = None
    response: OpenedResponse | None = None


class SignedItemPart(ItemPart, frozen=True):
    """An item with the state of its record's key. The first members are those of an `ItemPart`.

    Attributes:
        key_state: The `key/` key, which says whether a host held the key, and when it was revoked.
    """

    key_state: StatePart


class RequestSignaturePart(JsonObject, frozen=True):
    """The consumer's signature on a `RequestSummary`, whose other fields follow from the receipt.

    Attributes:
        key_state: The `key/` key of `key`.
    """

    created_ms: Natural
    digest: Hash
    key: PublicKey
    signature: Signature
    key_state: StatePart


class BundleStatement(JsonObject, frozen=True, tag_field="kind", tag="bundle"):
    """An evidence bundle: proves what each party has signed about one exchange.

    Attributes:
        block: The block that contains the receipt's record.
        grant: The `grant/` key of the receipt's grant.
        events: All records that changed the grant, if the receipt has an earlier version than
            `grant`. Otherwise empty, and also if there are too many.
        dataset: The `dataset/` key of the grant's dataset.
        request_signature: Only the provider's node that served the exchange can supply it.
        outcome: The `write.outcome` record, if the exchange is a write.
    """

    receipt: SignedItemPart
    block: BlockPart
    grant: StatePart
    events: tuple[RecordPart, ...]
    dataset: StatePart
    request_signature: RequestSignaturePart | None
    acknowledgement: SignedItemPart | None
    void: ItemPart | None
    outcome: RecordPart | None
    openings: BundleOpenings


Statement: TypeAlias = (
    RecordStatement
    | ReceiptStatement
    | GrantStatement
    | ConsentStatement
    | ReceiptsStatement
    | AccessLogStatement
    | OmissionStatement
    | BundleStatement
)


class Proof(JsonObject, frozen=True):
    """A proof file. The genesis and the voter chain, not the file, determine who may certify it."""

    format: Literal["concordat/proof/1"]
    ledger_id: HexId
    certificate: CertificatePart
    block: BlockPart
    statement: Statement

    def to_json(self) -> bytes:
        """Encode the file as canonical JSON."""
        return encode_canonical_json(self)


def parse_proof(data: bytes) -> Proof:
    """Parse a proof file without verifying it. Raises InvalidProof or NewerFormatVersion."""
    return decode_canonical_json(data, Proof, what="proof file", bytes_max=PROOF_BYTES_MAX)


@dataclass(frozen=True, slots=True)
class ProofEnvelope:
    """What any version can verify in a proof file of any version.

    Attributes:
        parts: The records, block headers and state values anywhere in the statement. They are
            parsed on demand, which raises InvalidProof if one is malformed.
    """

    ledger_id: str
    certificate: CertificatePart
    block: BlockPart
    parts: Iterator[RecordPart | BlockPart | StatePart]


def parse_envelope(data: bytes) -> ProofEnvelope:
    """Parse a proof file, and ignore everything that a later version may change.

    Raises:
        InvalidProof: The envelope is malformed.
    """
    check_json_size(data, what="proof file", bytes_max=PROOF_BYTES_MAX)
    with _reporting_malformed_proof():
        content = msgspec.json.decode(data, type=dict[str, Any])
        return ProofEnvelope(
            ledger_id=_convert_known(content.get("ledger_id"), HexId),
            certificate=_convert_known(content.get("certificate"), CertificatePart),
            block=_convert_known(content.get("block"), BlockPart),
            parts=_iter_parts(content.get("statement")),
        )


@contextmanager
def _reporting_malformed_proof() -> Iterator[None]:
    try:
        yield
    except DECODE_ERRORS as error:
        raise InvalidProof("proof file", str(error)) from None


_get_type_info = cache(type_info)


def _convert_known(value: Any, value_type: Any) -> Any:
    return msgspec.convert(UnknownFields(value, _get_type_info(value_type)).known, value_type)


def _iter_parts(statement: Any) -> Iterator[RecordPart | BlockPart | StatePart]:
    with _reporting_malformed_proof():
        yield from _find_parts(statement)


def _find_parts(value: Any) -> Iterator[RecordPart | BlockPart | StatePart]:
    """Yield the parts in a JSON value, which are recognized by the names of their members."""
    if isinstance(value, dict):
        for part_type in (RecordPart, BlockPart, StatePart):
            if value.keys() >= set(part_type.__struct_fields__):
                yield _convert_known(value, part_type)
        value = list(value.values())
    if isinstance(value, list):
        for item in value:
            yield from _find_parts(item)


def check_json_size(data: bytes, *, what: str, bytes_max: int) -> None:
    """Raise InvalidProof, without parsing, if JSON exceeds `bytes_max` or `JSON_VALUES_MAX`."""
    if len(data) > bytes_max:
        raise InvalidProof(what, f"{len(data)} bytes, at most {bytes_max} are allowed")
    # Every value but the outermost follows one of these. They are rare within strings.
    if sum(map(data.count, b",[{")) > JSON_VALUES_MAX:
        raise InvalidProof(what, f"it has more than {JSON_VALUES_MAX} JSON values, the limit")


def decode_canonical_json[File: JsonObject](
    data: bytes, file_type: type[File], *, what: str, bytes_max: int
) -> File:
    """Decode a canonical JSON file.

    Args:
        what: What to call the file in error messages.

    Raises:
        InvalidProof: The file fails `check_json_size`, is malformed or not canonical.
        NewerFormatVersion: It has something that a later version may have added. If that is only
            members, the error's `known` is the rest of the file.
    """
    check_json_size(data, what=what, bytes_max=bytes_max)
    remedy = "The file was corrupted in transit or written by other software. Request it again."
    try:
        # Without the final line feed, a file that ends inside a string is reported as truncated.
        content = msgspec.json.decode(data.removesuffix(b"\n"), type=file_type)
    except DECODE_ERRORS as error:
        _check_not_newer(data, file_type, what=what)
        raise InvalidProof(what, str(error), remedy=remedy) from None
    if encode_canonical_json(content) != data:
        raise InvalidProof(what, "it is not canonically encoded", remedy=remedy)
    return content


def _check_not_newer(data: bytes, file_type: type[JsonObject], *, what: str) -> None:
    check_file_kind(data, file_type, what=what)
    unknown = find_unknown_members(data, file_type)
    if unknown is None:
        return
    if msgspec.json.decode(data).get("format") != unknown.known.get("format"):
        return  # another kind of file
    known = None
    if not unknown.has_unknown_value:
        rest = msgspec.json.encode(unknown.known)  # not indented: its depth is unbounded
        try:
            known = msgspec.json.decode(rest, type=file_type)
        except DECODE_ERRORS:
            return
        if msgspec.json.encode(known) != rest:
            return
    raise NewerFormatVersion(what, unknown.descriptions[0], known=known) from None


def encode_canonical_json(content: JsonObject) -> bytes:
    """Encode a file as canonical JSON."""
    return msgspec.json.format(msgspec.json.encode(content), indent=1) + b"\n"
