"""Exchange records: batches of receipts, acknowledgements, denials and voids.

The record header has one *line* per grant, with counts and the RFC 6962 root of that grant's items.
The items form the attachment, grouped by grant in the order of the lines. A receipt is validated
against its grant *at its position in the ledger*: a receipt ordered after a revocation is refused,
even if its author was unaware of the revocation. A record is accepted or refused atomically.

A receipt commits to content that is never stored on the ledger:

| what              | bytes                                                              |
|-------------------|--------------------------------------------------------------------|
| commitment        | SHA-256("concordat/commitment/v1" ‖ 00 ‖ role ‖ 00 ‖               |
|                   | first ledger id ‖ blinding ‖ content)                              |
| seed i            | HMAC-SHA-256(the receipt's blinding,                               |
|                   | "concordat/subject/seed/v1" ‖ 00 ‖ i, 8 bytes), i from 0           |
| blinding of tag i | HMAC-SHA-256(seed i, "concordat/subject/blinding/v1" ‖ 00 ‖ the    |
|                   | encoded, sorted names of all fields about that subject)            |
| leaf of tag i     | commitment of the role `subject` to tag i of the sorted tags ‖ the |
|                   | same encoded names, less the `further_fields` of its `TagGroup`    |
| padding leaf i    | commitment of the role `subject` to nothing, blinded by seed i,    |
|                   | for each i after the last tag                                      |
| subjects root     | RFC 6962 root of all these leaves, sorted by their bytes           |
"""

import hmac
from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from hashlib import sha256
from typing import Annotated, Literal, NamedTuple

import msgspec
from msgspec import Meta

from contracts.access_modes import find_mode_refusal
from contracts.catalogue import FIELDS_MAX, FieldName, FileFormat, ReceiptMode, get_dataset
from contracts.external_exchanges import EXTERNAL_ID_SUFFIX
from contracts.grants import (
    Grant,
    TagEpoch,
    find_grant_refusal,
    find_limit_refusal,
    get_grant,
    put_grant,
)
from contracts.limits import EXCHANGE_USAGE_MIN, Counts
from contracts.periods import record_access
from contracts.refusals import Refusal
from contracts.state import Context, View, receipts_list
from contracts.vocabularies import TermName
from ledger import store_keys
from ledger.attachments import items_root
from ledger.codec import Decoder, Format, encode
from ledger.records import AttachmentRef
from ledger.tree import inclusion_proof, leaf_hashes, root_of
from ledger.types import Hash, Identifier, LeafIndex, Natural, PublicKey, Signature, TreeSize

LINES_MAX = 16
"""Maximum number of lines, and therefore of grants, in one record."""

QUERY_BYTES_MAX = 64 * 1024
"""Maximum size of a query's JSON."""

ID_TOKEN_LENGTH_MAX = 8 * 1024
"""Maximum length of an ID token, in characters."""

TOTAL_MAX = 2**62
"""Maximum lifetime total of rows, and of bytes, under one grant."""

ITEM_BYTES_MIN = 64
"""Minimum average size of the items in an attachment.

Every item contains an exchange id and a commitment or record id, so no valid item is shorter.
Hashing has a fixed cost per item; with this minimum, the byte limits also bound the time needed to
process a record or a block.
"""

ROWS_MEDIA_TYPE = "application/vnd.concordat.rows+msgpack"
"""Media type of a query's result, whose chunks each encode field names and whole rows."""

FILE_MEDIA_TYPES: Mapping[FileFormat, str] = {
    "parquet": "application/vnd.apache.parquet",
    "csv": "text/csv",
}
"""Media types of exports, by format."""

Count = Annotated[int, Meta(ge=1, le=10_000)]


class ReceiptLine(Format, frozen=True):
    """The summary of a record's receipts under one grant.

    Attributes:
        version: The current grant version, under which all these exchanges were made.
        purpose: The grant's purpose.
        legal_basis: The grant's legal basis.
        count: Number of exchanges.
        rows: Total rows, as stated by the author. Not checked against the items.
        size_bytes: Total content size, as stated by the author. Not checked against the items.
        items_root: RFC 6962 root over this line's items.
        subjects_epoch: The epoch of the subject tags (`contracts.subjects`), or 0 if the grant has
            no tag key.
        mode: The access mode of all these exchanges (`contracts.access_modes`). Exchanges in
            another mode go into another record.
    """

    grant_id: Hash
    version: Natural
    purpose: TermName
    legal_basis: TermName
    count: Count
    rows: Natural
    size_bytes: Natural
    items_root: Hash
    subjects_epoch: Natural = 0
    mode: ReceiptMode = "lookup"


class SummaryLine(Format, frozen=True):
    """The summary of a record's acknowledgements or voids under one grant.

    Attributes:
        count: Number of items.
        items_root: RFC 6962 root over this line's items.
    """

    grant_id: Hash
    count: Count
    items_root: Hash


class DenialLine(SummaryLine, frozen=True):
    """The summary of a record's denials under one grant.

    Attributes:
        requests: Number of denied requests, at least `count`: the sum of the items' counts, as
            stated by the author.
    """

    requests: Annotated[int, Meta(ge=1, le=2**32)]


class Receipts(Format, frozen=True):
    """Body of `exchange.receipts`. The author is the provider.

    Attributes:
        lines: One per grant, sorted by grant id.
    """

    lines: Annotated[tuple[ReceiptLine, ...], Meta(min_length=1, max_length=LINES_MAX)]


class Acknowledgements(Format, frozen=True):
    """Body of `exchange.acknowledgements`. The author is the consumer.

    Attributes:
        lines: One per grant, sorted by grant id.
    """

    lines: Annotated[tuple[SummaryLine, ...], Meta(min_length=1, max_length=LINES_MAX)]


class Voids(Format, frozen=True):
    """Body of `exchange.voids`, for receipts whose data was not sent. The author is the provider.

    Attributes:
        lines: One per grant, sorted by grant id.
    """

    lines: Annotated[tuple[SummaryLine, ...], Meta(min_length=1, max_length=LINES_MAX)]


class Denials(Format, frozen=True):
    """Body of `exchange.denials`. The author is the provider. The grants need not exist.

    Attributes:
        lines: One per grant, sorted by grant id.
    """

    lines: Annotated[tuple[DenialLine, ...], Meta(min_length=1, max_length=LINES_MAX)]


class Receipt(Format, frozen=True, tag=1):
    """The provider's attestation of one exchange, stored as an attachment item.

    Attributes:
        exchange_id: As in the request, or derived from an external exchange's message id.
        request: Commitment to the requested fields and the query.
        response: Commitment to the media type and the content of the response.
        case: Commitment to the case number.
        rows: Rounded up (`contracts.limits`), or 0 if unknown.
        size_bytes: Rounded up, or 0 if unknown.
        subjects: Number of data subjects, rounded up, or 0 if unknown.
        subjects_root: Merkle root of the blinded subject tags, each with the fields about that
            subject, padded to `subjects` leaves. 32 zero bytes if the dataset has no subject field.
        actor: Commitment to the consumer's official or application, and to how the name is known.
        application: The consumer's application, which the grant names. None if a steward or My data
            made the request, or if the provider's own gateway does not state it.
    """

    exchange_id: Hash
    request: Hash
    response: Hash
    case: Hash
    rows: Natural
    size_bytes: Natural
    subjects: Natural
    subjects_root: Hash
    actor: Hash | None = None
    application: Identifier | None = None


class Acknowledgement(Format, frozen=True, tag=2):
    """The consumer's confirmation that it received the committed content.

    It repeats only what the consumer verified. Of an external exchange, the consumer can verify
    nothing, and confirms only that it took place.

    Attributes:
        receipt_record: Id of the record that contains the receipt.
        request: The same commitment as in the receipt, or None for an external exchange.
        response: The same commitment as in the receipt, or None for an external exchange.
        outcome_record: For a write, the id of the `write.outcome` record that matched the response.
    """

    exchange_id: Hash
    receipt_record: Hash
    request: Hash | None
    response: Hash | None
    outcome_record: Hash | None = None


def build_acknowledgement(
    receipt: Receipt, receipt_record: bytes, outcome_record: bytes | None = None
) -> Acknowledgement:
    """Return the acknowledgement that belongs to a receipt in the record `receipt_record`."""
    if receipt.exchange_id.endswith(EXTERNAL_ID_SUFFIX):
        return Acknowledgement(receipt.exchange_id, receipt_record, None, None)
    return Acknowledgement(
        receipt.exchange_id, receipt_record, receipt.request, receipt.response, outcome_record
    )


class Void(Format, frozen=True, tag=3):
    """The provider's statement that a receipt's data was not sent, or only in part.

    Attributes:
        receipt_record: Id of the record that contains the receipt.
        delivered_bytes: Number of bytes sent, rounded up unless it is 0.
    """

    exchange_id: Hash
    receipt_record: Hash
    delivered_bytes: Natural
    reason: Annotated[str, Meta(min_length=1, max_length=200)]


class Denial(Format, frozen=True, tag=4):
    """An exchange request that the provider refused or could not serve.

    Attributes:
        request: Commitment to the requested fields and the query.
        code: The error code (see docs/reference/errors.md).
        count: Number of similar requests aggregated in this item, from a flood or from ten
            seconds in which the source failed.
    """

    exchange_id: Hash
    consumer: Identifier
    request: Hash
    code: Annotated[str, Meta(max_length=64)]
    count: Natural


Item = Receipt | Acknowledgement | Void | Denial

EXCHANGE_ID = slice(4, 36)
"""Position of the exchange id within any encoded item."""

_ITEM: Decoder[Item] = Decoder(Item, what="exchange item", bytes_max=4096)


class ExchangeRequest(Format, frozen=True):
    """The request that the consumer's node sends to the provider's node.

    Attributes:
        exchange_id: Derived from the grant, the serving node, `created_ms` and `nonce`.
        actor: Commitment to the requesting official or application, and to how the name is known.
        grant_version: The current grant version as known to the consumer.
        purpose: The grant's purpose.
        fields: A subset of the granted fields, in the desired order.
        query: The query, as JSON.
        request_blinding: Opens the commitment to the fields and the query.
        case: Commitment to the case number.
        created_ms: Unix time. Providers accept only requests from the last few minutes.
        timeout_ms: The time that was left until the caller's deadline when the request was signed,
            or 0 if there is none. The provider drops the request if it cannot start in time.
        id_token: The data subject's ID token (`contracts.issuers`) for the dataset `access-log`,
            otherwise empty.
        application: The requesting application, or None for a steward and for My data.
        access_log_period: For the dataset `access-log`, the number of the requested period
            (`contracts.periods`). Otherwise None.
        nonce: 32 random bytes, new for each exchange.
    """

    version: Literal[1]
    ledger_id: Hash
    grant_id: Hash
    exchange_id: Hash
    consumer: Identifier
    actor: Hash
    grant_version: Natural
    purpose: TermName
    fields: Annotated[tuple[str, ...], Meta(min_length=1, max_length=256)]
    query: Annotated[bytes, Meta(max_length=QUERY_BYTES_MAX)]
    request_blinding: Hash
    case: Hash
    created_ms: Natural
    timeout_ms: Natural = 0
    id_token: Annotated[str, Meta(max_length=ID_TOKEN_LENGTH_MAX)] = ""
    application: Identifier | None = None
    access_log_period: Natural | None = None
    nonce: Hash = bytes(32)


def derive_exchange_id(*, grant_id: bytes, node_id: bytes, created_ms: int, nonce: bytes) -> bytes:
    """Derive the 32-byte id of an exchange that the provider's node `node_id` serves.

    Only that node accepts the id, under one grant and for a few minutes. So it can ensure on its
    own that the id names one exchange. The id has a time prefix, like that of a record.
    """
    preimage = b"concordat/exchange/id/v1\x00" + encode((grant_id, node_id, created_ms, nonce))
    return store_keys.record_id(preimage, created_ms)


class SignedRequest(Format, frozen=True):
    """A signed exchange request, the body of the `exchange` RPC.

    Attributes:
        request: An encoded ExchangeRequest.
        key: One of the consumer's record keys.
        signature: That key's signature over the `exchange-request` statement, whose payload is the
            request's RequestSummary.
    """

    request: Annotated[bytes, Meta(max_length=2 * QUERY_BYTES_MAX)]
    key: PublicKey
    signature: Signature


_REQUEST: Decoder[ExchangeRequest] = Decoder(
    ExchangeRequest, what="exchange request", bytes_max=2 * QUERY_BYTES_MAX
)
_SIGNED: Decoder[SignedRequest] = Decoder(
    SignedRequest, what="signed exchange request", bytes_max=2 * QUERY_BYTES_MAX + 256
)


def parse_item(data: bytes) -> Item:
    """Decode an attachment item. Raises Malformed if it is invalid."""
    return _ITEM.decode(data)


def parse_request(data: bytes) -> ExchangeRequest:
    """Decode an exchange request. Raises Malformed if it is invalid."""
    return _REQUEST.decode(data)


def parse_signed_request(data: bytes) -> SignedRequest:
    """Decode a signed request without verifying it. Raises Malformed if it is invalid."""
    return _SIGNED.decode(data)


def find_request_refusal(
    view: View, grant: Grant, request: ExchangeRequest, *, provider: str, time_ms: int
) -> Refusal | None:
    """Return a refusal if the provider must not serve a request under a grant.

    Applies the rules that the receipt will have to pass, and also checks what a receipt's header
    does not reveal, such as the requested fields.
    """
    if grant.request.provider != provider:
        return Refusal("not-the-provider", f"{grant.request.provider} provides this grant's data")
    if grant.consumer != request.consumer:
        return Refusal("not-the-consumer", f"{grant.consumer} holds this grant")
    refusal = find_grant_refusal(view, grant, time_ms=time_ms)
    if refusal is not None:
        return refusal
    refusal = _find_terms_mismatch_refusal(
        grant, request.grant_version, request.purpose, grant.request.legal_basis
    )
    if refusal is not None:
        return refusal
    if request.application not in (None, *grant.request.applications):
        return Refusal("application-not-granted", f"the grant does not name {request.application}")
    dataset = get_dataset(view, provider, grant.request.dataset)
    if dataset is not None and dataset.offer.delivery == "external":
        return Refusal(
            "delivered-externally", f"{provider} delivers this dataset through its own system"
        )
    extra = sorted(set(request.fields) - set(grant.request.fields))
    if extra:
        return Refusal("field-not-granted", ", ".join(extra))
    return find_limit_refusal(grant, EXCHANGE_USAGE_MIN, time_ms=time_ms)


def _find_terms_mismatch_refusal(
    grant: Grant, version: int, purpose: str, legal_basis: str
) -> Refusal | None:
    """Return a refusal unless the version, purpose and legal basis match the grant."""
    if version != grant.version:
        return Refusal("version-mismatch", f"the current version is {grant.version}, not {version}")
    if purpose != grant.request.purpose:
        return Refusal("purpose-mismatch", f"the grant is for {grant.request.purpose}")
    if legal_basis != grant.request.legal_basis:
        return Refusal(
            "legal-basis-mismatch", f"the grant's legal basis is {grant.request.legal_basis}"
        )
    return None


def find_reference_mismatch(
    lines: Sequence[ReceiptLine | SummaryLine], reference: AttachmentRef
) -> str | None:
    """Describe a mismatch between the lines and the header's attachment reference, or return None.

    Does not need the attachment itself. A single line covers all items, so its count and root must
    equal those of the whole attachment.
    """
    if reference.size_bytes < ITEM_BYTES_MIN * reference.count:
        return f"{reference.count} items need at least {ITEM_BYTES_MIN * reference.count} bytes"
    line = lines[0]
    if len(lines) > 1 or (line.items_root, line.count) == (reference.digest, reference.count):
        return None
    return f"the items of grant {line.grant_id.hex()[:16]}… do not match their root"


def find_items_mismatch(
    lines: Sequence[ReceiptLine | SummaryLine], items: Sequence[bytes]
) -> str | None:
    """Describe a mismatch between the lines and the attached items, or return None."""
    offset = 0
    for line in lines:
        line_items = items[offset : offset + line.count]
        if len(line_items) != line.count or items_root(line_items) != line.items_root:
            return f"the items of grant {line.grant_id.hex()[:16]}… do not match their root"
        offset += line.count
    return None if offset == len(items) else "more items are attached than the lines count"


def record_receipts(context: Context, body: Receipts) -> Refusal | None:
    """Record the exchanges that a provider is about to deliver.

    Each grant must be valid at this point in the ledger (`find_grant_refusal`), so receipts under a
    revoked grant are refused.
    """
    refusal = _find_lines_refusal(context, body.lines)
    if refusal is not None:
        return refusal
    for line_index, line in enumerate(body.lines):
        grant = get_grant(context.state, line.grant_id)
        if grant is None:
            return Refusal("unknown-grant", line.grant_id.hex())
        if grant.request.provider != context.department:
            return Refusal("not-the-provider", f"{grant.request.provider} provides this data")
        added = Counts(line.count, line.rows, line.size_bytes)
        enforced = _with_enforceable_limits(context.state, grant)
        refusal = (
            find_grant_refusal(context.state, enforced, time_ms=context.time_ms)
            or _find_terms_mismatch_refusal(grant, line.version, line.purpose, line.legal_basis)
            or find_mode_refusal(grant.request, line.mode)
            or _find_epoch_refusal(context.state, grant, line)
            or find_limit_refusal(enforced, added, time_ms=context.time_ms)
        )
        if refusal is not None:
            return refusal
        item = context.record_id + line_index.to_bytes(2, "big")
        list_head = context.state.append_embedded(
            receipts_list(line.grant_id), grant.receipts, item
        )
        updated = grant.with_receipts(added, list_head, time_ms=context.time_ms)
        total = updated.total
        if total.rows > TOTAL_MAX or total.size_bytes > TOTAL_MAX:
            return Refusal(
                "invalid-lines", f"the grant's total rows or bytes would exceed {TOTAL_MAX}"
            )
        record_access(context, grant, epoch=line.subjects_epoch, count=line.count)
        updated = _extend_epoch(updated, line.subjects_epoch, time_ms=context.time_ms)
        put_grant(context, _count_mode(updated, line, time_ms=context.time_ms))
    return None


def _extend_epoch(grant: Grant, epoch: int, *, time_ms: int) -> Grant:
    """Postpone the expiry of a tag key that is used after the end of its period."""
    used = grant.get_tag_epoch(epoch)
    if used is None or time_ms < used.until_ms:
        return grant
    epochs = list(grant.tag_epochs)
    epochs[epoch - grant.subjects_epoch - 1] = TagEpoch(used.period, time_ms + 1)
    return msgspec.structs.replace(grant, tag_epochs=tuple(epochs))


def _count_mode(grant: Grant, line: ReceiptLine, *, time_ms: int) -> Grant:
    """Count a line's searches or exports, which every person's access log proves from the state."""
    if line.mode == "search":
        return msgspec.structs.replace(grant, searches=grant.searches + line.count)
    if line.mode == "export":
        exports = grant.exports + line.count
        return msgspec.structs.replace(grant, exports=exports, exported_ms=time_ms)
    return grant


def _with_enforceable_limits(view: View, grant: Grant) -> Grant:
    """Return the grant with only the limits that the ledger can enforce.

    Receipts for externally delivered data arrive after the exchanges, so hours and rate limits are
    left to the external system.
    """
    request, limits = grant.request, grant.request.limits
    if limits.hours is None and limits.rate is None:
        return grant
    dataset = get_dataset(view, request.provider, request.dataset)
    if dataset is None or dataset.offer.delivery == "nodes":
        return grant
    enforceable = msgspec.structs.replace(limits, hours=None, rate=None)
    return msgspec.structs.replace(
        grant, request=msgspec.structs.replace(request, limits=enforceable)
    )


def _find_epoch_refusal(view: View, grant: Grant, line: ReceiptLine) -> Refusal | None:
    """Return a refusal unless the line uses the grant's current tag key, or needs no tags.

    The last key of the period before is accepted too, for exchanges that span the change.
    """
    epoch, used = grant.subjects_epoch, grant.get_tag_epoch(line.subjects_epoch)
    if used and line.subjects_epoch == epoch - 1 and used.period < grant.tag_epochs[-1].period:
        return None
    if line.subjects_epoch != epoch:
        return Refusal("epoch-mismatch", f"the current epoch is {epoch}, not {line.subjects_epoch}")
    if epoch:
        return None if used else Refusal("epoch-mismatch", f"epoch {epoch} has expired")
    dataset = get_dataset(view, grant.request.provider, grant.request.dataset)
    if dataset is None or not dataset.needs_tags:
        return None
    return Refusal(
        "no-subjects-key", f"{dataset.publisher}/{dataset.offer.name} has a subject field"
    )


def record_acknowledgements(context: Context, body: Acknowledgements) -> Refusal | None:
    """Record that a consumer received exchanges. Allowed even after the grant has ended."""
    refusal = _find_lines_refusal(context, body.lines)
    if refusal is not None:
        return refusal
    for line in body.lines:
        grant = get_grant(context.state, line.grant_id)
        if grant is None:
            return Refusal("unknown-grant", line.grant_id.hex())
        if grant.consumer != context.department:
            return Refusal("not-the-consumer", f"{grant.consumer} holds this grant")
        total = grant.acknowledged + line.count
        if total > grant.exchanges:
            return Refusal("exceeds-receipts", f"{total} of {grant.exchanges} exchanges")
        put_grant(context, msgspec.structs.replace(grant, acknowledged=total))
    return None


def record_voids(context: Context, body: Voids) -> Refusal | None:
    """Void receipts whose data was not sent, or only in part."""
    refusal = _find_lines_refusal(context, body.lines)
    if refusal is not None:
        return refusal
    for line in body.lines:
        grant = get_grant(context.state, line.grant_id)
        if grant is None:
            return Refusal("unknown-grant", line.grant_id.hex())
        if grant.request.provider != context.department:
            return Refusal("not-the-provider", f"{grant.request.provider} provides this data")
        total = grant.voided + line.count
        if total > grant.exchanges:
            return Refusal("exceeds-receipts", f"{total} of {grant.exchanges} exchanges")
        put_grant(context, msgspec.structs.replace(grant, voided=total))
    return None


def record_denials(context: Context, body: Denials) -> Refusal | None:
    """Record the requests that a provider denied, and update the counters of its grants."""
    refusal = _find_lines_refusal(context, body.lines)
    if refusal is not None:
        return refusal
    for line in body.lines:
        if line.requests < line.count:
            return Refusal("invalid-lines", "each denial stands for at least one request")
        grant = get_grant(context.state, line.grant_id)
        if grant is not None and grant.request.provider == context.department:
            denied = msgspec.structs.replace(grant, denied=grant.denied + line.requests)
            put_grant(context, denied)
    return None


def _find_lines_refusal(
    context: Context, lines: Sequence[ReceiptLine | SummaryLine]
) -> Refusal | None:
    count = lines[0].count
    if len(lines) > 1:
        grants = [line.grant_id for line in lines]
        if grants != sorted(set(grants)):
            return Refusal(
                "invalid-lines", "the lines must be sorted by grant, with one line per grant"
            )
        count = sum([line.count for line in lines])
    if count != context.items:
        return Refusal(
            "invalid-lines", f"the line counts do not add up to the {context.items} items"
        )
    return None


# Commitments: blinded digests of content that resist dictionary attacks.
#
# The ledger stores only commitments to the query, the response, the case number and the actor. The
# blinding is 32 random bytes. Both parties store it, except that only the consumer has those for
# the case and the actor. A party with the blinding and the content can open the commitment. Once
# the blinding is destroyed, nobody can.
#
# A receipt commits to each subject tag (`contracts.subjects`) separately, as a leaf of a Merkle
# tree, so two receipts about the same person are unlinkable. The receipt's blinding opens all tags.
# A leaf also commits to the names of the requested fields that are about its subject, which that
# person's access log shows.
#
# A consumer verifies the leaves of the persons whom it names, and must learn nothing else:
#
# 1. One leaf's blinding and inclusion path open no other leaf.
# 2. The leaves, padding included, are sorted by their blinded values. That shuffles them, so an
#    index reveals neither the order of the tags nor their number.
# 3. The content of a named person's leaf follows from the request alone. Fields that concern her
#    because she also appears in another role, such as a spouse, are bound through its blinding.

BLINDING_BYTES = 32

Role = Literal["request", "response", "case", "actor", "subject", "consent", "write"]

ActorKind = Literal["authenticated", "named", "application"]
"""How a node knows who made a request.

- `authenticated`: an official used her own token, and the name is that token's.
- `named`: an application or a gateway stated the name. The node has not verified it.
- `application`: it named nobody. The name is that of its token, or empty in a gateway's report.
"""


def encode_actor(kind: ActorKind, name: str) -> bytes:
    """Encode the content of an `actor` commitment, so that no name can pass for another kind."""
    return encode((kind, name))


def commitment(first_ledger_id: bytes, *, role: Role, blinding: bytes, content: bytes) -> bytes:
    """Compute the 32-byte commitment to `content`.

    Args:
        blinding: 32 random bytes, never reused.

    Raises:
        ValueError: The ledger id or the blinding is not 32 bytes long.
    """
    if len(first_ledger_id) != 32 or len(blinding) != BLINDING_BYTES:
        raise ValueError("the ledger id and the blinding must be 32 bytes each")
    prefix = b"concordat/commitment/v1\x00" + role.encode("ascii") + b"\x00"
    return sha256(prefix + first_ledger_id + blinding + content).digest()


def request_commitment(first_ledger_id: bytes, request: ExchangeRequest) -> bytes:
    """Compute the commitment to a request's fields and query."""
    content = encode((request.fields, request.query))
    return commitment(
        first_ledger_id, role="request", blinding=request.request_blinding, content=content
    )


def response_commitment(
    first_ledger_id: bytes, *, blinding: bytes, media_type: str, hashes: Sequence[bytes]
) -> bytes:
    """Compute the commitment to a response's media type and content.

    Args:
        hashes: The RFC 6962 leaf hashes of the content's chunks, in order.
    """
    content = encode((media_type, root_of(hashes)))
    return commitment(first_ledger_id, role="response", blinding=blinding, content=content)


def is_valid_opening(
    value: bytes, first_ledger_id: bytes, *, role: Role, blinding: bytes, content: bytes
) -> bool:
    """Return True if `value` commits to `content` under `blinding`. Compares in constant time."""
    if len(blinding) != BLINDING_BYTES:
        return False
    expected = commitment(first_ledger_id, role=role, blinding=blinding, content=content)
    return hmac.compare_digest(expected, value)


def subject_blinding(seed: bytes, fields: Sequence[str]) -> bytes:
    """Derive a subject leaf's 32-byte blinding from its seed and all fields about its subject."""
    return hmac.digest(seed, b"concordat/subject/blinding/v1\x00" + encode(fields), "sha256")


def subject_leaf(
    first_ledger_id: bytes, *, blinding: bytes, tag: bytes, fields: Sequence[str]
) -> bytes:
    """Compute a tag's 32-byte leaf. `fields` are sorted, and exclude the further fields."""
    content = tag + encode(fields)
    return commitment(first_ledger_id, role="subject", blinding=blinding, content=content)


class TagGroup(Format, frozen=True):
    """Those data subjects of an exchange about whom the same fields were requested.

    Attributes:
        fields: The names of these fields, sorted and unique.
        tags: The subjects' tags, sorted.
        further_fields: For persons whom the request names, those of `fields` that concern them only
            because the data has them in another role too. The consumer does not learn these.
    """

    fields: Annotated[tuple[FieldName, ...], Meta(max_length=FIELDS_MAX)]
    tags: tuple[Hash, ...]
    further_fields: Annotated[tuple[FieldName, ...], Meta(max_length=FIELDS_MAX)] = ()


def group_tags(
    fields_by_tag: Mapping[bytes, Iterable[str]], named: Mapping[bytes, Iterable[str]] | None = None
) -> tuple[TagGroup, ...]:
    """Group an exchange's subject tags by the fields about each subject, given in any order.

    Args:
        named: For the tags of the persons whom the request names, the fields that the request alone
            shows to be about them.
    """
    groups: dict[tuple[frozenset[str], frozenset[str]], list[bytes]] = {}
    for tag in sorted(fields_by_tag):
        fields = frozenset(fields_by_tag[tag])
        further = fields.difference(named[tag]) if named and tag in named else frozenset[str]()
        groups.setdefault((fields, further), []).append(tag)
    return tuple(
        TagGroup(tuple(sorted(fields)), tuple(tags), tuple(sorted(further)))
        for (fields, further), tags in groups.items()
    )


def list_tags(groups: Iterable[TagGroup]) -> list[bytes]:
    """Return the tags of all groups in sorted order, including any duplicates."""
    return sorted(tag for group in groups for tag in group.tags)


class OpenedLeaf(NamedTuple):
    """What proves that a receipt's `subjects_root` has one tag.

    Attributes:
        position: The leaf's index in the tree.
        seed: 32 bytes, from which `subject_blinding` derives the leaf's blinding.
        group: The group that has the tag.
        path: Concatenated sibling hashes of 32 bytes each, from the leaf upwards.
    """

    position: int
    seed: bytes
    group: TagGroup
    path: bytes


class SubjectTree:
    """The RFC 6962 tree of a receipt's blinded subject tags and their fields.

    Args:
        blinding: 32 random bytes, never reused.
        groups: In any order. No tag may occur twice.
        count: Number of leaves, at least one per tag. The extra leaves commit to empty content.
    """

    def __init__(
        self, first_ledger_id: bytes, blinding: bytes, groups: Sequence[TagGroup], *, count: int
    ) -> None:
        tagged = [(tag, group) for group in groups for tag in group.tags]
        assert 0 < count >= len(tagged), "every tag needs a leaf"
        tagged.sort(key=lambda each: each[0])
        seeds = _derive_seeds(blinding, count)
        leaves = [
            commitment(first_ledger_id, role="subject", blinding=seed, content=b"")
            for seed in seeds[len(tagged) :]
        ]
        self._tags: dict[bytes, tuple[bytes, bytes, TagGroup]] = {}
        for seed, (tag, group) in zip(seeds, tagged, strict=False):
            leaf = subject_leaf(
                first_ledger_id,
                blinding=subject_blinding(seed, group.fields),
                tag=tag,
                fields=[name for name in group.fields if name not in group.further_fields],
            )
            leaves.append(leaf)
            self._tags[tag] = leaf, seed, group
        self._leaves = sorted(leaves)
        self._hashes = leaf_hashes(self._leaves)

    def root(self) -> bytes:
        """Compute the 32-byte root."""
        return root_of(self._hashes)

    def open_leaves(self, tags: Iterable[bytes]) -> list[OpenedLeaf]:
        """Open the leaves of some tags, in their order. Raises KeyError if one has no leaf."""

        @cache
        def read_node(level: int, index: int) -> bytes:
            return root_of(self._hashes[index << level : (index + 1) << level])

        opened = []
        size = TreeSize(len(self._leaves))
        for tag in tags:
            leaf, seed, group = self._tags[tag]
            position = LeafIndex(bisect_left(self._leaves, leaf))
            path = inclusion_proof(read_node, leaf_index=position, tree_size=size)
            opened.append(OpenedLeaf(position, seed, group, b"".join(path)))
        return opened


def subjects_root(
    first_ledger_id: bytes, blinding: bytes, groups: Sequence[TagGroup], *, count: int
) -> bytes:
    """Compute the 32-byte root of the `SubjectTree` with these arguments."""
    return SubjectTree(first_ledger_id, blinding, groups, count=count).root()


def _derive_seeds(blinding: bytes, count: int) -> list[bytes]:
    prefix = hmac.new(blinding, b"concordat/subject/seed/v1\x00", "sha256")
    seeds = []
    for number in range(count):
        keyed = prefix.copy()  # unlike `hmac.digest`, this does not release the GIL
        keyed.update(number.to_bytes(8, "big"))
        seeds.append(keyed.digest())
    return seeds
