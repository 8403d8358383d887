"""The form check page: finds the fields of a form that some department already provides."""

import re
from collections.abc import Iterator

from contracts.catalogue import Dataset, Field, parse_description
from ledger.store_keys import read_document
from node.console.page_context import PageContext, PageResponse, WebPage
from node.handlers.catalogue_search import field_text, is_internal, parse_terms
from node.handlers.context import DepartmentContext
from node.handlers.ledger_reads import open_snapshot

FIELDS_MAX = 100
"""Maximum number of form fields checked per request."""

MATCHES_MAX = 3
"""Maximum number of matches shown per form field."""


def _show_form_check(ctx: PageContext) -> PageResponse:
    """Match each label with the dataset fields that contain all its words."""
    text = str(ctx.form.get("fields", ""))
    labels = list(dict.fromkeys(filter(None, map(str.strip, re.split(r"[\n\t;]+", text)))))
    terms = {label: parse_terms(label, whole_words=True) for label in labels[:FIELDS_MAX]}
    matches_by_label: dict[str, list[tuple[Dataset, Field]]] = {label: [] for label in terms}
    for dataset, field in _published_fields(ctx.department) if labels else ():
        searched = field_text(field)
        for label, label_terms in terms.items():
            if label_terms and all(term in searched for term in label_terms):
                matches_by_label[label].append((dataset, field))
    for matches in matches_by_label.values():
        matches.sort(key=lambda match: not match[0].offer.authoritative)
    return ctx.render(
        "form_check.html",
        text=text,
        matches_by_label=matches_by_label,
        unmatched=[label for label, matches in matches_by_label.items() if not matches],
        omitted_count=max(0, len(labels) - FIELDS_MAX),
        matches_max=MATCHES_MAX,
    )


def _published_fields(department: DepartmentContext) -> Iterator[tuple[Dataset, Field]]:
    """Yield every field of every dataset that the catalogue lists. Blocks."""
    with open_snapshot(department) as view:
        for dataset in view.iter_offered_datasets():
            if not is_internal(dataset, department.name):
                description = parse_description(read_document(view.reader.get, dataset.document))
                yield from ((dataset, field) for field in description.fields)


PAGES = (WebPage("/console/form-check", _show_form_check),)
