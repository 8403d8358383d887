"""Recounts the data subjects of each grant from the provider's openings.

Record headers identify no one, so the contracts cannot check what depends on content: the number of
data subjects in a retention period, and whether a query has the access mode that its receipt
states. The provider's node enforces both and commits to the facts in its receipts. An auditor
checks them from the openings (`audit.openings`), accepting an opening only if a receipt on the
ledger commits to it. Receipts without an opening are reported, unless they have expired.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from audit.openings import Opening, RequestOpening
from audit.sql.database import Database
from audit.sql.derived_tables import IN_PERIOD, PERIOD_OUTCOMES
from audit.sql.requested_fields import Selection
from contracts.access_modes import (
    accessed_fields,
    classify_query,
    find_query_refusal,
    named_subjects,
)
from contracts.catalogue import (
    DatasetOffer,
    Description,
    QueryRefused,
    ReceiptMode,
    parse_description,
    parse_query,
    source_fields,
)
from contracts.error_classes import Explanation
from contracts.exchanges import Receipt, ReceiptLine, Void, commitment, list_tags
from contracts.external_exchanges import (
    classify_external_exchange,
    list_subjects,
    parse_external_exchange,
)
from contracts.grants import GrantRequest
from contracts.ledger_reader import (
    GrantTracker,
    ItemLocation,
    get_lines,
    read_attachment,
    read_header,
    read_item,
    read_items_by_line,
)
from contracts.limits import round_up_count
from contracts.registry import decode_body
from contracts.services import parse_call
from contracts.subjects import get_proven_tag
from ledger import store_keys
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.records import Record, parse_leaf
from ledger.store_keys import KeyValueReader

SUBJECT_VIOLATIONS: dict[str, Explanation] = {
    "subjects-over-limit": Explanation(
        "The grant has covered more data subjects than its version allows.",
        "Ask the provider: its node should have denied the exchange before writing a receipt.",
    ),
    "subjects-mismatch": Explanation(
        "The opened tags do not match the receipt's commitment.",
        "They are not counted. Ask the provider for its copies and fetch the openings again.",
    ),
    "subjects-miscounted": Explanation(
        "The receipt's data subject count does not match its tags.",
        "Ask the provider which software wrote the receipt.",
    ),
    "subjects-retagged": Explanation(
        "The provider replaced the tag key within a period, which reset the count of persons.",
        "Ask the provider whether the key was lost or a node was down, and who was counted twice.",
    ),
    "subjects-unopened": Explanation(
        "Some receipts under a limited grant have no opening.",
        "Ask every node of the provider. If the openings are lost, the limit cannot be checked.",
    ),
    "query-mismatch": Explanation(
        "The opened query does not match the receipt's commitment.",
        "Also ask the consumer, which stores the same query and blinding.",
    ),
    "mode-misreported": Explanation(
        "The receipt states another access mode than its query has.",
        "Ask the provider: the exchange may be missing from access logs. If the consumer "
        "acknowledged it, ask why.",
    ),
    "query-not-allowed": Explanation(
        "The query is invalid, or the grant does not allow its access mode.",
        "Ask the provider: its node should have denied the exchange before writing a receipt.",
    ),
    "subjects-outside-query": Explanation(
        "The receipt covers data subjects that the query does not name, or their tags are not "
        "proved.",
        "Ask the provider: its node should release data only about the named subjects.",
    ),
    "subjects-omitted": Explanation(
        "The query names data subjects who have no tag in the receipt.",
        "Ask the provider: these people cannot find the exchange. If the consumer "
        "acknowledged it, ask why.",
    ),
}
"""The violation codes, with explanations."""

_EMPTY_ROOT = bytes(32)

_RECORDS_SQL = f"""
SELECT leaf_index FROM definitions
UNION SELECT leaf_index FROM receipt_lines WHERE {IN_PERIOD} AND $grant IN (grant_id, '')
UNION SELECT leaf_index FROM {PERIOD_OUTCOMES} WHERE kind = 'void' AND $grant IN (grant_id, '')
ORDER BY leaf_index"""  # noqa: S608


@dataclass(frozen=True, slots=True)
class SubjectViolation:
    """A violation in one exchange. If several receipts are affected, this is the first."""

    code: str
    exchange_id: bytes
    location: ItemLocation
    provider: str
    consumer: str
    detail: str

    def __post_init__(self) -> None:
        assert self.code in SUBJECT_VIOLATIONS, f"unknown violation code {self.code}"


@dataclass(slots=True)
class GrantCounts:
    """The recount of one grant that limits data subjects.

    Attributes:
        subjects_max: The limit of the newest version that has receipts, or 0 if unlimited.
        queries: Number of openings that include the query, and thus personal identifiers.
        subjects: The highest number of distinct tags in the valid openings of one period.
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
    """The result of the recount, up to the ledger's last block.

    Attributes:
        ignored: Number of openings that are duplicates, lack tags or belong to other exchanges.
        expired: Number of receipts left unchecked because their retention has ended.
        incomplete_records: Number of receipt records whose items are missing.
        undescribed: Number of queries left unchecked because the dataset description is missing.
        grants: The grants that limit data subjects, ordered by first receipt.
    """

    ignored: int = 0
    expired: int = 0
    incomplete_records: int = 0
    undescribed: int = 0
    grants: list[GrantCounts] = field(default_factory=list)
    violations: list[SubjectViolation] = field(default_factory=list)


@dataclass(slots=True)
class _TrackedReceipt:
    """A receipt under a grant that limits data subjects.

    Attributes:
        tag_key: The public key for its subject tags.
        sequence: Its sequence number among all such receipts in the ledger.
        is_unreleased: Whether the provider voided it without having sent any data.
        has_no_subjects: Whether its opening has no tags, for example because the query names no one
            and matched no row, or the read failed or was refused.
    """

    receipt: Receipt
    location: ItemLocation
    line: ReceiptLine
    tag_key: bytes | None
    terms: GrantRequest
    description: Description | None
    sequence: int
    has_external_delivery: bool
    is_unreleased: bool = False
    has_opening: bool = False
    has_no_subjects: bool = False


class _DescriptionTracker:
    """Tracks the latest description of each dataset while a ledger is read in order."""

    def __init__(self, source: KeyValueReader) -> None:
        self._source = source
        self._latest: dict[tuple[str, str], Description | None] = {}

    def apply(self, index: int, record: Record) -> None:
        if record.header.kind not in ("dataset.publish", "dataset.change"):
            return
        body = decode_body(record.header)
        assert isinstance(body, DatasetOffer)
        document = read_attachment(self._source, index, record)
        description = None if document is None else parse_description(document)
        self._latest[record.header.department, body.name] = description

    def get(self, terms: GrantRequest) -> Description | None:
        return self._latest.get((terms.provider, terms.dataset))


def select_records(database: Database, selection: Selection) -> list[int]:
    """Return the leaf indexes of the records that a recount of the selected receipts needs."""
    return [index for (index,) in database.query(_RECORDS_SQL, selection._asdict()).rows]


def recount(
    source: KeyValueReader,
    first_ledger_id: bytes,
    openings: Iterable[Opening],
    indexes: Sequence[int],
) -> Recount:
    """Recount the data subjects of every grant that limits them.

    Args:
        openings: The providers' openings, in any order. Iterated once.
        indexes: The leaf indexes of the records to read, ascending (`select_records`). If they
            omit receipts of a retention period, its count is a lower bound.

    Raises:
        Malformed: An opening is invalid.
    """
    result = Recount()
    grants = GrantTracker()
    for _, record in _read_records(source, indexes):
        grants.apply(record)
    receipts = list(_iter_limited_receipts(source, indexes, grants, result))
    by_exchange = _group_by_exchange(receipts, set(_iter_unreleased(source, indexes)))
    counts: dict[bytes, GrantCounts] = {}
    for tracked in receipts:
        grant_id = tracked.location.grant_id
        if grant_id not in counts:
            consumer, provider = grants.get_parties(grant_id)
            counts[grant_id] = GrantCounts(grant_id, provider, consumer)
        counts[grant_id].receipts += 1
        counts[grant_id].subjects_max = tracked.terms.limits.subjects_max
    result.grants = list(counts.values())
    first_seen: dict[tuple[bytes, int], dict[bytes, int]] = {}
    for opening in openings:
        key = (bytes.fromhex(opening.grant_id), bytes.fromhex(opening.exchange_id))
        entry = _select_receipt(first_ledger_id, opening, by_exchange.get(key, ()))
        if entry is None or opening.blinding is None:
            result.ignored += 1
            continue
        entry.has_opening = True
        grant_id = entry.location.grant_id
        tags = first_seen.setdefault((grant_id, entry.line.subjects_epoch), {})
        _audit_opening(first_ledger_id, result, counts[grant_id], entry, opening, tags)
    by_epoch: dict[tuple[bytes, int], list[_TrackedReceipt]] = {}
    for tracked in receipts:
        by_epoch.setdefault((tracked.location.grant_id, tracked.line.subjects_epoch), []).append(
            tracked
        )
    by_period: Counter[tuple[bytes, int | None]] = Counter()
    for (grant_id, epoch), epoch_receipts in by_epoch.items():
        first_sequences = sorted(first_seen.get((grant_id, epoch), {}).values())
        _audit_limits(result, counts[grant_id], epoch_receipts, first_sequences)
        period = grants.get_key_period(grant_id, epoch)
        by_period[grant_id, period] += len(first_sequences)
        counts[grant_id].subjects = max(counts[grant_id].subjects, by_period[grant_id, period])
        is_replacement = epoch > 1 and period == grants.get_key_period(grant_id, epoch - 1)
        if is_replacement and epoch_receipts[0].terms.limits.subjects_max:
            _add_violation(
                result, counts[grant_id], epoch_receipts[0], "subjects-retagged", f"by key {epoch}"
            )
    result.violations.sort(key=lambda violation: violation.location.height)
    return result


def _group_by_exchange(
    receipts: Sequence[_TrackedReceipt], unreleased: set[tuple[bytes, bytes]]
) -> dict[tuple[bytes, bytes], list[_TrackedReceipt]]:
    """Group receipts by grant id and exchange id, and mark those that released nothing."""
    groups: dict[tuple[bytes, bytes], list[_TrackedReceipt]] = {}
    for tracked in receipts:
        key = (tracked.location.grant_id, tracked.receipt.exchange_id)
        groups.setdefault(key, []).append(tracked)
    for key, group in groups.items():
        if len(group) == 1:  # the void of a decoy must not exempt another receipt from the count
            group[0].is_unreleased = key in unreleased
    return groups


def _select_receipt(
    first_ledger_id: bytes, opening: Opening, candidates: Sequence[_TrackedReceipt]
) -> _TrackedReceipt | None:
    """Return the receipt that an opening is for. A dishonest provider can give several one id."""
    if len(candidates) > 1:
        root = opening.compute_root(first_ledger_id)
        matching = [each for each in candidates if each.receipt.subjects_root == root]
        candidates = matching or candidates
    return next((each for each in candidates if not each.has_opening), None)


def _read_records(source: KeyValueReader, indexes: Sequence[int]) -> Iterator[tuple[int, Record]]:
    for index in indexes:
        yield index, parse_leaf(store_keys.read_leaf(source.get, index))


def _iter_limited_receipts(
    source: KeyValueReader, indexes: Sequence[int], grants: GrantTracker, result: Recount
) -> Iterator[_TrackedReceipt]:
    """Yield the receipts under grants that limit data subjects in any version, in order."""
    descriptions = _DescriptionTracker(source)
    sequence = 0
    for index, record in _read_records(source, indexes):
        descriptions.apply(index, record)
        if record.header.kind != "exchange.receipts":
            continue
        if not any(grants.limits_subjects(line.grant_id) for line in get_lines(record)):
            continue
        found = store_keys.find_record(source.get, record.record_id)
        assert found is not None, "the store indexes its records"
        header = read_header(source, found.height)
        items_by_line = read_items_by_line(source, index, record)
        result.incomplete_records += items_by_line is None
        for line, items in items_by_line or ():
            assert isinstance(line, ReceiptLine), "a receipts record has receipt lines"
            terms = grants.get_version(line.grant_id, line.version)
            if terms is None or not grants.limits_subjects(line.grant_id):
                continue
            if grants.is_expired(line, header.time_ms):
                result.expired += line.count
                continue
            location = ItemLocation(record.record_id, line.grant_id, header.height, header.time_ms)
            for item in items:
                receipt = read_item(item)
                if isinstance(receipt, Receipt):
                    sequence += 1
                    yield _TrackedReceipt(
                        receipt,
                        location,
                        line,
                        grants.get_subject_tag_key(line),
                        terms,
                        descriptions.get(terms),
                        sequence,
                        grants.has_external_delivery(terms),
                    )


def _iter_unreleased(
    source: KeyValueReader, indexes: Sequence[int]
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the grant id and exchange id of each receipt voided before any data was sent."""
    for index, record in _read_records(source, indexes):
        if record.header.kind != "exchange.voids":
            continue
        for line, items in read_items_by_line(source, index, record) or ():
            for void in map(read_item, items):
                if isinstance(void, Void) and not void.delivered_bytes:
                    yield line.grant_id, void.exchange_id


def _audit_opening(
    first_ledger_id: bytes,
    result: Recount,
    counts: GrantCounts,
    entry: _TrackedReceipt,
    opening: Opening,
    first_seen: dict[bytes, int],
) -> None:
    """Check one exchange's tags and query against its receipt."""
    tags = list_tags(group.to_group() for group in opening.subjects)
    receipt = entry.receipt
    expected_count = 0 if receipt.subjects_root == _EMPTY_ROOT else round_up_count(len(tags))
    if not opening.opens(first_ledger_id, receipt.subjects_root):
        _add_violation(result, counts, entry, "subjects-mismatch", f"{len(tags)} tags were opened")
        return
    counts.opened += 1
    # A refused lookup also tags the further persons in its rows, who may be beyond the limit.
    is_uncounted = entry.is_unreleased and bool(entry.description and entry.description.about)
    entry.has_no_subjects = is_uncounted or not tags
    distinct = set(tags)
    if len(tags) != len(distinct) or receipt.subjects != expected_count:
        detail = f"{receipt.subjects} reported, {len(distinct)} distinct tags of {len(tags)}"
        _add_violation(result, counts, entry, "subjects-miscounted", detail)
    for tag in () if is_uncounted else tags:
        first_seen[tag] = min(entry.sequence, first_seen.get(tag, entry.sequence))
    if opening.request is None:
        return
    counts.queries += 1
    if _commit_to_request(first_ledger_id, opening.request) != receipt.request:
        _add_violation(result, counts, entry, "query-mismatch", "")
    elif entry.description is None:
        result.undescribed += 1
    else:
        _audit_named_subjects(result, counts, entry, opening.request, entry.description, distinct)


class _Access(NamedTuple):
    """What an opened request asked for.

    Attributes:
        named: The normalized identifiers in the request.
        has_further_persons: Whether the response may be about others too.
    """

    mode: ReceiptMode
    named: frozenset[str]
    has_further_persons: bool


def _read_query(request: RequestOpening, description: Description, terms: GrantRequest) -> _Access:
    """Read a query on a table. Raises QueryRefused if it is invalid or not granted."""
    fields = source_fields(description)
    query = parse_query(request.query.encode(), fields, published=fields)
    refusal = find_query_refusal(terms, query)
    if refusal is not None:
        raise QueryRefused(refusal.detail)
    persons = accessed_fields(description, terms, request.fields, query)
    return _Access(classify_query(query), named_subjects(query), len(persons) > 1)


def _read_call(request: RequestOpening, description: Description, terms: GrantRequest) -> _Access:
    """Read a service call. Raises Malformed if it is invalid, or QueryRefused if not granted."""
    assert description.service is not None
    call = parse_call(request.query.encode())
    operation = description.service.get_operation(call.operation)
    if operation is None or operation.name not in terms.fields:
        raise QueryRefused("the grant does not include the operation")
    return _Access(operation.effect, frozenset(call.subjects), operation.may_find_others)


def _read_external_exchange(
    request: RequestOpening, description: Description, terms: GrantRequest
) -> _Access:
    """Read an external exchange. Raises Malformed if it is invalid."""
    exchange = parse_external_exchange(request.query.encode())
    named = frozenset(identifier for _, identifier in list_subjects(description, exchange))
    mode = classify_external_exchange(description, exchange, terms.fields)
    return _Access(mode, named, has_further_persons=False)


def _audit_named_subjects(
    result: Recount,
    counts: GrantCounts,
    entry: _TrackedReceipt,
    request: RequestOpening,
    description: Description,
    tags: set[bytes],
) -> None:
    """Check a query's access mode, and that the receipt covers the persons whom it names."""
    read: Callable[[RequestOpening, Description, GrantRequest], _Access] = _read_external_exchange
    if not entry.has_external_delivery:
        read = _read_query if description.service is None else _read_call
    try:
        mode, named, has_further_persons = read(request, description, entry.terms)
    except (QueryRefused, Malformed) as error:
        _add_violation(result, counts, entry, "query-not-allowed", str(error))
        return
    if entry.line.mode != mode:
        detail = f"{mode}, reported as {entry.line.mode}"
        _add_violation(result, counts, entry, "mode-misreported", detail)
    if not named:
        return
    allowed = _list_proven_tags(entry, request, named)
    extra, omitted = len(tags - allowed), len(named) - len(tags & allowed)
    if extra and not has_further_persons:
        _add_violation(result, counts, entry, "subjects-outside-query", f"{extra} of {len(tags)}")
    elif omitted:
        _add_violation(result, counts, entry, "subjects-omitted", f"{omitted} of {len(named)}")


def _list_proven_tags(
    entry: _TrackedReceipt, request: RequestOpening, named: frozenset[str]
) -> set[bytes | None]:
    """Return the tags of the named subjects for which the opening has a valid proof."""
    if entry.tag_key is None:
        return set()
    return {
        get_proven_tag(
            entry.tag_key, entry.location.grant_id, subject, bytes.fromhex(request.proofs[subject])
        )
        for subject in named & request.proofs.keys()
    }


def _commit_to_request(first_ledger_id: bytes, request: RequestOpening) -> bytes:
    """Recompute a receipt's request commitment."""
    content = encode((tuple(request.fields), request.query.encode()))
    blinding = bytes.fromhex(request.request_blinding)
    return commitment(first_ledger_id, role="request", blinding=blinding, content=content)


def _audit_limits(
    result: Recount,
    counts: GrantCounts,
    epoch_receipts: list[_TrackedReceipt],
    first_sequences: list[int],
) -> None:
    """Check a grant's receipts from one tag epoch against its limits.

    Tags change with the epoch, so the count restarts in each. Missing openings can only lower the
    count, so they never cause a false finding of an exceeded limit.

    Args:
        first_sequences: For each subject, the sequence number of its first receipt, sorted.
    """
    exceeded_versions: set[int] = set()
    for entry in epoch_receipts:
        limit = entry.terms.limits.subjects_max
        subjects_so_far = bisect_right(first_sequences, entry.sequence)
        version = entry.line.version
        if (
            limit
            and subjects_so_far > limit
            and version not in exceeded_versions
            and not entry.has_no_subjects
        ):
            exceeded_versions.add(version)
            detail = f"{subjects_so_far} by this exchange, {limit} allowed by version {version}"
            _add_violation(result, counts, entry, "subjects-over-limit", detail)
    unopened = [entry for entry in epoch_receipts if entry.receipt.rows and not entry.has_opening]
    if unopened:
        detail = f"{len(unopened)} of {counts.receipts} receipts"
        _add_violation(result, counts, unopened[0], "subjects-unopened", detail)


def _add_violation(
    result: Recount, counts: GrantCounts, entry: _TrackedReceipt, code: str, detail: str
) -> None:
    exchange_id, parties = entry.receipt.exchange_id, (counts.provider, counts.consumer)
    result.violations.append(SubjectViolation(code, exchange_id, entry.location, *parties, detail))
