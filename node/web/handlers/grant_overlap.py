"""Finds the fields that a consumer loses under one grant, but still reads under another."""

from collections.abc import Collection, Mapping

from common.i18n import Language
from common.terms.rows import Row
from contracts.application_grants import ENTRIES_MAX, list_application_grants
from contracts.grants import Grant, find_grant_usability_refusal, get_grant
from contracts.state import consumer_grants_list
from node.replication.storage.ledger_view import LedgerView

GRANTS_NAMED_MAX = 5
"""Number of other grants to name. A further one is named only for a field that they lack."""


def list_other_grants(view: LedgerView, grant: Grant, *, now_ms: int) -> list[Grant]:
    """Return the consumer's other usable grants on the same dataset, oldest first. Blocks."""
    terms = grant.request
    indexed = list_application_grants(view, grant.consumer, terms.dataset_name, None)
    grants = [each for each, _ in indexed]
    if len(grants) > ENTRIES_MAX:  # the index is no longer updated
        ids = view.list_items(consumer_grants_list(grant.consumer, terms.provider, terms.dataset))
        grants = [each for grant_id in ids if (each := get_grant(view, grant_id))]
    return [
        each
        for each in grants
        if each.grant_id != grant.grant_id
        and find_grant_usability_refusal(view, each, time_ms=now_ms) is None
    ]


def name_grant(_: Language, grant: Grant) -> str:
    """Name a grant by its description, if it has one, and its short ID."""
    description, short_id = grant.request.description, grant.grant_id.hex()[:8]
    if not description:
        return short_id
    return _("%(description)s (%(id)s)", description=_.quote(description), id=short_id)


def warn_of_readable_fields(
    _: Language,
    view: LedgerView,
    grant: Grant,
    withheld: Collection[str],
    *,
    titles: Mapping[str, str],
    now_ms: int,
) -> list[Row]:
    """Return a row for each other grant that allows fields which `grant` will not. Blocks.

    Args:
        titles: The title by which to name a field. Without one, its name is used.
    """
    rows: list[Row] = []
    named: set[str] = set()
    for other in list_other_grants(view, grant, now_ms=now_ms) if withheld else ():
        names = [name for name in other.request.fields if name in withheld]
        if names and (len(rows) < GRANTS_NAMED_MAX or not named.issuperset(names)):
            named.update(names)
            fields = _(", ").join(titles.get(name) or name for name in names)
            if other.request.row_filter:
                fields += _("; ") + _("only some rows")
            text = _(
                "Still readable under the grant %(grant)s: %(fields)s.",
                grant=name_grant(_, other),
                fields=fields,
            )
            rows.append(Row(_("Other grant"), text, is_warning=True))
    return rows
