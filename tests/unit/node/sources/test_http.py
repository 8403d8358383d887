"""`node.sources.http` against a real HTTP server, and source configuration."""

import gzip
import json
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count as counting
from pathlib import Path
from typing import Any, ClassVar
from urllib.parse import parse_qs, parse_qsl, urlsplit

import httpcore2
import pytest

from contracts.catalogue import Query, QueryRefused, SourceField, parse_query
from node.errors import ConfigInvalid
from node.server.source_monitor import check_source
from node.sources.base import (
    NO_NOTATIONS,
    Notations,
    SourceConfigError,
    SourceDataError,
    SourceQueryFailed,
    SourceUnavailable,
)
from node.sources.config import load_sources
from node.sources.http import HttpSource
from node.sources.locale_formats import DETECTION_TTL_S
from node.sources.pagination import Pagination
from node.sources.schema_inference import infer_draft

NAME, AGE = SourceField("name", "text"), SourceField("age", "integer")
PEOPLE = [{"name": "Anna", "age": 1, "secret": "s"}, {"name": "Zoe", "age": 2, "secret": "s"}]


class Upstream(ThreadingHTTPServer):
    """Answers every GET with the same bytes; keeps the paths and headers it was asked with."""

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Answerer)
        self.status = 200
        self.body = json.dumps(PEOPLE).encode()
        self.extra: dict[str, str] = {}
        self.asked: list[tuple[str, dict[str, str]]] = []
        self.held: threading.Event | None = None
        self.obeys_limit = False
        self.pages: list[object] = []
        self.answer: Callable[[dict[str, str]], object] | None = None
        self.fails: Callable[[dict[str, str]], tuple[int, bytes] | None] = lambda _: None


class Answerer(BaseHTTPRequestHandler):
    server: Upstream
    protocol_version: ClassVar[str] = "HTTP/1.0"  # type: ignore[misc]

    def do_GET(self) -> None:
        upstream = self.server
        upstream.asked.append((self.path, dict(self.headers)))
        if upstream.held is not None:
            upstream.held.wait()
            return
        failure = upstream.fails(dict(parse_qsl(urlsplit(self.path).query)))
        if failure is not None:
            self.send_response(failure[0])
            self.end_headers()
            self.wfile.write(failure[1])
            return
        self.send_response(upstream.status)
        for name, value in upstream.extra.items():
            self.send_header(name, value)
        self.end_headers()
        if upstream.answer is not None:
            asked = dict(parse_qsl(urlsplit(self.path).query))
            self.wfile.write(json.dumps(upstream.answer(asked)).encode())
            return
        if upstream.pages:
            self.wfile.write(json.dumps(upstream.pages.pop(0)).encode())
            return
        limit = parse_qs(urlsplit(self.path).query).get("limit")
        if upstream.obeys_limit and limit is not None:
            self.wfile.write(json.dumps(json.loads(upstream.body)[: int(limit[0])]).encode())
            return
        self.wfile.write(upstream.body)

    def log_message(self, *_: Any) -> None:
        pass


@pytest.fixture
def upstream() -> Iterator[Upstream]:
    with Upstream() as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        if server.held is not None:
            server.held.set()
        server.shutdown()
        thread.join()


@pytest.fixture
def source(upstream: Upstream) -> Iterator[HttpSource]:
    found = HttpSource(
        "people", url=f"http://127.0.0.1:{upstream.server_port}/p?per_page=6", token=lambda: "t0ken"
    )
    yield found
    found.close()


def read(source: HttpSource, content: object, *, rows_max: int = 100, timeout_s: float = 30) -> Any:
    return source.read(
        fields=[NAME],
        query=parse_query(json.dumps(content).encode(), [NAME, AGE]),
        rows_max=rows_max,
        bytes_max=10_000,
        timeout_s=timeout_s,
    ).rows


def answer_once_on_each_connection(listener: socket.socket) -> None:
    """Close each connection at its second request, as an upstream does that kept it long enough."""
    body = json.dumps(PEOPLE).encode()
    with suppress(OSError):
        while True:
            connection, _ = listener.accept()
            with connection:
                connection.recv(65_536)
                head = f"HTTP/1.1 200 OK\r\nContent-Length: {len(body)}\r\n\r\n"
                connection.sendall(head.encode() + body)
                connection.recv(65_536)


def test_an_upstream_may_close_a_kept_connection_when_the_next_request_comes() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=answer_once_on_each_connection, args=(listener,))
        thread.start()
        found = HttpSource("people", url=f"http://127.0.0.1:{listener.getsockname()[1]}/p")
        try:
            for _ in range(3):
                assert read(found, {}) == (("Anna",), ("Zoe",))
        finally:
            found.close()
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()


def test_fields_that_were_not_asked_never_leave(source: HttpSource) -> None:
    assert read(source, {}) == (("Anna",), ("Zoe",))


def test_an_upstream_that_ignores_the_query_cannot_widen_it(source: HttpSource) -> None:
    assert read(source, {"where": {"age": {">=": 2}}}) == (("Zoe",),)
    assert read(source, {"where": {"name": "x' OR '1'='1"}}) == ()


def test_the_query_and_the_token_are_sent(source: HttpSource, upstream: Upstream) -> None:
    read(source, {"where": {"age": {">=": 2}, "name": "Anna-Maria Tamm"}, "limit": 5})
    path, headers = upstream.asked[0]
    assert parse_qs(urlsplit(path).query) == {
        "per_page": ["6"],
        "fields": ["name,age"],
        "name": ["Anna-Maria Tamm"],
        "limit": ["101"],
    }
    assert headers["Authorization"] == "Bearer t0ken"


def test_only_columns_that_the_upstream_filters_exactly_are_left_to_it(upstream: Upstream) -> None:
    url = f"http://127.0.0.1:{upstream.server_port}/"
    where = {"age": {">=": 2}, "name": {"in": ["a,b", "c&fields=secret"]}}
    for filters, sent in (
        ((), {}),
        (("age", "name"), {"age[>=]": ["2"], "name[in]": ["a,b", "c&fields=secret"]}),
    ):
        source = HttpSource("people", url=url, filters=filters)
        read(source, {"where": where})
        source.close()
        asked = parse_qs(urlsplit(upstream.asked[-1][0]).query)
        assert {name: asked[name] for name in asked if name not in ("fields", "limit")} == sent


def test_an_upstream_that_ignores_the_limit_is_filtered_here(
    source: HttpSource, upstream: Upstream
) -> None:
    upstream.body = json.dumps([{"name": "x", "age": age} for age in range(9)]).encode()
    assert read(source, {"where": {"age": 7}}, rows_max=2) == (("x",),)
    with pytest.raises(SourceDataError, match="stopped at 9 rows.*filters"):
        read(source, {"where": {"age": 7}}, rows_max=8)


@pytest.mark.parametrize(("size", "count"), [(4, 10), (9, 9), (9, 20)])
def test_an_answer_that_reaches_its_total_did_not_stop_at_the_limit(
    upstream: Upstream, size: int, count: int
) -> None:
    rows = [{"name": "x", "age": age} for age in range(count)]

    def answer(asked: dict[str, str]) -> object:
        found = paged(asked, rows, "offset", cut=size)
        end = int(asked.get("offset", 0)) + len(found)
        is_total = count < 20  # else it is the number of rows on the page
        following = f"/?offset={end}" if is_total and end < count else None
        return {"items": found, "total": count if is_total else len(found), "next": following}

    upstream.answer = answer
    url = f"http://127.0.0.1:{upstream.server_port}/"
    with closing(HttpSource("p", url=url, paging=Pagination("items", "next"))) as source:
        if count < 20:
            assert read(source, {"where": {"age": 7}}, rows_max=8) == (("x",),)
        else:
            with pytest.raises(SourceDataError, match="stopped at 9 rows"):
                read(source, {"where": {"age": 7}}, rows_max=8)


def test_an_answer_that_may_be_cut_is_refused_where_the_cut_is_known(upstream: Upstream) -> None:
    url = f"http://127.0.0.1:{upstream.server_port}/"
    source = HttpSource("people", url=url, paging=Pagination(page_rows=2))
    with pytest.raises(SourceDataError, match="2 rows came"):
        read(source, {})
    assert read(source, {"limit": 2}) == (("Anna",), ("Zoe",))
    assert [column.name for column in source.describe()] == ["name", "age", "secret"]
    upstream.extra = {"X-Total-Count": "2"}
    assert len(read(source, {})) == 2
    source.close()


PAGE = PEOPLE * 50


@pytest.mark.parametrize(
    ("body", "paging"),
    [
        (PAGE[1:], Pagination()),
        (PAGE, Pagination(page_rows=0)),
        ({"data": {"items": PAGE}, "meta": {"total": 100}}, Pagination("data.items")),
        ({"items": PAGE, "count": 100, "next": None}, Pagination("items")),
        ({"items": PAGE, "paging": {"after": ""}}, Pagination("items", "paging.after")),
        ({"items": PAGE[:50], "next": None}, Pagination("items")),
        (PAGE[:50], Pagination(page_rows=0)),
    ],
)
def test_an_answer_passes_for_the_whole_if_it_says_so_or_ends_at_no_usual_number(
    upstream: Upstream, body: object, paging: Pagination
) -> None:
    upstream.body = json.dumps(body).encode()
    source = HttpSource("p", url=f"http://127.0.0.1:{upstream.server_port}/", paging=paging)
    assert len(read(source, {})) in (50, 99, 100)
    source.close()


@pytest.mark.parametrize(
    ("body", "paging", "reason"),
    [
        ({"items": PAGE, "count": 100}, Pagination("items"), "nothing says"),
        ({"items": PAGE, "fees": {"total": 3}}, Pagination("items"), "nothing says"),
        ({"items": PAGE}, Pagination("items", "netx"), "nothing says"),
        (
            {"items": PEOPLE, "@odata.nextLink": "/"},
            Pagination("items"),
            'cursor = "@odata.nextLink"',
        ),
        ({"items": PEOPLE, "next": "/"}, Pagination("items", "netx"), 'cursor = "next"'),
        (
            {"items": PEOPLE, "_links": {"next": {"href": "/"}}},
            Pagination("items"),
            'cursor = "_links.next.href"',
        ),
        ({"items": PEOPLE, "page": {"totalElements": 3}}, Pagination("items"), "2 of 3 rows"),
        ({"items": PEOPLE, "total_items": 3}, Pagination("items"), "2 of 3 rows"),
        ({"items": PEOPLE, "total": 3.0}, Pagination("items"), "2 of 3 rows"),
        ({"items": PEOPLE, "total": [3]}, Pagination("items"), "2 of 3 rows"),
        ({"hits": {"hits": PEOPLE, "total": {"value": 3}}}, Pagination("hits.hits"), "2 of 3 rows"),
        (
            {"hits": {"hits": PEOPLE, "total": {"value": 2, "relation": "gte"}}},
            Pagination("hits.hits"),
            "2 of 3 rows",
        ),
        (
            {"items": PEOPLE, "links": [{"rel": ["next"], "href": "/"}]},
            Pagination("items"),
            "repeat",
        ),
        ({"items": PEOPLE, "page": 1, "total_pages": 7}, Pagination("items"), "total_pages is 7"),
        ({"d": {"results": PEOPLE, "__next": "/"}}, Pagination("d.results"), 'cursor = "d.__next"'),
        ({"items": PEOPLE, "exceededTransferLimit": True}, Pagination("items"), "rows are missing"),
        ({"items": PEOPLE, "links": [{"rel": "next", "href": "/"}]}, Pagination("items"), "repeat"),
        (
            {"items": PEOPLE, "link": [{"relation": "next", "url": "/"}]},
            Pagination("items"),
            "repeat",
        ),
        (
            {"items": PEOPLE, "@odata.nextLink": "/"},
            Pagination("items", "@odata.nextLink"),
            "repeat",
        ),
    ],
)
def test_an_object_that_may_have_more_pages_is_refused(
    upstream: Upstream, body: object, paging: Pagination, reason: str
) -> None:
    upstream.body = json.dumps(body).encode()
    source = HttpSource("p", url=f"http://127.0.0.1:{upstream.server_port}/", paging=paging)
    with pytest.raises(SourceDataError, match=reason):
        read(source, {})
    source.close()


@pytest.mark.parametrize(
    ("name", "more", "last"),
    [
        ("X-Total", "3", "2"),
        ("X-Total-Count", "3", "2"),
        ("X-WP-Total", "3", "2"),
        ("X-Next-Page", "2", ""),
        ("X-Has-More", "true", "false"),
        ("X-WP-TotalPages", "2", "1"),
    ],
)
def test_a_header_says_whether_there_are_more_rows(
    source: HttpSource, upstream: Upstream, name: str, more: str, last: str
) -> None:
    upstream.extra = {name: last}
    assert len(read(source, {})) == 2
    upstream.extra = {name: more}
    with pytest.raises(SourceDataError, match="may not be complete"):
        read(source, {})


@pytest.mark.parametrize("word", ["next", "total"])
def test_an_upstream_that_calls_each_page_the_last_is_not_believed(
    upstream: Upstream, word: str
) -> None:
    def answer(asked: dict[str, str]) -> object:
        rows = (PAGE * 2)[: min(cut, int(asked["limit"]))]
        return {"items": rows, word: None if word == "next" else len(rows)}

    upstream.answer = answer
    url = f"http://127.0.0.1:{upstream.server_port}/"
    for cut in (100, 70):
        with closing(HttpSource("p", url=url, paging=Pagination("items"))) as source:
            if cut == 100:
                with pytest.raises(SourceDataError, match="100 rows came"):
                    read(source, {})
            else:
                assert len(read(source, {})) == 70


@pytest.mark.parametrize("whole", [True, False])
def test_many_bytes_are_not_taken_for_many_rows(upstream: Upstream, whole: bool) -> None:
    """Rows without conditions have scans, so that their answer is broken off."""

    def answer(asked: dict[str, str]) -> object:
        scan = "x" * (10_000 if whole else 100_000)
        rows = [{"name": "Zoe"}] * 20 if "name" in asked else [{"name": "Eva", "scan": scan}] * 100
        return rows if whole else rows[:20]

    upstream.answer = answer
    url = f"http://127.0.0.1:{upstream.server_port}/"
    with closing(HttpSource("p", url=url)) as source:
        if whole:
            assert len(read(source, {"where": {"name": "Zoe"}})) == 20
        else:
            with pytest.raises(SourceDataError, match="20 rows came, whatever the limit"):
                read(source, {"where": {"name": "Zoe"}})


def test_a_cut_at_a_thousand_rows_shows_before_anybody_asks(
    source: HttpSource, upstream: Upstream
) -> None:
    upstream.body = json.dumps(PEOPLE * 500).encode()
    assert "page_rows = 1000" in source.sample([NAME])["name"]


def test_a_small_page_of_an_upstream_that_does_not_read_the_limit_is_refused(
    source: HttpSource, upstream: Upstream
) -> None:
    upstream.body = json.dumps(PEOPLE * 10).encode()
    with pytest.raises(SourceDataError, match="20 rows came, whatever the limit"):
        read(source, {})
    upstream.obeys_limit = True
    assert len(read(source, {})) == 20


TABLE = [{"name": "Zoe" if number % 2 else "Anna", "number": number} for number in range(90)]


@pytest.mark.parametrize(
    ("cut", "parameter"),
    [
        *((10, None), (10, "page"), (15, "page"), (15, "offset"), (20, "offset"), (30, None)),
        *((36, "page"), (41, "offset"), (44, "start")),
    ],
)
def test_a_filtered_answer_that_is_cut_in_silence_is_refused(
    upstream: Upstream, cut: int, parameter: str | None
) -> None:
    """The upstream filters, and cuts each answer, with or without a parameter for the rest."""

    def answer(asked: dict[str, str]) -> object:
        rows = [row for row in TABLE if row["name"] == asked.get("name", row["name"])]
        size = cut if parameter is None else min(cut, int(asked["limit"]))
        start = int(asked.get(parameter or "", 0))
        start = (start - 1) * size if parameter == "page" and start else start
        return rows[start : start + size]

    upstream.answer = answer
    with closing(HttpSource("p", url=f"http://127.0.0.1:{upstream.server_port}/")) as source:
        for content in ({}, {"where": {"name": "Zoe"}}):
            with pytest.raises(SourceDataError, match=f"{cut} rows came.*page_rows"):
                read(source, content)


@pytest.mark.parametrize("count", [20, 30, 40])
def test_a_second_page_is_found_where_pages_count_from_0(upstream: Upstream, count: int) -> None:
    def answer(asked: dict[str, str]) -> object:
        start = 20 * int(asked.get("page", 0))
        return TABLE[:count][start : start + 20]

    upstream.answer = answer
    with closing(HttpSource("p", url=f"http://127.0.0.1:{upstream.server_port}/")) as source:
        if count == 20:
            assert len(read(source, {})) == 20
        else:
            with pytest.raises(SourceDataError, match="20 rows came, and others follow"):
                read(source, {})


def test_a_first_page_that_changes_is_no_second_one(upstream: Upstream) -> None:
    moments = counting()
    rows = [{"name": "Zoe"}] * 37
    upstream.answer = lambda asked: [
        {**row, "seen": next(moments)} for row in paged(asked, rows, "page")
    ]
    with closing(HttpSource("p", url=f"http://127.0.0.1:{upstream.server_port}/")) as source:
        assert len(read(source, {})) == 37


@pytest.mark.parametrize("obeys_limit", [True, False])
@pytest.mark.parametrize("count", [10, 20, 30, 50, 100])
def test_a_filtered_answer_of_any_size_is_whole_if_the_upstream_sends_more_at_once(
    upstream: Upstream, count: int, obeys_limit: bool
) -> None:
    rows = [{"name": "Zoe"}] * count + [{"name": "Anna"}]

    def answer(asked: dict[str, str]) -> object:
        found = [row for row in rows if row["name"] == asked.get("name", row["name"])]
        return found[: int(asked["limit"])] if obeys_limit else found

    upstream.answer = answer
    with closing(HttpSource("p", url=f"http://127.0.0.1:{upstream.server_port}/")) as source:
        for _ in range(2):
            assert len(read(source, {"where": {"name": "Zoe"}})) == count
    assert len(upstream.asked) == 3  # it is asked only once for the whole table


@pytest.mark.parametrize("count", [7, 12, 15, 24])
def test_a_small_table_is_whole_if_no_other_page_exists(upstream: Upstream, count: int) -> None:
    upstream.body = json.dumps(PEOPLE[:1] * count).encode()
    with closing(HttpSource("p", url=f"http://127.0.0.1:{upstream.server_port}/")) as source:
        assert len(read(source, {})) == len(read(source, {"where": {"name": "Anna"}})) == count
        asked = len(upstream.asked)
        assert len(read(source, {})) == count
    assert len(upstream.asked) == asked + 1  # it is known to read no parameters of pages


def test_rows_that_change_all_the_time_are_no_second_page(upstream: Upstream) -> None:
    moments = counting()
    upstream.answer = lambda _: [{"name": "Zoe", "seen": next(moments)} for _ in range(60)]
    with closing(HttpSource("p", url=f"http://127.0.0.1:{upstream.server_port}/")) as source:
        assert len(read(source, {})) == 60


def paged(asked: dict[str, str], rows: list[Any], parameter: str, cut: int = 1_000) -> list[Any]:
    """Answer as an interface that reads `limit` and one parameter for the rest."""
    size = min(cut, int(asked["limit"]))
    start = int(asked.get(parameter, 0))
    start = (start - 1) * size if parameter == "page" and start else start
    return rows[start : start + size]


@pytest.mark.parametrize(
    ("parameter", "count", "requests"),
    [
        *(("offset", 37, [3, 1, 1]), ("page", 37, [3, 1, 1]), ("offset", 20, [3, 3, 3])),
        *(("strict", 37, [3, 1, 1]), ("none", 37, [3, 1, 1]), ("none", 20, [3, 1, 1])),
    ],
)
def test_a_silent_upstream_is_rarely_asked_for_a_second_page(
    upstream: Upstream, parameter: str, count: int, requests: list[int]
) -> None:
    if parameter == "strict":
        upstream.fails = lambda asked: (400, b"") if asked.keys() - {"fields", "limit"} else None
    upstream.answer = lambda asked: paged(asked, TABLE[:count], parameter)
    found = []
    with closing(HttpSource("p", url=f"http://127.0.0.1:{upstream.server_port}/")) as source:
        for _ in requests:
            asked = len(upstream.asked)
            assert len(read(source, {})) == count
            found.append(len(upstream.asked) - asked)
    assert found == requests


@pytest.mark.parametrize("name", ["Mets, Anu", "Tam*", "Null", "a|b", "!Tamm", ""])
def test_a_text_that_an_interface_may_read_in_its_own_way_is_judged_here(
    upstream: Upstream, name: str
) -> None:
    """This one takes a comma between two names, and other signs for operators."""
    upstream.answer = lambda asked: [] if "name" in asked else [{"name": name}, {"name": "Kask"}]
    with closing(HttpSource("p", url=f"http://127.0.0.1:{upstream.server_port}/")) as source:
        assert read(source, {"where": {"name": name}}) == ((name,),)


@pytest.mark.parametrize(
    "name", ["HR-2024/15", "anu.mets@tallinn.example", "A_1", "Tartu mnt. 5", "1.2.3"]
)
def test_an_upstream_is_asked_for_an_ordinary_identifier(upstream: Upstream, name: str) -> None:
    upstream.answer = lambda asked: (
        [{"name": asked.get("name", "x")}] * (1 if "name" in asked else 101)
    )
    with closing(HttpSource("p", url=f"http://127.0.0.1:{upstream.server_port}/")) as source:
        assert read(source, {"where": {"name": name}}) == ((name,),)


@pytest.mark.parametrize("names_next", [False, True])
def test_an_upstream_that_begins_to_cut_its_answers_is_found_out_after_an_hour(
    upstream: Upstream, monkeypatch: pytest.MonkeyPatch, names_next: bool
) -> None:
    """It also stops to say that there is more."""
    cut = 1_000

    def answer(asked: dict[str, str]) -> object:
        rows = paged(asked, TABLE + TABLE, "offset", cut)
        has_more = cut == 1_000 and len(rows) < 180
        return {"items": rows, **({"next": "/2" if has_more else None} if names_next else {})}

    upstream.answer = answer
    url = f"http://127.0.0.1:{upstream.server_port}/"
    with closing(HttpSource("p", url=url, paging=Pagination("items"))) as source:
        assert len(read(source, {}, rows_max=500)) == 180
        cut = 100
        now_s = time.monotonic()
        monkeypatch.setattr("node.sources.http.time.monotonic", lambda: now_s + DETECTION_TTL_S)
        with pytest.raises(SourceDataError, match="100 rows came"):
            read(source, {}, rows_max=500)


def test_an_upstream_that_sends_many_rows_is_asked_once_an_hour_whether_it_still_does(
    upstream: Upstream, monkeypatch: pytest.MonkeyPatch
) -> None:
    rows = [{"name": "Zoe"}] * 37 + [{"name": "Anna"}] * 36 + [{"name": "Ove"}]

    def answer(asked: dict[str, str]) -> object:
        found = [row for row in rows if row["name"] == asked.get("name", row["name"])]
        return paged(asked, found, "offset")

    upstream.answer = answer
    with closing(HttpSource("p", url=f"http://127.0.0.1:{upstream.server_port}/")) as source:
        read(source, {})
        now_s = time.monotonic()
        monkeypatch.setattr("node.sources.http.time.monotonic", lambda: now_s + DETECTION_TTL_S)
        upstream.asked.clear()
        for name, count in (("Ove", 1), ("Zoe", 37), ("Anna", 36), ("Zoe", 37)):
            assert len(read(source, {"where": {"name": name}})) == count
    assert len(upstream.asked) == 5


def test_a_second_page_is_asked_for_again_after_an_hour(
    upstream: Upstream, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A table may grow beyond the number of rows at which its interface cuts."""
    monkeypatch.setattr("node.sources.http.DETECTION_TTL_S", 0.0)
    size = 37
    upstream.answer = lambda asked: paged(asked, TABLE[:size], "offset", cut=37)
    with closing(HttpSource("p", url=f"http://127.0.0.1:{upstream.server_port}/")) as source:
        assert len(read(source, {})) == 37
        size = 38
        with pytest.raises(SourceDataError, match="37 rows came, and others follow"):
            read(source, {})


def test_a_row_that_comes_meanwhile_is_no_second_page(upstream: Upstream) -> None:
    """Free parking places come and go between two requests."""
    for sizes in ([37, 38, 38, 38], [37, 38, 38, 37, 37], [37, 36, 36]):
        left = iter(sizes)
        upstream.answer = lambda asked, left=left: paged(asked, TABLE[: next(left)], "offset")
        with closing(HttpSource("p", url=f"http://127.0.0.1:{upstream.server_port}/")) as source:
            assert len(read(source, {})) == 37
        assert next(left, None) is None


@pytest.mark.parametrize("sign", [{}, {"has_more": False}])
@pytest.mark.parametrize("count", [20, 37])
def test_an_upstream_that_limits_requests_is_not_asked_further(
    upstream: Upstream, sign: dict[str, object], count: int
) -> None:
    upstream.fails = lambda _: (429, b"") if len(upstream.asked) > 1 else None
    upstream.body = json.dumps({**sign, "items": TABLE[:count]}).encode()
    url = f"http://127.0.0.1:{upstream.server_port}/"
    with closing(HttpSource("p", url=url, paging=Pagination("items"))) as source:
        assert len(read(source, {})) == count


def test_the_first_rows_are_described_without_a_look_for_more(upstream: Upstream) -> None:
    upstream.answer = lambda asked: paged(asked, TABLE[:37], "offset")
    with closing(HttpSource("p", url=f"http://127.0.0.1:{upstream.server_port}/")) as source:
        assert len(source.describe()) == 2
    assert len(upstream.asked) == 1


@pytest.mark.parametrize(
    ("count", "sign"),
    [(37, {"pageSize": 37}), (50, {"pages": 1, "per_page": 50}), (37, {"bookmark": "g1AAAA"})],
)
def test_a_complete_answer_may_have_signs_that_each_page_has(
    upstream: Upstream, count: int, sign: dict[str, object]
) -> None:
    upstream.body = json.dumps({**sign, "items": TABLE[:count]}).encode()
    url = f"http://127.0.0.1:{upstream.server_port}/"
    with closing(HttpSource("p", url=url, paging=Pagination("items"))) as source:
        assert len(read(source, {})) == count


def test_a_cursor_that_stays_after_the_last_row_ends_at_the_total(upstream: Upstream) -> None:
    def answer(asked: dict[str, str]) -> object:
        rows = paged(asked, TABLE, "offset", cut=40)
        following = int(asked.get("offset", 0)) + len(rows)
        return {"total": len(TABLE), "next_offset": following, "items": rows}

    upstream.answer = answer
    url = f"http://127.0.0.1:{upstream.server_port}/"
    paging = Pagination("items", cursor="next_offset", cursor_parameter="offset")
    with closing(HttpSource("p", url=url, paging=paging)) as source:
        assert len(read(source, {})) == len(TABLE)


def test_a_second_page_shows_in_columns_that_nobody_asked_for(upstream: Upstream) -> None:
    def answer(asked: dict[str, str]) -> object:
        start = int(asked.get("offset", 0))
        names = asked.get("fields", "name,number").split(",")
        rows = [{"name": "Zoe", "number": number} for number in range(90)]
        return [{name: row[name] for name in names} for row in rows[start : start + 45]]

    upstream.answer = answer
    with (
        closing(HttpSource("p", url=f"http://127.0.0.1:{upstream.server_port}/")) as source,
        pytest.raises(SourceDataError, match="45 rows came, and others follow"),
    ):
        read(source, {})


def test_an_answer_that_fills_its_page_is_refused(upstream: Upstream) -> None:
    def answer(asked: dict[str, str]) -> object:
        limit = min(int(asked["limit"]), most)
        return {"items": TABLE[:limit], "limit": limit}

    upstream.answer = answer
    url = f"http://127.0.0.1:{upstream.server_port}/"
    for most in (60, 1_000):
        with closing(HttpSource("p", url=url, paging=Pagination("items"))) as source:
            if most == 60:
                with pytest.raises(SourceDataError, match="60 rows came.*page_rows"):
                    read(source, {})
            else:
                assert len(read(source, {})) == len(TABLE)


def test_a_login_in_the_address_counts_for_all_pages(upstream: Upstream) -> None:
    def fails(asked: dict[str, str]) -> tuple[int, bytes] | None:
        is_known = upstream.asked[-1][1].get("Authorization") == "Basic dTpw"
        upstream.extra = {} if "page" in asked else {"Link": f'<{url}/?page=2>; rel="next"'}
        return None if is_known else (401, b"")

    url = f"http://127.0.0.1:{upstream.server_port}"
    upstream.fails = fails
    with closing(HttpSource("p", url=url.replace("//", "//u:p@"))) as source:
        assert read(source, {}) == (("Anna",), ("Zoe",)) * 2


def test_a_total_of_something_else_is_no_total_once_that_is_configured(upstream: Upstream) -> None:
    content = {"items": PEOPLE, "fees": {"total": 900}, "meta": {"all": 2}}
    upstream.body = json.dumps(content).encode()
    url = f"http://127.0.0.1:{upstream.server_port}/"

    def found(total: str | None) -> object:
        with closing(HttpSource("p", url=url, paging=Pagination("items", total=total))) as source:
            return read(source, {})

    with pytest.raises(SourceDataError, match="2 of 900 rows came.*fees.total.*set total"):
        found(None)
    assert found("") == found("meta.all") == (("Anna",), ("Zoe",))
    with pytest.raises(SourceDataError, match='no number at total = "meta.al"'):
        found("meta.al")
    with pytest.raises(SourceDataError, match="2 of 900 rows came"):
        found("fees.total")


def test_more_rows_than_allowed_are_refused_whole(source: HttpSource) -> None:
    with pytest.raises(QueryRefused, match="more than 1 rows"):
        read(source, {}, rows_max=1)


@pytest.mark.parametrize(
    "body",
    [
        *(b"<html>", b"{}", b"[1]", b'[{"age": 1}]', b'[{"name": 5}]', b"[" * 100_000, b'"\xff"'),
        *(b'[{"name": "Ann", "name": "Zoe"}]', b'[{"name": "Ann", "age": NaN}]', b"[null]"),
        b'{"errors": ["no quota"], "data": []}',
    ],
    ids=[
        *("html", "object", "number", "missing", "type", "nested", "encoding"),
        *("twice", "not a number", "null", "errors"),
    ],
)
def test_an_answer_of_another_form_is_misbehaviour(
    source: HttpSource, upstream: Upstream, body: bytes
) -> None:
    upstream.body = body
    with pytest.raises(SourceDataError):
        read(source, {})


def test_a_query_or_page_without_a_valid_address_is_misbehaviour(
    source: HttpSource, upstream: Upstream
) -> None:
    with pytest.raises(SourceDataError, match="no valid address"):
        read(source, {"where": {"name": "x" * 70_000}})
    upstream.extra = {"Link": '<http://[::1>; rel="next"'}
    with pytest.raises(SourceDataError, match="no valid address"):
        read(source, {"all": True})
    assert [column.name for column in source.describe()] == ["name", "age", "secret"]


def test_an_endless_answer_is_cut_off(source: HttpSource, upstream: Upstream) -> None:
    upstream.body = b" " * 2_000_000
    with pytest.raises(SourceDataError, match="bytes came"):
        read(source, {})


@pytest.mark.parametrize("value", ["[]", "0", '{"a":0}'])
@pytest.mark.parametrize("form", ["[%s]", '[{"name": [%s]}]', '{"data": [%s]}'])
def test_an_answer_with_too_many_small_values_is_refused_before_it_is_parsed(
    source: HttpSource, upstream: Upstream, form: str, value: str
) -> None:
    upstream.body = (form % ",".join([value] * 40_000)).encode()
    with pytest.raises(SourceDataError, match="too many values"):
        read(source, {})


def test_a_compressed_answer_is_counted_as_it_unfolds(
    source: HttpSource, upstream: Upstream
) -> None:
    upstream.extra = {"Content-Encoding": "gzip"}
    upstream.body = gzip.compress(b" " * 2_000_000)
    with pytest.raises(SourceDataError, match="bytes came"):
        read(source, {})


@pytest.mark.parametrize(
    ("status", "error"),
    [
        (403, SourceQueryFailed),
        (500, SourceQueryFailed),
        (503, SourceUnavailable),
        (429, SourceUnavailable),
        (404, SourceDataError),
        (202, SourceDataError),
    ],
)
def test_a_status_tells_whose_turn_it_is(
    source: HttpSource, upstream: Upstream, status: int, error: type[Exception]
) -> None:
    upstream.status, upstream.body = status, b""
    with pytest.raises(error) as raised:
        read(source, {})
    assert isinstance(raised.value, SourceQueryFailed) == (error is SourceQueryFailed)


@pytest.mark.parametrize(
    ("status", "body"), [(404, b""), (302, b""), (200, b"<html>"), (200, b'{"error": "no"}')]
)
def test_only_a_failure_that_no_row_decides_is_the_sources_own(
    upstream: Upstream, status: int, body: bytes
) -> None:
    """Any other one says something about the person who was asked about, so it has to count."""

    def is_broken(source: HttpSource) -> bool:
        with pytest.raises(SourceDataError) as caught:
            read(source, {"where": {"name": "Bob"}})
        return isinstance(caught.value, SourceConfigError)

    with closing(HttpSource("up", url=f"http://127.0.0.1:{upstream.server_port}/")) as source:
        upstream.fails = lambda _: (status, body)
        assert is_broken(source)
        upstream.fails = lambda asked: (status, body) if "name" in asked else None
        assert not is_broken(source)
        upstream.fails = lambda _: None
        read(source, {"where": {"name": "Anna"}})
        upstream.fails = lambda _: (status, body)
        may_mean_nobody = status == 404 or body.startswith(b"{")
        assert is_broken(source) is not may_mean_nobody


def test_no_rows_beside_a_failure_do_not_mean_nobody(upstream: Upstream) -> None:
    url = f"http://127.0.0.1:{upstream.server_port}/"
    with closing(HttpSource("up", url=url, paging=Pagination("data"))) as source:
        for body in (
            b'{"errorMessage": "the database is down", "data": []}',
            b'{"code": 1001, "msg": "token expired", "data": null}',
            b'{"message": "database unavailable", "total": 0}',
        ):
            upstream.body = body
            with pytest.raises(SourceDataError, match="reports an error"):
                read(source, {})
        upstream.body = b'{"success": true, "status": "ok", "error": null, "data": []}'
        assert read(source, {}) == ()


@pytest.mark.parametrize(
    ("body", "is_empty"),
    [
        ({"resourceType": "Bundle", "total": 0, "link": [{"relation": "self"}]}, True),
        *(({"entry": None, "total": 0}, True), ({"entry": None}, True), ({"count": 0}, True)),
        *(({"entry": None, "total": 3}, False), ({"entry": {}, "total": 0}, False)),
        *(({"total": 3}, False), ({"link": []}, False), ({}, False)),
    ],
)
def test_nobody_may_be_told_without_an_array(
    upstream: Upstream, body: object, is_empty: bool
) -> None:
    upstream.body = json.dumps(body).encode()
    url = f"http://127.0.0.1:{upstream.server_port}/"
    with closing(HttpSource("up", url=url, paging=Pagination("entry"))) as source:
        if is_empty:
            assert read(source, {}) == ()
        else:
            with pytest.raises(SourceDataError, match="0 of 3 rows|without rows at rows = .entry"):
                read(source, {})


def test_an_answer_without_content_has_no_rows(source: HttpSource, upstream: Upstream) -> None:
    upstream.status, upstream.body = 204, b""
    assert read(source, {}) == ()


def test_a_field_that_a_row_lacks_is_empty_if_others_have_it(
    source: HttpSource, upstream: Upstream
) -> None:
    upstream.body = b'[{"age": 1}, {"name": "Zoe", "age": 2}]'
    assert read(source, {}) == ((None,), ("Zoe",))
    upstream.body = b'[{"age": 1}, {"nmae": "Zoe", "age": 2}]'
    with pytest.raises(SourceDataError, match="no column name; did you mean nmae.*to columns"):
        read(source, {})


def test_a_field_that_nearly_all_rows_lack_is_empty_there(upstream: Upstream) -> None:
    url = f"http://127.0.0.1:{upstream.server_port}/"
    upstream.body = json.dumps([{"age": 1}] * 702 + [{"age": 2, "name": "Zoe"}]).encode()
    with closing(HttpSource("people", url=url)) as source:
        assert read(source, {"where": {"age": 2}}, rows_max=1_000) == (("Zoe",),)
        assert read(source, {"where": {"age": 3}}, rows_max=1_000) == ()
    upstream.body = json.dumps([{"age": 1}] * 3).encode()
    with closing(HttpSource("people", url=url, columns={"name": "name"})) as source:
        assert read(source, {}) == ((None,),) * 3


@pytest.mark.parametrize("taken", [{"limit"}, {"limit", "name"}, {"limit", "fields"}])
def test_an_upstream_that_refuses_a_parameter_is_asked_without_it(
    upstream: Upstream, taken: set[str]
) -> None:
    """PostgREST takes `fields` for a column, and refuses its value as a filter."""
    upstream.fails = lambda asked: (400, b"") if asked.keys() - taken else None
    with closing(HttpSource("p", url=f"http://127.0.0.1:{upstream.server_port}/")) as source:
        for _ in range(2):
            assert read(source, {}) == (("Anna",), ("Zoe",))
        assert len(upstream.asked) == (2 if "fields" in taken else 3)
        assert read(source, {"where": {"name": "Zoe"}}) == (("Zoe",),)


@pytest.mark.parametrize(("most", "page_rows"), [(100, None), (100, 0), (0, None)])
def test_an_upstream_that_refuses_a_high_limit_is_asked_with_a_lower_one_or_none(
    upstream: Upstream, most: int, page_rows: int | None
) -> None:
    """One allows up to 100. The other refuses every parameter, and sends 20 rows."""
    rows = PEOPLE
    upstream.answer = lambda asked: rows[: int(asked.get("limit", 20))]
    upstream.fails = lambda asked: (
        (422, b"") if int(asked.get("limit", 0)) > most or (asked and not most) else None
    )
    url, paging = f"http://127.0.0.1:{upstream.server_port}/", Pagination(page_rows=page_rows)
    with closing(HttpSource("p", url=url, paging=paging)) as source:
        assert check_source("people", source, (NAME,)) == []
        assert read(source, {"where": {"name": "Zoe"}}, rows_max=1_000) == (("Zoe",),)
        rows = PEOPLE * 100
        with pytest.raises(SourceDataError, match=f"{most or 20} rows came"):
            read(source, {"all": True}, rows_max=1_000)
        upstream.fails = lambda _: (422, b"")
        with pytest.raises(SourceDataError, match="wants another parameter, add it to url"):
            read(source, {})


def test_a_lowered_limit_is_no_end_although_more_rows_came_at_once_before(
    upstream: Upstream,
) -> None:
    rows = PEOPLE * 1_000
    upstream.answer = lambda asked: rows[: int(asked.get("limit", 20))]
    upstream.fails = lambda asked: (422, b"") if int(asked.get("limit", 0)) > 1_000 else None
    with closing(HttpSource("p", url=f"http://127.0.0.1:{upstream.server_port}/")) as source:
        assert len(read(source, {"all": True, "limit": 500}, rows_max=500)) == 500
        with pytest.raises(SourceDataError, match="100 rows came"):
            read(source, {"all": True}, rows_max=10_000)


def test_an_upstream_that_wants_a_condition_is_not_called_unfit(upstream: Upstream) -> None:
    upstream.fails = lambda asked: None if "name" in asked else (400, b"")
    with closing(HttpSource("p", url=f"http://127.0.0.1:{upstream.server_port}/")) as source:
        for _ in range(2):
            assert check_source("people", source, (NAME,)) == []
            assert read(source, {"where": {"name": "Zoe"}}) == (("Zoe",),)
        upstream.fails = lambda _: (404, b"")
        assert len(check_source("people", source, (NAME,))) == 1


def test_what_the_configured_address_asks_for_is_not_asked_otherwise(upstream: Upstream) -> None:
    url = f"http://127.0.0.1:{upstream.server_port}/?limit=2&name=Zoe"
    source = HttpSource("people", url=url)
    with pytest.raises(SourceDataError, match="2 rows came, and nothing says"):
        read(source, {"where": {"name": "Anna"}})
    source.close()
    assert parse_qs(urlsplit(upstream.asked[0][0]).query) == {
        "limit": ["2"],
        "name": ["Zoe"],
        "fields": ["name"],
    }


def test_a_field_may_stand_in_an_object_of_the_row(upstream: Upstream) -> None:
    upstream.body = (
        b'[{"person": {"name": "Ann", "sons": 1, "href": "/1"}}, {"person": {"sons": 0}}]'
    )
    url = f"http://127.0.0.1:{upstream.server_port}/"
    source = HttpSource("people", url=url, columns={"name": "person.name"})
    assert read(source, {}) == (("Ann",), (None,))
    assert [(column.name, column.type) for column in source.describe()] == [
        ("person.name", "text"),
        ("person.sons", "integer"),
        ("person.href", "text"),
    ]
    source.close()


def test_a_path_leads_through_any_number_of_objects_but_through_no_array(
    upstream: Upstream,
) -> None:
    def found(row: object, **columns: str) -> object:
        upstream.body = json.dumps([row]).encode()
        url = f"http://127.0.0.1:{upstream.server_port}/"
        with closing(HttpSource("people", url=url, columns=columns)) as source:
            return read(source, {})

    row = {"a": {"b": {"c": {"d": {"name": "Ann"}}}}}
    assert found(row, name="a.b.c.d.name") == (("Ann",),)
    nobodies: list[object] = [None, [], ""]
    for nobody in nobodies:
        assert found({"owner": nobody}, name="owner.name") == ((None,),)
    for owner in ([{"name": "Ann"}], "Ann"):
        with pytest.raises(SourceDataError, match=r"at owner\.name, because owner is no object"):
            found({"owner": owner}, name="owner.name")


def test_a_configured_name_that_no_row_has_is_refused(upstream: Upstream) -> None:
    upstream.body = b'[{"person": {"name": "Ann"}}]'
    url = f"http://127.0.0.1:{upstream.server_port}/"
    columns = {"name": "person.nmae"}
    with closing(HttpSource("people", url=url, columns=columns)) as source:
        for query in ({}, {"where": {"name": "Ann"}}):
            with pytest.raises(SourceDataError, match=r"did you mean person\.name.*most rows lack"):
                read(source, query)
    columns["person.nmae"] = "person.nmae"
    with closing(HttpSource("people", url=url, columns=columns)) as source:
        assert read(source, {}) == ((None,),)
        upstream.body = b'[{"person": {"nmae": "Ann"}}]'
        assert infer_draft(source, "people", columns).offer["fields"][0]["name"] == "name"


@pytest.mark.parametrize("sends_null", [False, True])
@pytest.mark.parametrize("column", ["person.name", "Name"])
def test_an_upstream_that_knows_only_its_own_names_empties_no_column(
    upstream: Upstream, column: str, sends_null: bool
) -> None:
    row = {"id": 1, "person": {"name": "Ann"}, "NAME": "Ann"}

    def answer(asked: dict[str, str]) -> object:
        names = asked["fields"].split(",") if "fields" in asked else row
        return [{name: row.get(name) for name in names if sends_null or name in row}]

    upstream.answer = answer
    url = f"http://127.0.0.1:{upstream.server_port}/"
    with closing(HttpSource("people", url=url, columns={"name": column})) as source:
        assert read(source, {"where": {"name": "Ann"}}) == (("Ann",),)
        assert read(source, {}) == (("Ann",),)
    assert sum("fields=" in path for path, _ in upstream.asked) == 1


@pytest.mark.parametrize("column", ["person.name", "Name"])
def test_an_upstream_that_looks_for_other_names_does_not_hide_people(
    upstream: Upstream, column: str
) -> None:
    rows = [{"person": {"name": name}, "NAME": name} for name in ("Ann", "Zoe")]

    def answer(asked: dict[str, str]) -> object:
        wanted = {name: value for name, value in asked.items() if name not in ("fields", "limit")}
        return [row for row in rows if all(row.get(name) == wanted[name] for name in wanted)]

    upstream.answer = answer
    url = f"http://127.0.0.1:{upstream.server_port}/"
    with closing(HttpSource("people", url=url, columns={"name": column})) as source:
        for name, found in (("Bob", ()), ("Zoe", (("Zoe",),)), ("Bob", ())):
            assert read(source, {"where": {"name": name}}) == found
    asked = [parse_qs(urlsplit(path).query).get(column) for path, _ in upstream.asked]
    assert [each for each in asked if each] == [["Bob"], ["Ann"]], "it is not asked so again"


def test_a_column_with_a_comma_in_its_name_is_not_empty(upstream: Upstream) -> None:
    row = {"Name, full": "Ann"}

    def answer(asked: dict[str, str]) -> object:
        names = asked["fields"].split(",") if "fields" in asked else row
        return [{name: row[name] for name in names if name in row}]

    upstream.answer = answer
    url = f"http://127.0.0.1:{upstream.server_port}/"
    with closing(HttpSource("people", url=url, columns={"name": "Name, full"})) as source:
        assert read(source, {}) == (("Ann",),)


def test_a_declared_encoding_counts_where_an_answer_is_not_unicode(
    source: HttpSource, upstream: Upstream
) -> None:
    upstream.extra = {"Content-Type": "application/json; charset=iso-8859-1"}
    for encoding in ("cp1252", "utf-8"):
        upstream.body = '[{"name": "Zoë Šimek"}]'.encode(encoding)
        assert read(source, {}) == (("Zoë Šimek",),)


def test_a_condition_that_would_choose_a_page_is_judged_here(upstream: Upstream) -> None:
    page = SourceField("page", "text")
    upstream.body = b'[{"page": "12"}, {"page": "13"}]'
    source = HttpSource("deeds", url=f"http://127.0.0.1:{upstream.server_port}/")
    query = parse_query(b'{"where": {"page": "12"}}', [page])
    found = source.read(fields=[page], query=query, rows_max=9, bytes_max=999, timeout_s=30)
    source.close()
    assert found.rows == (("12",),)
    assert "page" not in parse_qs(urlsplit(upstream.asked[0][0]).query)


def test_texts_are_decimals_as_programs_write_them(upstream: Upstream) -> None:
    url = f"http://127.0.0.1:{upstream.server_port}/"

    def first(amounts: list[str], notations: Notations = NO_NOTATIONS) -> object:
        upstream.body = json.dumps([{"amount": each} for each in amounts]).encode()
        with closing(HttpSource("fees", url=url, notations=notations)) as source:
            found = source.read(
                fields=[SourceField("amount", "decimal")],
                query=Query(limit=1),
                rows_max=100,
                bytes_max=10_000,
                timeout_s=30,
            )
        return found.rows[0][0]

    assert first(["12.345", "7.5"], Notations("point")) == "12.345"
    with pytest.raises(SourceDataError, match="decimal_sign"):
        first(["1.234", "1.234,56"])
    assert first(["1.234", "1.234,56"], Notations("comma")) == "1234"


@pytest.mark.parametrize("status", [401, 403])
def test_a_refused_login_is_unavailability(
    source: HttpSource, upstream: Upstream, status: int
) -> None:
    upstream.status = status
    with pytest.raises(SourceUnavailable):
        read(source, {})


def test_a_redirect_is_not_followed_and_its_query_is_in_no_log(
    source: HttpSource, upstream: Upstream
) -> None:
    upstream.status, upstream.extra = 302, {"Location": "/elsewhere?name=Zoe"}
    with pytest.raises(SourceDataError, match="it is at /elsewhere, which") as found:
        read(source, {})
    assert "Zoe" not in str(found.value)
    assert all(path.startswith("/p?") for path, _ in upstream.asked)


def test_a_source_that_does_not_answer_is_unavailable(
    source: HttpSource, upstream: Upstream
) -> None:
    upstream.held = threading.Event()
    with pytest.raises(SourceUnavailable):
        read(source, {}, timeout_s=0.2)


def test_a_source_that_sends_a_little_now_and_then_is_unavailable_in_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each byte would else extend the time, and keep the thread that reads."""
    monkeypatch.setattr("node.sources.http.PROBE_TIMEOUT_S", 0.2)

    def answer(listener: socket.socket) -> None:
        connection, _ = listener.accept()
        with closing(connection), suppress(OSError):
            connection.sendall(b"HTTP/1.1 200 OK\r\n")
            for _ in range(200):
                connection.sendall(b"X-Wait: more\r\n")
                time.sleep(0.02)
            connection.sendall(b"Content-Length: 2\r\n\r\n[]")

    with socket.create_server(("127.0.0.1", 0)) as listener:
        found = HttpSource("people", url=f"http://127.0.0.1:{listener.getsockname()[1]}/")
        for ask in (found.probe, lambda: read(found, {}, timeout_s=0.2)):
            answering = threading.Thread(target=answer, args=(listener,))
            answering.start()
            with pytest.raises(SourceUnavailable):
                ask()
            answering.join()
        found.close()


@pytest.mark.parametrize("is_heard", [False, True])
def test_an_address_at_which_nobody_answers_is_not_the_first_for_long(
    upstream: Upstream, monkeypatch: pytest.MonkeyPatch, is_heard: bool
) -> None:
    """It takes no connection, or takes one and says nothing."""
    connect = httpcore2.SyncBackend.connect_tcp
    tried = []

    def connect_tcp(self: Any, host: str, port: int, timeout: float, *others: Any) -> Any:
        tried.append(host)
        if host == "192.0.2.1":
            if is_heard:
                return connect(self, "127.0.0.1", silent.getsockname()[1], timeout, *others)
            assert timeout <= 15
            raise httpcore2.ConnectTimeout
        return connect(self, host, port, timeout, *others)

    def getaddrinfo(host: str, port: int, *others: Any, **options: Any) -> Any:
        hosts = ("192.0.2.1", "127.0.0.1") if host == "registry.test" else (host,)
        return [each for host in hosts for each in lookup(host, port, *others, **options)]

    lookup = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(httpcore2.SyncBackend, "connect_tcp", connect_tcp)
    url = f"http://registry.test:{upstream.server_port}/"
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        closing(HttpSource("people", url=url)) as source,
    ):
        if is_heard:
            with pytest.raises(SourceUnavailable):
                read(source, {}, timeout_s=0.2)
        for _ in range(1 if is_heard else 2):
            assert read(source, {}, timeout_s=30) == (("Anna",), ("Zoe",))
    assert tried[:2] == ["192.0.2.1", "127.0.0.1"] and tried.count("192.0.2.1") == 1


def test_a_source_that_is_down_is_unavailable() -> None:
    with closing(socket.socket()) as unheard:
        unheard.bind(("127.0.0.1", 0))
        found = HttpSource("people", url=f"http://127.0.0.1:{unheard.getsockname()[1]}/")
        with pytest.raises(SourceUnavailable):
            read(found, {})
        found.close()


@pytest.mark.parametrize(
    ("headers", "body", "reason"),
    [
        ({"Content-Range": "0-1/250"}, PEOPLE, "2 of 250 rows"),
        ({"X-Total-Count": "3"}, PEOPLE, "2 of 3 rows"),
        ({"Link": '<https://elsewhere.example/>; rel="next"'}, PEOPLE, "another host"),
        ({"Link": '</p>; rel="next"'}, PEOPLE, "repeat each other"),
        ({}, {"items": PEOPLE}, 'rows = "items"'),
        ({}, PEOPLE * 50, "page_rows = 0 if it always sends all rows, page_rows = 100 if"),
        ({}, PEOPLE * 3, "6 rows came, and nothing says"),
    ],
)
def test_a_part_never_passes_for_the_whole(
    source: HttpSource, upstream: Upstream, headers: dict[str, str], body: object, reason: str
) -> None:
    upstream.extra, upstream.body = headers, json.dumps(body).encode()
    with pytest.raises(SourceDataError, match=reason):
        read(source, {})


def test_a_draft_says_once_why_several_columns_are_left_out(
    source: HttpSource, upstream: Upstream
) -> None:
    upstream.body = json.dumps([{"name": "Ada", "city": "Ulm"}] * 100).encode()
    (why,) = infer_draft(source, "people", {}).left_out
    assert why.startswith("name, city: ") and "page_rows" in why


def test_the_next_page_is_asked_where_the_first_was(source: HttpSource, upstream: Upstream) -> None:
    upstream.extra = {"Link": '<https://127.0.0.1:1/p?page=2>; rel="next"'}
    with pytest.raises(SourceDataError, match="repeat each other"):
        read(source, {})
    assert [urlsplit(path).path for path, _ in upstream.asked] == ["/p", "/p"]


def test_a_link_that_takes_no_conditions_is_followed_as_it_is(upstream: Upstream) -> None:
    def answer(asked: dict[str, str]) -> object:
        place = int(asked.get("cursor", 0))
        return {"items": TABLE[place : place + 1], "next": f"/?cursor={place + 1}" * (place < 2)}

    upstream.fails = lambda asked: (400, b"") if "cursor" in asked and len(asked) > 1 else None
    upstream.answer = answer
    url = f"http://127.0.0.1:{upstream.server_port}/"
    with closing(HttpSource("people", url=url, paging=Pagination("items", "next"))) as source:
        assert read(source, {"where": {"name": "Anna"}}) == (("Anna",), ("Anna",))
    assert len(upstream.asked) == 4


def test_an_empty_page_is_not_the_end_if_it_names_another(upstream: Upstream) -> None:
    url = f"http://127.0.0.1:{upstream.server_port}/"
    source = HttpSource("people", url=url, paging=Pagination("items", "next"))
    upstream.pages = [{"items": [], "next": "/?page=2"}, {"items": PEOPLE, "next": None}]
    assert read(source, {}) == (("Anna",), ("Zoe",))
    upstream.pages = [{"items": [], "next": f"/?page={number}"} for number in range(99)]
    with pytest.raises(SourceDataError, match="may not be complete"):
        read(source, {})
    source.close()


def test_rows_and_pages_are_found_where_the_configuration_says(upstream: Upstream) -> None:
    upstream.body = json.dumps({"data": {"items": PEOPLE}, "after": None}).encode()
    url = f"http://127.0.0.1:{upstream.server_port}/p?table=people"
    source = HttpSource("people", url=url, paging=Pagination("data.items", "after", "from"))
    assert read(source, {}) == (("Anna",), ("Zoe",))
    upstream.body = json.dumps({"data": {"items": PEOPLE}, "after": "x"}).encode()
    with pytest.raises(SourceDataError, match="repeat each other"):
        read(source, {})
    source.close()
    paths = [parse_qs(urlsplit(path).query) for path, _ in upstream.asked]
    assert [path.get("from") for path in paths[-2:]] == [None, ["x"]]
    assert all(path["table"] == ["people"] for path in paths)


@pytest.mark.parametrize(
    ("table", "hint"),
    [
        ({"kind": "sql", "dataset": "d", "url": "sqlite:///r.db", "tabel": "r"}, "table"),
        ({"kind": "sq", "dataset": "d"}, "one of 'sql'"),
        ({"kind": "csv", "datset": "d", "path": "r.csv"}, "did you mean dataset"),
        ({"knd": "csv", "dataset": "d", "path": "r.csv"}, "did you mean kind"),
        ({"kind": "csv", "path": "r.csv"}, "dataset is missing"),
        ({"kind": "csv", "dataset": "d"}, "path is missing"),
        ({"kind": "csv", "dataset": "d", "path": "r.csv", "encoding": "utf-9"}, "utf-9"),
        ({"kind": "csv", "dataset": "d", "path": "r.csv", "skip_lines": "1"}, "Expected `int`"),
        ({"kind": "http", "dataset": "d", "url": "http://h/", "page_rows": -1}, ">= 0"),
        ({"kind": "http", "dataset": "d", "url": "http://h/", "filters": [1]}, "Expected `str`"),
        (
            {"kind": "sql", "dataset": "d", "url": "mssql://h/d", "table": "r"},
            "not installed: pyodbc",
        ),
    ],
)
def test_a_wrong_setting_is_named(tmp_path: Path, table: dict[str, Any], hint: str) -> None:
    with pytest.raises(ConfigInvalid, match=f"^node.toml: sources.residents.*{hint}"):
        load_sources({"residents": table}, tmp_path, file=Path("node.toml"))


def test_a_token_that_others_can_read_is_refused(tmp_path: Path) -> None:
    (tmp_path / "token").write_text("t0ken")
    (tmp_path / "token").chmod(0o644)
    table = {"kind": "http", "dataset": "d", "url": "https://h/", "token_file": "token"}
    with pytest.raises(ConfigInvalid, match="read by others"):
        load_sources({"people": table}, tmp_path)
    (tmp_path / "token").chmod(0o600)
    load_sources({"people": table}, tmp_path).close()


def test_a_renewed_token_counts_from_the_next_request(tmp_path: Path, upstream: Upstream) -> None:
    file = tmp_path / "token"
    file.write_text("old")
    file.chmod(0o600)
    url = f"http://127.0.0.1:{upstream.server_port}/p"
    table = {"kind": "http", "dataset": "d", "url": url, "token_file": "token"}
    sources = load_sources({"people": table}, tmp_path)
    source = sources.for_dataset("d")
    assert source is not None
    for text, sent in (("old", "old"), ("new", "new"), (None, "new")):
        file.unlink() if text is None else file.write_text(text)
        source.describe()
        assert upstream.asked[-1][1]["Authorization"] == f"Bearer {sent}"
    sources.close()


def test_a_dataset_has_one_source(tmp_path: Path) -> None:
    table = {"kind": "csv", "dataset": "d", "path": "r.csv"}
    with pytest.raises(ConfigInvalid, match="has a source already"):
        load_sources({"a": table, "b": table}, tmp_path)
    sources = load_sources({"a": table}, tmp_path)
    assert sources.for_dataset("d") is not None and sources.for_dataset("e") is None
    sources.close()
