"""Verifies the proof of a data subject's request: its deadline, and whether it was met."""

from audit.proofs.certified_view import CertifiedView, Description
from audit.proofs.format import InvalidProof, SubjectRequestStatement
from contracts.state import subject_request_key
from contracts.subject_requests import parse_subject_request
from ledger.timestamps import format_time


def verify_subject_request(
    statement: SubjectRequestStatement, certified: CertifiedView
) -> Description:
    """Verify and describe a request as of the certified block. Raises LedgerError if invalid."""
    key = subject_request_key(bytes.fromhex(statement.request_id))
    value = certified.verify_state(key, statement.state)
    if value is None:
        raise InvalidProof("request", "the proof shows that no request has this id")
    request = parse_subject_request(value)
    body, decision = request.body, request.decision
    time_ms = request.ended_ms or certified.header.time_ms
    is_late = time_ms > request.deadline_ms
    outcome = "still undecided" if decision is None else decision.outcome
    return (
        f"Request {statement.request_id} for {body.kind} was addressed to {body.addressee} on "
        f"{format_time(request.event.time_ms)}, and due by {format_time(request.deadline_ms)}.",
        f"It was {outcome} on {format_time(time_ms)}, {'after' if is_late else 'within'} the "
        "deadline.",
        "This file does not say whose request it is.",
    ), {
        "request_id": statement.request_id,
        "request_kind": body.kind,
        "addressee": body.addressee,
        "opened_ms": request.event.time_ms,
        "deadline_ms": request.deadline_ms,
        "outcome": None if decision is None else decision.outcome,
        "decided_ms": request.ended_ms,
        "is_late": is_late,
    }
