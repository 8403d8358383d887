"""`pagination`: all rows come once, or the result is refused."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest
from support.json_api import Call, JsonApi, Reply, as_rows, json_api, make_people, read

from node.gateway.sources.base import Source, SourceDataError


@pytest.fixture
def api() -> Iterator[JsonApi]:
    with json_api() as server:
        yield server


STYLES: dict[str, dict[str, Any]] = {
    "link": {"next": "$.next"},
    "cursor": {"next": "$.after", "page_parameter": "offset"},
    "offset": {"page_parameter": "offset"},
    "page": {"page_parameter": "page"},
}

CHANGES: dict[str, Callable[[list[Any]], object]] = {
    "deleted": lambda rows: rows.pop(0),
    "inserted": lambda rows: rows.insert(0, {"id": 0, "code": "SYN-0"}),
    "moved to the front": lambda rows: rows.insert(0, rows.pop(20)),
    "edited and moved to the end": lambda rows: rows.append(rows.pop(0) | {"code": "new"}),
}


def serve(api: JsonApi, style: str, rows: list[Any], size: int = 10, **settings: Any) -> Source:
    def respond(call: Call) -> object:
        start = int(call.query.get("offset", size * (int(call.query.get("page", 1)) - 1)))
        after = start + size if start + size < len(rows) else None
        link = after and f"?offset={after}"
        return {
            "rows": rows[start : start + size],
            "count": len(rows),
            "after": after,
            "next": link,
        }

    api.respond = respond
    return api.create_source(rows="$.rows", pagination=style, **STYLES[style], **settings)


def change_after_first_page(api: JsonApi, change: Callable[[], object]) -> None:
    respond = api.respond

    def respond_and_change(call: Call) -> object:
        page = respond(call)
        change()
        api.respond = respond
        return page

    api.respond = respond_and_change


@pytest.mark.parametrize("style", STYLES)
@pytest.mark.parametrize("total", [None, "$.count"])
def test_every_row_comes_once(api: JsonApi, style: str, total: str | None) -> None:
    for count, size in ((0, 3), (1, 3), (3, 3), (6, 3), (7, 3), (3, 1), (3, 2)):
        people = make_people(count)
        assert read(serve(api, style, people, size, total=total)) == as_rows(people)


def test_limit_stops_the_pages(api: JsonApi) -> None:
    assert len(read(serve(api, "offset", make_people(50)), limit=10)) == 10
    assert len(api.calls) == 1


@pytest.mark.parametrize("style", STYLES)
@pytest.mark.parametrize("change", CHANGES)
def test_change_between_pages_is_refused(api: JsonApi, style: str, change: str) -> None:
    people = make_people(25)
    checks: dict[str, Any] = {} if style == "offset" else {"total": "$.count"}
    if change.startswith("edited"):
        checks["key"] = ["id"]
    source = serve(api, style, people, **checks)
    change_after_first_page(api, lambda: CHANGES[change](people))
    with pytest.raises(SourceDataError, match="changed between two pages"):
        read(source, id=11)


@pytest.mark.parametrize(
    ("settings", "reply", "reason"),
    [
        ({"total": "$.count"}, Reply({"count": 3}), "2 of 3 rows"),
        ({"total": "$.count"}, Reply({"count": 1}), "2 of 1 rows"),
        ({"total": "$.cuont"}, Reply({"count": 2}), "no number at total"),
        ({"total": "header:X-Total"}, Reply({}, 200, {"X-Total": "3"}), "2 of 3 rows"),
        ({}, Reply({}, 200, {"Content-Range": "0-1/250"}), "2 of 250 rows"),
        ({}, Reply({}, 206), "rows remain"),
        ({}, Reply({}, 200, {"Link": '</more>; rel="next"'}), "rows remain"),
        ({"more": "$.truncated"}, Reply({"truncated": True}), "rows remain"),
        ({"page_rows": 2}, Reply({}), "like a full page"),
        ({"pagination": "offset", "page_parameter": "skip"}, Reply({}), "is ignored"),
        ({"pagination": "page", "page_parameter": "page"}, Reply({}), "appeared twice"),
        ({"pagination": "link", "next": "$.n", "key": []}, Reply({"n": "/people"}), "loop"),
        ({"pagination": "link", "next": "$.n"}, Reply({"n": "http://h:x/"}), "no valid URL"),
    ],
)
def test_part_never_passes_for_the_whole(
    api: JsonApi, settings: dict[str, Any], reply: Reply, reason: str
) -> None:
    api.reply_with(reply._replace(content=reply.content | {"rows": make_people(2)}))
    with pytest.raises(SourceDataError, match=reason):
        read(api.create_source(rows="$.rows", **settings))


def test_empty_page_with_a_link_is_not_the_end(api: JsonApi) -> None:
    api.reply_with(Reply([], headers={"Link": '</more>; rel="next"'}), make_people(1))
    assert read(api.create_source(pagination="link")) == [(1, "SYN-1")]


def test_missing_later_page_does_not_mean_no_rows(api: JsonApi) -> None:
    api.reply_with(
        Reply(make_people(1), headers={"Link": '</more>; rel="next"'}), Reply(status=404)
    )
    with pytest.raises(SourceDataError, match="status 404"):
        read(api.create_source(pagination="link", no_rows_statuses=[404]))


def test_next_link_stays_on_the_origin(api: JsonApi) -> None:
    links = ("https://127.0.0.1:1/second", f"//localhost:{api.server_port}/third")
    api.reply_with(*(Reply([], headers={"Link": f'<{link}>; rel="next"'}) for link in links))
    with pytest.raises(SourceDataError, match="another host"):
        read(api.create_source(pagination="link"))
    assert [call.path for call in api.calls] == ["/people", "/second"]


@pytest.mark.parametrize(
    ("link", "path", "query"),
    [
        ('</more?use=shop;office>; rel="next"', "/more", {"use": "shop;office"}),
        ("</more;jsessionid=A1?ids=1,2>;rel=next", "/more;jsessionid=A1", {"ids": "1,2"}),
        ('</more>; rel="last next"', "/more", {}),
        ('</more> ; Rel = "Next"', "/more", {}),
        ("</more>; rel='next';", "/more", {}),
        ('</more>; title="page=2"; crossorigin; rel="next"', "/more", {}),
        (r'</a>; title="\", </b>; rel=next"; rel=prev,, </more>; rel="n\ext",', "/more", {}),
        ('</a>; rel=prev; rel=next, </b>; rel="next-archive", </more>; rel=next', "/more", {}),
        ('</a>; rel=next; anchor="#notes", </more>; rel=next; anchor="/v1/people"', "/more", {}),
        ('</a>; rel=next; anchor="/other", </more>; rel=next', "/more", {}),
        ("<?page=2>; rel=next", "/v1/people", {"page": "2"}),
        ("<../v2/more>; rel=next", "/v2/more", {}),
    ],
)
def test_link_header_is_read_as_rfc_8288_says(
    api: JsonApi, link: str, path: str, query: dict[str, str]
) -> None:
    people = make_people(2)
    api.reply_with(Reply(people[:1], headers={"Link": link}), people[1:])
    assert read(api.create_source("/v1/people", pagination="link")) == as_rows(people)
    assert (api.calls[1].path, api.calls[1].query) == (path, query)


def test_next_link_may_be_in_any_of_several_headers(api: JsonApi) -> None:
    headers = {"Link": "</a>; rel=prev", "link": "</more>; rel=next", "LINK": "</b>; rel=last"}
    api.reply_with(Reply([], headers=headers), make_people(1))
    assert read(api.create_source(pagination="link")) == [(1, "SYN-1")]
    assert api.calls[1].path == "/more"


@pytest.mark.parametrize(
    "link", ["/more; rel=next", '</more>; rel="next', "</a>; rel=prev </more>; rel=next"]
)
def test_malformed_next_link_is_not_the_end(api: JsonApi, link: str) -> None:
    api.reply_with(Reply(make_people(1), headers={"Link": link}))
    with pytest.raises(SourceDataError, match="Link header is malformed"):
        read(api.create_source(pagination="link"))


def test_malformed_link_of_another_kind_is_ignored(api: JsonApi) -> None:
    api.reply_with(Reply(make_people(1), headers={"Link": "style.css; rel=preload"}))
    assert read(api.create_source(pagination="link")) == [(1, "SYN-1")]
