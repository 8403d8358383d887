"""Puts the values of the report's rows into words."""

from collections import defaultdict
from datetime import datetime, tzinfo

from audit.mirror import Mirror
from audit.report.content import BULK_LOOKUP_ROWS, Access, Emergency
from common.error_codes import ERROR_CODES
from common.i18n import N_, Language
from common.time_zones import to_local
from contracts.limits import ROWS_MIN
from contracts.text_formatting import escape_control_characters
from contracts.vocabularies import term_title
from ledger.timestamps import get_last_valid_ms
from ledger.translations import Translations

_LABELS = {
    "lookup": N_("Lookup"),
    "search": N_("Search by conditions"),
    "export": N_("Export"),
    "read": N_("Service call that reads"),
    "write": N_("Service call that writes"),
    "emergency": N_("Emergency"),
    "denied": N_("Denied"),
    "failed": N_("Failed"),
    "refused": N_("Grant refused"),
    "no openings": N_("None disclosed"),
    "receipts": N_("Proven by receipts"),
    "provider's statement": N_("Provider's statement"),
    "declared": N_("Not confirmed"),
    "awaiting-review": N_("Awaiting review"),
    "review-missing": N_("Review overdue"),
    "justified": N_("Justified"),
    "unjustified": N_("Not justified"),
    "decide": N_("Decide on the request"),
    "answer": N_("Answer a question"),
    "confirm": N_("Confirm the emergency"),
    "review": N_("Review the emergency"),
}


class Formatter:
    """Replaces names with titles, codes with translated words, and timestamps with local times.

    A result of None is an empty cell. All text from the ledger must pass through `text`.
    """

    def __init__(self, mirror: Mirror, language: Language, zone: tzinfo) -> None:
        self._translate = language
        self._zone = zone
        query = mirror.database.query
        translations: defaultdict[str, Translations] = defaultdict(tuple)
        for name, tag, title in query("SELECT name, language, title FROM translations").rows:
            translations[name] += ((tag, title),)
        self._departments = {
            name: language.select(translations[name], title)
            for name, title in query("SELECT department, title FROM departments").rows
        }
        self._datasets = {
            name: language.select(translations[name], title)
            for name, title in query("SELECT dataset, title FROM datasets").rows
        }
        # Queries return terms in words.
        self._terms = {
            term_title(name): language.select(translations[name], "")
            for (name,) in query("SELECT name FROM translations WHERE kind = 'term'").rows
        }

    def text(self, text: str | None) -> str | None:
        """Return untrusted text on one line, with its control characters escaped."""
        return escape_control_characters(" ".join(text.split())) if text else None

    def time(self, time_ms: int | None) -> datetime | None:
        """Return a timestamp in the report's time zone."""
        return None if time_ms is None else to_local(time_ms, self._zone)

    def end(self, end_ms: int | None) -> datetime | None:
        """Like `time`, for the last second before a deadline or an expiry."""
        if end_ms is None:
            return None
        # Spreadsheets would round 23:59:59.999 up to the next day.
        return to_local(get_last_valid_ms(end_ms), self._zone).replace(microsecond=0)

    def yes_no(self, value: bool) -> str:
        """Return the word for a Boolean value."""
        _ = self._translate
        return _("Yes") if value else _("No")

    def departments(self, names: str | None) -> str | None:
        """Return the titles of comma-separated departments."""
        _ = self._translate
        if not names:
            return None
        return self.text(
            _(", ").join(self._departments.get(name, name) for name in names.split(","))
        )

    def dataset(self, name: str | None) -> str | None:
        """Return the titles of a dataset and of its publisher."""
        if name is None or name not in self._datasets:
            return self.text(name)
        publisher = name.partition("/")[0]
        return self.text(f"{self._datasets[name]} ({self._departments[publisher]})")

    def term(self, title: str | None) -> str | None:
        """Translate a purpose or a legal basis, preferring the ledger's own translation."""
        return self.text(self._terms.get(title) or self._translate(title)) if title else None

    def labels(self, codes: str | None) -> str | None:
        """Return the words for comma-separated modes, outcomes, actions or kinds of evidence."""
        _ = self._translate
        if not codes:
            return None
        return self.text(_(", ").join(_(_LABELS.get(code, code)) for code in codes.split(",")))

    def fields(self, names: str | None) -> str | None:
        """Return comma-separated field names with spaces, so that the line can wrap."""
        return self.text(names.replace(",", ", ")) if names else None

    def reason(self, reason: str | None) -> str | None:
        """Return the meaning of an error code, or any other reason as it was written."""
        _ = self._translate
        if reason in ERROR_CODES:
            return _(ERROR_CODES[reason].meaning)
        return self.text(reason)

    def voided(self, count: int) -> str | None:
        """Say how many exchanges were voided, if any."""
        _ = self._translate
        return _("%(count)s voided", count=format(count, ",")) if count else None

    def amount(self, row: Access | Emergency) -> str | None:
        """Say how much data was released at most."""
        _ = self._translate
        if not row.exchanges:
            return None
        total = row.people_at_most if row.rows_at_most is None else row.rows_at_most
        if total == row.exchanges * ROWS_MIN:  # as for lookups of one person each
            return _("Too few per request to be counted")
        if row.rows_at_most is not None:
            return _("up to %(count)s rows", count=format(row.rows_at_most, ","))
        if row.people_at_most is not None:
            return _("up to %(count)s identified people", count=format(row.people_at_most, ","))
        return _("Not counted")

    def circumstance(self, row: Access | Emergency) -> str | None:
        """Say how an emergency was reviewed, or what is unusual about an access."""
        _ = self._translate
        if isinstance(row, Emergency):
            return self.labels(row.outcome)
        if row.emergency:
            return _("Emergency")
        if row.is_bulk:
            return _("Some with over %(count)s results", count=BULK_LOOKUP_ROWS)
        return None
