"""Looks up grants, and describes their departments, fields and terms in the reader's language."""

from collections.abc import Iterator
from functools import partial

from msgspec.structs import replace

from common.i18n import N_, Language
from common.terms.grants import LIMITS_RESET, GrantDescriber
from common.terms.rows import Row
from contracts.calendars import DAY_MS
from contracts.catalogue import ACCESS_LOG_DATASET, Dataset, Field, get_dataset
from contracts.consortium import get_active_departments, get_member
from contracts.grants import (
    Grant,
    GrantRequest,
    find_grant_usability_refusal,
    get_grant,
    list_local_fields,
)
from contracts.issuers import get_portal
from contracts.retention import get_holds
from contracts.state import View, consumer_grants_list
from contracts.vocabularies import get_current_terms
from node.replication.storage.ledger_view import LedgerView


def iter_grants(view: LedgerView, department: str) -> Iterator[Grant]:
    """Yield all grants that a department provides or holds. Blocks, and reads every grant."""
    for grant in view.grants():
        if department in (grant.consumer, grant.request.provider):
            yield grant


def get_grant_dataset(view: View, grant: Grant) -> Dataset:
    """Return the dataset that a grant is for."""
    dataset = get_dataset(view, grant.request.provider, grant.request.dataset)
    assert dataset is not None, "datasets are never deleted"
    return dataset


def get_department_title(view: View, name: str, language: Language) -> str:
    """Return a department's title, or its name if it has none."""
    member = get_member(view, name)
    return name if member is None else language.localize(member) or name


def get_field_title(field: Field, language: Language) -> str:
    """Return a field's title, or "". An operation without one is known by its short summary."""
    title = language.localize(field)
    if title or field.type != "operation":
        return title
    summary = language.select(field.meaning_translations, field.meaning)
    return summary if len(summary) <= 80 else ""


def load_field_titles(view: LedgerView, dataset_id: str, language: Language) -> dict[str, str]:
    """Return the titles of the current and removed fields of "publisher/name", by name. Blocks."""
    publisher, _, name = dataset_id.partition("/")
    dataset = get_dataset(view, publisher, name) if name else None
    if dataset is None:
        return {}
    fields = (*view.read_description(dataset).fields, *view.read_removed_fields(dataset))
    return {field.name: title for field in fields if (title := get_field_title(field, language))}


def describe_term(view: View, _: Language, term: str, text: str) -> str:
    """Describe a purpose or a legal basis by its vocabulary term and the grant's own words."""
    return _.format_term(term, get_current_terms(view), text)


def describe_retention(view: View, grant: Grant, _: Language) -> str:
    """Describe how long the receipts under a grant can be linked to people."""
    if get_holds(view, grant):
        return _("until a legal hold is lifted")
    days = -(-get_grant_dataset(view, grant).offer.retention_ms // DAY_MS)
    return _("at least %(days)s days") % {"days": days}


def has_my_data(view: LedgerView, provider: str, *, time_ms: int) -> bool:
    """Return whether the ledger has a portal that may read a provider's access log. Blocks."""
    portal = get_portal(view).department
    if portal is None or portal not in get_active_departments(view):
        return False
    grant_ids = view.list_items(consumer_grants_list(portal, provider, ACCESS_LOG_DATASET))
    latest_id = next(reversed(grant_ids), None)
    if latest_id is None:
        return True  # the nodes create this grant as soon as the provider has personal data
    grant = get_grant(view, latest_id)
    return grant is not None and find_grant_usability_refusal(view, grant, time_ms=time_ms) is None


def is_in_my_data(view: LedgerView, grant: Grant, *, time_ms: int) -> bool | None:
    """Return whether My data can show a grant's exchanges, or None if they concern no people."""
    if get_grant_dataset(view, grant).subject_field is None:
        return None
    return has_my_data(view, grant.request.provider, time_ms=time_ms)


def list_grant_terms(
    view: LedgerView,
    language: Language,
    grant: Grant,
    terms: GrantRequest,
    *,
    time_ms: int,
    is_pending: bool,
    deferred_until_ms: int = 0,
    with_free_text: bool = True,
) -> list[Row]:
    """Describe `terms`, and how they differ from a grant's current and requested ones. Blocks.

    Args:
        is_pending: Whether `terms` are the pending version, or a part of it.
        deferred_until_ms: The end of the deferral that is about to be decided, or 0.
        with_free_text: Whether to include the consumer's own words, which might name people.
    """

    def prepare(version: GrantRequest, until_ms: int = 0) -> GrantRequest:
        if not with_free_text:
            version = replace(version, description="", legal_reference="")
        return replace(version, deferred_until_ms=until_ms or grant.deferred_until_ms)

    requested = None
    if is_pending:
        requested = grant.latest_request
    elif terms == grant.request:
        requested = grant.original_request
    dataset = get_grant_dataset(view, grant)
    titles = load_field_titles(view, terms.dataset_name, language)
    names = (*dict(dataset.fields), *dataset.removed_names)
    describer = GrantDescriber(
        language=language,
        consumer=grant.consumer,
        situation=grant.emergency.situation if grant.emergency and with_free_text else "",
        hides_filter_values=not with_free_text,
        in_my_data=is_in_my_data(view, grant, time_ms=time_ms),
        subject_field=dataset.subject_field,
        local_fields=list_local_fields(dataset),
        is_external=dataset.offer.delivery == "external",
        nested_fields=dataset.nested_fields,
        margin_ms=grant.margin_ms,
        vocabulary=get_current_terms(view),
        department_title=partial(get_department_title, view, language=language),
        dataset_title=f"{language.localize(dataset)} ({terms.dataset_name})",
        field_titles={name: name.replace("_", " ") for name in names} | titles,
    )
    is_first_version = is_pending and grant.status == "requested"
    rows = describer.list_rows(
        prepare(terms, deferred_until_ms),
        current=None if is_first_version else prepare(grant.request),
        requested=prepare(requested, deferred_until_ms) if requested else None,
    )
    if is_pending and not is_first_version:
        rows.append(Row(language(N_("Usage so far")), language(LIMITS_RESET)))
    return rows
