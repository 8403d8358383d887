"""Access modes: a request either names its data subjects, or it is reported to everybody.

Any filter can single somebody out, even if no row matches. So the mode, and not the result, decides
who learns of a request:

| mode     | query                          | reported to                                        |
|----------|--------------------------------|----------------------------------------------------|
| `lookup` | `=` or `in` on a subject field | the named persons, and the others in their rows    |
| `search` | any other conditions           | the persons in the response; everybody, as a count |
| `export` | no conditions, or only `since` | everybody                                          |

A dataset without a subject field has nobody to name. There, `=` or `in` on any field is a lookup,
unless it tests for null: a missing value is no key.

A service has the single mode `call`, because no node can tell whom a call is about. Its receipts
say `read` or `write`. A call is reported to the persons whom its locators find, and to everybody as
a count.

The provider, the consumer and auditors all use `classify_query`. The receipt line states the mode,
so contracts enforce the grant's modes and count searches and exports.
"""

from collections.abc import Iterable, Mapping

from contracts.catalogue import (
    AccessMode,
    Condition,
    Dataset,
    Description,
    Query,
    ReceiptMode,
    has_resident_subject,
    to_identifier,
)
from contracts.grants import GrantRequest
from contracts.refusals import Refusal

TABLE_MODES: tuple[AccessMode, ...] = ("export", "lookup", "search")
"""The access modes of a table, sorted as in a grant."""

_EQUALITY = ("=", "in")


def classify_query(query: Query) -> ReceiptMode:
    """Return the access mode of a query that was parsed with the dataset's `published` fields."""
    if query.select_all or not query.conditions:
        return "export"
    if any(field.is_subject for field in query.published):
        return "lookup" if naming_conditions(query) else "search"
    has_key = any(each.operator in _EQUALITY and not each.tests_null for each in query.conditions)
    return "lookup" if has_key else "search"


def naming_conditions(query: Query) -> list[Condition]:
    """Return the query's conditions on subject fields, which are all `=` or `in`.

    A lookup reads and tags all rows that match the first one. Local numbers come first, so that
    naming a wrong owner beside a number plate does not hide the lookup from the real owner.
    """
    naming = [each for each in query.conditions if each.field.is_subject]
    return sorted(naming, key=lambda each: each.field.subject_kind != "local")


def named_identifiers(condition: Condition) -> list[str]:
    """Return the identifiers in one of the `naming_conditions`."""
    return [to_identifier(condition.field, value) for value in condition.operands]


def named_subjects(query: Query) -> frozenset[str]:
    """Return the identifiers of all persons whom a query names."""
    return frozenset(name for each in naming_conditions(query) for name in named_identifiers(each))


def accessed_fields(
    dataset: Dataset | Description, terms: GrantRequest, fields: Iterable[str], query: Query
) -> dict[str, frozenset[str]]:
    """Group the fields that a request returns or filters on by the person whom they are about.

    The fields of the grant's row filter count too: a row's absence reveals something about them.
    If the rows are about residents, a lookup by a local number is also about the row's resident:
    the owner of a vehicle sees who looked up its plate, whichever fields were returned.

    Returns:
        The field names by subject field. Empty if the dataset has no subject field.
    """
    if dataset.subject_field is None:
        return {}
    names = {
        *fields,
        *(c.field.name for c in query.conditions),
        *(c.field for c in terms.row_filter),
    }
    about = dict(dataset.about)
    grouped: dict[str, set[str]] = {}
    for name in sorted(names):
        grouped.setdefault(about.get(name, dataset.subject_field), set()).add(name)
    for condition in naming_conditions(query):
        if condition.field.subject_kind == "local" and has_resident_subject(dataset):
            grouped.setdefault(dataset.subject_field, set()).add(condition.field.name)
    return {subject_field: frozenset(group) for subject_field, group in grouped.items()}


def named_fields(query: Query, accessed: Mapping[str, frozenset[str]]) -> dict[str, frozenset[str]]:
    """Return the fields that a query alone shows to be about each person whom it names.

    Args:
        accessed: The result of `accessed_fields`.
    """
    named: dict[str, frozenset[str]] = {}
    for condition in naming_conditions(query):
        fields = accessed[condition.field.name]
        for identifier in named_identifiers(condition):
            named[identifier] = named.get(identifier, fields) | fields
    return named


def find_mode_refusal(terms: GrantRequest, mode: ReceiptMode) -> Refusal | None:
    """Return a refusal unless a grant version allows an exchange in this mode."""
    if ("call" if mode in ("read", "write") else mode) in terms.modes:
        return None
    return Refusal("mode-not-granted", f"the grant allows {' and '.join(terms.modes)}, not {mode}")


def find_query_refusal(terms: GrantRequest, query: Query) -> Refusal | None:
    """Return a refusal unless a grant version allows a query's mode."""
    return find_mode_refusal(terms, classify_query(query))


def find_requested_modes_refusal(terms: GrantRequest, dataset: Dataset) -> Refusal | None:
    """Return a refusal if a grant version's modes are malformed or contradict its other terms."""
    if dataset.service is not None and terms.modes != ("call",):
        detail = "a service is granted whole, so its only mode is call; leave out the modes"
        return Refusal("invalid-modes", detail)
    if dataset.service is None and "call" in terms.modes:
        return Refusal("invalid-modes", "only a service can be called")
    if not terms.modes or list(terms.modes) != sorted(set(terms.modes)):
        return Refusal(
            "invalid-modes", "list at least one mode; the list must be sorted and unique"
        )
    if "export" in terms.modes and terms.limits.subjects_max:
        return Refusal(
            "invalid-modes", "an export covers everybody, so it excludes a limit on data subjects"
        )
    return None


def default_modes(dataset: Dataset | None, *, limits_subjects: bool) -> tuple[AccessMode, ...]:
    """Return the modes for a request that lists none: only `lookup` for a personal table."""
    if dataset is not None and dataset.service is not None:
        return ("call",)
    if dataset is None or dataset.is_personal:
        return ("lookup",)
    return ("lookup", "search") if limits_subjects else TABLE_MODES
