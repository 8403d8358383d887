"""Effects of a grant's terms that its requester and its approvers could easily overlook.

They follow from the ledger alone. Reading the source would be a search without a receipt.
"""

from collections.abc import Collection
from enum import IntEnum

from common.i18n import Language
from common.terms.rows import Row
from contracts.grants import GrantRequest
from contracts.row_filters import RowCondition

CONFLICT_WARNING_SUFFIX = "use another application for this grant."
"""In English, this ends every warning that a grant will disturb a running application."""


class Distinction(IntEnum):
    """What a request must name to tell two grants apart, from the least to the most specific."""

    PURPOSE = 1
    DESCRIPTION = 2
    GRANT_ID = 3


def list_warnings(
    _: Language,
    terms: GrantRequest,
    nested_fields: Collection[str],
    *,
    current: GrantRequest | None = None,
    requested: GrantRequest | None = None,
) -> list[Row]:
    """Return a row for each warning about the terms. Its text can also be shown on its own.

    Args:
        nested_fields: The dataset's fields that contain lists or objects.
        current: The version that the terms replace.
        requested: The request of which the terms are the approved part.
    """
    rows = []
    if flags := sorted({each.field for each in terms.row_filter if _is_false_without_null(each)}):
        text = _(
            "Rows without a value in %(fields)s do not match false, and are left out. If the "
            "source records only true, no row is false. To include absent values, the request and "
            "every approval must allow null, as in: %(example)s",
            fields=_(", ").join(map(_.quote, flags)),
            example=f"{flags[0]} in (false, null)",
        )
        rows.append(Row(_("Absent values"), text, is_warning=True))
    if nested := [name for name in terms.fields if name in nested_fields]:
        text = _(
            "Lists or objects in %(fields)s are released whole, as JSON or similar text. Any other "
            "persons in them are not asked for consent, and get no entry in their access logs. If "
            "a field lists persons, leave it out, and have it published as a table of its own.",
            fields=_(", ").join(map(_.quote, nested)),
        )
        rows.append(Row(_("Nested data"), text, is_warning=True))
    if text := _describe_filter_change(_, terms, current, requested):
        rows.append(Row(_("Different answers"), text, is_warning=True))
    if current is not None and current.description not in ("", terms.description):
        text = _(
            "The description changes. Applications that name this grant by its description must "
            "then send the new one."
        )
        rows.append(Row(_("New description"), text, is_warning=True))
    return rows


def _describe_filter_change(
    _: Language, terms: GrantRequest, current: GrantRequest | None, requested: GrantRequest | None
) -> str:
    if current is not None and set(current.row_filter) != set(terms.row_filter):
        return _(
            "The row filter changes, and with it the answers that applications get. A row outside "
            "the filter looks like a missing record, so a yes can become a no, or the reverse. "
            "Requests that insist on the previous filter are refused."
        )
    if requested is not None and set(requested.row_filter) != set(terms.row_filter):
        return _(
            "The row filter is narrower than requested, which changes the answers that "
            "applications get. A row outside the filter looks like a missing record, so a yes can "
            "become a no. Requests that insist on the requested filter are refused."
        )
    return ""


def warn_of_other_grant(
    _: Language, application: str, distinction: Distinction, other: GrantRequest, is_emergency: bool
) -> Row:
    """Say what an application's requests must name, because it also has the grant `other`."""
    what = {
        Distinction.PURPOSE: _("the purpose"),
        Distinction.DESCRIPTION: _("the description"),
        Distinction.GRANT_ID: _("the grant’s ID"),
    }[distinction]
    values = {"application": application, "what": what, "code": "ambiguous-grant"}
    values["other"] = _.quote(other.description) if other.description else other.purpose
    if is_emergency:
        text = _(
            "The application %(application)s keeps using its ordinary grants on this dataset, such "
            "as %(other)s. A request uses the emergency only if it names %(what)s.",
            **values,
        )
    elif distinction == Distinction.GRANT_ID:
        text = _(
            "The application %(application)s is also named in the grant %(other)s on this dataset, "
            "with the same description but other terms. After the approval, its requests fail "
            "with the error %(code)s unless they name %(what)s. Either choose another description "
            "and have the application name it, or use another application for this grant.",
            **values,
        )
    else:
        text = _(
            "The application %(application)s is also named in the grant %(other)s on this dataset. "
            "After the approval, its requests fail with the error %(code)s unless they name "
            "%(what)s. Either have the application name %(what)s in every request first, or use "
            "another application for this grant.",
            **values,
        )
    return Row(_("Several grants"), text, is_warning=True)


def warn_of_emergency_in_use(_: Language, application: str) -> Row:
    """Say that an application's first ordinary grant will take the place of its emergency."""
    text = _(
        "The application %(application)s uses an emergency on this dataset. After the approval, "
        "its requests use this grant instead. Either have the application name the emergency "
        "first, or use another application for this grant.",
        application=application,
    )
    return Row(_("Several grants"), text, is_warning=True)


def _is_false_without_null(condition: RowCondition) -> bool:
    if None in condition.values:
        return False
    values = {str(value).lower() for value in condition.values}
    if condition.operator == "<":
        return "true" in values
    return "false" in values and condition.operator != ">"
