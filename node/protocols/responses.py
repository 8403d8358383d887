"""Decides what is released of a service's response, and finds the persons in it.

| response                          | operation granted whole        | fields withheld, or consent |
|-----------------------------------|--------------------------------|-----------------------------|
| nothing to search or filter       | streams                        | streams                     |
| JSON, or XML that a locator reads | searched for persons           | searched, then filtered     |
| one of the `document_types`       | streams                        | refused                     |
| any other media type              | streams, counted as a search   | refused                     |
| error or redirect                 | searched for persons           | replaced                    |

A body that only accompanies a status, such as "Created", is dropped instead of being refused.
"""

import json
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import unquote

from msgspec.structs import replace

from contracts.access_modes import classify_call
from contracts.services import ResponseHead, SubjectLocator, get_operation_name
from node.protocols import error_bodies, paging, soap
from node.protocols.bodies import (
    get_media_type,
    get_syntax,
    matches_media_type,
    parse_json_response,
    parse_media_type,
    peek_body,
    read_whole_body,
)
from node.protocols.calls import get_fields_about, named_subjects
from node.protocols.headers import build_response_head, restrict_response_head, withhold_headers
from node.protocols.identifiers import read_found_identifier
from node.protocols.json import (
    FilteredJson,
    InvalidJson,
    filter_json,
    find_members,
    find_values,
    iter_texts,
    serialize_json,
)
from node.protocols.messages import CallRefused, InvalidResponse, ParsedRequest, ReleasedResponse
from node.protocols.restrictions import CallRestrictions
from node.protocols.xml import InvalidXml, XmlDocument

_DEFAULT_TYPES = ("", "text/html", "text/plain")
"""What frameworks send if the program sets no media type, whether for a message or for JSON."""

_EMBEDS_RESOURCES = re.compile("(?i)expand|embed|include|populate")
_NOT_JSON = object()
_UNREADABLE = (CallRefused, InvalidJson, InvalidResponse, InvalidXml)


class ResponseReader:
    """Reads the response to one call.

    Args:
        parse_bytes_max: Maximum size of a body that must be parsed.

    Attributes:
        subjects: The named persons, and after `read` also those in the response. They are found
            before filtering, so removing an identifier does not hide its person.
        mode: The call's access mode. `read` may change it to `search`.
    """

    def __init__(
        self, restrictions: CallRestrictions, parsed: ParsedRequest, *, parse_bytes_max: int
    ) -> None:
        self._restrictions = restrictions
        self._dataset = restrictions.dataset
        self._fields = restrictions.fields
        self._parsed = parsed
        self._operation = parsed.operation
        self._parse_bytes_max = parse_bytes_max
        self._locators = [
            locator
            for locator in self._operation.response_subjects
            if get_fields_about(self._operation, locator, self._fields)
        ]
        self.subjects = named_subjects(self._dataset, parsed, self._fields)
        self.mode = classify_call(self._dataset, parsed.call)

    def read(
        self, status: int, headers: Iterable[tuple[str, str]], body: Iterator[bytes]
    ) -> ReleasedResponse:
        """Return the response to release.

        Args:
            headers: With lowercase names.
            body: Without any content coding.

        Raises:
            CallRefused: The grant does not allow this response.
            InvalidResponse: It must be searched or filtered, but is malformed or too large.
        """
        restrictions = self._restrictions
        head = build_response_head(self._parsed.call.method, status, headers)
        if not restrictions.is_unrestricted:
            head = restrict_response_head(
                self._operation, head, is_filtered=restrictions.is_filtered
            )
        if restrictions.withheld_fields and self._parsed.call.method == "HEAD":
            head = _withhold_cursors(head)
        if status == 304:  # It has no body, and its headers describe the client's copy.
            return ReleasedResponse(head, iter(()))
        if status >= 300 and not restrictions.is_unrestricted:
            return error_bodies.replace_body(self._dataset, self._parsed, head)
        if self._dataset.subject_field is None and not restrictions.withheld_fields:
            return ReleasedResponse(head, body)
        try:
            return self._inspect(head, body)
        except _UNREADABLE as error:
            if self._only_accompanies_status(head):
                return error_bodies.drop_body(head)
            if isinstance(error, InvalidJson | InvalidXml):
                raise InvalidResponse(str(error)) from None
            raise

    def _inspect(self, head: ResponseHead, body: Iterator[bytes]) -> ReleasedResponse:
        assert self._dataset.service is not None
        if head.status >= 300:
            return self._read_error(head, body)
        if self._dataset.service.protocol == "soap":
            return self._read_soap(head, body)
        if self._locators or self._may_have_withheld(head) or self._is_undeclared_page(head):
            return self._read_rest(head, body)
        return ReleasedResponse(head, body)

    def _may_have_withheld(self, head: ResponseHead) -> bool:
        """Of an operation without response fields, documents such as PDF are granted whole."""
        has_records = get_syntax(head.content_type) == "json" or self._is_undeclared_page(head)
        restrictions = self._restrictions
        return restrictions.is_filtered or (has_records and bool(restrictions.withheld_fields))

    def _is_undeclared_page(self, head: ResponseHead) -> bool:
        """A framework can render any response as a page, with forms that list other records."""
        media_type = get_media_type(head.content_type)
        return "html" in media_type and media_type not in self._operation.document_types

    def _only_accompanies_status(self, head: ResponseHead) -> bool:
        is_message = get_media_type(head.content_type) in _DEFAULT_TYPES
        confirms_write = self._operation.effect == "write" and is_message
        return confirms_write or head.status in (201, 202) or head.status >= 300

    def _read_rest(self, head: ResponseHead, body: Iterator[bytes]) -> ReleasedResponse:
        start, body = peek_body(body, 0)
        if not start:
            return ReleasedResponse(head, body)
        content_type = head.content_type
        syntax = get_syntax(content_type)
        is_filtered = self._restrictions.is_filtered
        locations = {each.location for each in self._locators}
        if syntax == "xml" and "xml" in locations and not is_filtered:
            data = read_whole_body(body, self._parse_bytes_max)
            self._tag_xml(XmlDocument(data, content_type))
            return ReleasedResponse(head, iter([data]))
        is_fragment = dict(head.headers).get("content-range", "").startswith("bytes")
        if locations == {"xml"} or is_fragment:
            return self._release_unread(head, body)
        document, body = self._try_parse_json(content_type, body)
        if isinstance(document, dict | list):
            self._tag_json(document)
            if self._restrictions.withheld_fields:
                return self._filter(ReleasedResponse(head, body), document)
            return ReleasedResponse(head, body)
        has_nothing_to_find = syntax == "json" and not (locations or is_filtered)
        if isinstance(document, bool | None) or has_nothing_to_find:
            return ReleasedResponse(head, body)
        return self._release_unread(head, body)

    def _try_parse_json(
        self, content_type: str, body: Iterator[bytes]
    ) -> tuple[Any, Iterator[bytes]]:
        """Return the document or `_NOT_JSON`, and the whole body again."""
        if get_syntax(content_type) == "json":
            data = read_whole_body(body, self._parse_bytes_max)
            return parse_json_response(data, content_type), iter([data])
        if get_media_type(content_type) in _DEFAULT_TYPES:
            data, body = peek_body(body, self._parse_bytes_max)
            if len(data) <= self._parse_bytes_max:
                with suppress(*_UNREADABLE):
                    return parse_json_response(data, content_type), body
        return _NOT_JSON, body

    def _release_unread(self, head: ResponseHead, body: Iterator[bytes]) -> ReleasedResponse:
        """Release a body that no locator can read, or raise CallRefused."""
        restrictions, operation = self._restrictions, self._operation
        media_type = get_media_type(head.content_type)[:100]
        problem = f"the node cannot read this response ({media_type or 'no media type'})"
        if self._may_have_withheld(head):
            filtered_operation = get_operation_name(restrictions.withheld_fields[0].name)
            amendment = restrictions.suggest_amendment(f"--field {filtered_operation}")
            detail = f"{problem} to remove the withheld fields; accept JSON instead. {amendment}"
            raise CallRefused("field-not-granted", detail)
        if restrictions.by_consent:
            detail = f"{problem} to check that it is only about persons who have consented"
            raise CallRefused("consent-not-applicable", detail)
        if self._parsed.call.subjects and matches_media_type(media_type, operation.document_types):
            return ReleasedResponse(head, body)
        if "search" not in restrictions.terms.modes or restrictions.terms.limits.subjects_max:
            raise CallRefused(
                "mode-not-granted",
                f"{problem} to find the persons in it, so it needs the mode search and no limit on "
                f"persons. {restrictions.suggest_amendment('--mode search')}",
            )
        self.mode = "search"
        return ReleasedResponse(head, body)

    def _filter(self, response: ReleasedResponse, document: Any) -> ReleasedResponse:
        operation, head = self._operation, response.head
        granted = [each.path for each in operation.response_fields if each.name in self._fields]
        filtered = filter_json(
            document,
            keep=[*granted, *operation.paging_members] if operation.response_fields else ["$"],
            remove=[each.path for each in self._restrictions.withheld_fields if each.path != "$"],
            # `$expand=notes($expand=person)` repeats a record inside one of its granted fields.
            everywhere=_EMBEDS_RESOURCES.search(unquote(self._parsed.call.query)) is not None,
        )
        if not operation.response_fields:
            if filtered.document == document:
                return response
            head = restrict_response_head(operation, head, is_filtered=True)
        self._check_paging(head, filtered)
        text = serialize_json(filtered.document)
        data = _encode_json(text, parse_media_type(head.content_type).charset)
        return ReleasedResponse(replace(head, withheld=("fields", *head.withheld)), iter([data]))

    def _check_paging(self, head: ResponseHead, filtered: FilteredJson) -> None:
        """Raise CallRefused if a cursor reveals a value that was removed from a list's item."""
        members = find_members(filtered.document, self._operation.paging_members)
        in_body = list(iter_texts(members))
        in_head = [each for each in head.headers if paging.select_paging_value(*each)]
        if not (in_body or in_head):
            return
        granted = Counter(text for _, text in iter_texts(filtered.document))
        granted.subtract(text for _, text in in_body)
        removed = (text for _, text in iter_texts(filtered.removed_from_items))
        withheld = {text for text in removed if granted[text] <= 0}
        call = self._parsed.call
        url = f"{call.path}?{call.query}"
        if paging.reveals_value([*in_head, *in_body], withheld, request_url=url):
            raise CallRefused(
                "field-not-granted",
                "the service's paging link contains a withheld value; sort by a granted field. "
                + self._restrictions.suggest_amendment(f"--field {self._operation.name}"),
            )

    def _read_soap(self, head: ResponseHead, body: Iterator[bytes]) -> ReleasedResponse:
        """Search the envelope, which may be a fault despite its status. Attachments stream."""
        envelope, body = soap.read_response(
            head.content_type, body, parse_bytes_max=self._parse_bytes_max
        )
        if envelope and soap.is_fault(envelope):
            if not (self._restrictions.is_unrestricted and self._tag_fault(envelope)):
                return error_bodies.replace_body(self._dataset, self._parsed, head)
        elif envelope:
            self._tag_xml(envelope)
        return ReleasedResponse(head, body)

    def _tag_fault(self, envelope: XmlDocument) -> bool:
        """Add the persons in a fault with a success status. Return False if that is not allowed."""
        quoted = error_bodies.find_persons_in_xml(self._dataset, self._operation, envelope)
        if quoted - self.subjects.keys() and not self._operation.response_subjects:
            return False
        self._tag_quoted(quoted)
        return True

    def _read_error(self, head: ResponseHead, body: Iterator[bytes]) -> ReleasedResponse:
        dataset, operation, content_type = self._dataset, self._operation, head.content_type
        if get_media_type(content_type) == "multipart/related":
            envelope, body = soap.read_response(
                content_type, body, parse_bytes_max=self._parse_bytes_max
            )
            assert envelope is not None, "a multipart message has a root part"
            self._tag_quoted(error_bodies.find_persons_in_xml(dataset, operation, envelope))
        elif data := read_whole_body(body, self._parse_bytes_max):
            self._tag_quoted(error_bodies.find_persons(dataset, operation, content_type, data))
            body = iter([data])
        return ReleasedResponse(head, body)

    def _tag_quoted(self, identifiers: Iterable[str]) -> None:
        for identifier in identifiers:
            self.subjects.setdefault(identifier, frozenset(self._fields))

    def _tag_json(self, document: Any) -> None:
        for locator in self._locators:
            if locator.location == "json":
                self._tag(locator, find_values(document, locator.expression))

    def _tag_xml(self, xml: XmlDocument) -> None:
        for locator in self._locators:
            if locator.location == "xml":
                self._tag(locator, xml.find_identifiers(locator.expression, strict=False))

    def _tag(self, locator: SubjectLocator, values: Sequence[object]) -> None:
        about = get_fields_about(self._operation, locator, self._fields)
        for value in values:
            if identifier := read_found_identifier(self._dataset, value):
                self.subjects[identifier] = self.subjects.get(identifier, about) | about


def _withhold_cursors(head: ResponseHead) -> ResponseHead:
    """Without the items, the node cannot tell whether a cursor has one of their withheld values."""
    cursors = {
        name
        for name, value in head.headers
        if paging.select_paging_value(name, value) and not paging.is_count_or_offset(name, value)
    }
    return withhold_headers(head, lambda name: name in cursors and name != "content-range")


def _encode_json(text: str, charset: str) -> bytes:
    try:
        return text.encode(charset)
    except UnicodeEncodeError:  # The service wrote these characters as escapes.
        return re.sub(r"[^\0-\x7f]+", lambda match: json.dumps(match[0])[1:-1], text).encode()
