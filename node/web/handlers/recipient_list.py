"""The recipients to notify when a person's data is corrected, erased or restricted (GDPR Art. 19).

The list includes deferred grants, so it is only for the data protection officer. The person's
document is `node.web.handlers.access_report`.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence

from common.i18n import Language
from common.workbook import Sheet
from contracts.catalogue import ACCESS_LOG_DATASET, Dataset
from contracts.grants import Grant
from contracts.usage_index import is_disclosed
from ledger.timestamps import format_time
from node.privacy.access_logs.access_history import FoundAccess, FoundAccesses
from node.replication.storage.ledger_view import LedgerView
from node.web.handlers.access_report import describe_scope, list_reported_grants
from node.web.handlers.grant_descriptions import (
    describe_term,
    get_department_title,
    get_grant_dataset,
    load_field_titles,
)


def build_recipient_list(
    view: LedgerView, provider: str, found: FoundAccesses, _: Language, *, now_ms: int
) -> Sheet:
    """List each grant under which a person's data was, or may have been, released. Blocks."""
    releases: dict[bytes, list[FoundAccess]] = defaultdict(list)
    for access in found.accesses:
        if access.terms.fields:  # a lookup without consent released nothing
            releases[access.grant_id].append(access)
    rows = []
    grants = list_reported_grants(view, provider, found)
    for grant in grants:
        request = grant.request
        if request.dataset == ACCESS_LOG_DATASET:
            continue
        dataset = get_grant_dataset(view, grant)
        reasons = list(_iter_possible_releases(grant, dataset, found, _))
        if grant.grant_id in releases:
            reasons.insert(0, _describe_releases(view, grant, releases[grant.grant_id], _))
        if not reasons:
            continue
        row = (
            get_department_title(view, grant.consumer, _),
            _.localize(dataset),
            describe_term(view, _, request.purpose, grant.lifetime_terms.description),
            " ".join(reasons),
            _describe_disclosure(grant, _, now_ms=now_ms),
            grant.grant_id.hex()[:16],
        )
        rows.append(row)
    headings = (_("Recipient"), _("Data"), _("Purpose"), _("Reason"), _("Disclosure"), _("Grant"))
    notes = _list_notes(found, _) + describe_scope(view, provider, found, grants, _)
    title, time = get_department_title(view, provider, _), format_time(now_ms, _.zone)
    notes.insert(0, _("Recipients of data from %(name)s, as of %(time)s.", name=title, time=time))
    return Sheet(_("Recipients to notify"), notes, headings, sorted(rows))


def _describe_releases(
    view: LedgerView, grant: Grant, releases: Sequence[FoundAccess], _: Language
) -> str:
    titles = load_field_titles(view, grant.request.dataset_name, _)
    names = sorted({name for each in releases for name in each.terms.fields})
    return _("Accessed %(fields)s, last on %(time)s.") % {
        "fields": _(", ").join(titles.get(name, name) for name in names),
        "time": format_time(max(each.time_ms for each in releases), _.zone),
    }


def _iter_possible_releases(
    grant: Grant, dataset: Dataset, found: FoundAccesses, _: Language
) -> Iterator[str]:
    """Describe how a consumer may have received the person's data without a known access."""
    if not dataset.is_about_people:
        return
    if grant.exports:
        text = _("Copied the dataset, last on %(time)s.")
        if grant.voided:  # the state does not say which exchanges failed
            text = _("Requested a copy of the dataset, last on %(time)s.")
        yield text % {"time": format_time(grant.exported_ms, _.zone)}
    has_untagged_queries = not dataset.needs_tags and grant.exchanges > grant.exports
    if grant.calls or has_untagged_queries or grant.grant_id in found.unopened:
        yield _("Some accesses cannot be attributed to a person.")
    if grant.grant_id in found.unsearched:
        yield _("Some accesses could not be searched yet. Create the report again later.")


def _describe_disclosure(grant: Grant, _: Language, *, now_ms: int) -> str:
    if is_disclosed(grant, now_ms):
        return _("Not deferred")
    return _("Deferred until %(time)s. Do not tell the person.") % {
        "time": format_time(grant.disclosed_from_ms, _.zone)
    }


def _list_notes(found: FoundAccesses, _: Language) -> list[str]:
    notes = [
        _("Do not give this copy to the person: it lists any recipients under deferred grants."),
        _(
            "If you correct, erase or restrict data, notify its recipients yourself "
            "(GDPR Art. 19). Accesses whose retention period has ended are not covered."
        ),
        _(
            "A recipient of a copy or a search result may not know whose data it has. Check that "
            "before you name the person."
        ),
    ]
    if not found.is_exhaustive:
        notes.append(_("The search was incomplete, so recipients may be listed as a precaution."))
    return notes
