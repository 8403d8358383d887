"""Reads the identifiers of persons from the values that subject locators select."""

import re

from common.identifiers import NumberFormat, derive_forwarded_identifier
from contracts.catalogue import Dataset, SourceField, get_subject_fields
from node.gateway.protocols.json import Number
from node.gateway.protocols.messages import CallRefused, invalid_call

_LENGTH_MAX = 200
_UNUSUAL_NUMBER = re.compile(
    r"(?![0-9]+\Z)(?:\+?[0-9][0-9_]*(?:\.[0-9]*)?(?:e[+-]?[0-9]+)?|0x[0-9a-f]+)", re.IGNORECASE
)
_EXACT_INTEGER_MAX = 2**53 - 1  # JavaScript rounds larger ones (RFC 7493 §2.2).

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


def read_named_identifiers(field: SourceField, source: str, value: object) -> list[str]:
    """Return the identifiers to tag for a value of a request.

    Patterns and expressions are not evaluated, so the persons whom they match are not found.

    Args:
        source: The parameter, header or expression that selected the value.

    Raises:
        CallRefused: The value is a number that services read in different ways.
    """
    if isinstance(value, Number):
        if not value.text.isdigit() or value > _EXACT_INTEGER_MAX:
            raise _ambiguous_number(source)
        value = value.text
    values = [value]
    if isinstance(value, str):
        if value.startswith(f"{source}='"):  # OData's long form of a key
            value = value.removeprefix(f"{source}=")
        tokens = value.split(",")
        values = list(tokens) if all(map(_FHIR_TOKEN.fullmatch, tokens)) else [value]
    numbers = [read_number(each) for each in values]
    for number in numbers:
        # An official number can look like one with an exponent, such as Finland's 010124E1234.
        if _UNUSUAL_NUMBER.fullmatch(number) and not NumberFormat(field.patterns).is_official(
            number
        ):
            raise _ambiguous_number(source)
    return [
        derive_forwarded_identifier(field, each) for each in numbers if 0 < len(each) <= _LENGTH_MAX
    ]


def read_number(value: object) -> str:
    """Return the number in printable text, an integer or a FHIR Identifier, or else ""."""
    if isinstance(value, dict) and _is_fhir_identifier(value):
        value = value.get("value")
    if isinstance(value, Number) and value.text.removeprefix("-").isdigit():
        value = value.text
    if not isinstance(value, str) or not value.strip() or not value.strip().isprintable():
        return ""
    return _unwrap(value.strip())


def _ambiguous_number(source: str) -> CallRefused:
    return invalid_call(
        f"{source} names a person: write the number in plain digits, and a large one as a string"
    )


def _is_fhir_identifier(value: dict[str, object]) -> bool:
    return bool(value.keys() & {"system", "value"}) and all(map(_FHIR_MEMBER.fullmatch, value))


def _unwrap(text: str) -> str:
    """Return `123` for `urn:example|123`, `Patient/123`, `'123'` and `/persons/123/`."""
    for notation in (_FHIR_TOKEN, _FHIR_REFERENCE, _ODATA_STRING, _HYPERLINK):
        if match := notation.fullmatch(text):
            return match[1]
    return text
