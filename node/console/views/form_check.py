"""The form check: which fields of a form a department already holds, so that nobody has to ask."""

import re
from collections.abc import Iterator
from dataclasses import dataclass

from contracts.catalogue import parse_description
from contracts.consortium import member
from ledger.store_keys import read_document
from node.console.page_context import PageContext, PageResponse, WebPage
from node.http.pagination import offered, snapshot_of
from node.tasks.department import Department

WANTED_MAX = 100
"""Fields of a form that are looked for at once."""

HOLDERS_MAX = 3
"""Holders that are named for each field."""


@dataclass(frozen=True, slots=True)
class HeldField:
    """A field of a dataset. publisher: title of the department. dataset: publisher/name."""

    publisher: str
    dataset: str
    title: str
    field: str
    meaning: str
    authoritative: bool


class FormField:
    """A field of a form, with the fields of datasets that are likely the same."""

    def __init__(self, text: str, holders: list[HeldField]) -> None:
        """Read the text once. It can be long, and a city has thousands of fields."""
        self.holders = holders
        self._words = words_of(text)
        self._part = "" if text.isascii() else text.casefold()

    def fits(self, words: frozenset[str], meaning: str) -> bool:
        """Tell whether a dataset's field is likely this one. words: of its name and its meaning.

        It is if it has all words of this one. Chinese has no spaces, so there a part of the meaning
        is enough.
        """
        is_part = bool(self._part) and self._part in meaning
        return is_part or (bool(self._words) and self._words <= words)


def _page(visit: PageContext) -> PageResponse:
    text = str(visit.typed.get("fields", ""))
    wanted = list(dict.fromkeys(filter(None, map(str.strip, re.split(r"[\n\t;]+", text)))))
    found: dict[str, list[HeldField]] = {each: [] for each in wanted[:WANTED_MAX]}
    if found:
        fields = [FormField(each, holders) for each, holders in found.items()]
        for holder in _offered(visit.service):
            words, meaning = words_of(f"{holder.field} {holder.meaning}"), holder.meaning.casefold()
            for each in fields:
                if each.fits(words, meaning):
                    each.holders.append(holder)
    for holders in found.values():
        holders.sort(key=lambda each: (not each.authoritative, each.dataset, each.field))
    return visit.show(
        "forms.html",
        text=text,
        found=found,
        to_ask=[each for each, holders in found.items() if not holders],
        left_out=max(0, len(wanted) - WANTED_MAX),
        holders_max=HOLDERS_MAX,
    )


def _offered(service: Department) -> Iterator[HeldField]:
    """Yield each field of each dataset that is offered. Blocks."""
    with snapshot_of(service) as view:
        for known in offered(view):
            owner = member(view, known.publisher)
            described = parse_description(read_document(view.reader.get, known.document))
            for field in described.fields:
                yield HeldField(
                    publisher=known.publisher if owner is None else owner.title,
                    dataset=f"{known.publisher}/{known.offer.name}",
                    title=known.title,
                    field=field.name,
                    meaning=field.meaning,
                    authoritative=known.offer.authoritative,
                )


def words_of(text: str) -> frozenset[str]:
    """Return the words of a text, in lower case."""
    return frozenset(re.findall(r"[^\W_]+", text.casefold()))


PAGES = (WebPage("/console/forms", _page),)
