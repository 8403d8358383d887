"""Validates the number for which an officer or an auditor searches (`contracts.coverage`)."""

from common.identifiers import NumberFormat, derive_identifier
from common.typed_numbers import read_number
from contracts.catalogue import SourceField, get_dataset, get_subject_fields
from contracts.resident_number import get_resident_number
from contracts.state import View


class InvalidSearch(ValueError):
    """The search could find nobody. The message says why, without repeating the number."""


def parse_searched_number(
    view: View, number: str, *, dataset: str | None = None, field: str | None = None
) -> str:
    """Return the identifier under which accesses to a person's data are tagged.

    Args:
        dataset: The "publisher/name" of a local number's dataset, or None for a resident number.
        field: The local number's field. Required only if the dataset has several.

    Raises:
        InvalidSearch: The resident number is malformed, or there is no such local field.
    """
    if dataset is not None:
        return derive_identifier(_get_local_field(view, dataset, field), number)
    if field is not None:
        raise InvalidSearch("a field needs its dataset")
    declared = get_resident_number(view)
    if declared is None:
        raise InvalidSearch("the consortium has no resident number; name the number's dataset")
    if NumberFormat(declared.patterns).is_official(number):
        return number
    if (official := read_number(declared.patterns, number)) is None:
        raise InvalidSearch(
            f"this is not a valid resident number ({declared.title}); write it in the format "
            f"{' or '.join(declared.patterns)}, or name the dataset if it is a local number"
        )
    return official


def _get_local_field(view: View, dataset_name: str, field: str | None) -> SourceField:
    publisher, _, name = dataset_name.partition("/")
    dataset = get_dataset(view, publisher, name) if dataset_name.isascii() else None
    if dataset is None:
        raise InvalidSearch(f"there is no dataset {dataset_name}; write it as publisher/name")
    local = [each for each in get_subject_fields(dataset).values() if each.subject_kind == "local"]
    if not local:
        raise InvalidSearch(
            f"{dataset_name} has no local numbers; search for a resident number without a dataset"
        )
    matches = [each for each in local if field in (None, each.name)]
    if len(matches) != 1:
        names = " or ".join(each.name for each in local)
        raise InvalidSearch(f"name the field of {dataset_name} that has this number: {names}")
    return matches[0]
