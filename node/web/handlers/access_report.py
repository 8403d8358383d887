"""The answer to a person's access request: who accessed her data from this department.

It contains what Article 15(1) of the GDPR asks for, as far as the ledger knows it. Unlike an
auditor's listing it is meant for the person, so it omits everything under a deferred grant.
"""

from collections.abc import Iterable, Iterator, Mapping

from common.i18n import Language
from common.workbook import Sheet
from contracts.coverage import find_uncovered
from contracts.grants import Grant, serves_my_data
from contracts.usage_index import AccessTerms, is_disclosed
from ledger.timestamps import format_time
from node.privacy.access_logs.access_history import FoundAccesses
from node.replication.storage.ledger_view import LedgerView
from node.web.handlers.grant_descriptions import (
    describe_retention,
    describe_term,
    get_department_title,
    get_grant_dataset,
    iter_grants,
    load_field_titles,
)


def build_access_report(
    view: LedgerView, provider: str, found: FoundAccesses, _: Language, *, now_ms: int
) -> Sheet:
    """List a person's accesses, newest first, and then those that may concern anybody. Blocks.

    If accesses may be missing, the first note and the first rows say so.
    """
    grants = {
        grant.grant_id: grant
        for grant in list_reported_grants(view, provider, found)
        if is_disclosed(grant, now_ms)
    }
    datasets = {grant.request.dataset_name for grant in grants.values()}
    titles = {name: load_field_titles(view, name, _) for name in datasets}
    accesses = {each.access_id: each for each in found.accesses}  # identifiers may share one
    rows = [
        _describe(
            view, grants[each.grant_id], format_time(each.time_ms, _.zone), each.terms, titles, _
        )
        for each in sorted(accesses.values(), key=lambda each: -each.time_ms)
        if each.grant_id in grants
    ]
    gaps = []
    for grant in grants.values():
        rows += (
            _describe(view, grant, text, None, titles, _) for text in _iter_untagged(view, grant, _)
        )
        if gap := _describe_gap(found, grant, _):
            gaps.append(_describe(view, grant, gap, None, titles, _))
    headings = (_("Accessed by"), _("Access"), _("Data"), _("Fields"), _("Purpose"))
    notes = _list_notes(view, provider, _, now_ms=now_ms)
    notes[1:1] = describe_scope(view, provider, found, grants.values(), _)
    if gaps:
        notes.insert(0, _("This report is incomplete. Its first rows say what may be missing."))
    return Sheet(
        _("Access log"), notes, (*headings, _("Legal basis"), _("Entry retained for")), gaps + rows
    )


def list_reported_grants(view: LedgerView, provider: str, found: FoundAccesses) -> list[Grant]:
    """Return a provider's grants or, for a local number, only those of its dataset. Blocks."""
    grants = (each for each in iter_grants(view, provider) if each.request.provider == provider)
    return [each for each in grants if found.dataset in (None, each.request.dataset_name)]


def describe_scope(
    view: LedgerView, provider: str, found: FoundAccesses, grants: Iterable[Grant], _: Language
) -> list[str]:
    """Return notes on the datasets that a search did not fully cover. Blocks.

    Args:
        grants: Those of whose use the reader may know.
    """
    datasets = {f"{provider}/{each.offer.name}": each for each in view.datasets(provider)}
    if found.dataset is not None:
        title = _.localize(datasets[found.dataset])
        scope = [
            _("Only the register %(register)s was searched, by its own number.", register=title)
        ]
        if len(datasets[found.dataset].subject_fields) > 1:
            scope.append(
                _(
                    "Accesses and fields that are recorded under another of its numbers, such as "
                    "an owner’s, are not listed. They need a separate report."
                )
            )
        return scope
    notes = {
        "none": _(
            "Not covered: %(register)s. It uses its own numbers, which need a separate report."
        ),
        "partial": _(
            "Partly covered: %(register)s. Data that is kept only under another number needs a "
            "separate report."
        ),
    }
    uncovered = find_uncovered(datasets.values(), (each for each in grants if each.exchanges))
    return [
        notes[coverage] % {"register": _.localize(datasets[name])}
        for name, coverage in uncovered.items()
    ]


def _describe_gap(found: FoundAccesses, grant: Grant, _: Language) -> str | None:
    if grant.grant_id in found.unopened:
        return _("Incomplete: some accesses cannot be attributed to a person, and may concern you")
    if grant.grant_id in found.unsearched:
        return _("Incomplete: some accesses could not be searched yet, and may concern you")
    return None


def _iter_untagged(view: LedgerView, grant: Grant, _: Language) -> Iterator[str]:
    """Describe the exchanges under a grant that can concern a person without tagging her."""
    dataset = get_grant_dataset(view, grant)
    if not dataset.is_about_people:
        return
    lookups = 0 if dataset.needs_tags else grant.lookups
    copies = _("Copies of the dataset that may include you: %(count)s, last on %(time)s")
    if grant.voided:  # the state does not say which exchanges failed
        copies = _("Requests for a copy that may include you: %(count)s, last on %(time)s")
    counts = {
        _("Searches that may concern you: %(count)s"): grant.searches,
        copies: grant.exports,
        _("Service calls that may concern you: %(count)s"): grant.calls,
        _("Lookups that do not record whom they concern: %(count)s"): lookups,
    }
    for text, count in counts.items():
        if count:
            yield text % {"count": count, "time": format_time(grant.exported_ms, _.zone)}


def _describe(
    view: LedgerView,
    grant: Grant,
    access: str,
    terms: AccessTerms | None,
    titles: Mapping[str, Mapping[str, str]],
    _: Language,
) -> tuple[str, ...]:
    """Return the row of one access or, without `terms`, of accesses under any version."""
    request = grant.request
    granted = grant.lifetime_terms if terms is None else grant.get_terms(terms.version)
    fields = granted.revealed_fields if terms is None else terms.fields
    if terms is not None and terms.mode == "write":
        access = _("%(time)s: %(sender)s sent data to %(recipient)s") % {
            "time": access,
            "sender": get_department_title(view, grant.consumer, _),
            "recipient": get_department_title(view, request.provider, _),
        }
    recipient = get_department_title(view, grant.consumer, _)
    if serves_my_data(view, grant):
        recipient = _("%(who)s, for My data") % {"who": recipient}
    elif grant.emergency is not None:
        recipient = _("%(who)s, in an emergency") % {"who": recipient}
    return (
        recipient,
        access,
        _.localize(get_grant_dataset(view, grant)),
        ", ".join(titles[request.dataset_name].get(each, each) for each in fields)
        or _("Asked; nothing was released"),
        describe_term(view, _, request.purpose, granted.description),
        describe_term(view, _, request.legal_basis, granted.legal_reference),
        describe_retention(view, grant, _),
    )


def _list_notes(view: LedgerView, provider: str, _: Language, *, now_ms: int) -> list[str]:
    return [
        _("%(name)s states that other departments accessed its data as listed, as of %(time)s.")
        % {"name": get_department_title(view, provider, _), "time": format_time(now_ms, _.zone)},
        _(
            "Accesses whose retention period has ended, or whose disclosure is deferred by law, "
            "are never listed. This sentence is in every report."
        ),
        _("A request that reached the source is listed even if it failed and released no data."),
        _(
            "This report does not contain the data itself, its origin, how long it is stored, or "
            "automated decisions based on it. The department provides these separately."
        ),
        _(
            "You may request rectification, erasure or restriction, object to the processing, and "
            "complain to the supervisory authority."
        ),
    ]
