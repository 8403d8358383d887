"""Internationalization: translation, and formatting of dates and numbers.

English is the source language. `message_extraction` collects the messages to translate.
"""

from datetime import UTC, datetime, time, timedelta, tzinfo

from babel.dates import format_date, format_datetime, format_time, format_timedelta
from markupsafe import Markup

from common.error_codes import ERROR_CODES
from common.i18n import Language
from ledger.timestamps import LATEST_MS, to_datetime
from node.errors import LocalizedText

LANGUAGES = {"en": "English", "zh-Hans": "简体中文"}
"""Native name of each supported language, by BCP 47 tag."""


class Translator(Language):
    """Translates messages and formats values for one language. Times are Unix milliseconds."""

    def __init__(self, tag: str, zone: tzinfo | None = None) -> None:
        """Load the message catalogue.

        Args:
            tag: A key of `LANGUAGES`.
            zone: Time zone for display. None is the system's.
        """
        super().__init__(tag)
        self._zone = zone

    def format_message(self, text: str) -> Markup:
        """Translate a node message to HTML, rendering text in backquotes as `<code>`.

        A message without a translation stays English and is marked with `lang="en"`.
        """
        translated = self.translate_message(text)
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
        return not text or self.tag == "en" or self.translate_message(text) != text

    def translate_message(self, text: str) -> str:
        """Translate a node message to plain text. One without a translation stays English."""
        if not isinstance(text, LocalizedText):
            return self(text) if text else ""
        values = {
            name: self.translate_message(value) if isinstance(value, LocalizedText) else value
            for name, value in text.values.items()
        }
        return self(text.pattern, **values)

    def format_failure(self, code: str) -> str:
        """Describe why an exchange failed. Unknown codes are untrusted, and therefore quoted."""
        return self(ERROR_CODES[code].meaning) if code in ERROR_CODES else self.quote(code)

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

    def format_boundary(self, time_ms: int, *, is_end: bool = False) -> str:
        """Format a period's start or exclusive end, as its first or last day if it is midnight."""
        if self._to_local(time_ms).time() == time.min:
            return self.format_last_day(time_ms) if is_end else self.format_date(time_ms)
        return self.format_datetime(time_ms)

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
