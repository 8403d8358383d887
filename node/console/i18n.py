"""Languages of the pages: texts, dates and numbers. English is the source text.

python -m node.console.i18n        collects the texts into the catalogues (`make words`)
"""

import io
import re
from datetime import UTC, datetime, timedelta, tzinfo
from gettext import NullTranslations
from pathlib import Path

from babel import Locale
from babel.dates import format_date, format_datetime, format_time, format_timedelta
from babel.messages.catalog import Catalog
from babel.messages.extract import extract_from_file
from babel.messages.mofile import write_mo
from babel.messages.pofile import read_po, write_po
from babel.numbers import format_decimal
from babel.support import Translations
from markupsafe import Markup

from audit.reports.anomalies import RULES
from contracts.consortium import SETTINGS
from contracts.limits import Hours, Limits
from contracts.refusals import REFUSALS
from contracts.vocabularies import DEFAULT_TERMS
from node.errors import LocalizedText
from node.exchange.error_codes import FAILURES
from node.http.problems import PROBLEMS
from node.replica.alarms import ALARMS
from node.roles import ROLES

LOCALES = {"en": "en_GB", "zh-Hans": "zh_Hans_CN"}
"""Locales by tag, for dates and numbers."""

LANGUAGES = {"en": "English", "zh-Hans": "简体中文"}
"""Languages by their tag (BCP 47), each with its own name."""

FOLDER = Path(__file__).parent / "locale"

NODE = Path(__file__).parent.parent
"""The folder whose texts are collected."""

LATEST_MS = 253_370_764_800_000
"""The year 9999. Records may name later times, and pages show this one instead: Python's calendar
ends there."""


def N_(text: str) -> str:  # noqa: N802 (gettext's name for it)
    """Mark a text for translation where it is defined.

    `Translator` translates it where it is shown.
    """
    return text


TURNING = re.compile("[\u202a-\u202e\u2066-\u2069]")
"""Characters that turn the text after them around (Unicode Standard Annex 9, part 2)."""

INSIDE = str.maketrans('“„”"', "‘‚’'")
"""Quotation marks, and those for a quotation inside another one."""


def in_order(page: str) -> str:
    """Remove characters by which a text of somebody else could turn the words of a page around."""
    return TURNING.sub("", page)


def inside(text: str) -> str:
    """Return a text that cannot end the quotation marks around it."""
    return text.translate(INSIDE)


class Translator:
    """One language: translates texts, and writes dates and numbers. tag: a key of `LANGUAGES`."""

    def __init__(self, tag: str, zone: tzinfo | None = None) -> None:
        """Load the catalogue. zone: of the times shown; None is the machine's."""
        self.tag = tag
        self.locale = Locale.parse(LOCALES[tag])
        self.translations = _translations(_catalogue(Locale.parse(tag, sep="-")))
        self._zone = zone

    def __call__(self, text: str, **values: object) -> str:
        """Translate a text, and put the values in place of each `%(name)s`."""
        translated = self.translations.gettext(text)
        return translated % values if values else translated

    def told(self, text: str) -> Markup:
        """Write a text of the node, with its commands, which stand between backquotes, as code.

        A text without translation stays English, and says so to browsers.
        """
        translated = self._told(text)
        parts = translated.split("`")
        written = Markup("").join(
            Markup("<code>{}</code>").format(part) if number % 2 else part
            for number, part in enumerate(parts)
        )
        if text and translated == text and self.tag != "en":
            return Markup('<span lang="en">{}</span>').format(written)
        return written

    def _told(self, text: str) -> str:
        if not isinstance(text, LocalizedText):
            return self(text) if text else ""
        values = {
            name: self._told(value) if isinstance(value, LocalizedText) else value
            for name, value in text.values.items()
        }
        return self(text.pattern, **values)

    def reason(self, code: str) -> str:
        """Write why an exchange got no answer. A provider may give any text: that is quoted."""
        known = REFUSALS.get(code) or FAILURES.get(code)
        if known is not None:
            return self(known.meaning)
        return self(VOID_REASONS[code]) if code in VOID_REASONS else self.quoted(code)

    def quoted(self, text: str) -> str:
        """Write what somebody else wrote between quotation marks."""
        return self("“%(said)s”", said=inside(text))

    def number(self, value: float) -> str:
        """Write a number: 12,406."""
        return format_decimal(value, locale=self.locale)

    def date(self, time_ms: int) -> str:
        """Write the day of a time (Unix milliseconds), with its year if that is another one."""
        moment = self._local(time_ms)
        if moment.year == datetime.now(moment.tzinfo).year:
            return str(format_datetime(moment, self._pattern("MMMd"), locale=self.locale))
        return format_date(moment, "medium", locale=self.locale)

    def last_day(self, end_ms: int) -> str:
        """Write the last day before an end, which is the first moment that is too late."""
        return self.date(end_ms - 1)

    def moment(self, time_ms: int) -> str:
        """Write day and time (Unix milliseconds)."""
        moment = self._local(time_ms)
        pattern = str(self.locale.datetime_formats["medium"])  # {1}, {0}
        clock = format_time(moment, "short", locale=self.locale)
        return pattern.format(clock, self.date(time_ms))

    def day(self, time_ms: int) -> str:
        """Write the number of the day in its month."""
        return str(self._local(time_ms).day)

    def month(self, time_ms: int) -> str:
        """Write the short name of the month."""
        return str(format_datetime(self._local(time_ms), "LLL", locale=self.locale))

    def clock(self, time_ms: int) -> str:
        """Write the time of the day."""
        return format_time(self._local(time_ms), "short", locale=self.locale)

    def term(self, name: str) -> str:
        """Write a term of a vocabulary, as dpv:ServiceProvision, for people: Service provision."""
        return self(_plain(name))

    def limits(self, value: Limits) -> str:
        """Write the limits of a grant, or that there are none."""
        said = []
        if value.subjects_named:
            said.append(self("only people named in each question, no whole lists"))
        if value.exchanges_max:
            said.append(self("at most %(count)s exchanges", count=self.number(value.exchanges_max)))
        if value.rows_max:
            said.append(self("at most %(count)s rows in all", count=self.number(value.rows_max)))
        if value.subjects_max:
            said.append(self("at most %(count)s people", count=self.number(value.subjects_max)))
        if value.size_bytes_max:
            size = self.number(round(value.size_bytes_max / 1_000_000, 1))
            said.append(self("at most %(size)s MB", size=size))
        if value.rate is not None:
            count, window = self.number(value.rate.exchanges), self.span(value.rate.window_ms)
            said.append(self("%(count)s exchanges within %(window)s", count=count, window=window))
        if value.hours is not None:
            said.append(self.hours(value.hours))
        return self(", ").join(said) or self("as much as it wants")

    def hours(self, value: Hours) -> str:
        """Write the part of the day in which a grant may be used."""
        start, end = (
            f"{each // 60:02}:{each % 60:02}" for each in (value.from_minute, value.until_minute)
        )
        return self(
            "only from %(start)s until %(end)s (UTC%(offset)s)",
            start=start,
            end=end,
            offset=value.utc_offset,
        )

    def word(self, name: str) -> str:
        """Write the class of a dataset, or the type of a field."""
        return self(WORDS.get(name, name))

    def span(self, length_ms: int) -> str:
        """Write a length of time, such as: 30 days."""
        length = timedelta(milliseconds=min(length_ms, LATEST_MS))
        return format_timedelta(length, threshold=1.5, locale=self.locale)

    def midnight_ms(self, day: str, *, after: int = 0) -> int:
        """Return when a day, as 2030-12-31, begins (Unix milliseconds), or a later one.

        after: by how many days later. Raises ValueError, OverflowError or OSError.
        """
        begins = datetime.strptime(day, "%Y-%m-%d").replace(tzinfo=self._zone)
        return int((begins + timedelta(days=after)).timestamp() * 1000)

    def utc_offset(self) -> str:
        """Write how far the time is ahead of UTC now, as +08:00."""
        return datetime.now(UTC).astimezone(self._zone).isoformat("T", "minutes")[-6:]

    def weekday(self, time_ms: int) -> str:
        """Write the short name of the day of the week."""
        return str(format_datetime(self._local(time_ms), "EEE", locale=self.locale))

    def ago(self, time_ms: int, now_ms: int) -> str:
        """Write how long ago, or in how long, a time is."""
        delta = timedelta(milliseconds=min(time_ms, LATEST_MS) - now_ms)
        return format_timedelta(delta, add_direction=True, threshold=1.5, locale=self.locale)

    def _local(self, time_ms: int) -> datetime:
        moment = datetime.fromtimestamp(min(time_ms, LATEST_MS) / 1000, UTC)
        return moment.astimezone(self._zone)

    def _pattern(self, skeleton: str) -> str:
        return str(self.locale.datetime_skeletons[skeleton])


def choose(wanted: str | None, accepted: str) -> str:
    """Return the tag of the language to use.

    wanted: the person's choice, a tag. accepted: the header Accept-Language.
    """
    if wanted in LANGUAGES:
        return wanted
    ranked: list[tuple[float, str]] = []
    for part in accepted.split(",")[:20]:
        tag, _, quality = part.strip().partition(";q=")
        try:
            ranked.append((-float(quality or 1), tag.lower()))
        except ValueError:
            continue
    for _, tag in sorted(ranked, key=lambda each: each[0]):
        for known in LANGUAGES:
            if tag.split("-")[0] == known.split("-")[0]:
                return known
    return "en"


def _catalogue(locale: Locale) -> Catalog:
    path = FOLDER / f"{locale}.po"
    if not path.exists():
        return Catalog(locale=locale)
    with path.open("rb") as file:
        return read_po(file, locale=locale)


def _translations(catalogue: Catalog) -> NullTranslations:
    compiled = io.BytesIO()
    write_mo(compiled, catalogue)
    compiled.seek(0)
    return Translations(compiled)


WORDS = {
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
"""Classes of datasets and types of fields, in words."""


VOID_REASONS = {"provider-restarted": N_("the provider's node restarted")}
"""Meanings of the codes with which a provider voids a receipt, other than error codes."""


def _plain(term: str) -> str:
    """Return a term of a vocabulary in words."""
    parts = re.findall("[A-Z]+(?![a-z])|[A-Z]?[a-z0-9]+|-", term.partition(":")[2])
    return " ".join(parts).capitalize()


METHODS = {".py": "python", ".html": "jinja2.ext:babel_extract"}
OPTIONS = {"newstyle_gettext": "true", "trimmed": "true"}
KEYWORDS = {
    "_": None,
    "self": None,
    "N_": None,
    "LocalizedText": None,
    "gettext": None,
    "ngettext": (1, 2),
}
MARKS = re.compile(r"\b(_|N_|LocalizedText)\(|{% trans")
"""A file without any of them has no texts."""


def texts() -> Catalog:
    """Collect all texts of the pages."""
    found = Catalog(project="Concordat", charset="utf-8")
    for path in sorted(NODE.rglob("*.*")):
        if path.suffix in METHODS and MARKS.search(path.read_text(encoding="utf-8")):
            method = METHODS[path.suffix]
            for _, text, _, _ in extract_from_file(method, path, KEYWORDS, options=OPTIONS):
                found.add(text)
    terms = (*DEFAULT_TERMS.purposes, *DEFAULT_TERMS.legal_bases)
    settings = (rule.meaning for rule in SETTINGS.values())
    for text in (*map(_plain, terms), *ROLES, *settings):
        found.add(text)
    for rule in RULES.values():
        found.add(rule.says)
        found.add(rule.why)
    for table in (PROBLEMS, REFUSALS, FAILURES, ALARMS):
        for explained in table.values():
            found.add(explained.meaning)
            found.add(explained.remedy)
    return found


def collect() -> None:
    """Bring the catalogues up to date: add new texts, and remove those that no page has."""
    for tag in LANGUAGES:
        if tag == "en":
            continue
        locale = Locale.parse(tag, sep="-")
        path = FOLDER / f"{locale}.po"
        known = _catalogue(locale)
        written = Catalog(locale=locale, header_comment="", charset="utf-8", fuzzy=False)
        for message in sorted(texts(), key=lambda each: str(each.id)):
            if message.id:
                old = known.get(message.id)
                written.add(message.id, old.string if old else None)
        with path.open("wb") as file:
            write_po(file, written, width=100, omit_header=True)


if __name__ == "__main__":
    collect()
