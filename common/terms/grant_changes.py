"""Classifies a grant's pending version against the terms in force."""

from collections.abc import Iterable
from typing import Literal

from msgspec.structs import replace

from common.i18n import N_
from contracts.catalogue import Dataset
from contracts.grants import Grant, GrantRequest, is_narrowing
from contracts.row_filters import InvalidRowFilter, normalize_row_filter

Change = Literal["new", "renewal", "narrower", "wider"]

CHANGE_LABELS: dict[Change, str] = {
    "new": N_("New"),
    "renewal": N_("Renewal only"),
    "narrower": N_("Narrower"),
    "wider": N_("Wider"),
}

_DATES = ("valid_from_ms", "valid_until_ms")
_ORDERED_TERMS = ("fields", "limits", "onward", "modes", "row_filter", "applications")
"""The terms that can be narrower. A change to any other, such as the description, is wider."""


def classify_change(grant: Grant, dataset: Dataset) -> Change | None:
    """Return what approving the pending version would change, or None if there is none.

    A `renewal` changes nothing but the dates. A `narrower` version provably allows less, whenever
    it ends. Everything else is `wider`, even if it narrows some terms, and so is an earlier start.
    """
    if grant.pending is None:
        return None
    if grant.status == "requested":
        return "new"
    if grant.latest_request.valid_from_ms < grant.request.valid_from_ms:
        return "wider"
    # Another approver may have approved only a part, and then that part would take effect.
    versions = (grant.latest_request, grant.allowed_terms)
    if all(has_same_terms(terms, grant.request) for terms in versions):
        return "renewal"
    if all(_is_within(terms, grant.request, dataset) for terms in versions):
        return "narrower"
    return "wider"


def has_same_terms(first: GrantRequest, second: GrantRequest) -> bool:
    """Return True if two versions differ at most in their validity periods."""
    return _copy_terms(_DATES, source=second, target=first) == second


def _copy_terms(
    names: Iterable[str], *, source: GrantRequest, target: GrantRequest
) -> GrantRequest:
    return replace(target, **{name: getattr(source, name) for name in names})


def _is_within(terms: GrantRequest, current: GrantRequest, dataset: Dataset) -> bool:
    terms = _copy_terms(_DATES, source=current, target=terms)
    try:
        both_filters = normalize_row_filter(current.row_filter + terms.row_filter, dataset)
    except InvalidRowFilter:  # for example, no row can match both
        return False
    return (
        _copy_terms(_ORDERED_TERMS, source=current, target=terms) == current
        and is_narrowing(replace(current, row_filter=()), terms)
        and both_filters == terms.row_filter
        # A condition on a further field tells the consumer something about that field.
        and set(terms.revealed_fields) <= set(current.revealed_fields)
    )
