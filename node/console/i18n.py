"""Internationalization: translation, and formatting of dates and numbers.

English is the source language. `message_extraction` collects the messages to translate.
"""

import re
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime, timedelta, tzinfo

from babel import Locale
from babel.dates import format_date, format_datetime, format_time, format_timedelta
from babel.numbers import format_decimal
from markupsafe import Markup

from common.i18n import LOCALES, N_, Language
from contracts.limits import Hours, Limits
from contracts.refusals import REFUSALS
from contracts.row_filters import RowCondition, RowFilter
from ledger.timestamps import LATEST_MS, to_datetime
from node.errors import LocalizedText
from node.exchange.error_codes import FAILURES

LANGUAGES = {"en": "English", "zh-Hans": "简体中文"}
"""Native name of each supported language, by BCP 47 tag."""


BIDI_CONTROLS = re.compile("[\u202a-\u202e\u2066-\u2069]")
"""Bidirectional formatting characters (Unicode Standard Annex #9, §2)."""

NESTED_QUOTES = str.maketrans('“„”"', "‘‚’'")
"""Maps double quotation marks to single ones."""


def strip_bidi_controls(page: str) -> str:
    """Remove bidirectional controls, with which untrusted text could reorder a page's text."""
    return BIDI_CONTROLS.sub("", page)


def nest_quotes(text: str) -> str:
    """Replace double quotation marks, so that the text cannot close an enclosing quotation."""
    return text.translate(NESTED_QUOTES)


class Translator(Language):
    """Translates messages and formats values for one language. Times are Unix milliseconds."""

    def __init__(self, tag: str, zone: tzinfo | None = None) -> None:
        """Load the message catalogue.

        Args:
            tag: A key of `LANGUAGES`.
            zone: Time zone for display. None is the system's.
        """
        super().__init__(tag)
        self.locale = Locale.parse(LOCALES[tag])
        self._zone = zone

    def format_message(self, text: str) -> Markup:
        """Translate a node message to HTML, rendering text in backquotes as `<code>`.

        A message without a translation stays English and is marked with `lang="en"`.
        """
        translated = self._translate_message(text)
        parts = translated.split("`")
        html = Markup("").join(
            Markup("<code>{}</code>").format(part) if index % 2 else part
            for index, part in enumerate(parts)
        )
        return (
            html if self.can_translate(text) else Markup('<span lang="en">{}</span>').format(html)
        )

    def can_translate(self, text: str) -> bool:
        """Return whether a node message is available in this language."""
        return not text or self.tag == "en" or self._translate_message(text) != text

    def _translate_message(self, text: str) -> str:
        if not isinstance(text, LocalizedText):
            return self(text) if text else ""
        values = {
            name: self._translate_message(value) if isinstance(value, LocalizedText) else value
            for name, value in text.values.items()
        }
        return self(text.pattern, **values)

    def format_failure(self, code: str) -> str:
        """Describe why an exchange failed. Unknown codes are untrusted, and therefore quoted."""
        entry = REFUSALS.get(code) or FAILURES.get(code)
        if entry is not None:
            return self(entry.meaning)
        return self(VOID_REASONS[code]) if code in VOID_REASONS else self.quote(code)

    def quote(self, text: str) -> str:
        """Put untrusted text in quotation marks."""
        return self("“%(said)s”", said=nest_quotes(text))

    def format_number(self, value: float) -> str:
        """Format a number, such as 12,406."""
        return format_decimal(value, locale=self.locale)

    def format_date(self, time_ms: int) -> str:
        """Format a date, omitting the year if it is the current one."""
        local_time = self._to_local(time_ms)
        if local_time.year == datetime.now(local_time.tzinfo).year:
            return str(format_datetime(local_time, self._date_pattern("MMMd"), locale=self.locale))
        return format_date(local_time, "medium", locale=self.locale)

    def format_last_day(self, end_ms: int) -> str:
        """Format the last day of a period, given its exclusive end."""
        return self.format_date(end_ms - 1)

    def format_datetime(self, time_ms: int) -> str:
        """Format a date and time."""
        local_time = self._to_local(time_ms)
        pattern = str(self.locale.datetime_formats["medium"])  # {0} is the time, {1} the date
        time_of_day = format_time(local_time, "short", locale=self.locale)
        return pattern.format(time_of_day, self.format_date(time_ms))

    def format_iso_date(self, time_ms: int) -> str:
        """Format the local date in ISO 8601, such as 2030-12-31."""
        return self._to_local(time_ms).date().isoformat()

    def format_day(self, time_ms: int) -> str:
        """Format the day of the month."""
        return str(self._to_local(time_ms).day)

    def format_month(self, time_ms: int) -> str:
        """Format the abbreviated month name."""
        return str(format_datetime(self._to_local(time_ms), "LLL", locale=self.locale))

    def format_time(self, time_ms: int, *, with_seconds: bool = False) -> str:
        """Format the time of day."""
        style = "medium" if with_seconds else "short"
        return format_time(self._to_local(time_ms), style, locale=self.locale)

    def format_limits(self, limits: Limits) -> str:
        """Describe a grant's limits, or state that it has none."""
        parts = []
        if limits.exchanges_max:
            parts.append(
                self("at most %(count)s exchanges", count=self.format_number(limits.exchanges_max))
            )
        if limits.rows_max:
            parts.append(
                self("at most %(count)s rows in total", count=self.format_number(limits.rows_max))
            )
        if limits.subjects_max:
            parts.append(
                self(
                    "at most %(count)s people per retention period",
                    count=self.format_number(limits.subjects_max),
                )
            )
        if limits.size_bytes_max % 100_000:
            size = self.format_number(limits.size_bytes_max)
            parts.append(self("at most %(size)s bytes", size=size))
        elif limits.size_bytes_max:
            size = self.format_number(round(limits.size_bytes_max / 1_000_000, 1))
            parts.append(self("at most %(size)s MB", size=size))
        if limits.rate is not None:
            count, window = (
                self.format_number(limits.rate.exchanges),
                self.format_duration(limits.rate.window_ms),
            )
            parts.append(self("%(count)s exchanges per %(window)s", count=count, window=window))
        if limits.hours is not None:
            parts.append(self.format_hours(limits.hours))
        return self(", ").join(parts) or self("no limits")

    def format_row_filter(self, row_filter: RowFilter, titles: Mapping[str, str]) -> str:
        """Describe a row filter in words, such as: district is “Hill” and age is at least “18”.

        An empty filter yields an empty string. `titles` has the fields' titles by name.
        """
        return self(" and ").join(self._format_condition(each, titles) for each in row_filter)

    def _format_condition(self, condition: RowCondition, titles: Mapping[str, str]) -> str:
        field = titles.get(condition.field) or condition.field.replace("_", " ")
        if condition.values == (None,):
            return self("%(field)s has no value", field=field)
        values = [self("no value") if v is None else self.quote(v) for v in condition.values]
        return self(
            CONDITION_PHRASES[condition.operator], field=field, value=self(", ").join(values)
        )

    def format_modes(self, modes: Iterable[str]) -> str:
        """Describe access modes, from the narrowest to the widest."""
        allowed = set(modes)
        return self(", ").join(self(text) for mode, text in MODE_LABELS.items() if mode in allowed)

    def format_hours(self, hours: Hours) -> str:
        """Describe the hours of the day in which a grant may be used."""
        start, end = (
            f"{minute // 60:02}:{minute % 60:02}"
            for minute in (hours.from_minute, hours.until_minute)
        )
        return self(
            "only from %(start)s to %(end)s (UTC%(offset)s)",
            start=start,
            end=end,
            offset=hours.utc_offset,
        )

    def format_label(self, name: str) -> str:
        """Return the label of a data classification or field type."""
        return self(LABELS.get(name, name))

    def format_duration(self, length_ms: int) -> str:
        """Format a duration, such as "30 days"."""
        length = timedelta(milliseconds=min(length_ms, LATEST_MS))
        return format_timedelta(length, threshold=1.5, locale=self.locale)

    def midnight_ms(self, day: str, *, after: int = 0) -> int:
        """Return the local midnight that starts a day, in Unix milliseconds.

        Args:
            day: A date such as 2030-12-31.
            after: Number of days to add.

        Raises:
            ValueError, OverflowError, OSError: The date is malformed or out of range.
        """
        midnight = datetime.strptime(day, "%Y-%m-%d").replace(tzinfo=self._zone)
        return int((midnight + timedelta(days=after)).timestamp() * 1000)

    def utc_offset(self) -> str:
        """Return the current UTC offset, such as +08:00."""
        return datetime.now(UTC).astimezone(self._zone).isoformat("T", "minutes")[-6:]

    def format_weekday(self, time_ms: int) -> str:
        """Format the abbreviated weekday name."""
        return str(format_datetime(self._to_local(time_ms), "EEE", locale=self.locale))

    def format_relative(self, time_ms: int, now_ms: int) -> str:
        """Format a time relative to now, such as "3 days ago" or "in 2 hours"."""
        delta = timedelta(milliseconds=min(time_ms, LATEST_MS) - now_ms)
        return format_timedelta(delta, add_direction=True, threshold=1.5, locale=self.locale)

    def _to_local(self, time_ms: int) -> datetime:
        return to_datetime(time_ms).astimezone(self._zone)

    def _date_pattern(self, skeleton: str) -> str:
        return str(self.locale.datetime_skeletons[skeleton])


def negotiate_language(preferred: str | None, accept_language: str) -> str:
    """Return the tag of the language to use.

    Args:
        preferred: The tag that the user selected, if any.
        accept_language: The Accept-Language header.
    """
    if preferred in LANGUAGES:
        return preferred
    ranked: list[tuple[float, str]] = []
    for part in accept_language.split(",")[:20]:
        tag, _, quality = part.strip().partition(";q=")
        try:
            ranked.append((-float(quality or 1), tag.lower()))
        except ValueError:
            continue
    for _, tag in sorted(ranked, key=lambda item: item[0]):
        for supported in LANGUAGES:
            if tag.split("-")[0] == supported.split("-")[0]:
                return supported
    return "en"


LABELS = {
    "public": N_("public data"),
    "internal": N_("internal data"),
    "personal": N_("personal data"),
    "sensitive": N_("sensitive data"),
    "boolean": N_("yes or no"),
    "date": N_("date"),
    "decimal": N_("number"),
    "integer": N_("whole number"),
    "text": N_("text"),
    "timestamp": N_("date and time"),
}
"""Labels of data classifications and field types."""

MODE_LABELS = {
    "lookup": N_("look up by identifier"),
    "search": N_("search by conditions"),
    "export": N_("download in full"),
    "call": N_("call operations"),
}
"""What each access mode allows, from the narrowest to the widest."""

CONDITION_PHRASES = {
    "=": N_("%(field)s is %(value)s"),
    "in": N_("%(field)s is one of %(value)s"),
    "<": N_("%(field)s is less than %(value)s"),
    "<=": N_("%(field)s is at most %(value)s"),
    ">": N_("%(field)s is greater than %(value)s"),
    ">=": N_("%(field)s is at least %(value)s"),
}
"""The wording of a row filter's conditions, by operator."""

VOID_REASONS = {"provider-restarted": N_("the provider's node restarted")}
"""Descriptions of the void reasons that are not also error codes."""
