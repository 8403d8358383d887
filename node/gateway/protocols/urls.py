"""Replaces a service's base URL with the caller's, so that links lead through the nodes.

Responses are rewritten in their headers and JSON strings. Requests are rewritten in the other
direction, because clients send links back, and the service knows only its own. Links to the
provider's other services are translated too, because one API often refers to another's resources.
"""

import re
from collections.abc import Iterator, Sequence
from itertools import chain
from operator import itemgetter
from typing import NamedTuple
from urllib.parse import quote, urlsplit

from msgspec.structs import replace

from contracts.catalogue import Dataset
from contracts.services import Call
from node.gateway.protocols.bodies import get_media_type, get_syntax, peek_body
from node.gateway.protocols.headers import is_digest, withhold_headers
from node.gateway.protocols.messages import ReleasedResponse, invalid_call

BASE_URL_LENGTH_MAX = 500
"""Maximum length of the caller's base URL, in characters."""

_PEEK_BYTES = 1024 * 1024
"""A larger JSON body loses its digest headers even if it has no link, because it is streamed."""

_SEARCH_BYTES_MIN = 256 * 1024
"""This much is searched at a time, because its last `_MATCH_BYTES_MAX` are searched again."""

_MATCH_BYTES_MAX = 8192
_BASE_URL = re.compile(r"https?://([\w.-]+|\[[0-9a-fA-F:.]+\])(:\d{1,5})?(/[\w.~%-]+)*", re.ASCII)
_END_OF_BASE = r"(?![\w.:~%@-])"
_URL_HEADERS = ("content-location", "location", "next-page", "operation-location")
_LINK_MEMBERS = ('"href', '"next', '"prev', '"previous', '"first', '"last', '"self', "nextLink")
"""How the names of the JSON members that hold links end, before their closing quote."""

_REVERSED_MEMBER = rf'"\s{{0,8}}+:\s{{0,8}}+"(?:{"|".join(name[::-1] for name in _LINK_MEMBERS)})'
_MEMBER_SEARCHES = {
    slash: re.compile(re.escape(slash[::-1]) + f"({_REVERSED_MEMBER})".encode())
    for slash in (b"/", b"\\/")
}
"""Match such a member in reversed JSON, from each spelling of the slash that begins its value.

A search is fast only if its pattern begins with a rare literal, and JSON is full of quotes.
"""


def check_base_url(url: str) -> None:
    """Raise CallRefused unless a caller's base URL is empty, or needs no escaping anywhere."""
    if url and (len(url) > BASE_URL_LENGTH_MAX or not _BASE_URL.fullmatch(url)):
        raise invalid_call("the header Host must be a host name or address, with an optional port")


class BaseUrls(NamedTuple):
    """The two base URLs of a service, neither of which ends in a slash.

    Attributes:
        base_path: What a client may append to `caller_url` without changing its meaning.
    """

    service_url: str
    caller_url: str
    base_path: str = ""


def build_rewriter(base_url: str, services: Sequence[tuple[Dataset, str]]) -> UrlRewriter:
    """Return the rewriter for a call.

    Args:
        base_url: As in `Call`.
        services: REST services of one provider, each with the base URL in its own links. The first
            is the one that is called.
    """
    called, service_url = services[0]
    assert called.service is not None
    routes = "|".join(map(re.escape, (_get_route(called), f"/r1/{called.service.xroad_id}")))
    match = re.fullmatch(f"(.*)({routes})({re.escape(called.service.base_path)})?", base_url)
    if match is None:
        return UrlRewriter([BaseUrls(service_url, base_url)])
    node_url, route, added_path = match.groups()
    urls = [BaseUrls(service_url, node_url + route, called.service.base_path)]
    for dataset, url in services[1:]:
        assert dataset.service is not None
        urls.append(BaseUrls(url, node_url + _get_route(dataset), dataset.service.base_path))
    return UrlRewriter(urls, adds_base_path=bool(added_path))


def _get_route(dataset: Dataset) -> str:
    return f"/v1/services/{dataset.publisher}/{dataset.offer.name}"


class UrlRewriter:
    """Translates between the base URLs of services.

    A link that begins with a slash is translated only in the headers and members that are known to
    hold links. Anywhere else it could be data.

    Args:
        services: The called service first. A link belongs to the longest service URL that matches,
            and to the first of equal ones.
        adds_base_path: Whether the links in responses have the base path.
    """

    def __init__(self, services: Sequence[BaseUrls], *, adds_base_path: bool = False) -> None:
        self._services = sorted(services, key=lambda each: -len(urlsplit(each.service_url).path))
        self._replacements: dict[str | None, str] = {}  # By the name of the group that matches.
        absolute, relative = [], []
        for index, each in enumerate(self._services):
            service = urlsplit(each.service_url)
            caller_url = each.caller_url + (each.base_path if adds_base_path else "")
            pattern = _build_pattern(f"//{service.netloc}{service.path}")
            absolute.append(f"(?P<url{index}>{pattern})")
            self._replacements[f"url{index}"] = caller_url
            if service.netloc == urlsplit(services[0].service_url).netloc:
                relative.append(f"(?P<path{index}>{_build_pattern(service.path)})")
                self._replacements[f"path{index}"] = urlsplit(caller_url).path
        # Behind a proxy that ends TLS, services often write the wrong scheme.
        self._absolute = f"https?:(?:{'|'.join(absolute)})"
        self._relative = rf"(?=\\?/(?!\\?/))(?:{'|'.join(relative)})"

    def rewrite_request(self, call: Call, body: bytes) -> tuple[Call, bytes]:
        """Return a request whose query, form or JSON body has the services' base URLs."""
        headers = dict(call.headers)
        content_type = headers.get("content-type", "")
        if not any(map(is_digest, headers)):
            if get_syntax(content_type) == "json":
                body = self._rewrite_json(body.decode("latin-1")).encode("latin-1")
            elif get_media_type(content_type) == "application/x-www-form-urlencoded":
                body = self._rewrite_encoded(body.decode("latin-1")).encode("latin-1")
        return replace(call, query=self._rewrite_encoded(call.query)), body

    def _rewrite_json(self, text: str) -> str:
        pattern = (_build_caller_pattern(self._services) + _END_OF_BASE).replace("/", r"\\?/")
        return re.sub(pattern, self._get_service_url, text, flags=re.ASCII)

    def _rewrite_encoded(self, text: str) -> str:
        def encode_like_link(match: re.Match[str]) -> str:
            safe = "".join(each for each in ":/" if each in match[0])
            return quote(self._get_service_url(match), safe=safe)

        pattern = _build_caller_pattern(self._services, ":/[]")
        return re.sub(rf"{pattern}(?![\w.~-])", encode_like_link, text)

    def _get_service_url(self, match: re.Match[str]) -> str:
        assert match.lastindex is not None
        return self._services[match.lastindex - 1].service_url

    def rewrite_response(self, response: ReleasedResponse) -> ReleasedResponse:
        """Return a response with the caller's base URL. Files and partial bodies stay unchanged."""
        head, body = response
        headers = tuple((name, self._rewrite_header(name, value)) for name, value in head.headers)
        head = replace(head, headers=headers)
        is_json = get_syntax(dict(headers).get("content-type", "")) == "json"
        is_file = dict(headers).get("content-disposition", "").lower().startswith("attachment")
        if not is_json or is_file or head.status == 206:
            return ReleasedResponse(head, body)
        start, body = peek_body(body, _PEEK_BYTES)
        if len(start) <= _PEEK_BYTES and not self._find_links(start):
            return ReleasedResponse(head, body)
        head = withhold_headers(head, lambda name: is_digest(name) or name == "accept-ranges")
        return ReleasedResponse(head, self._replace_links(body))

    def _find_links(self, data: bytes) -> list[tuple[int, re.Match[bytes]]]:
        """Return the base URLs in JSON in order, each after the offset of its link or member."""
        links = [(match.start(), match) for match in re.finditer(self._absolute.encode(), data)]
        relative = re.compile(self._relative.encode())
        backwards = bytearray(data)
        backwards.reverse()
        searches = (search for slash, search in _MEMBER_SEARCHES.items() if slash[0] in data)
        for member in chain.from_iterable(each.finditer(backwards) for each in searches):
            if match := relative.match(data, len(data) - member.start(1)):
                links.append((len(data) - member.end(), match))
        return sorted(links, key=itemgetter(0))

    def _replace_links(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        """Rewrite JSON in constant memory. A link may span chunks."""
        buffer = b""
        for chunk in chain(chunks, [None]):
            buffer += chunk or b""
            if chunk is not None and len(buffer) < _SEARCH_BYTES_MIN:
                continue
            end = len(buffer) if chunk is None else len(buffer) - _MATCH_BYTES_MAX
            pieces: list[bytes] = []
            position = 0
            for start, match in self._find_links(buffer):
                if position <= start < end:
                    replacement = self._replacements[match.lastgroup].encode()
                    pieces += (buffer[position : match.start()], replacement)
                    position = match.end()
            end = max(end, position)
            yield b"".join((*pieces, buffer[position:end]))
            buffer = buffer[end:]

    def _rewrite_header(self, name: str, value: str) -> str:
        pattern = self._absolute
        if name in _URL_HEADERS or name == "link":
            start = "(?<=<)" if name == "link" else r"\A"
            pattern += f"|{start}{self._relative}"
        return re.sub(pattern, lambda match: self._replacements[match.lastgroup], value)


def _build_caller_pattern(services: Sequence[BaseUrls], encodable: str = "") -> str:
    """Match a caller's URL and optional base path, with `encodable` percent-encoded or not.

    Each service has a group. What they all begin with precedes the groups, for a fast search.
    """

    def escape(text: str) -> str:
        return "".join(
            f"(?i:{re.escape(each)}|%{ord(each):02x})" if each in encodable else re.escape(each)
            for each in text
        )

    groups = (
        f"({escape(each.caller_url.removeprefix('http'))}(?:{escape(each.base_path)})?)"
        for each in services
    )
    return f"http(?:{'|'.join(groups)})"


def _build_pattern(base: str) -> str:
    """Match a base URL up to the end of a segment, also with the slashes escaped as in JSON."""
    return re.escape(base).replace("/", r"\\?/") + _END_OF_BASE
