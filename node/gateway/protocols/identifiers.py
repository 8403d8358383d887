"""Reads the identifiers of persons from the values that subject locators select."""

import re
from collections.abc import Iterable, Iterator

from common.identifiers import (
    NumberFormat,
    derive_forwarded_identifier,
    describe_service_format,
    is_unreadable,
)
from contracts.catalogue import Dataset, SourceField, get_subject_fields
from node.gateway.protocols.json import Number
from node.gateway.protocols.messages import CallRefused, invalid_call

_LENGTH_MAX = 200
_UNUSUAL_NUMBER = re.compile(
    r"(?![0-9]+\Z)(?:\+?[0-9][0-9_]*(?:\.[0-9]*)?(?:e[+-]?[0-9]+)?|0x[0-9a-f]+)", re.IGNORECASE
)
_EXACT_INTEGER_MAX = 2**53 - 1  # JavaScript rounds larger ones (RFC 7493 §2.2).
_LIST_SEPARATOR = re.compile(r"[,;|\s]+")

_FHIR_TOKEN = re.compile(r"(?:[a-z]+:[\w:/.-]+)?\|([^|,]*)")
_FHIR_REFERENCE = re.compile(
    r"(?:https?://[\w:/.-]+/)?(?:Patient|Person|Practitioner|RelatedPerson)"
    r"/([\w.-]+)(?:/_history/[\w.-]+)?"
)
_FHIR_MEMBER = re.compile("_?(id|extension|use|type|system|value|period|assigner)")
_ODATA_STRING = re.compile(r"'([^']+)'")
_HYPERLINK = re.compile(
    r"(?:https?://[\w:.@-]+)?(?:/[\w.-]+)+/([\w.-]+?)(?:\.(?:json|xml|api|html|csv|yaml))?/?(?:\?format=\w+)?"
)
"""A link to a person's resource, as in Django REST framework's hyperlinked relations."""


def get_subject_field(dataset: Dataset, patterns: tuple[str, ...]) -> SourceField:
    """Return the only subject field of a service that has locators.

    Args:
        patterns: Those of the resident number.
    """
    (field,) = get_subject_fields(dataset, patterns).values()
    return field


def iter_distinct(values: Iterable[object]) -> Iterator[object]:
    """Yield values without repeating a string or a number. A body may name one person often."""
    seen: set[object] = set()
    for value in values:
        if isinstance(value, str | Number):
            key = (value.text,) if isinstance(value, Number) else value  # 1.0 is not 1
            if key in seen:
                continue
            seen.add(key)
        yield value


def iter_named_identifiers(field: SourceField, source: str, value: object) -> Iterator[str]:
    """Yield the identifiers to tag for a value of a request.

    Args:
        source: The parameter, header or expression that selected the value.

    Raises:
        CallRefused: The value is a number that services read in different ways. Or it should be a
            resident number and is none, so that the service could find a person who gets no entry.
    """
    if isinstance(value, Number):
        if not value.text.isdigit() or value > _EXACT_INTEGER_MAX:
            raise _ambiguous_number(source)
        value = value.text
    value = convert_spelled(field, value)
    values = [value]
    if isinstance(value, str):
        if value.startswith(f"{source}='"):  # OData's long form of a key
            value = value.removeprefix(f"{source}=")
        tokens = value.split(",")
        is_fhir = all(map(_FHIR_TOKEN.fullmatch, tokens))
        values = list(tokens) if is_fhir else split_list(field, value)
    for each in iter_distinct(values):
        number = read_number(each)
        # An official number can look like one with an exponent, such as Finland's 010124E1234.
        if _UNUSUAL_NUMBER.fullmatch(number) and not NumberFormat(field.patterns).is_official(
            number
        ):
            raise _ambiguous_number(source)
        if hides_resident(field, each):
            remedy = describe_service_format(field.patterns, field.spelling)
            raise invalid_call(f"{source} must be a resident number; {remedy}")
        if 0 < len(number) <= _LENGTH_MAX:
            yield derive_forwarded_identifier(field, number)


def convert_spelled(field: SourceField, value: object) -> object:
    """Return a value with official numbers in place of those in the service's spelling.

    This comes first, because a spelling can look like a list, a fraction or a sentence.
    """
    text = _unwrap_identifier(value)
    if not isinstance(text, str):
        return value
    converted = NumberFormat(field.patterns, field.spelling).convert_spelled(text)
    return value if converted == text else converted


def split_list(field: SourceField, value: object) -> list[object]:
    """Return the items of a string that lists resident numbers, or else only the value itself."""
    if not isinstance(value, str) or field.subject_kind != "resident":
        return [value]
    items = [each for each in _LIST_SEPARATOR.split(value) if each]
    # With their leading zeros restored, the groups of `9999 90 019` would be three other persons.
    parse = NumberFormat(field.patterns).parse
    is_list = len(items) > 1 and all(parse(read_number(x), pad=False) for x in iter_distinct(items))
    return list(items) if is_list else [value]


def hides_resident(field: SourceField, value: object) -> bool:
    """Return True if a value should be a resident number, but is neither that nor empty."""
    value = _unwrap_identifier(value)
    is_empty = not value.strip() if isinstance(value, str) else value in (None, [], {})
    if is_empty or field.subject_kind != "resident":
        return False
    number = read_number(value)
    return len(number) > _LENGTH_MAX or is_unreadable(derive_forwarded_identifier(field, number))


def read_number(value: object) -> str:
    """Return the number in printable text, an integer or a FHIR Identifier, or else ""."""
    value = _unwrap_identifier(value)
    if isinstance(value, Number) and value.text.removeprefix("-").isdigit():
        value = value.text
    if not isinstance(value, str) or not value.strip() or not value.strip().isprintable():
        return ""
    return _unwrap(value.strip())


def _ambiguous_number(source: str) -> CallRefused:
    return invalid_call(
        f"{source} names a person: write the number in plain digits, and a large one as a string"
    )


def _unwrap_identifier(value: object) -> object:
    """Return the `value` of a FHIR Identifier, and anything else unchanged."""
    if not isinstance(value, dict) or not value.keys() & {"system", "value"}:
        return value
    return value.get("value") if all(map(_FHIR_MEMBER.fullmatch, value)) else value


def _unwrap(text: str) -> str:
    """Return `123` for `urn:example|123`, `Patient/123`, `'123'` and `/persons/123/`."""
    for notation in (_FHIR_TOKEN, _FHIR_REFERENCE, _ODATA_STRING, _HYPERLINK):
        if match := notation.fullmatch(text):
            return match[1]
    return text
