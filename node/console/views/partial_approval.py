"""The fields with which a steward approves less than was asked for: an earlier end, lower limits.

An empty field leaves things as they were asked for. `contracts.grants.PartialApproval` says what
may be less.
"""

import re
from collections.abc import Iterator
from typing import Any, NamedTuple

from pydantic import ValidationError
from starlette.datastructures import FormData

from contracts.calendars import DAY_MS
from contracts.grants import GrantRequest
from contracts.limits import BYTES_LEAST, MINUTES_OF_DAY, ROWS_LEAST, Hours
from node.console.i18n import N_, Translator
from node.console.page_context import fault_of, faulty
from node.http.schemas.sharing import GrantPart

MB = 1_000_000

NUMBER_MAX = 999_999_999_999
RATE_MAX = 10_000_000


class Amount(NamedTuple):
    """A field for a number. name: of the limit. unit: how much one of the number is.

    least, most: the lowest number that allows an exchange, and the highest one that a record takes.
    asked: the number that was asked for; 0 is no limit.
    """

    name: str
    label: str
    asked: int
    least: int = 1
    unit: int = 1
    most: int = NUMBER_MAX


def amounts(
    asked: GrantRequest, so_far: GrantRequest, words: Translator, *, has_subjects: bool
) -> list[Amount]:
    """Return the numbers that a steward may lower.

    so_far: what all approvals so far allow. has_subjects: whether the data names people.
    """
    limits = asked.limits
    window = words.span(window_ms(so_far))
    found = [
        Amount(
            "rate",
            words(N_("Exchanges within %(window)s"), window=window),
            0 if limits.rate is None else limits.rate.exchanges,
            most=RATE_MAX,
        ),
        Amount("exchanges_max", words(N_("Exchanges in all")), limits.exchanges_max),
        Amount("rows_max", words(N_("Rows in all")), limits.rows_max, ROWS_LEAST),
        Amount(
            "size_bytes_max",
            words(N_("Megabytes in all")),
            limits.size_bytes_max,
            max(1, BYTES_LEAST // MB),
            MB,
        ),
    ]
    if has_subjects:
        found.append(Amount("subjects_max", words(N_("Different people")), limits.subjects_max))
    return found


def window_ms(so_far: GrantRequest) -> int:
    """Return the length of the windows of a rate: a day, unless others have chosen another one.

    Rates with windows of different lengths cannot be joined (`contracts.limits`).
    """
    return DAY_MS if so_far.limits.rate is None else so_far.limits.rate.window_ms


NAMES = (
    *("rate", "exchanges_max", "rows_max", "size_bytes_max", "subjects_max"),
    *("until", "from_time", "until_time", "named", "no_onward"),
)
"""Names of all these fields."""


def part_typed(
    typed: FormData, asked: GrantRequest, so_far: GrantRequest, words: Translator, *, now_ms: int
) -> GrantPart | None:
    """Return the part that a steward approves, or None for the whole.

    so_far: what all approvals so far allow. Raises Problem. Its `extra["faults"]` has a text for
    each field that cannot be used.
    """
    fields = [name for name in asked.fields if name in typed.getlist("field")]
    faults: dict[str, str] = {}
    if not fields:
        faults["field"] = words(N_("Every field is closed. Refuse the request instead."))
    limits = dict(_numbers(typed, asked, so_far, words, faults))
    hours = _hours(typed, asked, so_far, words, faults)
    if hours is not None:
        limits["hours"] = {name: getattr(hours, name) for name in hours.__struct_fields__}
    if "named" in typed:
        limits["subjects_named"] = True
    until_ms = _end(typed, asked, words, faults, now_ms=now_ms)
    if faults:
        raise faulty(faults)
    part: dict[str, Any] = {}
    if len(fields) < len(asked.fields):
        part["fields"] = fields
    if until_ms is not None:
        part["valid_until_ms"] = until_ms
    if limits:
        part["limits"] = limits
    if "no_onward" in typed:
        part["onward"] = False
    try:
        return GrantPart.model_validate(part) if part else None
    except ValidationError as error:
        raise fault_of(error) from None


def _said(typed: FormData, name: str) -> str:
    return str(typed.get(name, "")).strip()


def _numbers(
    typed: FormData,
    asked: GrantRequest,
    so_far: GrantRequest,
    words: Translator,
    faults: dict[str, str],
) -> Iterator[tuple[str, Any]]:
    """Yield the limits that were typed as numbers."""
    for each in amounts(asked, so_far, words, has_subjects=True):
        text = _said(typed, each.name)
        if not text:
            continue
        number = int(text) if re.fullmatch("[0-9]{1,15}", text) else 0
        if number < each.least:
            faults[each.name] = words(
                N_("Enter digits alone, at least %(least)s."), least=each.least
            )
        elif each.asked and number * each.unit > each.asked:
            most = words.number(each.asked / each.unit)
            faults[each.name] = words(
                N_("It asked for %(most)s. You can only lower it."), most=most
            )
        elif number > each.most:
            faults[each.name] = words(N_("Enter at most %(most)s."), most=words.number(each.most))
        elif each.name == "rate":
            yield "rate", {"exchanges": number, "window_ms": window_ms(so_far)}
        else:
            yield each.name, number * each.unit


def _end(
    typed: FormData, asked: GrantRequest, words: Translator, faults: dict[str, str], *, now_ms: int
) -> int | None:
    """Return the end that was typed, the first moment after that day."""
    text = _said(typed, "until")
    if not text:
        return None
    try:
        begins_ms, until_ms = words.midnight_ms(text), words.midnight_ms(text, after=1)
    except (ValueError, OverflowError, OSError):
        faults["until"] = words(N_("Enter a day as year, month and day: 2030-12-31."))
        return None
    if until_ms <= max(now_ms, asked.valid_from_ms):
        faults["until"] = words(N_("The grant does not run on that day."))
    elif begins_ms >= asked.valid_until_ms:
        most = words.last_day(asked.valid_until_ms)
        faults["until"] = words(N_("It asked for no longer than %(most)s."), most=most)
    return min(until_ms, asked.valid_until_ms)


def _hours(
    typed: FormData,
    asked: GrantRequest,
    so_far: GrantRequest,
    words: Translator,
    faults: dict[str, str],
) -> Hours | None:
    """Return the part of the day that was typed."""
    texts = _said(typed, "from_time"), _said(typed, "until_time")
    if not any(texts):
        return None
    found = [re.fullmatch("([01][0-9]|2[0-3]):([0-5][0-9])(?::00)?", text) for text in texts]
    begin, end = (int(each[1]) * 60 + int(each[2]) if each else -1 for each in found)
    if min(begin, end) < 0 or begin == end:
        faults["hours"] = words(N_("Enter two different times, as 08:00 and 17:30."))
        return None
    wanted, chosen = asked.limits.hours, so_far.limits.hours
    offset = words.utc_offset() if chosen is None else chosen.utc_offset
    given = Hours(begin, end or MINUTES_OF_DAY, offset)
    if wanted is not None and wanted.shared(given) != given:
        faults["hours"] = words(
            N_("It asked for: %(most)s. Stay within that."), most=words.hours(wanted)
        )
    return given
