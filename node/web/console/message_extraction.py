"""Extracts translatable messages into the gettext catalogues. `make messages` runs this module."""

import re
from pathlib import Path

from babel import Locale
from babel.messages.catalog import Catalog
from babel.messages.extract import extract_from_file
from babel.messages.pofile import write_po

from common.connection_faults import ConnectionFault
from common.error_codes import ERROR_CODES
from common.i18n import LOCALE_DIR, load_catalogue
from common.statistics.anomalies import RULES
from contracts.consortium import SETTINGS
from contracts.row_filters import ROW_FILTER_ERRORS
from contracts.vocabularies import DEFAULT_TERMS, term_title
from node.alarms import ALARMS
from node.roles import ROLES
from node.web.console.i18n import LANGUAGES
from node.web.handlers.problems import PROBLEMS

SOURCE_DIRS = tuple(Path(__file__).parents[3] / name for name in ("node", "audit", "common"))
"""The directories from which messages are extracted."""

EXTRACTORS = {".py": "python", ".html": "jinja2.ext:babel_extract"}
EXTRACTOR_OPTIONS = {"newstyle_gettext": "true", "trimmed": "true"}
KEYWORDS = {
    "_": None,
    "self": None,
    "N_": None,
    "LocalizedText": None,
    "gettext": None,
    "ngettext": (1, 2),
}
MESSAGE_MARKERS = re.compile(r"\b(_|N_|LocalizedText)\(|{% trans")
"""Files that do not match this pattern contain no messages and are not parsed."""


def extract_messages() -> Catalog:
    """Extract all translatable messages."""
    catalogue = Catalog(project="Concordat", charset="utf-8")
    for path in sorted(path for directory in SOURCE_DIRS for path in directory.rglob("*.*")):
        if path.suffix in EXTRACTORS and MESSAGE_MARKERS.search(path.read_text(encoding="utf-8")):
            method = EXTRACTORS[path.suffix]
            for _, text, _, _ in extract_from_file(
                method, path, KEYWORDS, options=EXTRACTOR_OPTIONS
            ):
                catalogue.add(text)
    terms = (*DEFAULT_TERMS.purposes, *DEFAULT_TERMS.legal_bases)
    settings = (rule.meaning for rule in SETTINGS.values())
    for text in (*map(term_title, terms), *ROLES, *settings, *ROW_FILTER_ERRORS.values()):
        catalogue.add(text)
    for text in (text for fault in ConnectionFault for text in fault.value if text):
        catalogue.add(text)
    for rule in RULES.values():
        catalogue.add(rule.condition)
        catalogue.add(rule.rationale)
    for table in (PROBLEMS, ERROR_CODES, ALARMS):
        for entry in table.values():
            catalogue.add(entry.meaning)
            catalogue.add(entry.remedy)
    return catalogue


def update_catalogues() -> None:
    """Add new messages to the catalogues and remove obsolete ones."""
    for tag in LANGUAGES:
        if tag == "en":
            continue
        locale = Locale.parse(tag, sep="-")
        path = LOCALE_DIR / f"{locale}.po"
        existing = load_catalogue(locale)
        updated = Catalog(locale=locale, header_comment="", charset="utf-8", fuzzy=False)
        for message in sorted(extract_messages(), key=lambda item: str(item.id)):
            if message.id:
                old = existing.get(message.id)
                updated.add(message.id, old.string if old else None)
        with path.open("wb") as file:
            write_po(file, updated, width=100, omit_header=True)


if __name__ == "__main__":
    update_catalogues()
