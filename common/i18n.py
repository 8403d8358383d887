"""The gettext catalogues and the wording that the console, reports and commands share.

English is the source language. `make messages` extracts their messages into `locale/`.
"""

import io
import re
import unicodedata
from collections.abc import Iterable, Mapping
from datetime import UTC, tzinfo
from functools import cache
from gettext import NullTranslations
from pathlib import Path
from typing import Protocol

from babel import Locale, support
from babel.messages.catalog import Catalog
from babel.messages.mofile import write_mo
from babel.messages.pofile import read_po
from babel.numbers import format_decimal
from babel.units import format_unit

from common.paths import path_exists
from contracts.calendars import DAY_MS
from contracts.limits import Hours, Limits
from contracts.row_filters import RowCondition, RowFilter
from contracts.vocabularies import DEFAULT_TERMS, Terms, term_title
from ledger.timestamps import format_time, get_last_valid_ms
from ledger.translations import Translations, lookup

LOCALES = {"en": "en_GB", "zh-Hans": "zh_Hans_CN"}
"""Babel locale for dates and numbers, by language tag."""

LANGUAGE_RANGES = {"en": ("en-GB", "en-US"), "zh-Hans": ("zh-Hans-CN", "zh-CN")}
"""The language priority list (RFC 4647 §2.3) with which each language looks up translations."""


LOCALE_DIR = Path(__file__).parent / "locale"

NESTED_QUOTES = str.maketrans('“„”"', "‘‚’'")
"""Maps double quotation marks to single ones."""


class Titled(Protocol):
    """A department, dataset, field or genesis."""

    @property
    def title(self) -> str:
        """The title for readers whose language has no translation."""

    @property
    def translations(self) -> Translations:
        """The title in other languages."""


def N_(text: str) -> str:  # noqa: N802 (gettext's name for it)
    """Mark a message for extraction, and leave its translation until it is displayed."""
    return text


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
    "operation": N_("operation"),
    "open": N_("shared on request"),
    "conditional": N_("shared subject to conditions"),
    "closed": N_("not shared"),
    "nodes": N_("through the nodes"),
    "external": N_("through the provider’s own gateway"),
    "resident": N_("resident number"),
    "local": N_("another number"),
    "read": N_("reads data"),
    "write": N_("changes data"),
    "calendar": N_("working-day calendar"),
    "vocabulary": N_("purposes and legal bases"),
}
"""Labels of enumerated values, such as data classifications and field types."""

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

DURATION_UNITS_MS = {
    "day": DAY_MS,
    "hour": 3_600_000,
    "minute": 60_000,
    "second": 1_000,
    "millisecond": 1,
}
"""The length of each unit of a duration, longest first."""


def nest_quotes(text: str) -> str:
    """Replace double quotation marks, so that the text cannot close an enclosing quotation."""
    return text.translate(NESTED_QUOTES)


def load_catalogue(locale: Locale) -> Catalog:
    """Read a locale's catalogue, which is empty if it has no file."""
    path = LOCALE_DIR / f"{locale}.po"
    if not path_exists(path):
        return Catalog(locale=locale)
    with path.open("rb") as file:
        return read_po(file, locale=locale)


@cache
def load_translations(tag: str) -> NullTranslations:
    """Compile the catalogue of a language, given as a key of `LOCALES`."""
    compiled = io.BytesIO()
    write_mo(compiled, load_catalogue(Locale.parse(tag, sep="-")))
    compiled.seek(0)
    return support.Translations(compiled)


def _escape_quotes(value: str) -> str:
    """Escape what resembles a quotation mark, so that a value cannot pass for several conditions.

    An apostrophe within a word, as in O'Brien, stays.
    """

    def escape(match: re.Match[str]) -> str:
        name = unicodedata.name(match[0], "")
        looks_like_quote = re.search("QUOT|APOSTROPHE|PRIME|DITTO|GERS|GERESH|MODIFIER", name)
        is_accent = unicodedata.category(match[0]) == "Sk"
        return f"\\u{ord(match[0]):04x}" if looks_like_quote or is_accent else match[0]

    return re.sub(r"(?!(?<=\w)['’]\w).", escape, value)


class Language:
    """Translates messages, and selects among the translations on the ledger, for one language."""

    def __init__(self, tag: str, zone: tzinfo = UTC) -> None:
        """Load the message catalogue. `tag` is a key of `LOCALES`, and `zone` is for display."""
        self.tag = tag
        self.zone = zone
        self.locale = Locale.parse(LOCALES[tag])
        self.ranges = LANGUAGE_RANGES[tag]
        self.translations = load_translations(tag)

    def __call__(self, text: str, **values: object) -> str:
        """Translate a message and substitute its `%(name)s` placeholders."""
        translated = self.translations.gettext(text)
        return translated % values if values else translated

    def select(self, translations: Translations, default: str) -> str:
        """Return the translation for this language, or else `default`."""
        return lookup(translations, self.ranges, default)

    def localize(self, titled: Titled) -> str:
        """Return the title of a department, dataset or field in this language."""
        return self.select(titled.translations, titled.title)

    def format_term(self, name: str, terms: Terms = DEFAULT_TERMS, text: str = "") -> str:
        """Return a term's title in a vocabulary, or else its name in words: "Service provision".

        Args:
            text: A department's own words. They are quoted after the term, and never replace it.
        """
        title = self.select(dict(terms.translations).get(name, ()), self(term_title(name)))
        return title + self(": ") + self.quote(text) if text else title

    def format_applications(self, department: str, names: Iterable[str], terms: Terms) -> str:
        """List a department's applications by their titles in a vocabulary, or else by name."""
        titles = {(each.department, each.name): each.translations for each in terms.applications}
        return self(", ").join(
            self.select(titles.get((department, name), ()), name) for name in names
        )

    def quote(self, text: str) -> str:
        """Put untrusted text in quotation marks."""
        return self("“%(said)s”", said=nest_quotes(text))

    def format_number(self, value: float) -> str:
        """Format a number, such as 12,406."""
        return format_decimal(value, locale=self.locale)

    def list_limits(self, limits: Limits) -> list[str]:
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
                self.format_exact_duration(limits.rate.window_ms),
            )
            parts.append(self("%(count)s exchanges per %(window)s", count=count, window=window))
        if limits.hours is not None:
            parts.append(self.format_hours(limits.hours))
        return parts or [self("no limits")]

    def format_row_filter(self, row_filter: RowFilter, titles: Mapping[str, str]) -> str:
        """Describe a row filter in words, such as: district is “Hill” and age is at least “18”.

        An empty filter yields an empty string. `titles` has the fields' titles by name.
        """
        return self(" and ").join(self._format_condition(each, titles) for each in row_filter)

    def _format_condition(self, condition: RowCondition, titles: Mapping[str, str]) -> str:
        field = titles.get(condition.field) or condition.field.replace("_", " ")
        if condition.values == (None,):
            return self("%(field)s has no value", field=field)
        words = {"true": self("true"), "false": self("false")}
        values = [
            words.get(v) or self.quote(_escape_quotes(v)) for v in condition.values if v is not None
        ]
        operator = "=" if condition.operator == "in" and len(values) == 1 else condition.operator
        text = self(CONDITION_PHRASES[operator], field=field, value=self(", ").join(values))
        if None in condition.values:
            return self("%(condition)s or has no value", condition=text)
        return text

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
        """Return the label of an enumerated value, such as a data classification."""
        return self(LABELS.get(name, name))

    def format_exact_duration(self, length_ms: int) -> str:
        """Format a duration without rounding it, such as "1 day 12 hours"."""
        if length_ms == DAY_MS:  # "per 1 day" would suggest a local calendar day
            return format_unit(24, "duration-hour", locale=self.locale)
        parts = []
        for unit, unit_ms in DURATION_UNITS_MS.items():
            count, length_ms = divmod(length_ms, unit_ms)
            if count:
                parts.append(format_unit(count, f"duration-{unit}", locale=self.locale))
        return " ".join(parts) or "0"

    def format_datetime(self, time_ms: int) -> str:
        """Format a time with year, seconds and zone."""
        return format_time(time_ms, self.zone)

    def format_end(self, end_ms: int) -> str:
        """Format the last second of a period, given its exclusive end."""
        return self.format_datetime(get_last_valid_ms(end_ms))
