"""The consumer's verification of a release against its certified receipt (promise P1).

The receipt is read from the consumer's own copy of the ledger, so the provider is not trusted.
"""

import json

from contracts.catalogue import dataset, named_subjects
from contracts.exchanges import (
    ExchangeRequest,
    Receipt,
    ReceiptLine,
    opens,
    parse_item,
    request_commitment,
    subjects_root,
)
from contracts.grants import Grant, tags_key
from contracts.limits import stepped, stepped_bytes
from ledger.errors import Malformed
from ledger.tree import root_of
from node.exchange.errors import ExchangeRefused
from node.exchange.receipt_lookup import ReceiptLineCache, certified_place
from node.exchange.response_builder import query_of
from node.exchange.spool import (
    ANSWER,
    Chunk,
    ReleaseHead,
    SpooledResult,
    rows_fault,
)
from node.exchange.subject_tags import CheckedTags
from node.runtime.node import Node


class ReceiptVerifier:
    """Verifies that a release header matches the request and a certified receipt."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._lines = ReceiptLineCache(node, kind="exchange.receipts")
        self._tags = CheckedTags()

    async def verify(
        self,
        asked: ExchangeRequest,
        known: Grant,
        head: ReleaseHead,
        timeout_s: float,
    ) -> tuple[Receipt, int, int]:
        """Check the announced chunks against the certified receipt (promise P1) and the grant.

        An honest provider has refused, and recorded, every request beyond the grant. Returns the
        receipt, its height and leaf index.
        """
        extra = sorted(set(asked.fields) - set(known.request.fields))
        if extra:
            raise ExchangeRefused("not-granted-field", ", ".join(extra))
        place = await certified_place(self._node, head.receipt_record, timeout_s=timeout_s)
        if place is None:
            raise ExchangeRefused("receipt-missing", "the receipt is not certified at this node")
        receipt, epoch = self._find_receipt(asked, known, head, place.leaf_index)
        ledger_id = self._node.ledger_id
        request = request_commitment(ledger_id, asked)
        named = (receipt.request, receipt.case, receipt.actor)
        if named != (request, asked.case, asked.actor):
            raise ExchangeRefused("receipt-mismatch", "the receipt is of another request")
        if not opens(
            receipt.response,
            ledger_id,
            role="response",
            blinding=head.response_blinding,
            content=root_of(head.hashes),
        ):
            raise ExchangeRefused("receipt-mismatch", "the content is not what was receipted")
        if not await self._has_expected_subjects(asked, known, head, receipt, epoch):
            why = "the receipt is not about the people whom the query names"
            raise ExchangeRefused("receipt-mismatch", why)
        return receipt, place.height, place.leaf_index

    async def _has_expected_subjects(
        self,
        asked: ExchangeRequest,
        known: Grant,
        head: ReleaseHead,
        receipt: Receipt,
        epoch: int,
    ) -> bool:
        """Return True if the receipt's tags are those of exactly the people whom the query names.

        It is also True if the query names nobody. epoch: of the tags' key.
        """
        view = self._node.executed_view()
        offered = dataset(view, known.request.provider, known.request.dataset)
        if offered is None or offered.subject_field is None:
            return True
        people = named_subjects(query_of(asked, known, offered), offered.subject_field)
        if people is None:
            return True
        key, shown = tags_key(view, asked.grant_id, epoch), head.subjects
        count = stepped(len(people))
        if key is None or shown is None or receipt.subjects != count:
            return False
        tags = await self._tags.of(key, asked.grant_id, sorted(people), shown.proofs)
        if tags is None:
            return False
        root = subjects_root(self._node.ledger_id, shown.blinding, tags, count=count)
        return root == receipt.subjects_root

    def _find_receipt(
        self, asked: ExchangeRequest, known: Grant, head: ReleaseHead, index: int
    ) -> tuple[Receipt, int]:
        """Find the receipt item in its record's attachment, under this grant's line.

        Returns it with the epoch of its subject tags.
        """
        line = self._lines.line(
            index, head.item, department=known.request.provider, grant_id=asked.grant_id
        )
        if line is not None:
            assert isinstance(line, ReceiptLine), "a receipt's line"
            right = (line.version, line.purpose)
            wanted = (asked.grant_version, asked.purpose)
            try:
                item = parse_item(head.item)
            except Malformed as error:
                raise ExchangeRefused("malformed-answer", str(error)) from None
            if not isinstance(item, Receipt) or item.exchange_id != asked.exchange_id:
                raise ExchangeRefused("receipt-mismatch", "the receipt is of another exchange")
            if right == wanted:
                return item, line.subjects_epoch
        raise ExchangeRefused("receipt-mismatch", "the record named holds no such receipt")


def verify_content(
    asked: ExchangeRequest, receipt: Receipt, result: SpooledResult, next_offset: int | None
) -> Chunk | None:
    """Check the fields of each chunk, all rows and bytes against the receipt, and that the next
    window begins behind these rows. Else an app could read the same window for ever.

    Returns the answer of a small result with one chunk. Blocks unless the result is small. Raises
    ExchangeRefused.
    """
    answer = None
    rows = size = 0
    for number in range(result.count):
        content = result.chunk(number)
        try:
            answer = ANSWER.decode(content)
        except Malformed as error:
            raise ExchangeRefused("malformed-answer", str(error)) from None
        if answer.fields != asked.fields:
            raise ExchangeRefused("receipt-mismatch", "the fields are not those asked for")
        fault = rows_fault(answer)
        if fault is not None:
            raise ExchangeRefused("malformed-answer", fault)
        rows += len(answer.rows)
        size += len(content)
    if (stepped(rows), stepped_bytes(size)) != (receipt.rows, receipt.size_bytes):
        raise ExchangeRefused("receipt-mismatch", "rows or bytes differ from the receipt")
    if next_offset is not None:
        offset = json.loads(asked.query).get("offset") or 0
        if not rows or next_offset != offset + rows:
            raise ExchangeRefused("malformed-answer", "the next window does not follow this one")
    return answer if result.count == 1 and result.is_small else None
