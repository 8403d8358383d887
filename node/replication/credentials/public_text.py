"""Keeps resident numbers out of new records, which every member stores for ever.

1. A record that must not wait has its numbers masked (`mask_body`).
2. Any other record is refused if it has a number in any string of its body or document, unless the
   ledger already has that number in the same grant or dataset (`find_number_error`).

The contracts do not apply these rules, because older records must stay valid.
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any

import msgspec

from common.typed_numbers import find_marked_numbers, find_numbers, mask_numbers
from contracts.calendars import parse_calendar
from contracts.catalogue import DatasetOffer, parse_description
from contracts.governance import Propose
from contracts.membership import RemoveIssuer, SuspendDepartment
from contracts.row_filters import RowCondition
from contracts.shared_documents import DocumentPublish
from contracts.vocabularies import parse_vocabulary
from ledger.codec import Format
from ledger.errors import Malformed
from ledger.genesis import SignedEnrolment, open_enrolment
from ledger.records import DOCUMENT_BYTES_MAX
from node.errors import LocalizedText

MASKED_KINDS = frozenset(
    {
        "dataset.withdraw",
        "emergency.review",
        "emergency.start",
        "grant.revoke",
        "grant.suspend",
        "grant.withdraw",
        "key.revoke",
        "policy.withdraw",
    }
)
"""The records that end access, or concern an emergency."""

MASKED_WARNING = LocalizedText(
    "What looks like a resident number is masked, since all members can read the text. To keep a "
    "case number, write it like nonpersonal:2027-00123"
)

_PROSE = frozenset({"description", "findings", "legal_reference", "reason", "situation"})
"""The fields in which masking changes nothing that a program acts on."""

REFERENCES = frozenset(
    {
        *("client_id", "dataset", "department", "host", "legal_basis", "patterns", "portal"),
        *("provider", "publisher", "purpose", "rpc_address", "url"),
    }
)
"""The fields that hold an address, a pattern, or the name of something already on the ledger."""

_CEDAR_PROSE = re.compile(r'"(?:\\.|[^"\\])*+"|//.*')


def mask_body(patterns: tuple[str, ...], kind: str, body: Format) -> Format:
    """Mask the numbers in the prose of a record that must not wait. Leave others unchanged."""

    def mask(value: Any, name: str) -> Any:
        if isinstance(value, Format):
            fields = msgspec.structs.asdict(value).items()
            return msgspec.structs.replace(value, **{key: mask(each, key) for key, each in fields})
        if isinstance(value, tuple):
            return tuple(mask(each, name) for each in value)
        return mask_numbers(patterns, value) if name in _PROSE and isinstance(value, str) else value

    ends = isinstance(body, Propose) and isinstance(body.action, SuspendDepartment | RemoveIssuer)
    return mask(body, "") if ends or kind in MASKED_KINDS else body


def find_number_error(
    patterns: tuple[str, ...],
    body: Format,
    *,
    actor: str = "",
    document: bytes | None = None,
    published: Iterable[object] = (),
) -> LocalizedText | None:
    """Name the first field that has a new resident number, or return None.

    A number that `nonpersonal:` marks in one field is accepted in all, since a row filter has no
    room for the mark.

    Args:
        published: The values on the ledger that the record changes or refers to.
    """
    strings = [("actor", actor), *_list_strings(body)]
    strings += _list_strings(_parse_document(body, document), "document")
    found = [
        (name, each) for name, text in strings for each in find_numbers(patterns, text).values()
    ]
    if not found:
        return None
    accepted = {each for _, text in strings for each in find_marked_numbers(patterns, text)}
    for _, text in _list_strings(tuple(published)):
        accepted.update(find_numbers(patterns, text).values())
    new = ((name, number) for name, number in found if number not in accepted)
    return next((_describe_error(*each) for each in new), None)


def _describe_error(field: str, number: str) -> LocalizedText:
    error = LocalizedText(
        "`%(field)s` seems to contain a resident number, ending in %(digits)s. Remove it, because "
        "all members can read this text and nobody can erase it. If it is a telephone number, "
        "write it with + and the country code. If it is a case number or otherwise identifies "
        "nobody, write it like nonpersonal:2027-00123",
        field=field,
        digits=number[-2:],
    )
    if field in _PROSE:
        return error
    return LocalizedText(
        "%(error)s. If this field cannot take that form, repeat the number in that form in the "
        "description or reason",
        error=error,
    )


def _parse_document(body: Format, document: bytes | None) -> object:
    if document is None or len(document) > DOCUMENT_BYTES_MAX:  # It is refused for its size.
        return None
    with suppress(Malformed):  # The contract refuses it, and says why.
        if isinstance(body, DatasetOffer):
            return parse_description(document)
        if isinstance(body, DocumentPublish):
            return (parse_calendar if body.kind == "calendar" else parse_vocabulary)(document)
    return tuple(_CEDAR_PROSE.findall(document.decode(errors="replace")))


def _list_strings(value: object, name: str = "") -> Iterator[tuple[str, str]]:
    """Yield each string that somebody may have typed, with the name of its field."""
    if isinstance(value, str) and name not in REFERENCES:
        yield name, value
    elif isinstance(value, tuple):
        for each in value:
            yield from _list_strings(each, name)
    elif isinstance(value, RowCondition):
        if value.operator in ("=", "in"):  # A bound is an amount or a time.
            yield from _list_strings(value.values, name)
    elif isinstance(value, SignedEnrolment):
        with suppress(Malformed):
            yield from _list_strings(open_enrolment(value).enrolment)
    elif isinstance(value, Format):
        for field, each in msgspec.structs.asdict(value).items():
            yield from _list_strings(each, field)
