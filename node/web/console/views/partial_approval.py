"""The form fields for a partial approval: fewer fields, rows or modes, or tighter limits.

An empty form field leaves the requested value unchanged. `contracts.grants.PartialApproval` defines
what may be narrowed.
"""

import re
from collections.abc import Iterator
from typing import Any, NamedTuple

from pydantic import ValidationError
from starlette.datastructures import FormData

from common.i18n import N_
from contracts.calendars import DAY_MS
from contracts.catalogue import Dataset
from contracts.grants import GrantRequest
from contracts.limits import MINUTES_PER_DAY, Hours
from node.web.console.i18n import Translator
from node.web.console.page_context import invalid_form, validation_problem
from node.web.console.views.row_filter_field import parse_row_filter_field
from node.web.handlers.schemas.sharing import PartialApprovalBody

MB = 1_000_000

NUMBER_MAX = 999_999_999_999
RATE_MAX = 10_000_000


class LimitField(NamedTuple):
    """A numeric form field for one grant limit.

    Attributes:
        name: Name of the limit.
        requested: The requested limit. 0 is unlimited.
        unit: Factor that converts the input to the limit's unit.
        maximum: Highest input that a record accepts.
    """

    name: str
    label: str
    requested: int
    unit: int = 1
    maximum: int = NUMBER_MAX


def limit_fields(
    requested: GrantRequest, allowed: GrantRequest, translator: Translator, *, has_subjects: bool
) -> list[LimitField]:
    """Return the fields for the limits that a steward may lower.

    Args:
        allowed: The terms that all approvals so far allow.
        has_subjects: Whether the dataset is a table that identifies data subjects.
    """
    limits = requested.limits
    window = translator.format_duration(rate_window_ms(allowed))
    fields = [
        LimitField(
            "rate",
            translator(N_("Exchanges per %(window)s"), window=window),
            0 if limits.rate is None else limits.rate.exchanges,
            maximum=RATE_MAX,
        ),
        LimitField("exchanges_max", translator(N_("Total exchanges")), limits.exchanges_max),
        LimitField("rows_max", translator(N_("Total rows")), limits.rows_max),
        LimitField(
            "size_bytes_max",
            translator(N_("Total megabytes")),
            limits.size_bytes_max,
            unit=MB,
        ),
    ]
    if has_subjects:
        fields.append(
            LimitField(
                "subjects_max",
                translator(N_("Distinct individuals per retention period")),
                limits.subjects_max,
            )
        )
    return fields


def rate_window_ms(allowed: GrantRequest) -> int:
    """Return the rate limit's window: one day, unless the terms already specify another.

    Rates with different windows cannot be combined (`contracts.limits`).
    """
    return DAY_MS if allowed.limits.rate is None else allowed.limits.rate.window_ms


NARROWING_FIELDS = (
    *("rate", "exchanges_max", "rows_max", "size_bytes_max", "subjects_max"),
    *("until", "from_time", "until_time", "no_onward", "withheld_mode", "where"),
)
"""Names of the form fields that narrow an approval."""


def parse_partial_approval(
    form: FormData,
    requested: GrantRequest,
    allowed: GrantRequest,
    translator: Translator,
    *,
    dataset: Dataset,
    now_ms: int,
) -> PartialApprovalBody | None:
    """Parse the form into a partial approval, or None for a full approval.

    Args:
        allowed: The terms that all approvals so far allow.

    Raises:
        Problem: The form is invalid. `extra["field_errors"]` has a message per field.
    """
    field_errors: dict[str, str] = {}
    fields = _parse_fields(form, requested, translator, field_errors)
    limits = dict(_parse_limits(form, requested, allowed, translator, field_errors))
    hours = parse_hours(form, allowed, translator, field_errors)
    if hours is not None:
        requested_hours = requested.limits.hours
        if requested_hours is not None and requested_hours.intersect(hours) != hours:
            field_errors["hours"] = translator(
                N_("Enter hours within those requested: %(most)s."),
                most=translator.format_hours(requested_hours),
            )
        limits["hours"] = {name: getattr(hours, name) for name in hours.__struct_fields__}
    until_ms = _parse_end(form, requested, translator, field_errors, now_ms=now_ms)
    modes = [mode for mode in requested.modes if mode not in form.getlist("withheld_mode")]
    if not set(modes) & set(allowed.modes):
        field_errors["withheld_mode"] = translator(
            N_("No kind of access is left. To withhold them all, refuse the request.")
        )
    row_filter = parse_row_filter_field(
        form, dataset, translator, field_errors, existing=allowed.row_filter
    )
    if field_errors:
        raise invalid_form(field_errors)
    partial: dict[str, Any] = {}
    if len(modes) < len(requested.modes):
        partial["modes"] = modes
    if row_filter:
        partial["row_filter"] = [
            {"field": each.field, "operator": each.operator, "values": list(each.values)}
            for each in row_filter
        ]
    if len(fields) < len(requested.fields):
        partial["fields"] = fields
    if until_ms is not None:
        partial["valid_until_ms"] = until_ms
    if limits:
        partial["limits"] = limits
    if "no_onward" in form:
        partial["onward"] = False
    try:
        return PartialApprovalBody.model_validate(partial) if partial else None
    except ValidationError as error:
        raise validation_problem(error) from None


def _get_field(form: FormData, name: str) -> str:
    return str(form.get(name, "")).strip()


def _parse_fields(
    form: FormData, requested: GrantRequest, translator: Translator, field_errors: dict[str, str]
) -> list[str]:
    """Return the ticked fields."""
    ticked = set(form.getlist("field"))
    fields = [name for name in requested.fields if name in ticked]
    if not fields:
        field_errors["field"] = translator(
            N_("No field is selected. To withhold all fields, refuse the request.")
        )
    return fields


def _parse_limits(
    form: FormData,
    requested: GrantRequest,
    allowed: GrantRequest,
    translator: Translator,
    field_errors: dict[str, str],
) -> Iterator[tuple[str, Any]]:
    """Yield the name and value of each numeric limit that was entered."""
    for field in limit_fields(requested, allowed, translator, has_subjects=True):
        text = _get_field(form, field.name)
        if not text:
            continue
        number = int(text) if re.fullmatch("[0-9]{1,15}", text) else 0
        if number < 1:
            field_errors[field.name] = translator(
                N_("Enter a whole number, %(least)s or more."), least=1
            )
        elif field.requested and number * field.unit > field.requested:
            maximum = translator.format_number(field.requested / field.unit)
            field_errors[field.name] = translator(
                N_("The requested limit is %(most)s. You can only lower it."), most=maximum
            )
        elif number > field.maximum:
            field_errors[field.name] = translator(
                N_("Enter at most %(most)s."), most=translator.format_number(field.maximum)
            )
        elif field.name == "rate":
            yield "rate", {"exchanges": number, "window_ms": rate_window_ms(allowed)}
        else:
            yield field.name, number * field.unit


def _parse_end(
    form: FormData,
    requested: GrantRequest,
    translator: Translator,
    field_errors: dict[str, str],
    *,
    now_ms: int,
) -> int | None:
    """Parse the last day into an exclusive end time."""
    text = _get_field(form, "until")
    if not text:
        return None
    try:
        start_ms, until_ms = translator.midnight_ms(text), translator.midnight_ms(text, after=1)
    except ValueError, OverflowError, OSError:
        field_errors["until"] = translator(
            N_("Enter a date as year, month and day, such as 2030-12-31.")
        )
        return None
    if until_ms <= max(now_ms, requested.valid_from_ms):
        field_errors["until"] = translator(N_("The grant is not valid on that date."))
    elif start_ms >= requested.valid_until_ms:
        maximum = translator.format_last_day(requested.valid_until_ms)
        field_errors["until"] = translator(
            N_("The requested end date is %(most)s. You can only bring it forward."), most=maximum
        )
    return min(until_ms, requested.valid_until_ms)


def parse_hours(
    form: FormData,
    allowed: GrantRequest,
    translator: Translator,
    field_errors: dict[str, str],
) -> Hours | None:
    """Parse the permitted hours of the day, at the UTC offset of those in `allowed`."""
    texts = _get_field(form, "from_time"), _get_field(form, "until_time")
    if not any(texts):
        return None
    matches = [re.fullmatch("([01][0-9]|2[0-3]):([0-5][0-9])(?::00)?", text) for text in texts]
    from_minute, until_minute = (
        int(match[1]) * 60 + int(match[2]) if match else -1 for match in matches
    )
    if min(from_minute, until_minute) < 0 or from_minute == until_minute:
        field_errors["hours"] = translator(
            N_("Enter two different times, such as 08:00 and 17:30.")
        )
        return None
    allowed_hours = allowed.limits.hours
    offset = translator.utc_offset() if allowed_hours is None else allowed_hours.utc_offset
    return Hours(from_minute, until_minute or MINUTES_PER_DAY, offset)
