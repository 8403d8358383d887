"""Check that records are a grant's complete timeline, with none missing and none added. Pure.

acts                 requests, decisions and changes: the grant has a list of their ids
receipts             the grant has a list of them too, and counts their exchanges
acknowledgements,    have no list, but the grant counts them. Each record counts at least one. So
voids,               records are complete if they are distinct, in the ledger, by the right author,
denials              and add up to the grant's count
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import Any

from audit.proofs.format import ProofRefused
from contracts.grants import Grant
from contracts.registry import CONTRACTS
from ledger.records import Record
from ledger.tree import rebuilds

_COUNTED = ("acknowledgements", "voids", "denials")


def check_timeline(value: Grant, records: Sequence[tuple[int, Record]]) -> None:
    """Check that records are the whole timeline of the grant. Raises ProofRefused.

    value: the grant in the certified state. records: with leaf indexes, signed and in the tree.
    """
    indexes = [leaf_index for leaf_index, _ in records]
    if any(one >= other for one, other in pairwise(indexes)):
        raise ProofRefused("timeline", "its records do not stand in the order of the ledger")
    acted: list[bytes] = []
    receipted: list[bytes] = []
    totals = dict.fromkeys(_COUNTED, 0)
    exchanges = [0, 0, 0]
    for _, record in records:
        area, _, what = record.header.kind.partition(".")
        if area != "exchange":
            acted.append(record.record_id)
            continue
        number, line = line_about(value, record)
        if what == "receipts":
            receipted.append(record.record_id + number.to_bytes(2, "big"))
            more = (line.count, line.rows, line.size_bytes)
            exchanges = [count + each for count, each in zip(exchanges, more, strict=True)]
        else:
            totals[what] += line.count
    if not rebuilds(value.acts, acted):
        raise ProofRefused("timeline", "its acts are not the whole list that the state commits to")
    if not rebuilds(value.receipts, receipted):
        raise ProofRefused("timeline", "its receipts are not the whole list of the state")
    counted = (value.acknowledged, value.voided, value.denied)
    if exchanges != [value.exchanges, value.rows, value.size_bytes] or (
        tuple(totals.values()) != counted
    ):
        raise ProofRefused("timeline", "its records do not add up to the grant's counts")


def line_about(value: Grant, record: Record) -> tuple[int, Any]:
    """Return a record's line about the grant, and its number from 0.

    Raises ProofRefused or Malformed. Another department may write denials that name the grant; they
    do not count.
    """
    header = record.header
    known = CONTRACTS.get(header.kind)
    if known is None:
        raise ProofRefused("timeline", f"there is no kind of record {header.kind}")
    author = value.request.provider
    if header.kind == "exchange.acknowledgements":
        author = value.consumer
    if header.department == author:
        for number, line in enumerate(known.body.decode(bytes(header.body)).lines):
            if line.grant_id == value.grant_id:
                return number, line
    raise ProofRefused("timeline", f"record {record.record_id.hex()} says nothing of this grant")
