"""A department's record of processing activities, generated from its grants.

The columns follow Article 30(1) of the GDPR, and also cover the processing record that Article 55
of China's PIPL requires when personal information is provided to another handler. What the ledger
does not know is marked as not recorded, for the data protection officer to complete.
"""

from collections.abc import Iterable, Mapping
from functools import cache, partial

from common.i18n import Language
from common.workbook import Sheet
from contracts.grants import Grant, find_closure_refusal
from node.replication.storage.ledger_view import LedgerView
from node.web.handlers.grant_descriptions import (
    describe_retention,
    describe_term,
    get_department_title,
    get_grant_dataset,
    load_field_titles,
)


def select_activities(view: LedgerView, grants: Iterable[Grant], *, now_ms: int) -> list[Grant]:
    """Return the grants that are in force for personal data, sorted by dataset and recipient.

    A suspended grant counts as in force.
    """
    in_force = (
        grant
        for grant in grants
        if grant.status in ("approved", "suspended") and now_ms < grant.request.valid_until_ms
        if find_closure_refusal(view, grant) is None
        if get_grant_dataset(view, grant).is_about_people
    )
    return sorted(
        in_force, key=lambda each: (each.request.dataset_name, each.consumer, each.grant_id)
    )


def build_processing_record(
    view: LedgerView, department: str, grants: Iterable[Grant], _: Language, *, now_ms: int
) -> Sheet:
    """Return one row for each of a department's grants from `select_activities`."""
    load_titles = cache(partial(load_field_titles, view, language=_))
    activities = [
        _describe_activity(view, department, grant, load_titles(grant.request.dataset_name), _)
        for grant in grants
    ]
    notes = (
        _("Controller (a): %(name)s.") % {"name": get_department_title(view, department, _)},
        _("Contact details of the controller and its data protection officer (a): not recorded."),
        _(
            "Generated on %(time)s from the grants in force. Processing without a grant is not "
            "covered. The letters refer to Article 30(1) of the GDPR."
        )
        % {"time": _.format_datetime(now_ms)},
    )
    headings = list(activities[0]) if activities else [_("Data")]
    rows = [list(activity.values()) for activity in activities]
    return Sheet(_("Processing activities"), notes, headings, rows)


def _describe_activity(
    view: LedgerView, department: str, grant: Grant, titles: Mapping[str, str], _: Language
) -> dict[str, str]:
    request, unknown = grant.request, _("not recorded")
    dataset = get_grant_dataset(view, grant)
    measures = {
        _("Only the granted fields are released, over TLS, after their receipt is certified."): (
            dataset.offer.delivery == "nodes" and dataset.service is None
        ),
        _("Only the granted operations can be called. Their responses are not filtered."): (
            dataset.offer.delivery == "nodes" and dataset.service is not None
        ),
        _("Delivered by another system, which reports the exchanges."): (
            dataset.offer.delivery == "external"
        ),
        _("Only lookups of named persons are allowed."): request.modes == ("lookup",),
        _("The dataset may be copied in full."): "export" in request.modes,
        _("A row filter applies."): bool(request.row_filter),
        _("The grant is suspended."): grant.status == "suspended",
    }
    return {
        _("Data"): _.localize(dataset),
        _("Our role"): _("provider") if request.provider == department else _("recipient"),
        _("Source"): get_department_title(view, request.provider, _),
        _("Purpose (b)"): describe_term(view, _, request.purpose, request.description),
        _("Legal basis"): describe_term(view, _, request.legal_basis, request.legal_reference),
        _("Categories of data subjects (c)"): unknown,
        _("Categories of data (c)"): ", ".join(
            titles.get(each, each) for each in request.revealed_fields
        ),
        _("Sensitive data"): _("yes") if dataset.offer.classification == "sensitive" else _("no"),
        _("Recipient (d)"): get_department_title(view, grant.consumer, _),
        _("Onward sharing allowed (d)"): _("yes") if request.onward else _("no"),
        _("Transfers to third countries (e)"): unknown,
        _("Time limit for erasing the data (f)"): unknown,
        _("Retention of the access log (f)"): describe_retention(view, grant, _),
        _("Security measures (g)"): " ".join(text for text, applies in measures.items() if applies),
        _("Valid until"): _.format_end(request.valid_until_ms),
        _("Grant"): grant.grant_id.hex(),
    }
