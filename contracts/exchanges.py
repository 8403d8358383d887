"""Exchanges: receipts, acknowledgements, denials and voids, in batches of one record each.

The header has one line for each grant: counts and the RFC 6962 root of that grant's items. The
items are the attachment, grant by grant in the order of the lines. A receipt is checked against its
grant *at its place in the ledger*. A receipt after the revocation is refused, even if its author
did not know of the revocation (promise P2). A record is accepted whole or not at all.

A receipt commits to content that the ledger never holds:

| what              | bytes                                                              |
|-------------------|--------------------------------------------------------------------|
| commitment        | SHA-256("concordat/commitment/v1" ‖ 00 ‖ role ‖ 00 ‖ ledger id ‖   |
|                   | blinding ‖ content)                                                |
| blinding of tag i | HMAC-SHA-256(the receipt's blinding,                               |
|                   | "concordat/subject/blinding/v1" ‖ 00 ‖ i, 8 bytes), i from 0       |
| subjects root     | RFC 6962 root whose leaf i is the commitment of the role `subject` |
|                   | to tag i of the sorted tags, and to nothing after the last tag     |
"""

import hmac
from collections.abc import Sequence
from hashlib import sha256
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from contracts.catalogue import dataset
from contracts.grants import Grant, exhausted, grant, put_grant, standing
from contracts.limits import SMALLEST, Counts
from contracts.refusals import Refusal
from contracts.state import Context, View, receipts_list
from contracts.vocabularies import TermName
from ledger.attachments import items_root
from ledger.codec import Decoder, Format, encode
from ledger.records import AttachmentRef
from ledger.tree import leaf_hashes, root_of
from ledger.types import Hash, Identifier, Natural, PublicKey, Signature

LINES_MAX = 16
"""Limit of the lines, and so of the grants, in one record."""

QUERY_BYTES_MAX = 64 * 1024
"""Limit of a query, in bytes of JSON."""

SIGN_IN_MAX = 8 * 1024
"""Limit of the characters of an ID token."""

TOTAL_MAX = 2**62
"""Limit of a grant's rows, and of its bytes, over its whole life."""

ITEM_BYTES_MIN = 64
"""Limit of the bytes that items have on average, at least.

Each item names an exchange and a commitment or a record, so none is shorter. Hashing takes time for
each item. So the limits for bytes also limit the time that a record or a block costs.
"""

Count = Annotated[int, Meta(ge=1, le=10_000)]


class ReceiptLine(Format, frozen=True):
    """The exchanges under one grant.

    version, purpose, legal_basis: of the grant's version in force, under which each of these
    exchanges was made. count: number of exchanges. rows, size_bytes: of content, as the author
    states them; nobody adds up the items. items_root: RFC 6962 root over this line's items.
    subjects_epoch: of the key of their subject tags (`contracts.subjects`), as the grant has it; 0
    if it has none.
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


class Line(Format, frozen=True):
    """Acknowledgements, voids or denials under one grant.

    count: number of items. items_root: RFC 6962 root over this line's items.
    """

    grant_id: Hash
    count: Count
    items_root: Hash


class Receipts(Format, frozen=True):
    """Body of `exchange.receipts`. The author is the provider.

    lines: sorted by grant, each grant once.
    """

    lines: Annotated[tuple[ReceiptLine, ...], Meta(min_length=1, max_length=LINES_MAX)]


class Acknowledgements(Format, frozen=True):
    """Body of `exchange.acknowledgements`. The author is the consumer.

    lines: sorted by grant, each grant once.
    """

    lines: Annotated[tuple[Line, ...], Meta(min_length=1, max_length=LINES_MAX)]


class Voids(Format, frozen=True):
    """Body of `exchange.voids`: receipts whose data was not sent. The author is the provider.

    lines: sorted by grant, each grant once.
    """

    lines: Annotated[tuple[Line, ...], Meta(min_length=1, max_length=LINES_MAX)]


class Denials(Format, frozen=True):
    """Body of `exchange.denials`. The author is the provider. The grants need not exist.

    lines: sorted by grant, each grant once.
    """

    lines: Annotated[tuple[Line, ...], Meta(min_length=1, max_length=LINES_MAX)]


class Receipt(Format, frozen=True, tag=1):
    """One exchange, as its provider attests it. It is an item of the attachment.

    exchange_id: 32 random bytes of the consumer. request, response, case: commitment.
    rows, size_bytes: rounded up (`contracts.limits`), 0 if not known.
    subjects: persons, rounded up, 0 if not known. subjects_root: of the persons' blinded tags,
    sorted, each once, with as many leaves as `subjects` says; 32 zero bytes if the dataset names no
    persons. actor: commitment to the pseudonym of the consumer's official or service that acted;
    None for exchanges that took place elsewhere.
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


class Acknowledgement(Format, frozen=True, tag=2):
    """The consumer's confirmation that it received the content of these commitments.

    receipt_record: id of the record that has the receipt. request, response: as in the receipt.
    """

    exchange_id: Hash
    receipt_record: Hash
    request: Hash
    response: Hash


class Void(Format, frozen=True, tag=3):
    """A receipt whose data was not sent, or only in part.

    receipt_record: id of the record that has the receipt. delivered_bytes: bytes that were sent,
    rounded up if not 0.
    """

    exchange_id: Hash
    receipt_record: Hash
    delivered_bytes: Natural
    reason: Annotated[str, Meta(min_length=1, max_length=200)]


class Denial(Format, frozen=True, tag=4):
    """A request for an exchange that the provider refused, or could not serve.

    request: commitment. code: the cause, as docs/reference/errors.md explains it. count: number of
    equal requests that this item stands for: of a flood, or of a minute in which the source failed.
    """

    exchange_id: Hash
    consumer: Identifier
    request: Hash
    code: Annotated[str, Meta(max_length=64)]
    count: Natural


Item = Receipt | Acknowledgement | Void | Denial

EXCHANGE_ID = slice(4, 36)
"""The place of the exchange id in the bytes of each item."""

_ITEM: Decoder[Item] = Decoder(Item, what="exchange item", bytes_max=4096)


class ExchangeRequest(Format, frozen=True):
    """The request that a consumer's node sends to the provider's.

    exchange_id: 32 random bytes. actor: commitment to the pseudonym of the official or service that
    acts. grant_version: the version in force, as the consumer knows it. purpose: the grant's.
    fields: the fields asked for, at most the granted ones, in the order wanted. query: JSON.
    request_blinding: opens the commitment to fields and query. case: commitment to the case number.
    created_ms: Unix time; providers take requests of the last minutes only. repeatable:
    whether the consumer may send the request again within ten minutes, with another `created_ms`,
    for the same answer and receipt. sign_in: for the dataset `uses-of-data`, the ID token of the
    person who asks (`contracts.issuers`); else empty.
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
    repeatable: bool = False
    sign_in: Annotated[str, Meta(max_length=SIGN_IN_MAX)] = ""


class SignedRequest(Format, frozen=True):
    """An exchange request as it is sent, the body of the RPC `exchange`.

    request: the bytes of an ExchangeRequest. key: a record key of the consumer. signature: over the
    statement `exchange-request`, by that key.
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
    """Read an item of an attachment. Raises Malformed."""
    return _ITEM.decode(data)


def parse_request(data: bytes) -> ExchangeRequest:
    """Read an exchange request. Raises Malformed."""
    return _REQUEST.decode(data)


def parse_signed_request(data: bytes) -> SignedRequest:
    """Read a signed exchange request. The signature is not checked. Raises Malformed."""
    return _SIGNED.decode(data)


def admissible(
    view: View, value: Grant, asked: ExchangeRequest, *, provider: str, time_ms: int
) -> Refusal | None:
    """Explain why a provider must not serve this request under this grant. Returns None if it may.

    The function applies the rules for the later receipt. It also checks what the receipt's header
    does not show, such as the requested fields.
    """
    if value.request.provider != provider:
        return Refusal("not-the-provider", f"{value.request.provider} provides this grant's data")
    if value.consumer != asked.consumer:
        return Refusal("not-the-consumer", f"{value.consumer} holds this grant")
    refusal = standing(view, value, time_ms=time_ms)
    if refusal is not None:
        return refusal
    refusal = _other_right(value, asked.grant_version, asked.purpose, value.request.legal_basis)
    if refusal is not None:
        return refusal
    offered = dataset(view, provider, value.request.dataset)
    if offered is not None and offered.offer.carried == "elsewhere":
        return Refusal("carried-elsewhere", f"{provider} has an exchange of its own for it")
    extra = sorted(set(asked.fields) - set(value.request.fields))
    if extra:
        return Refusal("not-granted-field", ", ".join(extra))
    return exhausted(value, SMALLEST, time_ms=time_ms)


def _other_right(value: Grant, version: int, purpose: str, legal_basis: str) -> Refusal | None:
    """Explain why an exchange does not fit the grant's version, purpose or legal basis.

    Returns None if it fits.
    """
    if version != value.version:
        return Refusal("other-version", f"version {value.version} is in force, not {version}")
    if purpose != value.request.purpose:
        return Refusal("purpose-mismatch", f"the grant is for {value.request.purpose}")
    if legal_basis != value.request.legal_basis:
        return Refusal("legal-basis-mismatch", f"the grant rests on {value.request.legal_basis}")
    return None


def announced_fault(lines: Sequence[ReceiptLine | Line], announced: AttachmentRef) -> str | None:
    """Explain why an attachment cannot belong to these lines, by its announcement alone.

    Returns None if it may. A single line covers every item, so its count and root are those of the
    whole attachment.
    """
    if announced.size_bytes < ITEM_BYTES_MIN * announced.count:
        return f"{announced.count} items have at least {ITEM_BYTES_MIN * announced.count} bytes"
    line = lines[0]
    if len(lines) > 1 or (line.items_root, line.count) == (announced.digest, announced.count):
        return None
    return f"the items of grant {line.grant_id.hex()[:16]}… have another root"


def lines_fault(lines: Sequence[ReceiptLine | Line], items: Sequence[bytes]) -> str | None:
    """Explain why a body's lines do not fit the attached items. Returns None if they fit."""
    place = 0
    for line in lines:
        part = items[place : place + line.count]
        if len(part) != line.count or items_root(part) != line.items_root:
            return f"the items of grant {line.grant_id.hex()[:16]}… have another root"
        place += line.count
    return None if place == len(items) else "more items are attached than the lines count"


def receipts(context: Context, body: Receipts) -> Refusal | None:
    """Record the exchanges that a provider is about to deliver.

    Each grant has to allow an exchange now (`standing`). A revoked one does not.
    """
    refusal = _misfit(context, body.lines)
    if refusal is not None:
        return refusal
    for number, line in enumerate(body.lines):
        known = grant(context.state, line.grant_id)
        if known is None:
            return Refusal("unknown-grant", line.grant_id.hex())
        if known.request.provider != context.department:
            return Refusal("not-the-provider", f"{known.request.provider} provides this data")
        more = Counts(line.count, line.rows, line.size_bytes)
        judged = _judged_here(context.state, known)
        refusal = (
            standing(context.state, judged, time_ms=context.time_ms)
            or _other_right(known, line.version, line.purpose, line.legal_basis)
            or _other_epoch(context.state, known, line)
            or exhausted(judged, more, time_ms=context.time_ms)
        )
        if refusal is not None:
            return refusal
        item = context.record_id + number.to_bytes(2, "big")
        listed = context.state.append_within(receipts_list(line.grant_id), known.receipts, item)
        counted = known.counting(more, listed, time_ms=context.time_ms)
        total = counted.total
        if total.rows > TOTAL_MAX or total.size_bytes > TOTAL_MAX:
            return Refusal("invalid-lines", f"rows or bytes beyond {TOTAL_MAX} in all")
        put_grant(context, counted)
    return None


def _judged_here(view: View, value: Grant) -> Grant:
    """Return the grant with the limits that the ledger judges.

    If the data is carried elsewhere, receipts come later than the exchanges. The exchange there has
    judged hours and rate.
    """
    request, limits = value.request, value.request.limits
    if limits.hours is None and limits.rate is None:
        return value
    offered = dataset(view, request.provider, request.dataset)
    if offered is None or offered.offer.carried == "nodes":
        return value
    left = msgspec.structs.replace(limits, hours=None, rate=None)
    return msgspec.structs.replace(value, request=msgspec.structs.replace(request, limits=left))


def _other_epoch(view: View, value: Grant, line: ReceiptLine) -> Refusal | None:
    """Explain why a line's subject tags are not under the grant's newest key.

    Returns None if they are, or if they need none.
    """
    epoch = value.subjects_epoch
    if line.subjects_epoch != epoch:
        return Refusal("other-epoch", f"epoch {epoch} is in force, not {line.subjects_epoch}")
    if epoch:
        return None
    offered = dataset(view, value.request.provider, value.request.dataset)
    if offered is None or not offered.needs_tags:
        return None
    return Refusal("no-subjects-key", f"{offered.publisher}/{offered.offer.name} names persons")


def acknowledgements(context: Context, body: Acknowledgements) -> Refusal | None:
    """Record the exchanges that a consumer has received, even if the grant has ended since."""
    refusal = _misfit(context, body.lines)
    if refusal is not None:
        return refusal
    for line in body.lines:
        known = grant(context.state, line.grant_id)
        if known is None:
            return Refusal("unknown-grant", line.grant_id.hex())
        if known.consumer != context.department:
            return Refusal("not-the-consumer", f"{known.consumer} holds this grant")
        total = known.acknowledged + line.count
        if total > known.exchanges:
            return Refusal("more-than-received", f"{total} of {known.exchanges} exchanges")
        put_grant(context, msgspec.structs.replace(known, acknowledged=total))
    return None


def voids(context: Context, body: Voids) -> Refusal | None:
    """Void a provider's receipts whose data was not sent, or not all of it."""
    refusal = _misfit(context, body.lines)
    if refusal is not None:
        return refusal
    for line in body.lines:
        known = grant(context.state, line.grant_id)
        if known is None:
            return Refusal("unknown-grant", line.grant_id.hex())
        if known.request.provider != context.department:
            return Refusal("not-the-provider", f"{known.request.provider} provides this data")
        total = known.voided + line.count
        if total > known.exchanges:
            return Refusal("more-than-received", f"{total} of {known.exchanges} exchanges")
        put_grant(context, msgspec.structs.replace(known, voided=total))
    return None


def denials(context: Context, body: Denials) -> Refusal | None:
    """Record the requests that a provider refused, and count them in its grants."""
    refusal = _misfit(context, body.lines)
    if refusal is not None:
        return refusal
    for line in body.lines:
        known = grant(context.state, line.grant_id)
        if known is not None and known.request.provider == context.department:
            denied = msgspec.structs.replace(known, denied=known.denied + line.count)
            put_grant(context, denied)
    return None


def _misfit(context: Context, lines: Sequence[ReceiptLine | Line]) -> Refusal | None:
    count = lines[0].count
    if len(lines) > 1:
        grants = [line.grant_id for line in lines]
        if grants != sorted(set(grants)):
            return Refusal("invalid-lines", "the lines are not sorted by grant, each once")
        count = sum([line.count for line in lines])
    if count != context.items:
        return Refusal("invalid-lines", f"the lines do not count the {context.items} items")
    return None


# Commitments: blinded digests of content, which no dictionary attack can open.
#
# The ledger holds only commitments to a query, an answer, a case number or the acting person. The
# blinding is 32 random bytes. Both parties keep it; for case and actor, the consumer alone. A party
# with the blinding and the content can show what was committed to. Once the blinding is destroyed,
# nobody can.
#
# A receipt commits to the tag of each data subject (`contracts.subjects`) separately, as the leaves
# of a tree. So two receipts about one person look unrelated. The receipt's blinding opens all tags.
# The blinding of one leaf, with its path, shows one tag and reveals nothing about the others. Tags
# are sorted, so the leaf's place tells nothing about rows or identifiers.

BLINDING_BYTES = 32

Role = Literal["request", "response", "case", "actor", "subject", "question"]


def commitment(ledger_id: bytes, *, role: Role, blinding: bytes, content: bytes) -> bytes:
    """Return the commitment to `content`, 32 bytes.

    blinding: 32 random bytes, used once. Raises ValueError if an id or blinding has another length.
    """
    if len(ledger_id) != 32 or len(blinding) != BLINDING_BYTES:
        raise ValueError("a ledger id and a blinding have 32 bytes each")
    head = b"concordat/commitment/v1\x00" + role.encode("ascii") + b"\x00"
    return sha256(head + ledger_id + blinding + content).digest()


def request_commitment(ledger_id: bytes, asked: ExchangeRequest) -> bytes:
    """Return the commitment to a request: its fields and its query."""
    content = encode((asked.fields, asked.query))
    return commitment(ledger_id, role="request", blinding=asked.request_blinding, content=content)


def opens(value: bytes, ledger_id: bytes, *, role: Role, blinding: bytes, content: bytes) -> bool:
    """Return True if `value` is the commitment to `content` under `blinding`.

    Takes constant time.
    """
    if len(blinding) != BLINDING_BYTES:
        return False
    made = commitment(ledger_id, role=role, blinding=blinding, content=content)
    return hmac.compare_digest(made, value)


def subject_blinding(blinding: bytes, number: int) -> bytes:
    """Return the blinding of leaf `number` of a receipt's tags, 32 bytes.

    blinding: the receipt's, 32 bytes.
    """
    message = b"concordat/subject/blinding/v1\x00" + number.to_bytes(8, "big")
    return hmac.digest(blinding, message, "sha256")


def subjects_root(ledger_id: bytes, blinding: bytes, tags: Sequence[bytes], *, count: int) -> bytes:
    """Return the RFC 6962 root of a receipt's blinded tags, 32 bytes.

    blinding: 32 random bytes, used once. tags: each once, in any order. count: leaves of the tree,
    at least one for each tag. The other leaves hold nothing.
    """
    return root_of(leaf_hashes(subject_leaves(ledger_id, blinding, tags, count=count)))


def subject_leaves(
    ledger_id: bytes, blinding: bytes, tags: Sequence[bytes], *, count: int
) -> list[bytes]:
    """Return the leaves under a receipt's `subjects_root`, 32 bytes each.

    blinding, tags, count: as `subjects_root` takes them.
    """
    assert 0 < count >= len(tags), "each tag has its leaf"
    filled = [*sorted(tags), *[b""] * (count - len(tags))]
    return [
        commitment(
            ledger_id, role="subject", blinding=subject_blinding(blinding, number), content=tag
        )
        for number, tag in enumerate(filled)
    ]
