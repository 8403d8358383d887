"""The form check page: finds the fields of a form that some department already provides."""

import re
from collections.abc import Iterator
from dataclasses import dataclass

from contracts.catalogue import parse_description
from contracts.consortium import get_member
from ledger.store_keys import read_document
from node.console.page_context import PageContext, PageResponse, WebPage
from node.http.pagination import iter_offered_datasets, open_snapshot
from node.tasks.department import DepartmentContext

FIELDS_MAX = 100
"""Maximum number of form fields checked per request."""

MATCHES_MAX = 3
"""Maximum number of matches shown per form field."""


@dataclass(frozen=True, slots=True)
class DatasetField:
    """A field of a published dataset.

    Attributes:
        publisher: Title of the department.
        dataset: The dataset as `publisher/name`.
    """

    publisher: str
    dataset: str
    title: str
    field: str
    meaning: str
    authoritative: bool


class FormField:
    """A field of a form, with the dataset fields that probably match it."""

    def __init__(self, label: str, matches: list[DatasetField]) -> None:
        """Tokenize the label once: it can be long, and is compared with thousands of fields."""
        self.matches = matches
        self._words = tokenize(label)
        self._substring = "" if label.isascii() else label.casefold()

    def is_match(self, words: frozenset[str], meaning: str) -> bool:
        """Return whether a dataset field probably matches this one.

        It matches if it contains all words of this field's label. Chinese has no spaces, so a
        non-ASCII label also matches as a substring of the meaning.

        Args:
            words: The words in the dataset field's name and meaning.
        """
        is_substring = bool(self._substring) and self._substring in meaning
        return is_substring or (bool(self._words) and self._words <= words)


def _show_form_check(ctx: PageContext) -> PageResponse:
    text = str(ctx.form.get("fields", ""))
    labels = list(dict.fromkeys(filter(None, map(str.strip, re.split(r"[\n\t;]+", text)))))
    matches_by_label: dict[str, list[DatasetField]] = {label: [] for label in labels[:FIELDS_MAX]}
    if matches_by_label:
        fields = [FormField(label, matches) for label, matches in matches_by_label.items()]
        for candidate in _published_fields(ctx.department):
            words, meaning = (
                tokenize(f"{candidate.field} {candidate.meaning}"),
                candidate.meaning.casefold(),
            )
            for field in fields:
                if field.is_match(words, meaning):
                    field.matches.append(candidate)
    for matches in matches_by_label.values():
        matches.sort(key=lambda match: (not match.authoritative, match.dataset, match.field))
    return ctx.render(
        "form_check.html",
        text=text,
        matches_by_label=matches_by_label,
        unmatched=[label for label, matches in matches_by_label.items() if not matches],
        omitted_count=max(0, len(labels) - FIELDS_MAX),
        matches_max=MATCHES_MAX,
    )


def _published_fields(department: DepartmentContext) -> Iterator[DatasetField]:
    """Yield every field of every dataset on offer. Blocks."""
    with open_snapshot(department) as view:
        for dataset in iter_offered_datasets(view):
            member = get_member(view, dataset.publisher)
            description = parse_description(read_document(view.reader.get, dataset.document))
            for field in description.fields:
                yield DatasetField(
                    publisher=dataset.publisher if member is None else member.title,
                    dataset=f"{dataset.publisher}/{dataset.offer.name}",
                    title=dataset.title,
                    field=field.name,
                    meaning=field.meaning or field.title,
                    authoritative=dataset.offer.authoritative,
                )


def tokenize(text: str) -> frozenset[str]:
    """Split a string into case-folded words."""
    return frozenset(re.findall(r"[^\W_]+", text.casefold()))


PAGES = (WebPage("/console/form-check", _show_form_check),)
