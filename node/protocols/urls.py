"""Replaces a service's base URL with the caller's, so that links lead through the nodes.

Responses are rewritten in their headers and JSON strings. Requests are rewritten in the other
direction, because clients send links back, and the service knows only its own.
"""

import re
from collections.abc import Callable, Iterator
from itertools import chain
from urllib.parse import quote, urlsplit

from msgspec.structs import replace

from contracts.services import Call
from node.protocols.bodies import get_syntax, peek_body
from node.protocols.headers import is_digest, withhold_headers
from node.protocols.messages import ReleasedResponse, invalid_call

BASE_URL_LENGTH_MAX = 500
"""Maximum length of the caller's base URL, in characters."""

_PEEK_BYTES = 1024 * 1024
"""A larger JSON body loses its digest headers even if it has no link, because it is streamed."""

_MATCH_BYTES_MAX = 8192
_BASE_URL = re.compile(r"https?://([\w.-]+|\[[0-9a-fA-F:.]+\])(:\d{1,5})?(/[\w.~%-]+)*", re.ASCII)
_END_OF_BASE = r"(?![\w.:~%@-])"
_URL_HEADERS = ("content-location", "location", "next-page", "operation-location")
_LINK_MEMBER = r'(?:"(?:href|next|prev|previous|first|last|self)|nextLink)"\s{0,8}:\s{0,8}"'


def check_base_url(url: str) -> None:
    """Raise CallRefused unless a caller's base URL is empty, or needs no escaping anywhere."""
    if url and (len(url) > BASE_URL_LENGTH_MAX or not _BASE_URL.fullmatch(url)):
        raise invalid_call("the header Host must be a host name or address, with an optional port")


class UrlRewriter:
    """Translates between two base URLs, neither of which ends in a slash.

    A link that begins with a slash is translated only in the headers and members that are known to
    hold links. Anywhere else it could be data.
    """

    def __init__(self, *, service_url: str, caller_url: str) -> None:
        self._service_url = service_url
        self._caller_url = caller_url
        self._caller_path = urlsplit(caller_url).path
        service = urlsplit(service_url)
        # Behind a proxy that ends TLS, services often write the wrong scheme.
        self._absolute = "https?:" + _build_pattern(f"//{service.netloc}{service.path}")
        self._relative = r"(?=\\?/(?!\\?/))" + _build_pattern(service.path)

    def rewrite_request(self, call: Call, body: bytes) -> tuple[Call, bytes]:
        """Return a request whose query and JSON body have the service's base URL."""
        query = self._rewrite_encoded(call.query)
        headers = dict(call.headers)
        syntax = get_syntax(headers.get("content-type", ""))
        if syntax == "json" and not any(map(is_digest, headers)):
            pattern = _build_pattern(self._caller_url).encode()
            body = re.sub(pattern, lambda _: self._service_url.encode(), body)
        return replace(call, query=query), body

    def _rewrite_encoded(self, text: str) -> str:
        for safe in ("", "/", ":/"):
            pattern = re.escape(quote(self._caller_url, safe=safe)) + r"(?![\w.~-])"
            text = re.sub(pattern, quote(self._service_url, safe=safe), text)
        return text

    def rewrite_response(self, response: ReleasedResponse) -> ReleasedResponse:
        """Return a response with the caller's base URL. Files and partial bodies stay unchanged."""
        head, body = response
        headers = tuple((name, self._rewrite_header(name, value)) for name, value in head.headers)
        head = replace(head, headers=headers)
        is_json = get_syntax(dict(headers).get("content-type", "")) == "json"
        is_file = dict(headers).get("content-disposition", "").lower().startswith("attachment")
        if not is_json or is_file or head.status == 206:
            return ReleasedResponse(head, body)
        links = re.compile(f"{self._absolute}|({_LINK_MEMBER}){self._relative}".encode())
        start, body = peek_body(body, _PEEK_BYTES)
        if len(start) <= _PEEK_BYTES and not links.search(start):
            return ReleasedResponse(head, body)
        head = withhold_headers(head, lambda name: is_digest(name) or name == "accept-ranges")
        return ReleasedResponse(head, _substitute(links, self._replace_link, body))

    def _replace_link(self, match: re.Match[bytes]) -> bytes:
        return match[1] + self._caller_path.encode() if match[1] else self._caller_url.encode()

    def _rewrite_header(self, name: str, value: str) -> str:
        if name in _URL_HEADERS or name == "link":
            start = "(?<=<)" if name == "link" else r"\A"
            value = re.sub(start + self._relative, self._caller_path, value)
        return re.sub(self._absolute, self._caller_url, value)


def _build_pattern(base: str) -> str:
    """Match a base URL up to the end of a segment, also with the slashes escaped as in JSON."""
    return re.escape(base).replace("/", r"\\?/") + _END_OF_BASE


def _substitute(
    pattern: re.Pattern[bytes],
    replacement: Callable[[re.Match[bytes]], bytes],
    chunks: Iterator[bytes],
) -> Iterator[bytes]:
    """Like `re.sub`, in constant memory. A match may span chunks."""
    buffer = b""
    for chunk in chain(chunks, [None]):
        buffer += chunk or b""
        end = len(buffer) if chunk is None else len(buffer) - _MATCH_BYTES_MAX
        position = 0
        for match in pattern.finditer(buffer):
            if match.start() >= end:
                break
            yield buffer[position : match.start()] + replacement(match)
            position = match.end()
        end = max(end, position)
        yield buffer[position:end]
        buffer = buffer[end:]
