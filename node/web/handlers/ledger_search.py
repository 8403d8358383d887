"""Lists and searches the ledger's records, for the Ledger page and `concordat ledger`.

The store has no index by kind or author. Each request therefore scans a bounded range
of leaves, and a list continues from the position at which its previous page ended. Only decisions
are found at any distance, because the usage statistics have their positions, and exchanges,
through `common.exchange_index`.
"""

import re
from collections.abc import Iterator, Sized
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain, islice

from common.i18n import N_
from common.id_prefix import PREFIX_LENGTH_MIN, find_ids
from common.record_kinds import DECISION_KINDS, ROUTINE_KINDS
from contracts.consortium import get_node, get_record_key
from contracts.registry import CONTRACTS
from node.errors import LocalizedText, StatsNotReady
from node.gateway.exchange.vault.entries import ConsumerEntry, ProviderEntry
from node.replication.storage.ledger_view import LedgerView, StoredBlock, StoredRecord
from node.web.handlers.context import DepartmentContext
from node.web.handlers.id_resolution import RESTRICTED_PREFIX_LENGTH_MIN, check_departments
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.pagination import PAGE_ROWS_MAX
from node.web.handlers.problems import Problem
from node.web.handlers.record_descriptions import RecordDescriber
from node.web.handlers.schemas.sharing import BlockView, RecordView, RoutineRun, SearchResult
from node.web.handlers.scope import may_see_record
from node.web.handlers.serializers import to_jsonable
from node.web.tokens import Token

SCAN_LEAVES_MAX = 10_000
"""Maximum leaves that one request scans. It parses at most `PAGE_ROWS_MAX` of them."""

RUN_LEAVES_MAX = 50
"""Maximum leaves that are read of each run of routine records."""

RUN_RECORDS_MAX = 3
"""Number of a run's latest records that are listed with it."""

SCAN_BYTES_MAX = 16 * 1024 * 1024
"""Maximum bytes of attachments that are parsed in search of an exchange ID."""

UNIQUE_PREFIX_LENGTH = 16
"""An exchange that matches this many digits is the result, even if the search is incomplete."""

_EXCHANGE_KINDS = ("exchange.receipts", "exchange.denials")

KIND_GROUPS = tuple(dict.fromkeys(kind.partition(".")[0] for kind in CONTRACTS))
"""The first parts of the record kinds, such as "grant", each of which selects all its kinds."""


@dataclass(frozen=True, slots=True)
class RecordQuery:
    """Selects a page of records.

    Attributes:
        kind: A record kind, or one of `KIND_GROUPS`.
        author: A department's name.
        height: Only the records of this block.
        first_leaf, last_leaf: Only the records with these leaf indexes or between them.
        cursor: From the previous page. It is a leaf index in decimal.
    """

    limit: int
    kind: str | None = None
    author: str | None = None
    height: int | None = None
    first_leaf: int = 0
    last_leaf: int | None = None
    newest_first: bool = False
    cursor: str | None = None


def check_kind(kind: str | None) -> None:
    """Raise Problem unless `kind` is None, a record kind or a group of kinds."""
    if kind not in (None, *CONTRACTS, *KIND_GROUPS):
        expected = f"one of {', '.join(CONTRACTS)}, or the part before the dot"
        raise Problem("invalid-request", f"{kind} is not a record kind; expected {expected}")


def list_records(
    department: DepartmentContext, view: LedgerView, token: Token, query: RecordQuery
) -> tuple[list[StoredRecord], str | None]:
    """Return a page of the records that a token may see, and the next page's cursor. Blocks.

    The scan is bounded, so a page may be short or even empty and still have a cursor.

    Raises:
        Problem: The query is invalid.
    """
    check_kind(query.kind)
    check_departments(view, query.author)
    remaining = _select_leaves(department, view, query)
    if not remaining:
        return [], None
    kind = query.kind or ""
    if query.newest_first and not any(each.startswith(kind) for each in ROUTINE_KINDS):
        candidates, leaves = _find_decisions(department, view, remaining)
    else:
        leaves = remaining[-SCAN_LEAVES_MAX:] if query.newest_first else remaining[:SCAN_LEAVES_MAX]
        candidates = view.iter_records(leaves, kinds=[kind], reverse=query.newest_first)

    records: list[StoredRecord] = []
    for parsed, record in enumerate(candidates):
        if len(records) == query.limit or parsed == PAGE_ROWS_MAX:
            return records, str(record.leaf_index)
        if _is_listed(department, view, token, query, record):
            records.append(record)
    following = leaves.start - 1 if query.newest_first else leaves.stop
    return records, str(following) if following in remaining else None


def list_decisions(
    department: DepartmentContext,
    view: LedgerView,
    token: Token,
    query: RecordQuery,
    describer: RecordDescriber,
) -> tuple[list[RecordView | RoutineRun], str | None]:
    """Return a page of decisions with the routine runs around them, and the next cursor. Blocks.

    Args:
        query: Newest first, and of all kinds. Its limit counts the decisions.

    Raises:
        Problem: The query is invalid.
    """
    assert query.newest_first and query.kind is None, "only the whole log is folded"
    check_departments(view, query.author)
    remaining = _select_leaves(department, view, query)
    if not remaining:
        return [], None
    candidates, leaves = _find_decisions(department, view, remaining)
    decisions: list[StoredRecord] = []
    page_start = leaves.start
    for parsed, record in enumerate(candidates):
        is_listed = _is_listed(department, view, token, query, record)
        if parsed == PAGE_ROWS_MAX or (is_listed and len(decisions) == query.limit):
            page_start = record.leaf_index + 1
            break
        if is_listed:
            decisions.append(record)

    entries: list[RecordView | RoutineRun | None] = []
    stop = leaves.stop
    for record in decisions:
        run = range(record.leaf_index + 1, stop)
        entries.append(_fold_run(department, view, token, query, describer, run))
        entries.append(describer.serialize(record))
        stop = record.leaf_index
    entries.append(_fold_run(department, view, token, query, describer, range(page_start, stop)))
    cursor = str(page_start - 1) if page_start > remaining.start else None
    return [entry for entry in entries if entry is not None], cursor


def _find_decisions(
    department: DepartmentContext, view: LedgerView, leaves: range
) -> tuple[Iterator[StoredRecord], range]:
    """Return the latest decisions, newest first, and the end of `leaves` that they cover.

    The index lags the ledger by about a second. It lags further while it is rebuilt, and a node
    without a console has none. Whatever it lacks is scanned.
    """
    indexes: list[int] = []
    indexed_count = 0
    if department.usage_stats is not None:
        with suppress(StatsNotReady):
            indexes, indexed_count = department.usage_stats.newest_decisions(
                leaves, limit=PAGE_ROWS_MAX
            )
    unindexed = leaves[max(0, indexed_count - leaves.start) :]
    scanned = unindexed[-SCAN_LEAVES_MAX:]
    latest = view.iter_records(scanned, kinds=DECISION_KINDS, reverse=True)
    if scanned != unindexed:
        return latest, scanned
    indexed = (record for i in indexes for record in view.iter_records(range(i, i + 1)))
    start = indexes[-1] if len(indexes) == PAGE_ROWS_MAX else leaves.start
    return chain(latest, indexed), range(start, leaves.stop)


def _fold_run(
    department: DepartmentContext,
    view: LedgerView,
    token: Token,
    query: RecordQuery,
    describer: RecordDescriber,
    leaves: range,
) -> RoutineRun | None:
    """Summarize leaves without a listed decision. Return None if they have nothing to list."""
    if not leaves:
        return None
    sample = view.iter_records(leaves[-RUN_LEAVES_MAX:], reverse=True)
    if query.author is None and not token.is_restricted:
        records = list(islice(sample, RUN_RECORDS_MAX))
        count, is_exact = view.count_records(leaves), True
    else:
        records = [each for each in sample if _is_listed(department, view, token, query, each)]
        count, is_exact = len(records), len(leaves) <= RUN_LEAVES_MAX
    if is_exact and count == 0:
        return None
    return RoutineRun(
        first_leaf=leaves[0],
        last_leaf=leaves[-1],
        count=count,
        is_count_exact=is_exact,
        latest=list(map(describer.serialize, records[:RUN_RECORDS_MAX])),
    )


def _is_listed(
    department: DepartmentContext,
    view: LedgerView,
    token: Token,
    query: RecordQuery,
    record: StoredRecord,
) -> bool:
    return (
        query.author in (None, record.header.department)
        and record.header.kind.startswith(query.kind or "")
        and may_see_record(token, department.name, view, record)
    )


def _select_leaves(department: DepartmentContext, view: LedgerView, query: RecordQuery) -> range:
    """Return the leaves of this page and of all following ones."""
    leaves = range(view.count_leaves())
    if query.height is not None:
        leaves = get_block(department, view, query.height).record_leaves
    stop = leaves.stop if query.last_leaf is None else min(leaves.stop, query.last_leaf + 1)
    leaves = range(max(leaves.start, query.first_leaf), stop)
    if query.cursor is None:
        return leaves
    if not re.fullmatch("[0-9]{1,18}", query.cursor):
        raise Problem("invalid-request", "the cursor is malformed")
    if query.newest_first:
        return range(leaves.start, min(leaves.stop, int(query.cursor) + 1))
    return range(max(leaves.start, int(query.cursor)), leaves.stop)


def get_block(department: DepartmentContext, view: LedgerView, height: int) -> StoredBlock:
    """Return a block, 0 ≤ height < 2⁶³. Raises Problem if this node does not have it. Blocks."""
    block = view.find_block(height)
    if block is not None:
        return block
    latest = department.node.tip().height
    detail = LocalizedText("this node has the blocks 1 to %(latest)s", latest=latest)
    raise Problem("not-found", detail)


def describe_block(department: DepartmentContext, view: LedgerView, height: int) -> BlockView:
    """Return a block's header and signers. Raises Problem like `get_block`. Blocks."""
    header, block_hash = get_block(department, view, height)
    # The latest certificate may not be stored yet.
    certificate = view.find_certificate(height) or department.node.certificate
    if certificate is not None and certificate.height < height:
        certificate = None
    nodes = [get_node(view, each.node_id) for each in certificate.signers] if certificate else []
    return BlockView(
        **to_jsonable(header),
        hash=block_hash.hex(),
        certified_height=None if certificate is None else certificate.height,
        signers=sorted({node.department for node in nodes if node is not None}),
    )


def search_ledger(department: DepartmentContext, token: Token, text: str) -> SearchResult:
    """Find a block by its height, or a record by an ID or its prefix. Blocks.

    A grant's or a proposal's ID is that of the record that created it. An exchange's ID finds the
    record with its receipt, or else with its denial.

    Raises:
        Problem: The text is malformed or ambiguous, or matches nothing that the token may see. For
            a node's ID or a record key, `owner` names its department.
    """
    prefix = parse_id(token, text)
    number = re.sub(r"(?i)block|[第区块#,\s]", "", text)  # as the pages print it
    with open_snapshot(department) as view:
        # A long number is an ID without letters, unless there is such a block.
        if re.fullmatch("[0-9]{1,15}", number) and (not prefix or view.find_block(int(number))):
            return SearchResult(height=get_block(department, view, int(number)).header.height)
        if prefix is None:
            detail = LocalizedText(
                "enter a block number, or at least %(count)s characters of an ID",
                count=_get_length_min(token),
            )
            raise Problem("invalid-request", detail)
        if results := list(_search_records(department, view, token, prefix)):
            _check_unique(results)
            return results[0]
        _check_not_node_or_key(view, prefix)
    if result := find_exchange(department, token, prefix):
        return result
    detail = LocalizedText("this node found no record, grant, proposal or exchange with this ID")
    raise Problem("not-found", detail)


def parse_id(token: Token, text: str) -> str | None:
    """Return the only ID in a string like "Receipt 4B79D90A9E517BA2…", in lower case, or None."""
    ids = re.findall(rf"(?a)\b[0-9a-f]{{{_get_length_min(token)},64}}\b", text.lower())
    return ids[0] if len(ids) == 1 else None


def _get_length_min(token: Token) -> int:
    return RESTRICTED_PREFIX_LENGTH_MIN if token.is_restricted else PREFIX_LENGTH_MIN


def _check_unique(matches: Sized) -> None:
    if len(matches) > 1:
        detail = LocalizedText("several IDs start like this; enter more characters")
        raise Problem("invalid-request", detail)


def _check_not_node_or_key(view: LedgerView, prefix: str) -> None:
    for kind, get_state, text in (
        ("node", get_node, N_("this is the ID of a node of %(name)s")),
        ("record key", get_record_key, N_("this is a record key of %(name)s")),
    ):
        ids = find_ids(view.reader, prefix, kind=kind)
        _check_unique(ids)
        if ids and (state := get_state(view, bytes.fromhex(ids[0]))):
            detail = LocalizedText(text, name=state.department)
            raise Problem("not-found", detail, owner=state.department)


def _search_records(
    department: DepartmentContext, view: LedgerView, token: Token, prefix: str
) -> Iterator[SearchResult]:
    for record_id in find_ids(view.reader, prefix, kind="record"):
        record = view.find_record(bytes.fromhex(record_id))
        if record is not None and may_see_record(token, department.name, view, record):
            yield SearchResult(height=record.height, record_id=record_id)


def find_exchange(department: DepartmentContext, token: Token, prefix: str) -> SearchResult | None:
    """Find the receipt, or else the denial, of any exchange that a token may see. Blocks.

    Any provider can copy an ID. The department's own exchange comes first, and then the earliest.

    Raises:
        Problem: Several IDs match, or the node cannot tell yet because its index is behind.
    """
    whole_bytes = bytes.fromhex(prefix[: len(prefix) // 2 * 2])
    indexed, indexed_count = department.shared.exchange_index.find(whole_bytes)
    with open_snapshot(department) as view:
        unindexed = range(view.count_leaves())[indexed_count:]
        ranges = [range(index, index + 1) for index in indexed]
        ranges.append(unindexed[-SCAN_LEAVES_MAX:])
        is_behind = len(unindexed) > SCAN_LEAVES_MAX
        if is_behind:
            ranges.insert(0, _locate_own_exchange(department, view, whole_bytes))
        records = (
            each for part in ranges for each in view.iter_records(part, kinds=_EXCHANGE_KINDS)
        )
        describer = RecordDescriber(view, token, department.name)
        matches = []
        for record in _select_mentions(view, records, whole_bytes):
            for line, items in view.iter_lines(record):
                grant = describer.find_grant(record, line.grant_id)
                if grant is None and token.is_restricted:
                    continue
                is_own = grant and department.name in (grant.consumer, grant.request.provider)
                rank = (not is_own, record.header.kind != "exchange.receipts", record.leaf_index)
                ids = (item.exchange_id.hex() for item in items.values() if item)
                matches += [(rank, each, record) for each in ids if each.startswith(prefix)]
    _check_unique({exchange_id for _, exchange_id, _ in matches})
    if is_behind and (not matches or len(prefix) < UNIQUE_PREFIX_LENGTH):
        detail = f"this node has indexed {indexed_count} of {unindexed.stop} leaves by exchange ID"
        raise Problem("index-not-ready", detail, retry_after_ms=10_000)
    if not matches:
        return None
    _, exchange_id, record = min(matches, key=lambda each: each[0])
    record_id = record.record_id.hex()
    return SearchResult(height=record.height, record_id=record_id, exchange_id=exchange_id)


def _select_mentions(
    view: LedgerView, records: Iterator[StoredRecord], data: bytes
) -> Iterator[StoredRecord]:
    """Yield the records whose attachment contains some bytes, until the limits are reached."""
    size = count = 0
    for record in records:
        attachment = view.find_attachment(record) or b""
        if data in attachment:
            yield record
            size, count = size + len(attachment), count + 1
            if size > SCAN_BYTES_MAX or count == PAGE_ROWS_MAX:
                return


def _locate_own_exchange(department: DepartmentContext, view: LedgerView, prefix: bytes) -> range:
    """Return the leaves in which the vault expects the receipt of an exchange."""
    match department.vault.entries.find_by_prefix(prefix):
        case ConsumerEntry(receipt_record=bytes(id_)) if record := view.find_record(id_):
            return range(record.leaf_index, record.leaf_index + 1)
        case ProviderEntry(prepared_height=height) if block := view.find_block(height):
            return range(block.record_leaves.stop, block.record_leaves.stop + SCAN_LEAVES_MAX)
    return range(0)
