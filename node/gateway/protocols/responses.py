"""Finds the persons in a service's response, where the operation's locators point.

The response is never changed or refused because of its body. If no locator can read it, the call
is still counted in everybody's access log.
"""

from collections.abc import Callable, Iterator

from common.identifiers import derive_forwarded_identifier
from contracts.catalogue import Dataset
from contracts.services import Operation
from node.gateway.protocols.bodies import get_media_type, get_syntax, parse_json_response, peek_body
from node.gateway.protocols.identifiers import (
    convert_spelled,
    get_subject_field,
    hides_resident,
    iter_distinct,
    read_number,
    split_list,
)
from node.gateway.protocols.json import InvalidJson, find_values
from node.gateway.protocols.multipart import InvalidMultipart, parse_first_part
from node.gateway.protocols.xml import InvalidXml, XmlDocument

_DEFAULT_TYPES = ("", "text/html", "text/plain")
"""What frameworks send if the program sets no media type, even for JSON or XML."""

_SENTENCE_ENDS = (".", "!", "。")
"""A validation error often has a message in an identifier's place: `{"id": ["It is taken."]}`."""

_MULTIPART = "multipart/related"


def find_subjects(
    dataset: Dataset,
    operation: Operation,
    content_type: str,
    body: Iterator[bytes],
    *,
    patterns: tuple[str, ...],
    parse_bytes_max: int,
    on_unreadable: Callable[[], None] = lambda: None,
) -> tuple[set[str], Iterator[bytes]]:
    """Return the identifiers to tag for a response of any status, and its whole body again.

    Args:
        body: Without any content coding.
        patterns: Those of the resident number.
        parse_bytes_max: Larger documents are not read. Attachments do not count.
        on_unreadable: Called once if a value should be a resident number, but is none.
    """
    media_type = get_media_type(content_type)
    syntax = "xml" if media_type == _MULTIPART else get_syntax(content_type)
    expressions: dict[str, list[str]] = {}
    for locator in operation.response_subjects:
        if locator.location == syntax or media_type in _DEFAULT_TYPES:
            expressions.setdefault(locator.location, []).append(locator.expression)
    if not expressions or not operation.may_find_others:
        return set(), body
    start, body = peek_body(body, parse_bytes_max)
    values: list[object] = []
    if len(start) <= parse_bytes_max or media_type == _MULTIPART:
        if "json" in expressions:
            values += _find_in_json(start, content_type, expressions["json"])
        if "xml" in expressions:
            values += _find_in_xml(start, content_type, expressions["xml"])
    field = get_subject_field(dataset, patterns)
    values = [convert_spelled(field, each) for each in iter_distinct(values)]
    values = [each for each in values if not read_number(each).endswith(_SENTENCE_ENDS)]
    values = list(iter_distinct(item for each in values for item in split_list(field, each)))
    if any(hides_resident(field, each) for each in values):
        on_unreadable()
    numbers = filter(None, map(read_number, values))
    return {derive_forwarded_identifier(field, each) for each in numbers}, body


def _find_in_json(data: bytes, content_type: str, expressions: list[str]) -> list[object]:
    try:
        document = parse_json_response(data, content_type)
        return [value for each in expressions for value in find_values(document, each)]
    except InvalidJson:
        return []


def _find_in_xml(data: bytes, content_type: str, expressions: list[str]) -> list[object]:
    try:
        if get_media_type(content_type) == _MULTIPART:
            root = parse_first_part(content_type, data)
            data, content_type = root.body, f"{content_type};{root.headers.get('content-type', '')}"
        document = XmlDocument(data, content_type)
        return [value for each in expressions for value in document.find_values(each)]
    except InvalidMultipart, InvalidXml:
        return []
