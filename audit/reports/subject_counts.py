"""A second count of the data subjects of a grant's exchanges, from the provider's openings. Pure.

Headers name nobody. So the provider's node has to keep the limits that need content: how many data
subjects over a grant's life, and that a query names its subjects. Its receipts commit to both. An
auditor counts again from the openings (`audit.openings`). She accepts an opening only if a receipt
on the ledger commits to it. The result names receipts without an opening.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from audit.evidence.forks import KeyValueReader
from audit.ledger_reader import Grants, ItemPlace, attachment, blocks, items_of, lines, read_item
from audit.openings import Asked, Opening
from contracts.catalogue import (
    DatasetOffer,
    Description,
    QueryRefused,
    SourceField,
    named_subjects,
    parse_description,
    parse_query,
)
from contracts.exchanges import (
    Receipt,
    ReceiptLine,
    commitment,
    subjects_root,
)
from contracts.grants import GrantRequest
from contracts.limits import round_up_count
from contracts.refusals import Explanation
from contracts.registry import CONTRACTS
from contracts.subjects import verify_tag_proof
from ledger.codec import encode
from ledger.records import Record

SUBJECT_FAULTS: dict[str, Explanation] = {
    "subjects-over-limit": Explanation(
        "More data subjects over the grant's life than its version allows.",
        "Ask the provider: its node should have refused the exchange before the receipt.",
    ),
    "other-subjects": Explanation(
        "The tags that are shown are not those that the receipt commits to.",
        "They are not counted. Ask the provider for what it kept; fetch the openings again.",
    ),
    "subjects-miscounted": Explanation(
        "The receipt counts another number of data subjects than its tags.",
        "Ask the provider which software made the receipt.",
    ),
    "subjects-retagged": Explanation(
        "The provider replaced the key of the tags, so the count for the grant's limit began anew.",
        "Ask the provider how it lost the key, and whom it counted twice.",
    ),
    "subjects-unopened": Explanation(
        "Tags of receipts under a limited grant are not shown.",
        "Ask the provider for them; if it destroyed them, its limit can no longer be checked.",
    ),
    "other-query": Explanation(
        "The query that is shown is not the one that the receipt commits to.",
        "Ask the consumer too: it keeps the same query and its blinding.",
    ),
    "subjects-unnamed": Explanation(
        "The grant wants queries to name their subjects; this one does not.",
        "Ask the provider: its node should have refused the exchange before the receipt.",
    ),
    "beyond-query": Explanation(
        "The receipt is about data subjects whom its query does not name, or their tags are not "
        "proved.",
        "Ask the provider: its node hands over nobody else.",
    ),
    "subjects-left-out": Explanation(
        "The query names data subjects who have no tag in the receipt.",
        "Ask the provider: these people cannot find the exchange. Ask the consumer why it took it.",
    ),
}
"""Codes of faults, with their meaning."""

_NOBODY = bytes(32)


@dataclass(frozen=True, slots=True)
class SubjectFault:
    """One exchange with a fault. For a fault of several receipts, it is the first exchange."""

    code: str
    exchange_id: bytes
    place: ItemPlace
    provider: str
    consumer: str
    detail: str

    def __post_init__(self) -> None:
        assert self.code in SUBJECT_FAULTS, f"{self.code} is not in the table"


@dataclass(slots=True)
class Counted:
    """The count for one limited grant.

    subjects: distinct tags in valid openings. subjects_max: of the newest version with receipts, 0
    for no limit. queries: the number shown with subjects' names.
    """

    grant_id: bytes
    provider: str
    consumer: str
    subjects_max: int = 0
    receipts: int = 0
    opened: int = 0
    queries: int = 0
    subjects: int = 0


@dataclass(slots=True)
class Recount:
    """The result of the count, up to the ledger's last block.

    grants: those with a limit on data subjects, in the order of their first receipt. aside:
    openings of other exchanges, or repeated ones. unheld: records of receipts whose items are
    missing. undescribed: queries of a dataset whose description is missing.
    """

    height: int = 0
    tree_size: int = 0
    time_ms: int = 0
    aside: int = 0
    unheld: int = 0
    undescribed: int = 0
    grants: list[Counted] = field(default_factory=list)
    faults: list[SubjectFault] = field(default_factory=list)


@dataclass(slots=True)
class _Receipted:
    """A receipt under a limited grant. order: its number among all of them in the ledger. key: of
    its subject tags.

    shown: whether there was an opening. about_nobody: whether that has no tags, as if the query
    names nobody and no row was found, or the data refused it.
    """

    receipt: Receipt
    ledger_id: bytes
    place: ItemPlace
    line: ReceiptLine
    key: bytes | None
    wanted: GrantRequest
    described: Description | None
    order: int
    shown: bool = False
    about_nobody: bool = False


class _Descriptions:
    """The newest description of each dataset while the ledger is read."""

    def __init__(self, source: KeyValueReader) -> None:
        self._source = source
        self._known: dict[tuple[str, str], Description | None] = {}

    def learn(self, index: int, record: Record) -> None:
        if record.header.kind not in ("dataset.publish", "dataset.change"):
            return
        body = CONTRACTS[record.header.kind].body.decode(bytes(record.header.body))
        assert isinstance(body, DatasetOffer)
        document = attachment(self._source, index, record)
        described = None if document is None else parse_description(document)
        self._known[record.header.department, body.name] = described

    def of(self, wanted: GrantRequest) -> Description | None:
        return self._known.get((wanted.provider, wanted.dataset))


def recount(source: KeyValueReader, openings: Iterable[Opening]) -> Recount:
    """Count the data subjects of every limited grant in a ledger again.

    openings: from the providers, in any order, read once. Raises Malformed if one is invalid.
    """
    found = Recount()
    grants = Grants()
    for _, records in blocks(source):
        for _, record in records:
            grants.learn(record)
    receipts = {
        (each.place.grant_id, each.receipt.exchange_id): each
        for each in _receipts(source, grants, found)
    }
    counted: dict[bytes, Counted] = {}
    for each in receipts.values():
        grant_id = each.place.grant_id
        if grant_id not in counted:
            consumer, provider = grants.of(grant_id)
            counted[grant_id] = Counted(grant_id, provider, consumer)
        counted[grant_id].receipts += 1
        counted[grant_id].subjects_max = each.wanted.limits.subjects_max
    found.grants = list(counted.values())
    first_seen: dict[tuple[bytes, int], dict[bytes, int]] = {}
    for opening in openings:
        known = receipts.get((bytes.fromhex(opening.grant_id), bytes.fromhex(opening.exchange_id)))
        if known is None or known.shown:
            found.aside += 1
            continue
        known.shown = True
        grant_id = known.place.grant_id
        tags = first_seen.setdefault((grant_id, known.line.subjects_epoch), {})
        _open(found, counted[grant_id], known, opening, tags)
    by_epoch: dict[tuple[bytes, int], list[_Receipted]] = {}
    for each in receipts.values():
        by_epoch.setdefault((each.place.grant_id, each.line.subjects_epoch), []).append(each)
    for (grant_id, epoch), together in by_epoch.items():
        orders = sorted(first_seen.get((grant_id, epoch), {}).values())
        _count(found, counted[grant_id], together, orders)
        if epoch > 1 and together[0].wanted.limits.subjects_max:
            _fault(found, counted[grant_id], together[0], "subjects-retagged", f"by key {epoch}")
    found.faults.sort(key=lambda fault: fault.place.height)
    return found


def _receipts(source: KeyValueReader, grants: Grants, found: Recount) -> Iterator[_Receipted]:
    """Yield the receipts under grants that limit data subjects in any version, in order."""
    descriptions = _Descriptions(source)
    order = 0
    for header, records in blocks(source):
        found.height, found.time_ms = header.height, header.time_ms
        found.tree_size = header.tree_size + header.record_count + 1
        for index, record in records:
            descriptions.learn(index, record)
            if record.header.kind != "exchange.receipts":
                continue
            if not any(grants.limits_subjects(line.grant_id) for line in lines(record)):
                continue
            parts = items_of(source, index, record)
            found.unheld += parts is None
            for line, items in parts or ():
                assert isinstance(line, ReceiptLine), "receipts have lines of receipts"
                wanted = grants.version(line.grant_id, line.version)
                if wanted is None or not grants.limits_subjects(line.grant_id):
                    continue
                place = ItemPlace(record.record_id, line.grant_id, header.height, header.time_ms)
                for item in items:
                    receipt = read_item(item)
                    if isinstance(receipt, Receipt):
                        order += 1
                        yield _Receipted(
                            receipt,
                            record.header.ledger_id,
                            place,
                            line,
                            grants.subjects_key(line),
                            wanted,
                            descriptions.of(wanted),
                            order,
                        )


def _open(
    found: Recount,
    counted: Counted,
    known: _Receipted,
    opening: Opening,
    first_seen: dict[bytes, int],
) -> None:
    """Check one exchange's tags and query against its receipt."""
    tags = [bytes.fromhex(tag) for tag in opening.tags]
    receipt, said = known.receipt, round_up_count(len(tags))
    root = subjects_root(known.ledger_id, bytes.fromhex(opening.blinding), tags, count=said)
    if not tags and receipt.subjects_root == _NOBODY:
        root, said = _NOBODY, 0
    if root != receipt.subjects_root:
        _fault(found, counted, known, "other-subjects", f"{len(tags)} tags are shown")
        return
    counted.opened += 1
    known.about_nobody = not tags
    distinct = set(tags)
    if len(tags) != len(distinct) or receipt.subjects != said:
        what = f"{receipt.subjects} said, {len(distinct)} distinct tags of {len(tags)}"
        _fault(found, counted, known, "subjects-miscounted", what)
    for tag in tags:
        first_seen[tag] = min(known.order, first_seen.get(tag, known.order))
    if opening.asked is None:
        return
    counted.queries += 1
    if _request(known.ledger_id, opening.asked) != receipt.request:
        _fault(found, counted, known, "other-query", "")
    elif known.described is None:
        found.undescribed += 1
    else:
        _check_named(found, counted, known, opening.asked, known.described, distinct)


def _check_named(
    found: Recount,
    counted: Counted,
    known: _Receipted,
    asked: Asked,
    described: Description,
    tags: set[bytes],
) -> None:
    """Check that a query names its subjects, and that the receipt is about these alone."""
    fields = [SourceField(each.name, each.type) for each in described.fields]
    try:
        query = parse_query(asked.query.encode(), fields)
    except QueryRefused as error:
        _fault(found, counted, known, "subjects-unnamed", str(error))
        return
    named = named_subjects(query, described.subject_field)
    if named is None:
        if known.wanted.limits.subjects_named:
            _fault(found, counted, known, "subjects-unnamed", "")
        return
    allowed = _proved(known, asked, named)
    beyond = len(tags - allowed)
    if beyond:
        _fault(found, counted, known, "beyond-query", f"{beyond} of {len(tags)}")
    elif len(tags) < len(named):
        left_out = f"{len(named) - len(tags)} of {len(named)}"
        _fault(found, counted, known, "subjects-left-out", left_out)


def _proved(known: _Receipted, asked: Asked, named: frozenset[str]) -> set[bytes | None]:
    """Return the tags of the named subjects, as far as their proofs are shown and valid."""
    if known.key is None:
        return set()
    return {
        verify_tag_proof(known.key, known.place.grant_id, each, bytes.fromhex(asked.proofs[each]))
        for each in named & asked.proofs.keys()
    }


def _request(ledger_id: bytes, asked: Asked) -> bytes:
    """Compute the commitment to a request, as a receipt contains it."""
    content = encode((tuple(asked.fields), asked.query.encode()))
    blinding = bytes.fromhex(asked.request_blinding)
    return commitment(ledger_id, role="request", blinding=blinding, content=content)


def _count(found: Recount, counted: Counted, together: list[_Receipted], orders: list[int]) -> None:
    """Check a grant's receipts of one epoch against its limits.

    In another epoch everybody has another tag, so the count begins anew. orders: where each subject
    is seen first, sorted. Missing openings only lower the count, so an exceeded limit stays
    exceeded.
    """
    counted.subjects += len(orders)
    over: set[int] = set()
    for each in together:
        limit = each.wanted.limits.subjects_max
        seen = bisect_right(orders, each.order)
        version = each.line.version
        if limit and seen > limit and version not in over and not each.about_nobody:
            over.add(version)
            what = f"{seen} by this exchange, {limit} allowed by version {version}"
            _fault(found, counted, each, "subjects-over-limit", what)
    unopened = [each for each in together if each.receipt.rows and not each.shown]
    if unopened:
        what = f"{len(unopened)} of {counted.receipts} receipts"
        _fault(found, counted, unopened[0], "subjects-unopened", what)


def _fault(found: Recount, counted: Counted, known: _Receipted, code: str, detail: str) -> None:
    exchange_id, sides = known.receipt.exchange_id, (counted.provider, counted.consumer)
    found.faults.append(SubjectFault(code, exchange_id, known.place, *sides, detail))
