"""Follows the pages of an HTTP source, and checks that no row is missing or repeated."""

import hashlib
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import compress
from typing import Annotated, Any, Literal, NamedTuple

import httpx2
from jsonpath import JSONPath, JSONPathEnvironment, JSONPathError
from msgspec import Meta

from node.gateway.sources.http_requests import Request

PAGES_MAX, ROWS_MAX = 1_000, 1_000_000
"""Limits on what is read for one request. A digest of each row is kept to detect repetitions."""

JsonObject = dict[str, Any]

_CHANGED = "the collection changed between two pages, or its order is not stable"

_LINK_PARAMETER = re.compile(
    r'[\s;]*;\s*+([^\s=;,"]++)(?:\s*+=\s*+(?:"((?:[^"\\]|\\.)*+)"|([^\s;,"]*+)))?'
)
_LINK = re.compile(rf"<([^>]*+)>((?:{_LINK_PARAMETER.pattern})*+)[\s;]*+(?:,[\s,]*+|\Z)")


class IncompleteResponse(Exception):
    """Rows may be missing or repeated. The message quotes nothing but counts from the response."""


@dataclass(frozen=True, kw_only=True)
class PaginationSettings:
    """How an upstream paginates its rows. `docs/reference/sources.md` describes the settings."""

    pagination: Literal["none", "link", "cursor", "offset", "page"] | None = None
    next: str | None = None
    page_parameter: str | None = None
    first_page: Annotated[int, Meta(ge=0)] = 1
    total: str | None = None
    more: str | None = None
    page_rows: Annotated[int, Meta(ge=1)] | None = None
    key: tuple[str, ...] | None = None


class Page(NamedTuple):
    """One response, with its parsed JSON content and the rows in it."""

    status: int
    headers: httpx2.Headers
    next_link: str | None
    content: Any
    rows: list[JsonObject]


class Selector:
    """Selects one value of a response: by a singular JSONPath (RFC 9535 §2.3.5.1), or a header."""

    def __init__(self, setting: str, text: str | None) -> None:
        """Parse `$.path` or `header:Name`. None selects nothing. Raises ValueError."""
        self._header = text.removeprefix("header:") if text and text.startswith("header:") else None
        self._path = None
        if text is not None and self._header is None:
            try:
                self._path = JSONPathEnvironment(strict=True).compile(text)
            except JSONPathError:
                self._path = None
            if not isinstance(self._path, JSONPath) or not self._path.singular_query():
                raise ValueError(
                    f"{setting} = {text!r} is not a JSONPath to one value, such as $.data.items "
                    "or $['@odata.count']"
                )

    def select(self, page: Page, default: Any = None) -> Any:
        """Return the value, or `default` if the response does not have it."""
        if self._header is not None:
            return page.headers.get(self._header, default)
        return self.select_in(page.content, default)

    def select_in(self, content: Any, default: Any = None) -> Any:
        """Like `select`, for any JSON value."""
        if self._path is None or isinstance(content, str):  # the library would parse a string
            return default
        return next(iter(self._path.findall(content)), default)


class Paginator:
    """Reads all pages of a collection."""

    def __init__(self, settings: PaginationSettings, identify: Callable[[JsonObject], str]) -> None:
        """Raise ValueError if the settings are invalid. `identify` returns a row's key."""
        self._settings = settings
        self._style = style = settings.pagination or "none"
        self._identify = identify
        self._next = Selector("next", settings.next)
        self._more = Selector("more", settings.more)
        self._total = Selector("total", settings.total or "header:Content-Range")
        if (style in ("cursor", "offset", "page")) != (settings.page_parameter is not None):
            raise ValueError(
                'page_parameter is needed for, and only for, "cursor", "offset", "page"'
            )
        if style != "link" and (style == "cursor") != (settings.next is not None):
            raise ValueError('next is needed for pagination = "cursor", and allowed for "link"')

    def get_total(self, page: Page) -> int | None:
        """Return the number of rows in all pages, if the response states it."""
        text = str(self._total.select(page)).rpartition("/")[2]  # Content-Range: 0-24/3573
        return int(text) if text.isdecimal() and len(text) < 20 else None

    def read(
        self,
        first: Request,
        fetch: Callable[[Request], Page],
        is_requested: Callable[[JsonObject], bool],
    ) -> Iterator[list[JsonObject]]:
        """Yield the requested rows of each page. The other rows only count towards the position.

        Raises:
            IncompleteResponse: Possibly after the last page.
        """
        request: Request | None = first
        requested: set[bytes] = set()
        seen: set[bytes] = set()
        count, total, overlap = 0, None, None
        while request is not None:
            if _digest(repr(request)) in requested:
                raise IncompleteResponse("the pages form a loop; check next")
            if len(requested) == PAGES_MAX or count > ROWS_MAX:
                raise IncompleteResponse(f"there are over {PAGES_MAX} pages or {ROWS_MAX} rows")
            requested.add(_digest(repr(request)))
            page = fetch(request)
            stated = self.get_total(page)
            if len(requested) == 1:
                total = stated
            if total is None and self._settings.total and page.content is not None:
                raise IncompleteResponse(f"there is no number at total = {self._settings.total!r}")
            if total is not None and stated not in (None, total):
                raise IncompleteResponse(f"{_CHANGED}: the total went from {total} to {stated}")
            keys = [_digest(self._identify(row)) for row in page.rows]
            if overlap is not None and keys[:1] != [overlap]:
                raise IncompleteResponse(f"{_CHANGED}, or page_parameter is ignored")
            start = 0 if overlap is None else 1
            rows = page.rows[start:]
            mask = [is_requested(row) for row in rows]
            if self._settings.key != () and not seen.isdisjoint(compress(keys[start:], mask)):
                raise IncompleteResponse(f"{_CHANGED}: a row appeared twice (see the setting key)")
            seen.update(keys)
            count += len(rows)
            yield list(compress(rows, mask))
            # Offset pages overlap by one row, which exposes any shift of the rows before it.
            overlap = keys[-1] if self._style == "offset" and len(keys) > 1 else None
            position = count if overlap is None else count - 1
            if self._style == "page":
                position = self._settings.first_page + len(requested)
            request = self._follow(request, page._replace(rows=rows), position, count == total)
        self._check_end(page, count, total)

    def _has_more(self, page: Page) -> bool:
        return self._more.select(page) not in (None, False, "", "false", "0")

    def _follow(self, request: Request, page: Page, position: int, has_all: bool) -> Request | None:
        parameter = self._settings.page_parameter or ""
        has_ended = self._settings.more and self._style != "link" and not self._has_more(page)
        if self._style == "none" or has_ended:
            return None
        if self._style in ("offset", "page"):
            # A short page is not the end: the upstream may cap the page size without notice.
            is_end = has_all or not page.rows
            return None if is_end else request.with_parameters([(parameter, position)])
        pointer = self._next.select(page) if self._settings.next else page.next_link
        if pointer is None or pointer is False or pointer == "" or (has_all and not page.rows):
            return None
        if self._style == "cursor":
            return request.with_parameters([(parameter, pointer)])
        url = request.url.join(str(pointer))
        if url.host != request.url.host:
            raise IncompleteResponse("the next page is on another host")
        # An upstream behind a reverse proxy may state its internal scheme and port.
        url = url.copy_with(scheme=request.url.scheme, port=request.url.port, userinfo=b"")
        return Request(url, request.body)

    def _check_end(self, last: Page, count: int, total: int | None) -> None:
        if total is not None and count != total:
            raise IncompleteResponse(f"got {count} of {total} rows; check pagination and total")
        if total is not None:
            return
        is_followed = self._style in ("offset", "page") and not self._settings.more
        indicates_more = last.next_link is not None or last.status == 206
        if self._has_more(last) or (indicates_more and not is_followed):
            raise IncompleteResponse("the last response says that rows remain; check pagination")
        if self._settings.page_rows and len(last.rows) >= self._settings.page_rows:
            raise IncompleteResponse(
                f"the last response has {len(last.rows)} rows, like a full page"
            )


def find_next_link(header: str, url: httpx2.URL) -> str | None:
    """Return the target of the relation `next` in a `Link` header (RFC 8288 §3), if there is one.

    The parser of httpx2 cuts a target at a semicolon, and reads several relations as one.

    Args:
        header: The values of all such headers, joined by commas.
        url: The URL of the request.

    Raises:
        IncompleteResponse: The header is malformed, and may name a next page.
        httpx2.InvalidURL: An anchor is invalid.
    """
    rest = header.lstrip(" \t,")
    while link := _LINK.match(rest):
        parameters: dict[str, str] = {}
        for name, quoted, token in _LINK_PARAMETER.findall(link[2]):
            # Only the first occurrence counts. Some APIs use single quotes.
            parameters.setdefault(name.lower(), re.sub(r"\\(.)", r"\1", quoted) or token.strip("'"))
        if "next" in parameters.get("rel", "").lower().split():
            # An anchor can make it the link of another resource, or of a part of this one.
            context = url.join(parameters.get("anchor", ""))
            if context.path == url.path and not context.fragment:
                return link[1]
        rest = rest[link.end() :]
    if rest and re.search(r"\bnext\b", header, re.IGNORECASE):
        raise IncompleteResponse("the Link header is malformed")
    return None


def _digest(text: str) -> bytes:
    return hashlib.sha256(text.encode(errors="surrogatepass")).digest()
