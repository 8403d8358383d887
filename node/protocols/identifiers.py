"""Reads the identifiers of persons from the values that subject locators select."""

import re
import unicodedata

from contracts.catalogue import Dataset, normalize_identifier, normalize_text
from node.protocols.json import Number
from node.protocols.messages import InvalidResponse, invalid_call

_IDENTIFIER = re.compile(r"(?:[^\W\d]|[0-9.:@/+=()-]){1,200}")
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
_SCHEMA_KEYWORD = re.compile(
    "type|title|description|format|pattern|(min|max)(Length|imum)|nullable|readOnly|default|examples?"
)
_ODATA_STRING = re.compile(r"'([^']+)'")
_HYPERLINK = re.compile(
    r"(?:https?://[\w:.@-]+)?(?:/[\w.-]+)+/([\w.-]+?)(?:\.(?:json|xml|api|html|csv|yaml))?/?(?:\?format=\w+)?"
)
"""A link to a person's resource, as in Django REST framework's hyperlinked relations."""


def read_named_identifiers(dataset: Dataset, source: str, value: object) -> list[str]:
    """Return the identifiers in a value of a request, as they are spelled.

    Null and the empty string have none. FHIR's `system|`, which matches anybody, gives "".

    Args:
        source: The parameter, header or expression that selected the value.

    Raises:
        CallRefused: A service could read the value as another person's, or as several.
    """
    if value is None or value == "":
        return []
    if isinstance(value, Number) and value.text.isdigit() and value <= _EXACT_INTEGER_MAX:
        value = value.text
    if isinstance(value, str):
        if value.startswith(f"{source}='"):  # OData's long form of a key
            value = value.removeprefix(f"{source}=")
        tokens = value.split(",")
        if not all(map(_FHIR_TOKEN.fullmatch, tokens)):
            tokens = [value]
        spellings = [_unwrap(token) for token in tokens]
        if all(_is_unambiguous(dataset, spelling) for spelling in spellings if spelling):
            return spellings
    raise invalid_call(
        f"{source} names a person: write the identifier as one string without spaces, commas or "
        "wildcards, and a numeric one in plain digits"
    )


def get_exact_identifier(value: object) -> str:
    """Return what a consent must match. With a system or type, `123` may be somebody else."""
    return value.text if isinstance(value, Number) else str(value).strip("'")


def may_match_others(spelling: str) -> bool:
    """Return whether a service could match an identifier to somebody who has another tag.

    Databases often ignore accents and case in any script. Normalization folds only A to Z.
    """
    letters = [each for each in spelling if not each.isascii()]
    return not spelling or any(
        each.islower() or unicodedata.name(each, "").startswith("LATIN") for each in letters
    )


def read_found_identifier(dataset: Dataset, value: object) -> str:
    """Normalize an identifier in a response, or return "" for none. Raises InvalidResponse."""
    if isinstance(value, dict) and _is_json_schema(value):
        return ""
    if isinstance(value, dict) and _is_fhir_identifier(value):
        value = value.get("value")
    if isinstance(value, Number) and value.text.removeprefix("-").isdigit():
        value = value.text
    if not isinstance(value, str | None) or not (value or "").strip().isprintable():
        raise InvalidResponse("an identifier in the response is neither text nor an integer")
    if value is None or not value.strip():
        return ""
    return normalize_identifier(_unwrap(value), dataset.normalization)


def _is_json_schema(value: dict[str, object]) -> bool:
    """Recognize the declaration of an identifier, which document stores return like any data."""
    declared = value.get("type")
    types = declared if isinstance(declared, list) else [declared]
    is_scalar = any(each in ("string", "integer", "number") for each in types)
    return is_scalar and all(map(_SCHEMA_KEYWORD.fullmatch, value))


def _is_fhir_identifier(value: dict[str, object]) -> bool:
    return bool(value.keys() & {"system", "value"}) and all(map(_FHIR_MEMBER.fullmatch, value))


def _unwrap(text: str) -> str:
    """Return `123` for `urn:example|123`, `Patient/123`, `'123'` and `/persons/123/`."""
    for notation in (_FHIR_TOKEN, _FHIR_REFERENCE, _ODATA_STRING, _HYPERLINK):
        if match := notation.fullmatch(text):
            return match[1]
    return text


def _is_unambiguous(dataset: Dataset, spelling: str) -> bool:
    identifier = normalize_identifier(spelling, dataset.normalization)
    return (
        _IDENTIFIER.fullmatch(identifier) is not None
        and normalize_text(spelling) == spelling
        and unicodedata.is_normalized("NFKC", identifier)
        and not _UNUSUAL_NUMBER.fullmatch(identifier)
    )
