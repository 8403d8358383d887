"""Verification that a list of records is exactly a grant's timeline. Performs no I/O.

* Events (requests, decisions and changes): the grant's state commits to the list of their ids.
* Receipts: the state commits to their list too, and counts their exchanges.
* Acknowledgements, voids and denials: the state only counts them. Each record adds at least one,
  so the records are complete if they are distinct, in the ledger, by the right author, and add up
  to the grant's counter.
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import Any

from audit.proofs.format import InvalidProof
from contracts.grants import Grant
from contracts.registry import CONTRACTS
from ledger.records import Record
from ledger.tree import matches_head

_COUNTED_KINDS = ("acknowledgements", "voids", "denials")


def check_timeline(grant: Grant, records: Sequence[tuple[int, Record]]) -> None:
    """Check that the records are the grant's complete timeline.

    Args:
        grant: The grant in the certified state.
        records: Leaf indexes and records whose signatures and inclusion are already verified.

    Raises:
        InvalidProof: A record is missing, extraneous or out of order.
    """
    indexes = [leaf_index for leaf_index, _ in records]
    if any(previous >= current for previous, current in pairwise(indexes)):
        raise InvalidProof("timeline", "its records are not in ledger order")
    event_ids: list[bytes] = []
    receipt_items: list[bytes] = []
    totals = dict.fromkeys(_COUNTED_KINDS, 0)
    receipt_totals = [0, 0, 0]
    for _, record in records:
        area, _, subkind = record.header.kind.partition(".")
        if area != "exchange":
            event_ids.append(record.record_id)
            continue
        line_index, line = find_grant_line(grant, record)
        if subkind == "receipts":
            receipt_items.append(record.record_id + line_index.to_bytes(2, "big"))
            amounts = (line.count, line.rows, line.size_bytes)
            receipt_totals = [
                count + amount for count, amount in zip(receipt_totals, amounts, strict=True)
            ]
        else:
            totals[subkind] += line.requests if subkind == "denials" else line.count
    if not matches_head(grant.events, event_ids):
        raise InvalidProof("timeline", "its events do not match the list that the state commits to")
    if not matches_head(grant.receipts, receipt_items):
        raise InvalidProof(
            "timeline", "its receipts do not match the list that the state commits to"
        )
    expected_totals = (grant.acknowledged, grant.voided, grant.denied)
    if receipt_totals != [grant.exchanges, grant.rows, grant.size_bytes] or (
        tuple(totals.values()) != expected_totals
    ):
        raise InvalidProof("timeline", "its records do not add up to the grant's counts")


def find_grant_line(grant: Grant, record: Record) -> tuple[int, Any]:
    """Return the zero-based index and the content of a record's line for the grant.

    Lines by the wrong author are ignored, since any department can write denials for any grant.

    Raises:
        InvalidProof: The record has no such line.
        Malformed: Its body cannot be decoded.
    """
    header = record.header
    contract = CONTRACTS.get(header.kind)
    if contract is None:
        raise InvalidProof("timeline", f"unknown record kind {header.kind}")
    author = grant.request.provider
    if header.kind == "exchange.acknowledgements":
        author = grant.consumer
    if header.department == author:
        for line_index, line in enumerate(contract.body.decode(bytes(header.body)).lines):
            if line.grant_id == grant.grant_id:
                return line_index, line
    raise InvalidProof("timeline", f"record {record.record_id.hex()} has no line for this grant")
