"""Which grants a search for a person covers, and which datasets its result must name as uncovered.

1. A resident number is searched under all grants, except those with the coverage `none`.
2. A local number is searched only in its own dataset. Another dataset can have a field of the same
   name, in which the same number belongs to somebody else.
3. A result for a resident number names the datasets that have local numbers.
"""

from collections.abc import Iterable, Mapping

from contracts.catalogue import Dataset
from contracts.grants import Coverage, Grant, derive_coverage


def is_searched(grant: Grant, dataset: str | None = None) -> bool:
    """Return True if a search must include a grant.

    Args:
        dataset: The "publisher/name" of a local number's dataset, or None for a resident number.
    """
    if dataset is None:
        return grant.coverage != "none"
    return grant.request.dataset_name == dataset


def find_uncovered_by_grants(grants: Iterable[Grant]) -> dict[str, Coverage]:
    """Return the coverage of these grants' datasets unless it is full, by "publisher/name"."""
    combined: dict[str, Coverage] = {}
    for grant in grants:
        name, coverage = grant.request.dataset_name, grant.coverage
        if coverage is not None:
            combined[name] = coverage if combined.get(name, coverage) == coverage else "partial"
    return {name: coverage for name, coverage in sorted(combined.items()) if coverage != "full"}


def find_uncovered(datasets: Iterable[Dataset], used: Iterable[Grant]) -> dict[str, Coverage]:
    """Return the coverage of the datasets that have local numbers, by "publisher/name".

    An offered dataset is named whether or not it was used, so naming it reveals nothing.

    Args:
        used: Grants of whose use the reader may know. A withdrawn dataset is named only if it has
            one of them. They are not read unless there is such a dataset.
    """
    uncovered: dict[str, Coverage] = {}
    withdrawn = set()
    for dataset in datasets:
        name = f"{dataset.publisher}/{dataset.offer.name}"
        coverage = derive_coverage(dataset, dict(dataset.fields))
        if coverage is not None and coverage != "full":
            uncovered[name] = coverage
            if dataset.status == "withdrawn":
                withdrawn.add(name)
    if withdrawn:
        withdrawn.difference_update(find_uncovered_by_grants(used))
    return {name: coverage for name, coverage in uncovered.items() if name not in withdrawn}


def describe_uncovered(uncovered: Mapping[str, Coverage]) -> list[str]:
    """Return a sentence for each dataset that is not fully covered."""
    explanations = {
        "partial": "is partly covered: accesses to data that is linked only to a local number",
        "none": "is not covered: it uses local numbers, so its lookups",
    }
    return [f"{name} {explanations[each]} are not listed." for name, each in uncovered.items()]
