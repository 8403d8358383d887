"""Verifies and describes the proof of a grant. Performs no I/O.

The proof has only the grant's state. A withdrawn dataset or a retired department stops exchanges
without changing that state, so no sentence says that the consumer may read anything.
`tests/support/grant_situations.py` has what this module and the browser must say in each situation.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Literal

import msgspec

from audit.proofs.certified_view import CertifiedView, Description
from audit.proofs.format import GrantStatement
from contracts.grants import Grant, GrantRequest, Status
from contracts.row_filters import format_row_filter
from contracts.text_formatting import format_count
from contracts.vocabularies import explain_term
from ledger.timestamps import format_end, format_time

Validity = Literal[Status, "not-started", "expired"]
"""A grant's status, which is `approved` only within the validity period."""

_APPROVED_WORDS: dict[Validity, str] = {
    "not-started": "approved, but is not yet valid",
    "approved": "approved, and within its validity period",
    "expired": "approved, but has expired",
}


@dataclass(frozen=True, slots=True)
class GrantFacts:
    """What a grant's proof establishes, as of `time_ms`, the Unix time of its certified block."""

    grant: Grant
    time_ms: int

    @property
    def validity(self) -> Validity:
        """The grant's status at `time_ms`."""
        terms = self.grant.request
        if self.grant.status != "approved":
            return self.grant.status
        if self.time_ms < terms.valid_from_ms:
            return "not-started"
        return "approved" if self.time_ms < terms.valid_until_ms else "expired"

    def to_json(self) -> dict[str, Any]:
        """Return the grant's state and validity as JSON values."""
        grant = self.grant
        return _name_fields(grant) | {
            "grant_id": grant.grant_id.hex(),
            "events": grant.events.count,
            "receipts": grant.receipts.count,
            "request": _name_fields(grant.request),
            "validity": self.validity,
        }


def _name_fields(value: Grant | GrantRequest) -> dict[str, Any]:
    """Convert a struct, whose own encoding is an array, to an object."""
    values = msgspec.to_builtins(value, builtin_types=(bytes,))
    return dict(zip(value.__struct_fields__, values, strict=True))


def verify_grant(statement: GrantStatement, certified: CertifiedView) -> Description:
    """Verify and describe a grant. Raises LedgerError if the proof is invalid."""
    grant = certified.verify_grant(bytes.fromhex(statement.grant_id), statement.state)
    facts = GrantFacts(grant, certified.header.time_ms)
    sentences = (*_describe_status(facts), *_describe_request(grant), *describe_usage(grant))
    return sentences, facts.to_json()


def _describe_status(facts: GrantFacts) -> Iterator[str]:
    grant, event = facts.grant, facts.grant.decided
    status = _APPROVED_WORDS.get(facts.validity, grant.status)
    yield f"Grant {grant.grant_id.hex()} is {status}, as of {format_time(facts.time_ms)}."
    reason = f" for the reason: {grant.reason}" if grant.reason else ""
    yield (
        f"Its status was set at height {event.height} by {event.department} "
        f"({event.actor}){reason}."
    )
    for suspension in grant.also_suspended:
        yield (
            f"{suspension.event.department} ({suspension.event.actor}) suspended it too, "
            f"for the reason: {suspension.reason}."
        )
    if facts.validity in ("approved", "not-started"):
        yield (
            "This file does not show whether the grant is usable: its dataset may have been "
            "withdrawn, or a department retired."
        )


def _describe_request(grant: Grant) -> Iterator[str]:
    terms, consumer = grant.request, grant.consumer
    amendment = f", in an amendment (version {grant.version})" if grant.version > 1 else ""
    yield f"{consumer} asked to read {_format_terms(grant.original_request or terms)}{amendment}."
    if grant.original_request is not None:
        yield f"The request was approved only in part: {_format_terms(terms)}."
    if grant.pending is not None and grant.pending.request is not None:
        yield f"The request for version {grant.pending.version}, with other terms, is not decided."
    yield (
        f"{consumer} states its reasons. "
        f"Purpose: {explain_term(terms.purpose, terms.description)}. "
        f"Legal basis: {explain_term(terms.legal_basis, terms.legal_reference)}."
    )
    coverage = f" Coverage by residents' access logs: {grant.coverage}." if grant.coverage else ""
    yield f"Applications: {', '.join(terms.applications) or 'none (stewards only)'}.{coverage}"


def _format_terms(terms: GrantRequest) -> str:
    return (
        f"{', '.join(terms.fields)} of {terms.dataset_name} "
        f"from {format_time(terms.valid_from_ms)} until {format_end(terms.valid_until_ms)} "
        f"(access modes: {', '.join(terms.modes)}; "
        f"row filter: {format_row_filter(terms.row_filter) or 'none'})"
    )


def describe_usage(grant: Grant) -> tuple[str, str]:
    """Describe each party's counts. No contract matches acknowledgements with their receipts."""
    request = grant.request
    return (
        f"{request.provider} states that {grant.consumer} had "
        f"{format_count(grant.exchanges, 'exchange')} with {request.dataset_name} under this "
        f"grant: at most {grant.rows} rows, at most {grant.size_bytes} bytes; "
        f"{grant.voided} voided, and {format_count(grant.denied, 'request')} denied.",
        f"{grant.consumer} signed {format_count(grant.acknowledged, 'acknowledgement')}.",
    )
