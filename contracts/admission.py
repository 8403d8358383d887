"""Refuses records that the contracts accept, but that cannot have their effect.

A node applies these rules before it submits a record, and pages apply them to decide what to offer.
They are not part of executing a block, because ledgers that hold such records must still replay.

1. Nothing advances a grant that has lost its dataset or a party, or a request that has lapsed.
2. Nothing gives access while a party is suspended, or while the grant from which the dataset is
   derived is invalid.
3. A record that ends or suspends access, reviews it or concerns its receipts is never refused here.
"""

from typing import Any

from contracts.catalogue import get_dataset
from contracts.emergencies import EmergencyStart
from contracts.grants import (
    find_closure_refusal,
    find_lapse_refusal,
    find_origin_refusal,
    find_parties_refusal,
    get_grant,
)
from contracts.refusals import Refusal
from contracts.state import View

_DECIDING_KINDS = ("grant.approve", "grant.permit", "emergency.confirm")
_DISCUSSING_KINDS = ("grant.accept", "grant.ask", "grant.answer")

ADMISSION_KINDS = (
    *_DECIDING_KINDS,
    *_DISCUSSING_KINDS,
    "grant.resume",
    "grant.amend",
    "emergency.start",
)
"""The record kinds that `find_admission_refusal` can refuse."""


def find_admission_refusal(view: View, kind: str, body: Any, *, time_ms: int) -> Refusal | None:
    """Return why a record would have no effect at `time_ms`, or None."""
    if isinstance(body, EmergencyStart):
        dataset = get_dataset(view, body.request.provider, body.request.dataset)
        return None if dataset is None else find_origin_refusal(view, dataset, time_ms=time_ms)
    grant = get_grant(view, body.grant_id) if kind in ADMISSION_KINDS else None
    if grant is None:
        return None
    refusal = find_closure_refusal(view, grant)
    if kind in (*_DECIDING_KINDS, *_DISCUSSING_KINDS):
        refusal = refusal or find_lapse_refusal(grant, time_ms=time_ms)
    if refusal is None and kind in (*_DECIDING_KINDS, "grant.resume"):
        dataset = get_dataset(view, grant.request.provider, grant.request.dataset)
        assert dataset is not None, "datasets are never deleted"
        return find_parties_refusal(view, grant, dataset) or find_origin_refusal(
            view, dataset, time_ms=time_ms
        )
    return refusal
