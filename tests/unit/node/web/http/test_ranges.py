"""`ranges`: the `Range` header (RFC 9110 §14.1.2)."""

import pytest

from node.web.handlers.problems import Problem
from node.web.http.ranges import parse_range


@pytest.mark.parametrize(
    ("header", "span"),
    [
        ("bytes=0-0", range(1)),
        ("bytes=10-19", range(10, 20)),
        ("bytes=90-", range(90, 100)),
        ("bytes=90-500", range(90, 100)),
        ("bytes=-8", range(92, 100)),
        ("bytes=-500", range(100)),
    ],
)
def test_range_is_clipped_to_the_file(header: str, span: range) -> None:
    assert parse_range(header, 100) == span


@pytest.mark.parametrize("header", [None, "bytes=-", "bytes=5-4", "bytes=0-1,5-6", "rows=0-1"])
def test_unsupported_header_selects_the_whole_file(header: str | None) -> None:
    assert parse_range(header, 100) is None


@pytest.mark.parametrize("header", ["bytes=100-", "bytes=100-200", "bytes=-0"])
def test_range_outside_the_file_is_refused(header: str) -> None:
    with pytest.raises(Problem) as caught:
        parse_range(header, 100)
    response = caught.value.response()
    assert (response.status_code, response.headers["Content-Range"]) == (416, "bytes */100")
