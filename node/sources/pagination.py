"""Detects whether an HTTP response is followed by more rows.

APIs signal this in many ways: with a link or cursor to the next page, a total, a page count, or not
at all. This module recognizes the common names, and `Pagination` holds the configured ones.
"""

import json
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from itertools import accumulate
from typing import Any

LEAF_DEPTH_MAX = 3
"""Limit of the objects within each other that `iter_leaves` reads.

`{"meta": {"total": 7}}` has two.
"""


def _named(telling: str, others: str) -> re.Pattern[str]:
    """Match names, in the form of `_letters`, that have a telling part and consist of known words.

    So `nextPageStart` says that there is a next page, and `nextUpdate` does not. telling: a
    pattern. others: words. The longest word that fits is taken, and no other one is tried: a long
    name takes no long time.
    """
    words = sorted(f"{_THINGS} {others}".split(), key=len, reverse=True)
    return re.compile(f"(?:{_PREFIX})(?=.*(?:{telling}))(?:{'|'.join(words)})++")


_PREFIX = "x?(?:wp|ms|pagination)?|odata|hydra|opensearch"
"""Before the names of a vocabulary, and of headers of no standard."""

_THINGS = (
    "record row item element result hit feature object entry entries entity entities document doc "
    "data collection list set s es"
)
"""Words for the rows. The ending `s` is a word: `resultSize` and `resultsTotal` differ there."""

_NEXT = _named(
    "next|more|continuation|resumption|lastevaluated|truncated|exceeded",
    "next more has is are there continuation resumption last evaluated truncated exceeded transfer "
    "limit token cursor mark marker link url uri href page key offset start index position from "
    "skip number id batch range after available in of query exists",
)
"""Names that say whether there are more rows. An empty value says that there are none."""

_CUT = _named(
    "incomplete|partial|timedout|terminatedearly|shardsfailed|remaining.",
    "incomplete partial is timed out terminated early shard failed response remaining count",
)
"""Names that say whether rows are missing for another reason."""

_LAST = _named(
    "last|end|done|complete|eof|nomore",
    "last end done complete eof no more is at of the reached page batch stream query search all",
)
"""Names that say whether this is the last page."""

_TOTAL = _named(
    "total|count|found|match|filtered|hits|listsize|(?:record|result)s$|(?:^n|nb|num|numberof)"
    "(?:record|row|item|element|result|feature|object|entr|entit|doc)"
    "|gesamt|anzahl|treffer|antal|aantal|totaal|nombre|kokku",
    "total count found match matched matching filter filtered i n nb num number of all overall "
    "full complete available estimated display size length search "
    "gesamt anzahl treffer antal antall aantal totaal nombre kokku",
)
"""Names of the number of all rows, or of this page's."""

_OF_ALL = re.compile("total|odata|found|match|filter|hits|gesamt")
"""In names of numbers that are not those of a page."""

_OF_QUERY = re.compile("filtered|filtercount|totaldisplay")
"""In names of numbers that count only what the query matches, where others count the table."""

_PAGES = re.compile(
    f"(?:{_PREFIX})(?:(?:total|last|nb|num|(?:total)?(?:num|no|number|count)of)pages?(?:count)?"
    "|pages(?:total|count)?|page(?:total|count))"
)
_CURSOR = re.compile(f"(?:{_PREFIX})(?:(?:end)?cursor|pagetoken|marker|offset|scrollid)")
"""Names of texts that lead to the next page at some interfaces, and to this one at others."""

_ROOM = re.compile("(?:page)?limit|(?:(?:record|row|item|result)s)?perpage|maxresults")
"""Names of the number of rows that a page has at most. `pageSize` may be how many it has."""

_FAILURE = (
    "error err errno fault exception failure failed fail success successful succeeded ok status "
    "state code message msg text type reason description detail number count has is was http "
    "response return meta info head header body"
)
"""Words in the names of values that say whether a request succeeded."""

_ERROR = _named("err|fault|exception|fail", _FAILURE)
"""Names of errors."""

_SUCCEEDED = re.compile(
    r"(?!.*(not |n't|no suc|without|fail|err|part| of |/|[不未没失]))"
    r".*(\b(ok|success(ful(ly)?)?|succeeded)\b|成功).*",
    re.DOTALL,
)
"""Texts that speak of success, such as `Query succeeded` and `操作成功`."""

_NO_ERROR = re.compile(
    f"0*|20[0-9]|false|no?|none|null|no errors?( found)?[.!]?|{_SUCCEEDED.pattern}", re.DOTALL
)
"""Values of errors that did not happen."""

_NOBODY = re.compile(
    "(no|0) (more |matching )?(records?|rows?|results?|data|items?|entries|matches)"
    "( (was |were )?found)?[.!]?|(暂无|没有|无|未找到)(相关)?(数据|记录)"
)
"""Messages that no row matches."""

_MESSAGE = re.compile("(msg|message|text|description|reason|detail)s?$")
"""Ends of the names of texts that may also speak of a success."""

_SUCCESS = _named("(?:success|successful|succeeded|ok)$", _FAILURE)
"""Names of a boolean that is false after a failure."""

_TOLD = re.compile("(code|errno|msg|message)s?$")
"""Ends of the names of values that tell a failure from an answer without rows."""

_CODE = _named("(?:status|code|errno)$", _FAILURE)
"""Names of a status as in HTTP."""

_OUTCOME = _named("", _FAILURE)
_FAILED = re.compile("error|fail(ed|ure)?|timeout")
_UNFINISHED = re.compile("pending|queued|loading|processing")
"""Names that say how a request went, and their values if it failed or goes on."""

_LINK = re.compile("<([^<>]*)>([^<]*)")
_RELATION = re.compile(r""";\s*rel\s*=\s*("[^"]*"|[^\s;,"]+)""", re.IGNORECASE)
"""Parts of the header `Link` (RFC 8288)."""

_ADDRESS = ("href", "url", "uri", "link")
"""Names of the address in a link."""

_PLAIN = ("href", "value", "$t", "#text")
"""Names within an object that say nothing. The object's own name says what they are."""

NO_HEADERS: Mapping[str, str] = {}

_Note = tuple[str, str, Any]


class IncompleteResponse(Exception):
    """Rows may be missing from an answer. The text says why, and which setting helps."""


@dataclass(frozen=True, slots=True)
class Pagination:
    """How an upstream divides its answers. Paths are names with dots between them.

    rows: path of the array of rows, if the answer is an object. cursor: path of the next page's
    address, or of the value that the parameter `cursor_parameter` has for the next page. page_rows:
    the number of rows at which the upstream cuts its answers without notice; 0 if it never does.
    total: path of the number of all rows that match; "" if no number in the answer says it.
    """

    rows: str | None = None
    cursor: str | None = None
    cursor_parameter: str | None = None
    page_rows: int | None = None
    total: str | None = None

    def next_page(
        self,
        content: Any,
        headers: Mapping[str, str] = NO_HEADERS,
        *,
        count: int = 0,
        page: int = 0,
    ) -> str | None:
        """Return the next page's address or cursor, or None on the last page.

        count: rows of all pages so far. page: rows of this one. If the total is reached, the
        position after the last row says nothing, as in `{"total": 37, "next_offset": 37}`.
        Raises IncompleteResponse if the answer says that there is another page, but not where.
        """
        signs = self._signs(content, headers)
        total = self.total_of(headers, content, page=page)
        is_all = total is not None and total[0] == count
        link = _link_of(headers) or _linked(signs)
        cursor = link if self.cursor is None else get_path(content, self.cursor)
        if _meant(cursor):
            return str(cursor) if page or not is_all else None
        if link:
            raise IncompleteResponse(
                f'a link leads to more, and cursor = "{self.cursor}" is empty; remove it'
            )
        has_cursor = any(path == self.cursor for path, _, _ in signs)
        unfollowed = None
        for path, name, value in signs:
            told = _meant(value)
            if not _says_more(path, name, told) or (has_cursor and not isinstance(told, bool)):
                continue
            is_after_last = count > 0 and _number(value) in (count, count + 1)
            if (is_all or self.page_rows == 0) and is_after_last and _NEXT.fullmatch(name):
                continue
            is_cursor = get_path(content, path) is not None and not isinstance(told, bool)
            if not is_cursor or _CUT.fullmatch(_letters(path)):
                unfollowed = path  # its value may repeat whom the query names
            else:
                raise IncompleteResponse(f"{path} says that there is more; {_followed(path)}")
        if unfollowed is not None:
            raise IncompleteResponse(
                f"{unfollowed} says that rows are missing; let url ask for more at once"
            )
        return None

    def total_of(
        self, headers: Mapping[str, str], content: Any, *, page: int
    ) -> tuple[int, str] | None:
        """Return the number of all rows that match and its place, or None if the answer has none.

        page: rows of this page. A `count` of them is no total.
        """
        told: list[_Note] = [(self.total or "", "", get_path(content, self.total or ""))]
        if self.total is None:
            told = [
                (path, name, value)
                for path, name, value in self._signs(content, headers)
                if _TOTAL.fullmatch(name) and (_OF_ALL.search(name) or _number(value) != page)
            ]
            of_query = [
                (path, name, value)
                for path, name, value in told
                if _OF_QUERY.search(name) and (_number(value) or 0) >= page
            ]
            told = of_query or told
            told.append(("Content-Range", "", headers.get("Content-Range", "").rpartition("/")[2]))
        totals = [
            (number + _is_least(content, path), path)
            for path, _, value in told
            if (number := _number(value)) is not None
        ]
        return max(totals, default=None)

    def page_limits(self, content: Any) -> set[int | None]:
        """Return the numbers of rows that the answer calls the most that a page has."""
        signs = self._signs(content, NO_HEADERS)
        return {_number(value) for _, name, value in signs if _ROOM.fullmatch(name)}

    def is_complete(
        self,
        status: int,
        content: Any,
        headers: Mapping[str, str] = NO_HEADERS,
        *,
        count: int,
        page: int,
    ) -> bool:
        """Return whether an upstream that names no next page says that all rows came.

        status: of the last page. count: rows of all pages. page: rows of the last one. Raises
        IncompleteResponse if rows are missing.
        """
        total = self.total_of(headers, content, page=page)
        if total is not None and total[0] > count:
            raise IncompleteResponse(
                f"{count} of {total[0]} rows came, and no address of the others; if {total[1]} "
                'counts something else, set total to the path of the right number, or to ""'
            )
        if total is not None and (total[0] == count or self.total):  # a smaller one counts others
            return True
        if self.total:
            raise IncompleteResponse(f'the answer has no number at total = "{self.total}"')
        if self.page_rows is None and count > page:
            return True
        if status == 206 or (self.page_rows and page >= self.page_rows):
            raise IncompleteResponse(f"{page} rows came, and its answers have no more at most")
        if self.page_rows is not None:
            return True
        signs = self._signs(content, headers)
        if any(_says_end(name, value) or path == self.cursor for path, name, value in signs):
            return True
        is_only_page = False
        for path, name, value in signs:
            pages = _number(value) if _PAGES.fullmatch(name) else None
            is_only_page |= pages == 1
            if pages is not None and pages > 1:
                raise IncompleteResponse(
                    f"{path} is {value}, and no address of the next page came; set page_rows = 0 "
                    "if it always sends all rows"
                )
            is_text = isinstance(value, str) and _number(value) is None and _meant(value)
            if is_text and _CURSOR.fullmatch(name):
                raise IncompleteResponse(
                    f"{path} may lead to more; set page_rows = 0 if it always sends all rows; else "
                    f"{_followed(path)}"
                )
        return is_only_page

    def reports_error(self, content: Any) -> bool:
        """Return whether an answer says that the request failed, or is not finished.

        It says so near its top or its rows. An object that has rows may have a status of its own. A
        message may speak of success if rows came, or if the code beside it is 0 or 200. Without
        rows, each code and message has to speak of success, or something beside it.
        """
        above = (self.rows or "").split(".")
        has_rows = bool(get_path(content, self.rows or ""))
        signs = self._signs(content, NO_HEADERS)
        fine = {
            path.rpartition(".")[0]
            for path, name, value in signs
            if _CODE.fullmatch(name) and not name.endswith("status") and _number(value) in (0, 200)
        }
        succeeded = fine | {
            path.rpartition(".")[0]
            for path, name, value in signs
            if (_SUCCESS.fullmatch(name) and _meant(_single(value)))
            or (_OUTCOME.fullmatch(name) and _SUCCEEDED.fullmatch(str(_single(value)).lower()))
        }
        for path, own, value in signs:
            is_beside = path.rpartition(".")[0] in fine or (has_rows and _ERROR.fullmatch(own))
            if is_beside and _MESSAGE.search(own):
                continue
            told = _single(value)
            text = str(bool(told) if isinstance(told, list | dict) else told).strip().lower()
            names = [*accumulate(_letters(each) for each in path.split(".") if each not in above)]
            if any(map(_ERROR.fullmatch, names)) and not _NO_ERROR.fullmatch(text):
                return True
            name = names[-1] if names else ""
            if _SUCCESS.fullmatch(name) and told is not None and not _meant(told):
                return True
            if _FAILED.fullmatch(text) and _OUTCOME.fullmatch(name):
                return True
            is_code = _CODE.fullmatch(name) and 400 <= (_number(told) or 0) < 600
            is_unfinished = _UNFINISHED.fullmatch(text) and _OUTCOME.fullmatch(name)
            if not has_rows and (is_code or is_unfinished):
                return True
            is_told = self.rows is not None and _OUTCOME.fullmatch(name) and _TOLD.search(name)
            is_fine = path.rpartition(".")[0] in succeeded or _NO_ERROR.fullmatch(text)
            if is_told and not (has_rows or is_fine or _NOBODY.fullmatch(text)):
                return True
        return False

    def _signs(self, content: Any, headers: Mapping[str, str]) -> list[_Note]:
        """Return path, letters of the name, and value of all that may speak of other pages.

        It stands in the headers, near the top of the answer, or near the rows.
        """
        rows = self.rows or ""
        found = {path: (name, value) for path, name, value in iter_leaves(content)}
        for place in (place for place, letter in enumerate(rows) if letter == "."):
            above = rows[:place]
            near = iter_leaves(get_path(content, above), f"{above}.")
            found |= {path: (name, value) for path, name, value in near}
        found.pop(rows, None)
        for header, text in headers.items():
            found[header] = (header, text)
            if text.startswith("{"):  # X-Pagination of ASP.NET
                with suppress(ValueError, RecursionError):
                    inner = iter_leaves(json.loads(text), f"{header}.")
                    found |= {path: (name, value) for path, name, value in inner}
        return [(path, _letters(name), value) for path, (name, value) in found.items()]


DEFAULT_PAGINATION = Pagination()


def get_path(content: Any, path: str) -> Any:
    """Return the value at a path, or None. Names in the path may have dots themselves."""
    if not isinstance(content, dict):
        return None
    if path in content:
        return content[path]
    name, dot, rest = path.partition(".")
    return get_path(content.get(name), rest) if dot else None


def iter_leaves(content: Any, above: str = "", depth: int = LEAF_DEPTH_MAX) -> Iterator[_Note]:
    """Yield path, name and value of each part of an object that is not an object itself.

    The address in `{"next": {"href": "/2"}}` has the name `next`, and the number in
    `{"total": {"value": 7}}` has the name `total`.
    """
    for name, value in content.items() if isinstance(content, dict) and depth else ():
        path = above + name
        if isinstance(value, dict):
            plain = [each for each in _PLAIN if each in value and not isinstance(value[each], dict)]
            others = {each: inner for each, inner in value.items() if each not in plain}
            yield from iter_leaves(others, f"{path}.", depth - 1)
            for each in plain:
                yield f"{path}.{each}", name, value[each]
        else:
            yield path, name, value


def _followed(path: str) -> str:
    """Return how to configure that the value at a path leads to the next page."""
    return (
        f'set cursor = "{path}" to follow it, and cursor_parameter to the name of the parameter '
        "that takes it, if it is no address"
    )


def _link_of(headers: Mapping[str, str]) -> str | None:
    """Return the next page's address in the header `Link`."""
    for address, parameters in _LINK.findall(headers.get("Link", "")):
        if any(_is_next(relation) for relation in _RELATION.findall(parameters)):
            return str(address)
    return None


def _linked(signs: list[_Note]) -> str | None:
    """Return the next page's address in an array of links, the form of OGC API and FHIR."""
    for _, name, value in signs:
        for link in value if name in ("link", "links") and isinstance(value, list) else ():
            if isinstance(link, dict) and _is_next(link.get("rel") or link.get("relation")):
                return next(filter(None, map(link.get, _ADDRESS)), None)
    return None


def _is_next(relation: Any) -> bool:
    """Return whether a link leads to the next page. Siren has an array of relations."""
    found = relation if isinstance(relation, list) else [relation]
    return any("next" in re.split(r"[\s\"/#:]", str(each).lower()) for each in found)


def _says_more(path: str, name: str, told: Any) -> bool:
    """Return whether a sign says that there are more rows. told: its value, see `_meant`.

    Also the object around a value may say it: `{"next": {"after": "x"}}`.
    """
    if _LAST.fullmatch(name):
        return told is False
    names = [_letters(each) for each in (*path.split("."), path)]
    return bool(told) and any(_NEXT.fullmatch(each) or _CUT.fullmatch(each) for each in names)


def _says_end(name: str, value: Any) -> bool:
    """Return whether a sign that does not say that there are more rows says that there are none."""
    return bool(_NEXT.fullmatch(name) or (_LAST.fullmatch(name) and _meant(value) is True))


def _meant(value: Any) -> Any:
    """Return a value, as a boolean if its text means one. Returns None if it means nothing."""
    if isinstance(value, list):
        return value or None
    text = str(value).strip().lower()
    if text in ("true", "yes", "false", "no"):
        return text in ("true", "yes")
    return None if text in ("", "0", "-1", "null", "none") else value


def _is_least(content: Any, path: str) -> bool:
    """Return whether more than this total match, as Elasticsearch says beyond 10,000."""
    relation: object = get_path(content, path.removesuffix("value") + "relation")
    return relation == "gte"


def _letters(name: str) -> str:
    """Return a name's letters in lower case: `next_page` and `nextPage` are the same."""
    return re.sub("[^a-z]", "", name.lower())


def _single(value: Any) -> Any:
    """Return the only element of an array, or the value itself. R writes each value as an array."""
    return value[0] if isinstance(value, list) and len(value) == 1 else value


def _number(value: object) -> int | None:
    """Return the number that a JSON number or a text stands for, or None."""
    value = _single(value)
    text = "" if isinstance(value, bool) else re.sub(r"\.0+$", "", str(value))
    return int(text) if text.isascii() and text.isdigit() and len(text) < 19 else None
