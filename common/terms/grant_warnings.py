"""Effects of a grant's terms that its requester and its approvers could easily overlook.

They follow from the ledger alone. Reading the source would be a search without a receipt.
"""

from collections.abc import Collection

from common.i18n import Language
from common.terms.rows import Row
from contracts.grants import GrantRequest
from contracts.row_filters import RowCondition


def list_warnings(_: Language, terms: GrantRequest, nested_fields: Collection[str]) -> list[Row]:
    """Return a row for each warning about the terms. Its text can also be shown on its own.

    Args:
        nested_fields: The dataset's fields that contain lists or objects.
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
    return rows


def _is_false_without_null(condition: RowCondition) -> bool:
    if None in condition.values:
        return False
    values = {str(value).lower() for value in condition.values}
    if condition.operator == "<":
        return "true" in values
    return "false" in values and condition.operator != ">"
