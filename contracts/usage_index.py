"""The usage index, which maps a subject tag to all receipts about that data subject.

    subjects.index ──────────> subjects.recount
    (each provider, daily)     (another department)

An index is a Merkle prefix tree built like the state tree (`ledger.state_tree`), of which only the
root is published. Its keys are grant id ‖ subject tag (`contracts.subjects`) and its values are
`IndexEntry`. A single path proves either the head of a tag's access list or that the tag has none.
Each list belongs to one grant, so its order does not depend on when grants entered the index.

An index covers one provider's receipts for datasets with a subject field, in one period
(`contracts.periods`), as of a *cutoff* time: it leaves out later receipts, those that expired
earlier (`contracts.retention`), and grants whose disclosure is still deferred. By default, there is
a cutoff at each local midnight (`get_cutoff_ms`). An open period gets a new root at each
cutoff. The first cutoff at or after its end *closes* it, and it then needs a new root only when a
deferral ends or some of its receipts expire.

A receipt whose tags the provider cannot open gets its own key (`untagged_key`). A receipt without
data subjects is not indexed, and neither is an export: access logs prove searches and exports from
the state of the grants that the index lists.

Each list item states when the access took place, under which terms, and which fields about the
person were requested, so that an access log needs no other source for what it shows.

A data subject cannot detect an omitted access. Another department therefore *recounts* the index:
it receives the tags of all receipts, without identities, rebuilds the tree and records its own
result. `get_recounters` gives the order in which departments are assigned. Others may recount too.
The order stays the same while a period is open, so that one department follows it day by day. It is
drawn again for each closing or rebuilt root, which is recounted from scratch (`RecountDraw`).

The key of 32 zero bytes holds the list of all indexed grants with their tag keys, so a data subject
can check that there is a path for every grant.
"""

from collections.abc import Sequence
from hashlib import sha256
from typing import Annotated, NamedTuple

from msgspec import Meta
from msgspec.structs import replace

from contracts.catalogue import ACCESS_LOG_DATASET, FIELDS_MAX, FieldName, ReceiptMode
from contracts.consortium import (
    get_active_departments,
    get_member,
    get_serving_department,
    have_common_signer,
)
from contracts.grant_lifecycle import current_event
from contracts.grants import Grant, GrantEvent
from contracts.periods import Period, get_cutoff_ms, get_period, record_index
from contracts.refusals import Refusal
from contracts.state import (
    Context,
    View,
    consumer_grants_list,
    index_key,
    read,
    recounter_key,
)
from contracts.vocabularies import TermName
from ledger.codec import Decoder, Format, encode
from ledger.timestamps import format_time
from ledger.tree import ListHead
from ledger.types import HASH_BYTES, Hash, Identifier, Natural


class SubjectsIndex(Format, frozen=True):
    """Body of `subjects.index`. The author is the provider.

    Attributes:
        period: The number of the period (`contracts.periods.period_of`).
        until_ms: The cutoff in Unix time. It may be long after the end of the period.
        root: The root of the index tree.
        unopened: Number of receipts whose tags the provider cannot open.
    """

    period: Natural
    until_ms: Natural
    root: Hash
    unopened: Natural

    @property
    def summary(self) -> tuple[bytes, int]:
        """The root and the number of unopened receipts, which a recount must reproduce."""
        return self.root, self.unopened


class SubjectsRecount(Format, frozen=True):
    """Body of `subjects.recount`. The author is a department other than the provider.

    Attributes:
        until_ms: The cutoff of the provider's index.
        root: The root that the author computed.
        unopened: The number of unopened receipts that the author counted.
    """

    provider: Identifier
    period: Natural
    until_ms: Natural
    root: Hash
    unopened: Natural


class RecountDraw(Format, frozen=True):
    """The random order of recounters, which consecutive indexes of an open period share.

    Attributes:
        until_ms: The cutoff of the first of these indexes.
        height: The height of its block. The hash of the next block seeds the order.
        previous: The departments that recounted under the period's previous draw, sorted.
        recounters: The departments that have recounted under this draw, sorted.
    """

    until_ms: Natural
    height: Natural
    previous: tuple[Identifier, ...] = ()
    recounters: tuple[Identifier, ...] = ()


class IndexState(Format, frozen=True):
    """A usage index as stored in the state.

    Attributes:
        start_ms: The start of the index's period in Unix time.
        end_ms: Its end.
        before_ms: The cutoff of the period's previous index, or 0 if there is none.
        confirmed: The departments whose recount matched, sorted.
        differing: The departments whose recount did not match, sorted.
        pending_height: The height of the first of the period's consecutive indexes, up to this
            one, that had no recount when this one was published.
    """

    index: SubjectsIndex
    event: GrantEvent
    start_ms: Natural
    end_ms: Natural
    before_ms: Natural
    draw: RecountDraw
    confirmed: tuple[Identifier, ...] = ()
    differing: tuple[Identifier, ...] = ()
    pending_height: Natural = 0

    @property
    def is_recounted(self) -> bool:
        """True if a department has recounted the index, with either result."""
        return bool(self.confirmed or self.differing)

    @property
    def is_closed(self) -> bool:
        """True if the index covers its period to the end."""
        return self.index.until_ms >= self.end_ms


IndexKey = Annotated[bytes, Meta(min_length=HASH_BYTES, max_length=2 * HASH_BYTES)]
"""A key in the index: grant id ‖ subject tag, an `untagged_key`, or `COVERED_GRANTS_KEY`."""

COVERED_GRANTS_KEY = bytes(HASH_BYTES)
"""The key of the sorted list of all indexed grants.

Each item is grant id ‖ tag epoch (8 bytes) ‖ that epoch's public key ‖ the number of its unopened
receipts (8 bytes). There is one for each epoch of the grant's indexed receipts. For receipts
without a tag key, epoch and key are zero.
"""

COVERED_GRANT_BYTES = 2 * HASH_BYTES + 16


class IndexEntry(Format, frozen=True):
    """A value in the index.

    Attributes:
        key: The entry's key, repeated so that the value cannot be guessed from its hash.
        accesses: Head of a list with one item per receipt, in ledger order: record id (32 bytes) ‖
            zero-based index of the receipt in that record (2 bytes) ‖ block time in Unix
            milliseconds (8 bytes) ‖ SHA-256 of the encoded `AccessTerms`. The entry at
            `COVERED_GRANTS_KEY` lists grants instead.
    """

    key: IndexKey
    accesses: ListHead


_STATE: Decoder[IndexState] = Decoder(IndexState, what="usage index", bytes_max=256 * 1024)
_ENTRY: Decoder[IndexEntry] = Decoder(IndexEntry, what="usage index entry", bytes_max=4096)


def parse_index(value: bytes) -> IndexState:
    """Decode a usage index's state value. Raises Malformed if it is invalid."""
    return _STATE.decode(value)


def parse_index_entry(value: bytes) -> IndexEntry:
    """Decode an index entry. Raises Malformed if it is invalid."""
    return _ENTRY.decode(value)


class AccessTerms(Format, frozen=True):
    """What an access to one person's data consisted of. All but `fields` are from the receipt line.

    Attributes:
        version: The grant's version.
        fields: The fields about the person, from her leaf in the receipt's subject tree. Empty if
            the provider cannot open the tags.
    """

    version: Natural
    purpose: TermName
    legal_basis: TermName
    mode: ReceiptMode
    fields: Annotated[tuple[FieldName, ...], Meta(max_length=FIELDS_MAX)] = ()

    @property
    def digest(self) -> bytes:
        """The 32-byte hash by which list items refer to these terms."""
        return sha256(encode(self)).digest()


ACCESS_ID_BYTES = HASH_BYTES + 2
ACCESS_ITEM_BYTES = ACCESS_ID_BYTES + 8 + HASH_BYTES


class AccessItem(NamedTuple):
    """An item of an access list (`IndexEntry`).

    Attributes:
        access: Identifies the receipt (`encode_access_id`).
        time_ms: The Unix time of the receipt's block.
    """

    access: bytes
    time_ms: int
    terms_digest: bytes

    @classmethod
    def from_bytes(cls, item: bytes) -> AccessItem:
        """Decode an item of ACCESS_ITEM_BYTES bytes."""
        time_ms = int.from_bytes(item[ACCESS_ID_BYTES:-HASH_BYTES], "big")
        return cls(item[:ACCESS_ID_BYTES], time_ms, item[-HASH_BYTES:])

    def to_bytes(self) -> bytes:
        """Encode the item."""
        return self.access + self.time_ms.to_bytes(8, "big") + self.terms_digest


def encode_access_id(record_id: bytes, number: int) -> bytes:
    """Encode the 34-byte id of the receipt at zero-based `number` in a record."""
    return record_id + number.to_bytes(2, "big")


def untagged_key(grant_id: bytes, access: bytes) -> bytes:
    """Return the index key of a receipt with unopened tags: grant id ‖ SHA-256(access id)."""
    return grant_id + sha256(access).digest()


def get_index(view: View, provider: str, period: int, until_ms: int) -> IndexState | None:
    """Return a provider's index of a period with the cutoff `until_ms`, or None."""
    return read(view, index_key(provider, period, until_ms), _STATE)


def get_latest_index(view: View, provider: str, period: int) -> IndexState | None:
    """Return a provider's latest index of a period, or None if it has none or has expired."""
    retained = get_period(view, provider, period)
    if retained is None:
        return None
    return get_index(view, provider, period, retained.indexed_until_ms)


def is_disclosed(grant: Grant, until_ms: int) -> bool:
    """Return True if an index with the cutoff `until_ms` covers a grant's receipts.

    The grant may be read at any time after the cutoff.
    """
    return grant.disclosed_from_ms <= until_ms


def get_recounters(
    view: View, provider: str, block_hash: bytes, previous: Sequence[str] = ()
) -> Sequence[str]:
    """Return the departments eligible to recount a provider's index, in order of assignment.

    They are active, have a node, and have no signer in common with the provider. Those who run or
    ran the portal come last: they have seen people's tags, and could tell whom a receipt is about.

    Args:
        block_hash: Hash of the block after that of the draw. It seeds the order, so that the
            provider cannot choose its recounters.
        previous: See `RecountDraw`. They come after all others, except for portal operators.
    """
    names = get_active_departments(view)
    portals = {
        get_serving_department(view, name)
        for name in names
        if view.get(consumer_grants_list(name, provider, ACCESS_LOG_DATASET)) is not None
    }

    def sort_key(name: str) -> tuple[bool, bool, bytes]:
        rank = sha256(block_hash + name.encode("ascii")).digest()
        return name in portals, name in previous, rank

    eligible = [
        name
        for name in names
        if not have_common_signer(view, name, provider) and _has_nodes(view, name)
    ]
    return sorted(eligible, key=sort_key)


def must_recount(index: IndexState, department: str, assigned: Sequence[str]) -> bool:
    """Return True if a department must recount an index now, and therefore needs its tags.

    A department whose recount differed still needs them as evidence, unless an earlier recounter
    has confirmed the index. This prevents obtaining the tags through a false dispute.

    Args:
        assigned: The departments assigned so far, in order.
    """
    if department not in assigned:
        return False
    earlier = assigned[: assigned.index(department)]
    if not set(earlier).isdisjoint(index.confirmed):
        return False
    return department in index.differing or not is_recount_settled(index, department, earlier)


def is_recount_settled(index: IndexState, department: str, earlier: Sequence[str]) -> bool:
    """Return True if a department no longer needs to recount an index.

    That is the case if it has already recounted, if one of the `earlier` recounters confirmed the
    index, or if two of them disputed it. Recounts by other departments are ignored, because an
    accomplice of the provider could always be first.
    """
    if department in (*index.confirmed, *index.differing):
        return True
    differing = set(earlier).intersection(index.differing)
    return len(differing) > 1 or not set(earlier).isdisjoint(index.confirmed)


def needs_new_recount(view: View, state: IndexState) -> bool:
    """Return True if a closed index is both confirmed and disputed, and may be published again.

    One false dispute would otherwise discredit a period until it expires. If an active department
    disputes twice in a row, the dispute stands, so that it cannot force endless recounts.
    """
    if not (state.is_closed and state.confirmed and state.differing):
        return False
    previous = get_index(view, state.event.department, state.index.period, state.before_ms)
    repeated = set(state.differing).intersection(() if previous is None else previous.differing)
    return repeated.isdisjoint(get_active_departments(view))


def _has_nodes(view: View, name: str) -> bool:
    """Return True if a department has its own nodes.

    Requiring this keeps the number of recounters small, and stops a host from recounting on behalf
    of its hosted departments.
    """
    entry = get_member(view, name)
    return entry is not None and bool(entry.nodes)


def publish(context: Context, body: SubjectsIndex) -> Refusal | None:
    """Record a provider's index of a period. A suspended provider must keep publishing them.

    An index that is not due is accepted if it differs from the previous one. A provider that has
    lost a closed index and some of its openings could otherwise never serve that period again. It
    is also accepted if the previous one `needs_new_recount`.
    """
    provider = context.department
    period = get_period(context.state, provider, body.period)
    if period is None:
        return Refusal("invalid-index", f"period {body.period} has no unexpired receipts")
    if (error := _find_cutoff_error(context, period, body.until_ms)) is not None:
        return Refusal("invalid-index", f"its cutoff {format_time(body.until_ms)} {error}")
    previous = get_latest_index(context.state, provider, body.period)
    is_replaceable = previous is not None and (
        previous.index.summary != body.summary or needs_new_recount(context.state, previous)
    )
    if not is_replaceable and not period.is_index_due(body.until_ms):
        return Refusal("invalid-index", f"period {body.period} needs no new index")
    pending_height = context.height
    if previous is not None and not previous.is_recounted:
        pending_height = previous.pending_height
    state = IndexState(
        index=body,
        event=current_event(context),
        start_ms=period.start_ms,
        end_ms=period.end_ms,
        before_ms=period.indexed_until_ms,
        draw=_get_draw(context, period, previous, body.until_ms),
        pending_height=pending_height,
    )
    context.state.put_value(index_key(provider, body.period, body.until_ms), state)
    record_index(context, period, body.until_ms)
    return None


def _find_cutoff_error(context: Context, period: Period, until_ms: int) -> str | None:
    interval_ms = context.setting("index-interval-ms")
    if until_ms != get_cutoff_ms(context.state, until_ms):
        return f"is not a multiple of {interval_ms} ms in the calendar's local time"
    if until_ms > context.time_ms:
        return "is in the future"
    if until_ms < context.time_ms - interval_ms - context.setting("record-window-ms"):
        return "is too old"
    if until_ms <= period.indexed_until_ms:
        return f"is not after the previous one, {format_time(period.indexed_until_ms)}"
    if period.has_expiry_since(until_ms):
        return f"is not after the expiry at {format_time(period.expired_ms)}"
    return None


def _get_draw(
    context: Context, period: Period, previous: IndexState | None, until_ms: int
) -> RecountDraw:
    """Return the previous index's draw if an open period has only grown, otherwise a new one."""
    if previous is None:
        return RecountDraw(until_ms, context.height)
    if until_ms < period.end_ms and not period.has_expiry_since(previous.index.until_ms):
        return previous.draw
    return RecountDraw(until_ms, context.height, previous=previous.draw.recounters)


def recount(context: Context, body: SubjectsRecount) -> Refusal | None:
    """Record another department's recount of a provider's index."""
    index = get_index(context.state, body.provider, body.period, body.until_ms)
    name = context.department
    if index is None:
        return Refusal("unknown-index", f"of {body.provider} up to {format_time(body.until_ms)}")
    if have_common_signer(context.state, name, body.provider):
        return Refusal(
            "self-recount", f"one department can sign for {name} and for {body.provider}"
        )
    if not _has_nodes(context.state, name):
        return Refusal("no-own-node", f"{name} has no node of its own")
    if name in (*index.confirmed, *index.differing):
        return Refusal("already-recounted", f"{name} has already recounted this index")
    period = get_period(context.state, body.provider, body.period)
    if period is None or period.has_expiry_since(body.until_ms):
        return Refusal("invalid-index", "receipts in it have expired, so it cannot be recounted")
    verdict = "confirmed" if (body.root, body.unopened) == index.index.summary else "differing"
    names = tuple(sorted((*getattr(index, verdict), name)))
    draw = replace(index.draw, recounters=tuple(sorted({*index.draw.recounters, name})))
    updated = replace(index, draw=draw, **{verdict: names})
    context.state.put_value(index_key(body.provider, body.period, body.until_ms), updated)
    context.state.put(recounter_key(body.provider, name), b"\x01")
    return None
