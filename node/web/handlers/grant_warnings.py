"""Finds the warnings (`common.terms.grant_warnings`) for the responses of the HTTP API."""

from common.i18n import Language
from common.terms.grant_warnings import list_warnings
from contracts.catalogue import get_dataset
from contracts.emergencies import EmergencyConfirm, EmergencyStart
from contracts.grants import GrantAmend, GrantApprove, GrantRequest, get_grant, intersect_approval
from contracts.registry import decode_body
from contracts.state import View
from ledger.records import Record


def list_terms_warnings(view: View, terms: GrantRequest) -> list[str]:
    """Return the warnings about a version of a grant, in English."""
    dataset = get_dataset(view, terms.provider, terms.dataset)
    nested_fields = () if dataset is None else dataset.nested_fields
    return [row.text for row in list_warnings(Language("en"), terms, nested_fields)]


def list_record_warnings(view: View, record: Record) -> list[str]:
    """Return the warnings about the terms that a valid record requests or approves, if any.

    Args:
        view: The state before or after the record.
    """
    terms = _find_terms(view, record)
    return [] if terms is None else list_terms_warnings(view, terms)


def _find_terms(view: View, record: Record) -> GrantRequest | None:
    if not record.header.kind.startswith(("grant.", "emergency.")):
        return None
    body = decode_body(record.header)
    if isinstance(body, GrantRequest):
        return body
    if isinstance(body, GrantAmend | EmergencyStart):
        return body.request
    if not isinstance(body, GrantApprove | EmergencyConfirm):
        return None
    grant = get_grant(view, body.grant_id)
    if grant is None:
        return None
    if isinstance(body, GrantApprove) and body.part is not None:
        narrowed = intersect_approval(grant.allowed_terms, body.part)
        return None if isinstance(narrowed, str) else narrowed
    return grant.allowed_terms
