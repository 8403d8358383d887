"""Text search in the catalogue, for the console and the HTTP API.

Matching ignores case and character width, and covers every language of a text. A Latin word matches
the start of a word. Other scripts match anywhere, because Chinese has no spaces.
"""

import re
import unicodedata
from typing import NamedTuple

from contracts.catalogue import ACCESS_LOG_DATASET, Dataset, Field
from contracts.consortium import get_member
from ledger.translations import Translations
from node.replication.storage.ledger_view import LedgerView

QUERY_LENGTH_MAX = 100
"""Maximum length of a search, in characters."""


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


def _parse_terms(query: str) -> frozenset[str]:
    """Return the substrings to look for in a normalized text."""
    words = _normalize(query[:QUERY_LENGTH_MAX]).split()
    return frozenset(f" {word}" if word.isascii() else word for word in words)


def _field_text(field: Field) -> str:
    """Return a field's name, title and meaning in all languages, normalized."""
    translations = field.translations + field.meaning_translations
    return _normalize(f"{field.name} {field.title} {field.meaning}", translations)


def match_dataset(view: LedgerView, dataset: Dataset, query: str) -> Match | None:
    """Return why a dataset matches every word of a query, or None if it does not. Blocks."""
    terms = _parse_terms(query)
    if not terms:
        return None if query.strip() else Match()

    def find(text: str) -> frozenset[str]:
        return frozenset(term for term in terms if term in text)

    in_title = find(_normalize(f"{dataset.offer.name} {dataset.title}", dataset.translations))
    if in_title == terms:
        return Match()
    member = get_member(view, dataset.publisher)
    assert member is not None, "departments are never deleted"
    in_department = find(_normalize(f"{dataset.publisher} {member.title}", member.translations))
    missing = terms - in_title - in_department
    if not missing:
        return Match(by_department=True)
    description = view.read_description(dataset)
    in_fields = [(field, find(_field_text(field))) for field in description.fields]
    if complete := tuple(field for field, found in in_fields if missing <= found):
        return Match(fields=complete)
    in_description = find(_normalize(description.description, description.description_translations))
    missing -= in_description
    if missing.difference(*(found for _, found in in_fields)):
        return None
    fields = tuple(field for field, found in in_fields if found & missing)
    return Match(by_description=bool(in_description), fields=fields)


def _normalize(text: str, translations: Translations = ()) -> str:
    """Return the case-folded words of a text and its translations, each between spaces."""
    joined = " ".join([text, *(translation for _, translation in translations)])
    folded = unicodedata.normalize("NFKC", joined).casefold()
    words = re.findall(r"[a-z0-9]+|[^\W_a-z0-9]+", folded)
    return f" {' '.join(words)} "
