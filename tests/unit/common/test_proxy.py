"""Selection of a forward proxy from the environment."""

import os

import pytest

from common.proxy import InvalidProxy, select_proxy

PROXIES = {"HTTPS_PROXY": "http://secure:1", "HTTP_PROXY": "plain:2"}


@pytest.mark.parametrize(
    ("url", "variables", "host"),
    [
        ("https://node.example", {}, "secure"),
        ("http://node.example", {}, None),
        ("https://node.example", {"https_proxy": "lower:3"}, "lower"),
        ("https://node.example", {"NO_PROXY": "other, .example"}, None),
        ("https://10.1.2.3", {"no_proxy": "10.0.0.0/8"}, None),
        ("https://127.0.0.1:8400", {}, None),
    ],
)
def test_proxy_follows_scheme_and_exemptions(
    monkeypatch: pytest.MonkeyPatch, url: str, variables: dict[str, str], host: str | None
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(os, "environ", PROXIES | variables)
        proxy = select_proxy(url)
    assert (proxy and proxy.host) == host


def test_invalid_proxy_is_named_without_its_password(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("https_proxy", "socks5://user:hunter2@proxy")
    with pytest.raises(InvalidProxy, match=r"^https_proxy is not the URL of an HTTP proxy$"):
        select_proxy("https://node.example")
