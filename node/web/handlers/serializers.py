"""Converts datasets and grants from their ledger types to response schemas."""

from typing import Any

import msgspec

from common.terms.grant_changes import classify_change
from contracts.catalogue import Dataset, get_dataset
from contracts.dataset_lifecycle import is_offered
from contracts.grants import (
    Emergency,
    Grant,
    GrantEvent,
    PendingVersion,
    derive_coverage,
    find_grant_refusal,
    find_limit_refusal,
    get_approvers,
    get_next_action,
    has_ended,
    list_local_fields,
)
from contracts.limits import EXCHANGE_USAGE_MIN
from contracts.retention import get_holds, list_unconfirmed_custodians
from contracts.row_filters import digest_row_filter
from contracts.services import Service
from ledger.codec import required_rules_version
from node.replication.storage.ledger_view import LedgerView
from node.web.handlers.grant_dates import find_last_use_ms
from node.web.handlers.grant_descriptions import get_grant_dataset, is_in_my_data
from node.web.handlers.grant_warnings import list_terms_warnings
from node.web.handlers.schemas.sharing import (
    CustodianView,
    DatasetView,
    EmergencyView,
    GrantEventView,
    GrantView,
    LegalHoldView,
    NextActionView,
    PendingView,
    RetentionView,
    ServiceInterface,
)


def dataset_view(view: LedgerView, dataset: Dataset) -> DatasetView:
    """Convert a dataset to its response schema."""
    return DatasetView(
        publisher=dataset.publisher,
        name=dataset.offer.name,
        title=dataset.title,
        translations=dict(dataset.translations),
        fields=[{"name": name, "type": kind} for name, kind in dataset.fields],
        removed_fields=[
            {"name": field.name, "title": field.title}
            for field in view.read_removed_fields(dataset)
        ],
        subject_field=dataset.subject_field,
        about=dict(dataset.about),
        subject_kinds=dict(dataset.subject_kinds),
        change_field=dataset.change_field,
        service=service_view(dataset.service),
        classification=dataset.offer.classification,
        sharing=dataset.offer.sharing,
        authoritative=dataset.offer.authoritative,
        retention_ms=dataset.offer.retention_ms,
        version=dataset.version,
        status="offered" if is_offered(view, dataset) else "withdrawn",
        document=dataset.document.hex(),
        changed_height=dataset.changed_height,
        co_approvers=list(dataset.offer.co_approvers),
        derived_from=[grant_id.hex() for grant_id in dataset.offer.derived_from],
        delivery=dataset.offer.delivery,
    )


def service_view(service: Service | None) -> ServiceInterface | None:
    """Convert a service's interface to its schema. Returns None for a table."""
    return None if service is None else ServiceInterface.model_validate(to_jsonable(service))


def grant_view(view: LedgerView, grant: Grant, *, time_ms: int) -> GrantView:
    """Convert a grant to its response schema, evaluating its validity at `time_ms`."""
    request = grant.request
    refusal = find_grant_refusal(view, grant, time_ms=time_ms)
    if refusal is None:
        refusal = find_limit_refusal(grant, EXCHANGE_USAGE_MIN, time_ms=time_ms)
    pending = None
    if grant.pending is not None:
        pending = _pending_view(view, grant, grant.pending, time_ms=time_ms)
    dataset = get_grant_dataset(view, grant)
    return GrantView(
        grant_id=grant.grant_id.hex(),
        consumer=grant.consumer,
        provider=request.provider,
        dataset=request.dataset,
        version=grant.version,
        fields=list(request.fields),
        purpose=request.purpose,
        description=request.description,
        legal_basis=request.legal_basis,
        legal_reference=request.legal_reference,
        valid_from_ms=request.valid_from_ms,
        valid_until_ms=request.valid_until_ms,
        end_ms=grant.end_ms,
        limits=to_jsonable(request.limits),
        onward=request.onward,
        modes=list(request.modes),
        row_filter=to_jsonable(request.row_filter),
        row_filter_digest=digest_row_filter(request.row_filter),
        applications=list(request.applications),
        reported=dataset.offer.delivery == "external",
        disclosure=request.disclosure,
        deferred_until_ms=grant.deferred_until_ms,
        disclosed_from_ms=grant.disclosed_from_ms,
        in_my_data=is_in_my_data(view, grant, time_ms=time_ms),
        coverage=grant.coverage,
        rules_version=required_rules_version((grant.request, grant.latest_request)),
        subject_field=dataset.subject_field,
        local_fields=list_local_fields(dataset),
        nested_fields=list(dataset.nested_fields),
        warnings=list_terms_warnings(view, request, requested=grant.original_request),
        original_request=to_jsonable(grant.original_request),
        co_approvers=[name for name in get_approvers(view, grant) if name != request.provider],
        status=grant.status,
        reason=grant.reason,
        ended=has_ended(view, grant, time_ms=time_ms),
        allows_exchange=refusal is None,
        denial_code=None if refusal is None else refusal.code,
        requested=_event_view(grant.requested),
        decided=_event_view(grant.decided),
        suspended_by=list(grant.suspended_by),
        retention=retention_view(view, grant),
        pending=pending,
        next_action=_next_action_view(view, grant, time_ms=time_ms),
        overdue=pending is not None and pending.overdue,
        emergency=None if grant.emergency is None else _emergency_view(grant.emergency),
        exchanges=grant.exchanges,
        rows_at_most=grant.rows,
        size_bytes_at_most=grant.size_bytes,
        acknowledged=grant.acknowledged,
        voided=grant.voided,
        denied=grant.denied,
        last_used_ms=find_last_use_ms(view, grant),
    )


def retention_view(view: LedgerView, grant: Grant) -> RetentionView:
    """Describe a grant's retention, its legal holds, and who has yet to destroy what expired."""
    dataset = get_dataset(view, grant.request.provider, grant.request.dataset)
    assert dataset is not None, "datasets are never deleted"
    return RetentionView(
        retention_ms=dataset.offer.retention_ms,
        expired_until_ms=grant.expired_until_ms,
        holds=[
            LegalHoldView(reason=hold.reason, event=_event_view(hold.event))
            for hold in get_holds(view, grant)
        ],
        unconfirmed=[
            CustodianView(department=department, node_id=node_id.hex())
            for department, node_id in list_unconfirmed_custodians(view, grant)
        ],
    )


def _event_view(event: GrantEvent) -> GrantEventView:
    return GrantEventView(
        height=event.height, time_ms=event.time_ms, department=event.department, actor=event.actor
    )


def _pending_view(
    view: LedgerView, grant: Grant, pending: PendingVersion, *, time_ms: int
) -> PendingView:
    awaited = get_next_action(view, grant, time_ms=time_ms)
    due = None if awaited is None else awaited.due_ms
    terms = pending.allowed or grant.latest_request
    dataset = get_grant_dataset(view, grant)
    change = classify_change(grant, dataset)
    assert change is not None, "a version is pending"
    current = None if grant.status == "requested" else grant.request
    return PendingView(
        version=pending.version,
        change=change,
        request=to_jsonable(grant.latest_request),
        allowed=to_jsonable(pending.allowed),
        coverage=derive_coverage(dataset, terms.fields),
        warnings=list_terms_warnings(view, terms, current=current, requested=grant.latest_request),
        stage=pending.stage,
        sharing=pending.sharing,
        deciders=list(get_approvers(view, grant)),
        approved_by=list(pending.approved_by),
        requested=_event_view(pending.requested),
        due_ms=due,
        overdue=due is not None and time_ms >= due,
    )


def _next_action_view(view: LedgerView, grant: Grant, *, time_ms: int) -> NextActionView | None:
    upcoming = get_next_action(view, grant, time_ms=time_ms)
    if upcoming is None:
        return None
    overdue = upcoming.due_ms is not None and time_ms >= upcoming.due_ms
    return NextActionView(
        departments=list(upcoming.departments),
        action=upcoming.action,
        due_ms=upcoming.due_ms,
        overdue=overdue,
    )


def _emergency_view(emergency: Emergency) -> EmergencyView:
    review = emergency.review
    return EmergencyView(
        situation=emergency.situation,
        confirmed=None if emergency.confirmed is None else _event_view(emergency.confirmed),
        review_due_ms=emergency.review_due_ms,
        verdict=None if review is None else review.verdict,
        findings=None if review is None else review.findings,
        reviewed=None if review is None else _event_view(review.event),
    )


def to_jsonable(value: Any) -> Any:
    """Convert a wire-format value to JSON types: structs to objects, bytes to hexadecimal.

    Translations and subject kinds become objects too, by language tag and by field name.
    """
    if value is None or isinstance(value, str | int):
        return value  # the common case
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, msgspec.Struct):
        return {
            name: to_jsonable(
                dict(part) if name.endswith(("translations", "subject_kinds")) else part
            )
            for name, part in msgspec.structs.asdict(value).items()
        }
    if isinstance(value, list | tuple):
        return [to_jsonable(part) for part in value]
    return value
