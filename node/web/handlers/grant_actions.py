"""Finds what a department can do with a grant or request of a dataset, by dry-running records."""

from typing import NamedTuple

from msgspec.structs import replace

from contracts.access_modes import default_modes
from contracts.admission import find_admission_refusal
from contracts.catalogue import Dataset, get_dataset
from contracts.consortium import find_inactive_department_refusal
from contracts.dataset_lifecycle import is_offered
from contracts.emergencies import EmergencyConfirm, EmergencyReview, EmergencyStart
from contracts.grants import (
    Grant,
    GrantAccept,
    GrantAmend,
    GrantApprove,
    GrantDecision,
    GrantDefer,
    GrantReply,
    GrantRequest,
    find_closure_refusal,
    get_next_action,
    needs_consent,
)
from contracts.limits import Limits
from contracts.refusals import Refusal
from contracts.state import View
from contracts.state_machine import BlockExecution
from contracts.vocabularies import get_current_terms
from ledger.codec import Format
from ledger.types import Height
from node.web.handlers.context import DepartmentContext


def build_action_records(
    grant_id: bytes, *, version: int, comment: str, deferred_until_ms: int
) -> dict[str, tuple[str, Format]]:
    """Return the record kind and body of each action that needs no terms, by the action's name."""
    reply = GrantReply(grant_id, comment, version)
    decision = GrantDecision(grant_id, comment)
    return {
        "approve": ("grant.approve", GrantApprove(grant_id, version)),
        "ask": ("grant.ask", reply),
        "refuse": ("grant.refuse", reply),
        "accept": ("grant.accept", GrantAccept(grant_id, version)),
        "answer": ("grant.answer", reply),
        "retract": ("grant.retract", reply),
        "confirm": ("emergency.confirm", EmergencyConfirm(grant_id)),
        "justified": ("emergency.review", EmergencyReview(grant_id, "justified", comment)),
        "unjustified": ("emergency.review", EmergencyReview(grant_id, "unjustified", comment)),
        "suspend": ("grant.suspend", decision),
        "resume": ("grant.resume", decision),
        "revoke": ("grant.revoke", decision),
        "withdraw": ("grant.withdraw", decision),
        "defer": ("grant.defer", GrantDefer(grant_id, deferred_until_ms, comment)),
        "hold": ("retention.hold", decision),
        "release": ("retention.release", decision),
    }


def find_action_refusals(
    department: DepartmentContext, view: View, grant: Grant, *, now_ms: int
) -> dict[str, Refusal | None]:
    """Return, for each action, why it is not on offer, or None if it is.

    An action that takes a date or terms is tried with those that ask for the least.
    """
    soon_ms = now_ms + 1
    version = grant.version if grant.pending is None else grant.pending.version
    records = build_action_records(
        grant.grant_id, version=version, comment="dry run", deferred_until_ms=soon_ms
    )
    terms = replace(grant.request, valid_from_ms=now_ms, valid_until_ms=soon_ms)
    dataset = get_dataset(view, terms.provider, terms.dataset)
    if dataset is not None and needs_consent(view, terms, dataset):
        # The grant may predate the need for consent, which an amendment can then meet.
        fields = tuple(name for name in terms.fields if name not in dict(dataset.about))
        terms = replace(terms, fields=fields, modes=("lookup",), onward=False)
    records["amend"] = ("grant.amend", GrantAmend(grant.grant_id, terms))
    refusals = {
        action: find_dry_run_refusal(department, view, kind, body, now_ms=now_ms)
        for action, (kind, body) in records.items()
    }
    if (closure := find_closure_refusal(view, grant)) is not None:
        refusals["suspend"] = closure
        # Ending the grant still frees the fields of an offered dataset for removal, and lets an
        # emergency be ruled justified before its period is over.
        awaited = get_next_action(view, grant, time_ms=now_ms)
        blocks_verdict = awaited is not None and now_ms < grant.end_ms
        if dataset is not None and not is_offered(view, dataset) and not blocks_verdict:
            refusals |= dict.fromkeys(("refuse", "retract", "revoke", "withdraw"), closure)
    return refusals


class RequestRefusals(NamedTuple):
    """Why a department cannot ask for a dataset on any terms, or None if it can."""

    request: Refusal | None
    emergency: Refusal | None


def find_request_refusals(
    department: DepartmentContext, view: View, dataset: Dataset, *, now_ms: int
) -> RequestRefusals:
    """Try an ordinary request and an emergency with the terms that ask for the least."""
    terms = build_least_terms(view, dataset, now_ms=now_ms)
    start = EmergencyStart(terms, "dry run")
    return RequestRefusals(
        find_dry_run_refusal(department, view, "grant.request", terms, now_ms=now_ms),
        find_dry_run_refusal(department, view, "emergency.start", start, now_ms=now_ms),
    )


def build_least_terms(view: View, dataset: Dataset, *, now_ms: int) -> GrantRequest:
    """Return valid terms for one exchange of one field, in the modes that an emergency allows."""
    vocabulary = get_current_terms(view)
    bases = sorted(vocabulary.legal_bases, key=lambda name: name in vocabulary.consent_bases)
    subject_field = None if dataset.service else dataset.subject_field
    return GrantRequest(
        provider=dataset.publisher,
        dataset=dataset.offer.name,
        fields=(subject_field or dataset.fields[0][0],),
        purpose=vocabulary.purposes[0],
        description="",
        legal_basis=bases[0],
        legal_reference="",
        valid_from_ms=now_ms,
        valid_until_ms=now_ms + 1,
        limits=Limits(exchanges_max=1),
        onward=False,
        modes=("lookup",) if subject_field else default_modes(dataset, limits_subjects=False),
    )


def find_dry_run_refusal(
    department: DepartmentContext, view: View, kind: str, body: Format, *, now_ms: int
) -> Refusal | None:
    """Return why the node or the next block would refuse the department's record. Signs nothing."""
    node = department.node
    is_hosted = department.name != node.department
    if (
        is_hosted
        and (refusal := find_inactive_department_refusal(view, node.department)) is not None
    ):
        return refusal
    tip = node.tip()
    execution = BlockExecution(
        ledger_id=node.genesis.ledger_id,
        height=Height(tip.height + 1),
        time_ms=now_ms,
        view=view,
        voters=tip.voters,
        nonce_used=lambda _key, _nonce: False,
    )
    name = department.name
    return (
        execution.find_author_refusal(kind, body, name)
        or execution.dry_run(kind, body, department=name, actor="", items=0)
        or find_admission_refusal(view, kind, body, time_ms=now_ms)
    )
