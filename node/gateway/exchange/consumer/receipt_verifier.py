"""The consumer's verification of a release against its certified receipt.

The receipt is read from the consumer's own copy of the ledger, so the provider is not trusted.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from contracts.catalogue import ReceiptMode
from contracts.exchanges import (
    ExchangeRequest,
    Receipt,
    ReceiptLine,
    group_tags,
    parse_item,
    request_commitment,
    response_commitment,
    subject_leaf,
    subjects_root,
)
from contracts.grants import Grant, get_subject_tag_key
from contracts.limits import round_up_bytes, round_up_count
from contracts.registry import decode_body
from contracts.services import ResponseHead, encode_write, parse_call
from contracts.writes import WriteOutcome, call_commitment, derive_write_id
from ledger.errors import Malformed, ProofMismatch
from ledger.proofs import check_inclusion
from ledger.records import parse_leaf
from ledger.store_keys import RecordLocation, read_leaf
from ledger.tree import hashes_of, leaf_hash
from ledger.types import LeafIndex, TreeSize
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.messages import (
    CHUNK,
    FILE_CHUNK_BYTES,
    RESPONSE_HEAD,
    Chunk,
    NamedLeaf,
    ReleaseHeader,
)
from node.gateway.exchange.receipt_lookup import ReceiptLineCache, wait_until_certified
from node.gateway.exchange.spool import SpooledResult, find_chunk_error
from node.gateway.exchange.subject_tags import TagVerifier
from node.gateway.protocols.headers import build_response_head
from node.gateway.protocols.messages import InvalidResponse
from node.replication.runtime.node import Node
from node.system import tracing


class Expected(NamedTuple):
    """What a request determines about its receipt.

    Attributes:
        named: The accessed fields about each person whom the request names, by identifier.
        may_find_others: Whether the receipt may have further persons.
    """

    media_type: str
    mode: ReceiptMode
    named: Mapping[str, frozenset[str]]
    may_find_others: bool


class ReceiptVerifier:
    """Verifies that a release header matches the request and a certified receipt."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._lines = ReceiptLineCache(node)
        self.tags = TagVerifier()

    @tracing.traced("verify receipt")
    async def verify(
        self,
        request: ExchangeRequest,
        grant: Grant,
        header: ReleaseHeader,
        *,
        expected: Expected,
        hashes: Sequence[bytes],
        timeout_s: float,
    ) -> tuple[Receipt, RecordLocation]:
        """Verify a release header against the certified receipt and the grant.

        An honest provider would have refused, and recorded, any request that exceeds the grant.
        For a write, the caller must also verify the content with `verify_outcome`.

        Args:
            hashes: Those of the chunks that the receipt must commit to.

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
        first_ledger_id = self._node.first_ledger_id
        expected_commitment = request_commitment(first_ledger_id, request)
        commitments = (receipt.request, receipt.case, receipt.actor)
        if (
            commitments != (expected_commitment, request.case, request.actor)
            or receipt.application != request.application
        ):
            raise ExchangeRefused("receipt-mismatch", "the receipt belongs to another request")
        if receipt.response != self._commit_to_response(header, hashes):
            raise ExchangeRefused("receipt-mismatch", "the content does not match the receipt")
        if header.media_type != expected.media_type:
            raise ExchangeRefused("receipt-mismatch", "the content has another media type")
        if line.mode != expected.mode:
            raise ExchangeRefused("receipt-mismatch", "the receipt states another access mode")
        if expected.named and not await self._has_subjects(expected, header, receipt, line):
            detail = "the receipt's data subjects differ from those in the request"
            raise ExchangeRefused("receipt-mismatch", detail)
        return receipt, location

    @tracing.traced("verify receipt")
    async def verify_outcome(
        self,
        request: ExchangeRequest,
        grant: Grant,
        header: ReleaseHeader,
        head: ResponseHead,
        timeout_s: float,
    ) -> None:
        """Verify a write's response against its certified outcome, or raise ExchangeRefused."""
        location = None
        if header.outcome_record is not None:
            location = await wait_until_certified(
                self._node, header.outcome_record, timeout_s=timeout_s
            )
        if location is None:
            raise ExchangeRefused("receipt-missing", "the outcome is not certified at this node")
        record = parse_leaf(read_leaf(self._node.store.get, location.leaf_index)).header
        outcome = decode_body(record)
        blinding = request.request_blinding
        write = encode_write(parse_call(request.query))
        call = call_commitment(self._node.first_ledger_id, grant, blinding=blinding, call=write)
        if not (
            isinstance(outcome, WriteOutcome)
            and outcome.request.write_id == derive_write_id(blinding)
            and outcome.request.grant_id == request.grant_id
            and (outcome.request.exchange_id, outcome.request.call) == (request.exchange_id, call)
            and (outcome.request.operation,) == request.fields
            and outcome.request.application == request.application
            and outcome.status == head.status
            and outcome.response == self._commit_to_response(header, header.hashes)
        ):
            raise ExchangeRefused("receipt-mismatch", "the response does not match the outcome")

    def _commit_to_response(self, header: ReleaseHeader, hashes: Sequence[bytes]) -> bytes:
        return response_commitment(
            self._node.first_ledger_id,
            blinding=header.response_blinding,
            media_type=header.media_type,
            hashes=hashes,
        )

    async def _has_subjects(
        self, expected: Expected, header: ReleaseHeader, receipt: Receipt, line: ReceiptLine
    ) -> bool:
        """Return True if the receipt has each named person's tag, with the fields about her.

        Unless the response can be about others, the receipt must have no further tag.
        """
        view = self._node.executed_view()
        key = get_subject_tag_key(view, line.grant_id, line.subjects_epoch)
        proofs = header.subjects
        if key is None or proofs is None:
            return False
        names = sorted(expected.named)
        tags = await self.tags.get_proven_tags(key, line.grant_id, names, proofs.proofs)
        if tags is None:
            return False
        named = {tag: expected.named[name] for tag, name in zip(tags, names, strict=True)}
        first_ledger_id = self._node.first_ledger_id
        if proofs.blinding is None:
            return expected.may_find_others and _has_leaves(
                first_ledger_id, receipt, named, proofs.leaves
            )
        count = round_up_count(len(named))
        root = subjects_root(first_ledger_id, proofs.blinding, group_tags(named), count=count)
        return (receipt.subjects, receipt.subjects_root) == (count, root)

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
            # An acknowledgement names the record and the exchange, so it would fit both receipts.
            if self._lines.count_occurrences(index, request.exchange_id) > 1:
                detail = "the record has more than one receipt for this exchange"
                raise ExchangeRefused("receipt-mismatch", detail)
            if terms == expected_terms:
                return item, line
        raise ExchangeRefused("receipt-mismatch", "the specified record contains no such receipt")


def _has_leaves(
    first_ledger_id: bytes,
    receipt: Receipt,
    fields_by_tag: Mapping[bytes, frozenset[str]],
    leaves: Sequence[NamedLeaf],
) -> bool:
    """Return True if the leaves prove, in order, that the receipt has these tags and fields."""
    if len(leaves) != len(fields_by_tag) or receipt.subjects != round_up_count(receipt.subjects):
        return False
    for (tag, fields), leaf in zip(fields_by_tag.items(), leaves, strict=True):
        data = subject_leaf(first_ledger_id, blinding=leaf.blinding, tag=tag, fields=sorted(fields))
        try:
            check_inclusion(
                leaf_hash=leaf_hash(data),
                leaf_index=LeafIndex(leaf.position),
                tree_size=TreeSize(receipt.subjects),
                proof=hashes_of(leaf.path),
                root=receipt.subjects_root,
            )
        except Malformed, ProofMismatch:
            return False
    return True


def read_head(method: str, result: SpooledResult) -> ResponseHead:
    """Return the head of a service's response to a request with this HTTP method.

    Raises:
        ExchangeRefused: It is malformed, or has a reserved header, such as a cookie.
    """
    try:
        head = RESPONSE_HEAD.decode(result.chunk(0))
        if build_response_head(method, head.status, head.headers).headers == head.headers:
            return head
    except (Malformed, InvalidResponse) as error:
        raise ExchangeRefused("malformed-response", str(error)) from None
    raise ExchangeRefused("malformed-response", "the response has a reserved header")


def verify_file(receipt: Receipt, result: SpooledResult, *, rows: int, start: int = 0) -> None:
    """Verify the size of a file and of its chunks. The node does not parse it or count its rows.

    Args:
        rows: The number of rows that the provider states.
        start: The number of the file's first chunk.

    Raises:
        ExchangeRefused: The size differs from the receipt, or the file was cut differently, so that
            a saved copy could not be verified.
    """
    verify_chunk_sizes(result.sizes[start:])
    verify_amounts(receipt, rows=rows, size_bytes=result.size_bytes)


def verify_amounts(receipt: Receipt, *, rows: int, size_bytes: int) -> None:
    """Raise `ExchangeRefused` unless a receipt states these amounts, rounded up."""
    if round_up_bytes(size_bytes) != receipt.size_bytes:
        raise ExchangeRefused("receipt-mismatch", "the size differs from the receipt")
    if round_up_count(rows) != receipt.rows:
        raise ExchangeRefused("receipt-mismatch", "the number of rows differs from the receipt")


def verify_chunk_sizes(sizes: Sequence[int]) -> None:
    """Raise `ExchangeRefused` unless a file was cut into chunks of `FILE_CHUNK_BYTES`."""
    if set(sizes[:-1]) - {FILE_CHUNK_BYTES} or (sizes and not 0 < sizes[-1] <= FILE_CHUNK_BYTES):
        raise ExchangeRefused("malformed-response", "a chunk of the file has the wrong size")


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
