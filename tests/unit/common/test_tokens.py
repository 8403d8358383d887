"""`common.tokens`: the warning that a command prints before its token expires."""

import httpx2
import pytest

from common.tokens import EXPIRY_HEADER, warn_about_expiry


@pytest.mark.parametrize(
    ("headers", "warnings"),
    [
        ({EXPIRY_HEADER: "2031-02-03T04:05:06+08:00"}, 1),
        ({EXPIRY_HEADER: "\x1b[2J soon"}, 0),
        ({}, 0),
    ],
)
def test_expiry_is_reported_once(
    capsys: pytest.CaptureFixture[str], headers: dict[str, str], warnings: int
) -> None:
    request = httpx2.Request("GET", "https://housing.example/v1/grants")
    for _ in range(2):
        warn_about_expiry(httpx2.Response(200, headers=headers, request=request))
    out, err = capsys.readouterr()
    assert out == "" and len(err.splitlines()) == warnings
    assert err.count("housing.example expires on 2031-02-03 04:05:06 UTC+08:00") == warnings
