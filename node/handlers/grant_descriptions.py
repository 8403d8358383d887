"""Looks up grants, and describes their departments, fields and terms in the reader's language."""

from collections.abc import Iterator

from common.i18n import Language
from contracts.calendars import DAY_MS
from contracts.catalogue import Dataset, Field, get_dataset
from contracts.consortium import get_member
from contracts.grants import Grant
from contracts.retention import get_holds
from contracts.state import View
from contracts.vocabularies import get_current_terms
from node.storage.leveldb import StateView


def iter_grants(view: StateView, department: str) -> Iterator[Grant]:
    """Yield all grants that a department provides or holds. Blocks, and reads every grant."""
    for grant in view.grants():
        if department in (grant.consumer, grant.request.provider):
            yield grant


def get_grant_dataset(view: View, grant: Grant) -> Dataset:
    """Return the dataset that a grant is for."""
    dataset = get_dataset(view, grant.request.provider, grant.request.dataset)
    assert dataset is not None, "datasets are never deleted"
    return dataset


def get_department_title(view: View, name: str, language: Language) -> str:
    """Return a department's title, or its name if it has none."""
    member = get_member(view, name)
    return name if member is None else language.localize(member) or name


def get_field_title(field: Field, language: Language) -> str:
    """Return a field's title, or "". An operation without one is known by its short summary."""
    title = language.localize(field)
    if title or field.type != "operation":
        return title
    summary = language.select(field.meaning_translations, field.meaning)
    return summary if len(summary) <= 80 else ""


def load_field_titles(view: StateView, dataset_id: str, language: Language) -> dict[str, str]:
    """Return the titles that the fields of "publisher/name" have, by name. Blocks."""
    publisher, _, name = dataset_id.partition("/")
    dataset = get_dataset(view, publisher, name) if name else None
    if dataset is None:
        return {}
    fields = view.read_description(dataset).fields
    return {field.name: title for field in fields if (title := get_field_title(field, language))}


def describe_term(view: View, _: Language, term: str, text: str) -> str:
    """Describe a purpose or a legal basis by its vocabulary term and the grant's own words."""
    return _(": ").join(filter(None, (_.format_term(term, get_current_terms(view)), text)))


def describe_retention(view: View, grant: Grant, _: Language) -> str:
    """Describe how long the receipts under a grant can be linked to people."""
    if get_holds(view, grant):
        return _("until a legal hold is lifted")
    days = -(-get_grant_dataset(view, grant).offer.retention_ms // DAY_MS)
    return _("at least %(days)s days") % {"days": days}
