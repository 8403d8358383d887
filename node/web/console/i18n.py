"""Internationalization: translation, and formatting of dates and numbers.

English is the source language. `message_extraction` collects the messages to translate.
"""

from datetime import UTC, datetime, timedelta

from babel.dates import format_date, format_datetime, format_time, format_timedelta
from markupsafe import Markup

from common.error_codes import ERROR_CODES
from common.i18n import Language
from ledger.timestamps import LATEST_MS, format_zone, get_last_valid_ms, to_datetime
from node.errors import LocalizedText

LANGUAGES = {"en": "English", "zh-Hans": "简体中文"}
"""Native name of each supported language, by BCP 47 tag."""


class Translator(Language):
    """Translates messages and formats values for one language. Times are Unix milliseconds."""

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

    def format_datetime(self, time_ms: int) -> str:
        """Format a time with year, seconds and zone, as evidence needs."""
        local_time = self._to_local(time_ms)
        time_of_day = format_time(local_time, "medium", locale=self.locale)
        return self._join(self.format_date(time_ms), f"{time_of_day} {format_zone(local_time)}")

    def format_minute(self, time_ms: int) -> str:
        """Format a time for residents, without seconds. The page must name the zone once."""
        return self._join(self.format_date(time_ms), self.format_time(time_ms))

    def format_date(self, time_ms: int) -> str:
        """Format a date with its year."""
        return format_date(self._to_local(time_ms), "medium", locale=self.locale)

    def format_last_day(self, end_ms: int) -> str:
        """Format the last day of a period, given its exclusive end."""
        return self.format_date(get_last_valid_ms(end_ms))

    def format_short_date(self, time_ms: int) -> str:
        """Format a date for a chart's axis, omitting the year if it is the current one."""
        local_time = self._to_local(time_ms)
        if local_time.year != datetime.now(self.zone).year:
            return self.format_date(time_ms)
        pattern = str(self.locale.datetime_skeletons["MMMd"])
        return str(format_datetime(local_time, pattern, locale=self.locale))

    def format_short_datetime(self, time_ms: int) -> str:
        """Format a date and time for a chart's axis."""
        return self._join(self.format_short_date(time_ms), self.format_time(time_ms))

    def format_iso_date(self, time_ms: int) -> str:
        """Format the local date in ISO 8601, such as 2030-12-31."""
        return self._to_local(time_ms).date().isoformat()

    def format_day(self, time_ms: int) -> str:
        """Format the day of the month."""
        return str(self._to_local(time_ms).day)

    def format_month(self, time_ms: int) -> str:
        """Format the abbreviated month name."""
        return str(format_datetime(self._to_local(time_ms), "LLL", locale=self.locale))

    def format_time(self, time_ms: int) -> str:
        """Format the hour and minute."""
        return format_time(self._to_local(time_ms), "short", locale=self.locale)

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
        midnight = datetime.strptime(day, "%Y-%m-%d").replace(tzinfo=self.zone)
        return int((midnight + timedelta(days=after)).timestamp() * 1000)

    def utc_offset(self) -> str:
        """Return the current UTC offset, such as +08:00."""
        return datetime.now(UTC).astimezone(self.zone).isoformat("T", "minutes")[-6:]

    def format_weekday(self, time_ms: int) -> str:
        """Format the abbreviated weekday name."""
        return str(format_datetime(self._to_local(time_ms), "EEE", locale=self.locale))

    def format_relative(self, time_ms: int, now_ms: int) -> str:
        """Format a time relative to now, such as "3 days ago" or "in 2 hours"."""
        delta = timedelta(milliseconds=min(time_ms, LATEST_MS) - now_ms)
        return format_timedelta(delta, add_direction=True, threshold=1.5, locale=self.locale)

    def _to_local(self, time_ms: int) -> datetime:
        return to_datetime(time_ms).astimezone(self.zone)

    def _join(self, day: str, time_of_day: str) -> str:
        return str(self.locale.datetime_formats["medium"]).format(time_of_day, day)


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
