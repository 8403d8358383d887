"""The search for links in JSON finds what one plain pattern finds, however the body is cut."""

import re
from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from contracts.services import ResponseHead
from node.gateway.protocols import urls
from node.gateway.protocols.messages import ReleasedResponse
from node.gateway.protocols.urls import BaseUrls, UrlRewriter

HEAD = ResponseHead(200, (("content-type", "application/json"),))
MEMBER = r'(?:"(?:href|next|prev|previous|first|last|self)|nextLink)"\s{0,8}:\s{0,8}"'
REWRITERS = [
    UrlRewriter([BaseUrls(url, f"https://node/{number}") for number, url in enumerate(each)])
    for each in (
        ["http://service:81"],
        ["http://service:81/api", "http://service:81/api/types", "http://archive"],
        ["http://service:81/nextLink", "http://service:81/api/http://archive", "http://archive"],
    )
]

NAMES = ["href", "next", "prev", "previous", "first", "last", "self", "nextLink", "@odata.nextLink"]
BLANKS = st.sampled_from(["", "", " ", "\n\t", " " * 8, " " * 9])
MEMBERS = st.builds(
    '"{}"{}:{}"'.format, st.sampled_from([*NAMES, "a", "xhref", "selfs"]), BLANKS, BLANKS
)
HOSTS = st.sampled_from(["http://service:81", "https://service:81", "http://archive", "http://a"])
PATHS = st.sampled_from(["/", "//", "/api", "/types", "/nextLink", "/api/http://archive", "/é"])
OTHERS = st.sampled_from(['"', ":", '":"', "\\", "1", ".", "?", ",", "http", "03:04:05"])
URLS = st.builds(str.replace, HOSTS | PATHS, st.just("/"), st.sampled_from(["/", "/", "\\/"]))
TEXTS = st.lists(st.builds(str.__add__, MEMBERS | OTHERS | URLS, URLS | OTHERS), max_size=12)


def rewrite(rewriter: UrlRewriter, chunks: list[bytes]) -> bytes:
    return b"".join(rewriter.rewrite_response(ReleasedResponse(HEAD, iter(chunks))).body)


def rewrite_plainly(rewriter: UrlRewriter, data: bytes) -> bytes:
    pattern = f"{rewriter._absolute}|(?P<member>{MEMBER}){rewriter._relative}".encode()
    replacements = rewriter._replacements
    return re.sub(
        pattern, lambda x: (x["member"] or b"") + replacements[x.lastgroup].encode(), data
    )


@settings(max_examples=300, deadline=None)
@given(st.sampled_from(REWRITERS), TEXTS, st.integers(1, 40))
def test_same_links_are_rewritten(rewriter: UrlRewriter, pieces: list[str], size: int) -> None:
    data = "".join(pieces).encode()
    chunks = [data[start : start + size] for start in range(0, len(data), size)]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(urls, "_PEEK_BYTES", size)
        patch.setattr(urls, "_SEARCH_BYTES_MIN", size)
        patch.setattr(urls, "_MATCH_BYTES_MAX", 80)
        assert rewrite(rewriter, chunks) == rewrite_plainly(rewriter, data)


def test_link_is_rewritten_wherever_a_chunk_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(urls, "_SEARCH_BYTES_MIN", 0)
    links = b'{"previous" : "\\/api\\/1", "a": "/api", "b": "https://service:81/api/types"}'
    start = b" " * (urls._PEEK_BYTES + 1)
    data = start + links + b" " * urls._MATCH_BYTES_MAX
    expected = start + rewrite_plainly(REWRITERS[1], data[len(start) :])
    for offset in range(len(start), len(start) + len(links), 3):
        cuts = pairwise((0, offset, offset + urls._MATCH_BYTES_MAX, None))
        assert rewrite(REWRITERS[1], [data[first:last] for first, last in cuts]) == expected


def test_each_search_skips_to_a_literal(capsys: pytest.CaptureFixture[str]) -> None:
    members = (each.pattern for each in urls._MEMBER_SEARCHES.values())
    for pattern in (REWRITERS[1]._absolute.encode(), *members):
        re.compile(pattern, re.DEBUG)
        assert re.search(r"^ +prefix \[", capsys.readouterr().out, re.MULTILINE)
