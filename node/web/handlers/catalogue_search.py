"""Text search in the catalogue, for the console and the HTTP API.

Matching ignores case and character width, and covers every language of a text. A Latin word matches
the start of a word. Other scripts match anywhere, because Chinese has no spaces.

The words of each description are cached under its hash. A changed dataset has another hash, so
nothing has to be invalidated, and a search always reflects the snapshot that it reads.
"""

import re
import sys
import unicodedata
from functools import cache
from typing import NamedTuple

from contracts.catalogue import ACCESS_LOG_DATASET, Dataset, Description, Field
from contracts.consortium import get_member
from ledger.translations import Translations
from node.replication.storage.ledger_view import LedgerView
from node.system.scan_cache import cache_for_scans

QUERY_LENGTH_MAX = 100
"""Maximum length of a search, in characters."""

WORDS_CACHE_BYTES = 16 * 1024 * 1024
"""Enough for the words of about 10,000 datasets. The others are read again for each search."""

_ENTRY_BYTES = 500
"""What a cache entry takes besides its words."""

_Terms = frozenset[re.Pattern[str]]


class Match(NamedTuple):
    """Why a dataset matches a search, other than by its own name or title.

    Attributes:
        fields: The matching fields, or operations of a service.
    """

    by_department: bool = False
    by_description: bool = False
    fields: tuple[Field, ...] = ()


def is_internal(dataset: Dataset, department: str) -> bool:
    """Return whether the catalogue hides a dataset from a department by default.

    Nodes publish access logs themselves, for My data. A closed dataset cannot be requested, so only
    its publisher sees it.
    """
    is_closed = dataset.offer.sharing == "closed" and dataset.publisher != department
    return is_closed or dataset.offer.name == ACCESS_LOG_DATASET


class DatasetSearch:
    """One query in one snapshot. The methods block."""

    def __init__(self, view: LedgerView, query: str) -> None:
        self._view = view
        self._is_empty = not query.strip()
        words = re.findall(r"[a-z0-9]+|[^\W_a-z0-9]+", _fold(query[:QUERY_LENGTH_MAX]))
        # A lookbehind in front of the word would keep `re` from skipping ahead to it.
        self._terms = frozenset(
            re.compile(f"{word}(?<![a-z0-9]{word})" if word.isascii() else word) for word in words
        )
        self._list_missing = cache(self._subtract_department)

    def matches(self, dataset: Dataset) -> bool:
        """Return whether each word occurs in a dataset's texts or in those of its publisher."""
        if not self._terms:
            return self._is_empty
        words = _load_words(self._view, dataset)
        for term in self._list_missing(dataset.publisher):  # noqa: SIM110 - `all` is slower
            if not term.search(words):
                return False
        return True

    def explain(self, dataset: Dataset) -> Match:
        """Return where the words occur in a dataset that matches."""
        missing = self._terms - self._find(_get_title_text(dataset))
        if not missing:
            return Match()
        missing &= self._list_missing(dataset.publisher)
        if not missing:
            return Match(by_department=True)
        description = self._view.read_description(dataset)
        in_fields = [(field, self._find(_get_field_text(field))) for field in description.fields]
        if complete := tuple(field for field, found in in_fields if missing <= found):
            return Match(fields=complete)
        in_description = self._find(_get_description_text(description))
        missing -= in_description
        fields = tuple(field for field, found in in_fields if found & missing)
        return Match(by_description=bool(in_description), fields=fields)

    def _subtract_department(self, name: str) -> _Terms:
        """Return the terms that are not in a department's name or title."""
        member = get_member(self._view, name)
        assert member is not None, "departments are never deleted"
        return self._terms - self._find(_join(f"{name} {member.title}", member.translations))

    def _find(self, text: str) -> _Terms:
        folded = _fold(text)
        return frozenset([term for term in self._terms if term.search(folded)])


@cache_for_scans(
    WORDS_CACHE_BYTES,
    size_of=lambda words: sys.getsizeof(words) + _ENTRY_BYTES,
    key=lambda _, dataset: (dataset.offer.name, dataset.document),
)
def _load_words(view: LedgerView, dataset: Dataset) -> str:
    """Return the distinct words in all texts of a dataset, folded."""
    description = view.read_description(dataset)
    texts = [_get_title_text(dataset), _get_description_text(description)]
    texts += map(_get_field_text, description.fields)
    return _fold(" ".join(set(" ".join(texts).split())))


def _get_title_text(dataset: Dataset) -> str:
    return _join(f"{dataset.offer.name} {dataset.title}", dataset.translations)


def _get_description_text(description: Description) -> str:
    return _join(description.description, description.description_translations)


def _get_field_text(field: Field) -> str:
    translations = field.translations + field.meaning_translations
    return _join(f"{field.name} {field.title} {field.meaning}", translations)


def _join(text: str, translations: Translations) -> str:
    return " ".join([text, *[translation for _, translation in translations]])


def _fold(text: str) -> str:
    return unicodedata.normalize("NFKC", text).casefold()
