"""The consumer's verification of a release against its certified receipt (promise P1).

The receipt is read from the consumer's own copy of the ledger, so the provider is not trusted.
"""

from collections.abc import Mapping

from contracts.access_modes import accessed_fields, classify_query, named_subjects
from contracts.catalogue import Dataset, Query, QueryRefused, get_dataset
from contracts.exchanges import (
    FILE_MEDIA_TYPES,
    ROWS_MEDIA_TYPE,
    ExchangeRequest,
    Receipt,
    ReceiptLine,
    group_tags,
    parse_item,
    request_commitment,
    response_commitment,
    subjects_root,
)
from contracts.grants import Grant, get_subject_tag_key
from contracts.limits import round_up_bytes, round_up_count
from ledger.errors import Malformed
from node.exchange.errors import ExchangeRefused
from node.exchange.receipt_lookup import ReceiptLineCache, wait_until_certified
from node.exchange.response_builder import parse_request_query
from node.exchange.spool import (
    CHUNK,
    FILE_CHUNK_BYTES,
    Chunk,
    ReleaseHeader,
    SpooledResult,
    find_chunk_error,
)
from node.exchange.subject_tags import TagVerifier
from node.runtime.node import Node


class ReceiptVerifier:
    """Verifies that a release header matches the request and a certified receipt."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._lines = ReceiptLineCache(node, kind="exchange.receipts")
        self._tags = TagVerifier()

    async def verify(
        self,
        request: ExchangeRequest,
        grant: Grant,
        header: ReleaseHeader,
        timeout_s: float,
    ) -> tuple[Receipt, int, int]:
        """Verify a release header against the certified receipt (promise P1) and the grant.

        An honest provider would have refused, and recorded, any request that exceeds the grant.

        Returns:
            The receipt, its block height and its leaf index.

        Raises:
            ExchangeRefused: The receipt is missing or does not match, or a field is not granted.
        """
        ungranted = sorted(set(request.fields) - set(grant.request.fields))
        if ungranted:
            raise ExchangeRefused("field-not-granted", ", ".join(ungranted))
        location = await wait_until_certified(
            self._node, header.receipt_record, timeout_s=timeout_s
        )
        if location is None:
            raise ExchangeRefused("receipt-missing", "the receipt is not certified at this node")
        receipt, line = self._find_receipt(request, grant, header, location.leaf_index)
        ledger_id = self._node.ledger_id
        expected_commitment = request_commitment(ledger_id, request)
        commitments = (receipt.request, receipt.case, receipt.actor)
        if (
            commitments != (expected_commitment, request.case, request.actor)
            or receipt.application != request.application
        ):
            raise ExchangeRefused("receipt-mismatch", "the receipt belongs to another request")
        if receipt.response != response_commitment(
            ledger_id,
            blinding=header.response_blinding,
            media_type=header.media_type,
            hashes=header.hashes,
        ):
            raise ExchangeRefused("receipt-mismatch", "the content does not match the receipt")
        dataset, query = self._parse_query(request, grant)
        file_format = query.file_format
        if header.media_type != (FILE_MEDIA_TYPES[file_format] if file_format else ROWS_MEDIA_TYPE):
            raise ExchangeRefused("receipt-mismatch", "the content has another media type")
        if line.mode != classify_query(query):
            raise ExchangeRefused("receipt-mismatch", "the receipt states another access mode")
        accessed = accessed_fields(dataset, grant.request, request.fields, query)
        if not await self._has_expected_subjects(query, accessed, header, receipt, line):
            detail = "the receipt's data subjects differ from those in the query"
            raise ExchangeRefused("receipt-mismatch", detail)
        return receipt, location.height, location.leaf_index

    def _parse_query(self, request: ExchangeRequest, grant: Grant) -> tuple[Dataset, Query]:
        terms = grant.request
        dataset = get_dataset(self._node.executed_view(), terms.provider, terms.dataset)
        assert dataset is not None, "the dataset of a grant exists"
        try:
            return dataset, parse_request_query(request, grant, dataset)
        except QueryRefused as error:
            raise ExchangeRefused("query-refused", str(error)) from None

    async def _has_expected_subjects(
        self,
        query: Query,
        accessed: Mapping[str, frozenset[str]],
        header: ReleaseHeader,
        receipt: Receipt,
        line: ReceiptLine,
    ) -> bool:
        """Return True if the receipt has exactly the named data subjects, with the accessed fields.

        Also True if the query alone does not determine the subjects: it names nobody, or it
        accesses fields about further persons in a row.
        """
        subjects = named_subjects(query)
        if not subjects or len(accessed) > 1:
            return True
        view = self._node.executed_view()
        key, proofs = get_subject_tag_key(view, line.grant_id, line.subjects_epoch), header.subjects
        count = round_up_count(len(subjects))
        if key is None or proofs is None or receipt.subjects != count:
            return False
        tags = await self._tags.verify(key, line.grant_id, sorted(subjects), proofs.proofs)
        if tags is None:
            return False
        groups = group_tags(dict.fromkeys(tags, *accessed.values()))
        root = subjects_root(self._node.ledger_id, proofs.blinding, groups, count=count)
        return root == receipt.subjects_root

    def _find_receipt(
        self, request: ExchangeRequest, grant: Grant, header: ReleaseHeader, index: int
    ) -> tuple[Receipt, ReceiptLine]:
        """Return the receipt, and the grant's line of its record."""
        line = self._lines.find_line(
            index, header.item, department=grant.request.provider, grant_id=request.grant_id
        )
        if line is not None:
            assert isinstance(line, ReceiptLine), "a receipt's line"
            terms = (line.version, line.purpose)
            expected_terms = (request.grant_version, request.purpose)
            try:
                item = parse_item(header.item)
            except Malformed as error:
                raise ExchangeRefused("malformed-response", str(error)) from None
            if not isinstance(item, Receipt) or item.exchange_id != request.exchange_id:
                raise ExchangeRefused("receipt-mismatch", "the receipt belongs to another exchange")
            if terms == expected_terms:
                return item, line
        raise ExchangeRefused("receipt-mismatch", "the specified record contains no such receipt")


def verify_file(receipt: Receipt, result: SpooledResult, *, rows: int) -> None:
    """Verify the size of a file and of its chunks. The node does not parse it or count its rows.

    Args:
        rows: The number of rows that the provider states.

    Raises:
        ExchangeRefused: The size differs from the receipt, or the file was cut differently, so that
            a saved copy could not be verified.
    """
    *others, last = result.sizes
    if set(others) - {FILE_CHUNK_BYTES} or not 0 < last <= FILE_CHUNK_BYTES:
        raise ExchangeRefused("malformed-response", "a chunk of the file has the wrong size")
    if round_up_bytes(result.size_bytes) != receipt.size_bytes:
        raise ExchangeRefused("receipt-mismatch", "the size differs from the receipt")
    if round_up_count(rows) != receipt.rows:
        raise ExchangeRefused("receipt-mismatch", "the number of rows differs from the receipt")


def verify_rows(request: ExchangeRequest, receipt: Receipt, result: SpooledResult) -> Chunk | None:
    """Verify the fields of each chunk, and the totals against the receipt.

    Blocking unless the result is small.

    Returns:
        The decoded chunk if the result is small and has only one, otherwise None.

    Raises:
        ExchangeRefused: The content is malformed or does not match.
    """
    chunk = None
    rows = size = 0
    for number in range(result.count):
        content = result.chunk(number)
        try:
            chunk = CHUNK.decode(content)
        except Malformed as error:
            raise ExchangeRefused("malformed-response", str(error)) from None
        if chunk.fields != request.fields:
            raise ExchangeRefused("receipt-mismatch", "the fields differ from those requested")
        problem = find_chunk_error(chunk)
        if problem is not None:
            raise ExchangeRefused("malformed-response", problem)
        rows += len(chunk.rows)
        size += len(content)
    if (round_up_count(rows), round_up_bytes(size)) != (receipt.rows, receipt.size_bytes):
        raise ExchangeRefused("receipt-mismatch", "rows or bytes differ from the receipt")
    return chunk if result.count == 1 and result.is_small else None
