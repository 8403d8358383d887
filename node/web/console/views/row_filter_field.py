"""The form field in which a steward enters a row filter, one condition per line."""

from starlette.datastructures import FormData

from common.conditions import check_dates
from common.i18n import N_
from contracts.catalogue import Dataset
from contracts.row_filters import (
    InvalidRowFilter,
    RowFilter,
    normalize_row_filter,
    parse_row_condition,
)
from node.web.console.i18n import Translator
from node.web.console.page_context import validate_characters


def parse_row_filter_field(
    form: FormData,
    dataset: Dataset,
    translator: Translator,
    field_errors: dict[str, str],
    *,
    existing: RowFilter = (),
) -> RowFilter:
    """Return the entered conditions in canonical form, or add a message to `field_errors`.

    Args:
        existing: The conditions to which the entered ones will be added.

    Raises:
        Problem: The text contains characters that the ledger does not accept.
    """
    lines = [line for line in str(form.get("where", "")).splitlines() if line.strip()]
    validate_characters(("where", line) for line in lines)
    try:
        conditions = [parse_row_condition(line) for line in lines]
        check_dates(conditions, dataset)
        row_filter = normalize_row_filter(conditions, dataset)
        normalize_row_filter(existing + row_filter, dataset)
    except InvalidRowFilter as error:
        field_errors["where"] = translator(
            N_("These conditions cannot be used: %(reason)s."),
            reason=translator(error.pattern, **error.values),
        )
        return ()
    return row_filter
