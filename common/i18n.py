"""The gettext catalogues, which the auditor's report shares with the node's console.

English is the source language. `make messages` extracts the messages of both into `locale/`.
"""

import io
from collections.abc import Iterable
from functools import cache
from gettext import NullTranslations
from pathlib import Path
from typing import Protocol

from babel import Locale, support
from babel.messages.catalog import Catalog
from babel.messages.mofile import write_mo
from babel.messages.pofile import read_po

from contracts.vocabularies import DEFAULT_TERMS, Terms, term_title
from ledger.translations import Translations, lookup

LOCALES = {"en": "en_GB", "zh-Hans": "zh_Hans_CN"}
"""Babel locale for dates and numbers, by language tag."""

LANGUAGE_RANGES = {"en": ("en-GB", "en-US"), "zh-Hans": ("zh-Hans-CN", "zh-CN")}
"""The language priority list (RFC 4647 §2.3) with which each language looks up translations."""


LOCALE_DIR = Path(__file__).parent / "locale"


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


def load_catalogue(locale: Locale) -> Catalog:
    """Read a locale's catalogue, which is empty if it has no file."""
    path = LOCALE_DIR / f"{locale}.po"
    if not path.exists():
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


class Language:
    """Translates messages, and selects among the translations on the ledger, for one language."""

    def __init__(self, tag: str) -> None:
        """Load the message catalogue. `tag` is a key of `LOCALES`."""
        self.tag = tag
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

    def format_term(self, name: str, terms: Terms = DEFAULT_TERMS) -> str:
        """Return a term's title in a vocabulary, or else its name in words: "Service provision"."""
        return self.select(dict(terms.translations).get(name, ()), self(term_title(name)))

    def format_applications(self, department: str, names: Iterable[str], terms: Terms) -> str:
        """List a department's applications by their titles in a vocabulary, or else by name."""
        titles = {(each.department, each.name): each.translations for each in terms.applications}
        return self(", ").join(
            self.select(titles.get((department, name), ()), name) for name in names
        )
