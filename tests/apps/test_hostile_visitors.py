"""Strangers and other sites attack the pages in the browser."""

import re
from collections.abc import Iterator
from contextlib import contextmanager

import httpx2
import pytest

from apps.developing import STEWARD, Developing

OWN_SITE = {"Sec-Fetch-Site": "same-origin"}


@contextmanager
def signed_in(node: Developing) -> Iterator[httpx2.Client]:
    """Sign a steward in."""
    with httpx2.Client(base_url=node.url, headers=OWN_SITE) as client:
        assert client.post("/console/inbox", data={"secret": STEWARD}).status_code == 303
        yield client


def test_no_link_of_an_unknown_page_leads_to_another_site(node: Developing) -> None:
    answer = httpx2.get(f"{node.url}/console//evil.example")
    assert answer.status_code == 404
    links = re.findall('href="([^"]+)"', answer.text)
    assert links
    assert not [each for each in links if not re.match(r"/\w|[?#]", each)]


def test_forms_of_other_sites_are_refused(node: Developing) -> None:
    form = {"secret": STEWARD}
    for headers in (
        {"Sec-Fetch-Site": "cross-site"},
        {"Sec-Fetch-Site": "same-site"},
        {"Origin": "https://evil.example"},
        {"Origin": "null"},
        {},
    ):
        answer = httpx2.post(f"{node.url}/console/inbox", data=form, headers=headers)
        assert answer.status_code == 422, headers
        assert "Set-Cookie" not in answer.headers


MULTIPART = "multipart/form-data"
FORM = "application/x-www-form-urlencoded"
FILE = b'--x\r\nContent-Disposition: form-data; name="a"; filename="b"\r\n\r\nc\r\n--x--\r\n'


@pytest.mark.parametrize(
    ("media_type", "body"),
    [
        (MULTIPART, b"no boundary"),
        (f"{MULTIPART}; boundary=x", FILE),
        (f"{MULTIPART}; boundary=x; charset=undefined", FILE.replace(b'; filename="b"', b"")),
        (FORM, b"a=1&" * 5_000),
        (FORM, b"a=100%"),
    ],
)
def test_a_form_that_cannot_be_read_is_refused(
    node: Developing, media_type: str, body: bytes
) -> None:
    headers = OWN_SITE | {"Content-Type": media_type}
    answer = httpx2.post(f"{node.url}/console/inbox", content=body, headers=headers)
    assert answer.status_code == 422, answer.text


@pytest.mark.parametrize(
    ("path", "typed"),
    [
        ("/console/requests/{grant}", {"decision": "approve", "version": "9" * 5_000}),
        ("/console/requests/{grant}", {"decision": "approve", "version": "²"}),
        ("/console/requests/" + "z" * 64, {}),
        ("/console/requests/zz", {}),
        ("/console/catalogue/registry/residents", {"until": "9999-12-31"}),
        ("/console/catalogue/registry/residents", {"until": "2027-01-31", "rows": "9" * 5_000}),
        ("/console/oversight", {"since": "9" * 5_000, "topic": "rate", "reason": "Why?"}),
    ],
)
def test_absurd_values_in_a_form_are_refused(
    node: Developing, path: str, typed: dict[str, str]
) -> None:
    with signed_in(node) as client:
        found = re.search(
            'name="csrf_token" value="([^"]+)"', client.get("/console/form-check").text
        )
        assert found
        form = {"csrf_token": found[1], "seen": "1", **typed}
        answer = client.post(path.format(grant=node.grant_id), data=form, follow_redirects=True)
        assert answer.status_code in (409, 422), answer.text


def test_nobody_else_sees_the_answer_to_a_form(node: Developing) -> None:
    with signed_in(node) as client, signed_in(node) as other:
        csrf_token = re.search(
            'name="csrf_token" value="([^"]+)"', client.get("/console/form-check").text
        )
        assert csrf_token
        form = {"csrf_token": csrf_token[1], "fields": "a secret plan"}
        answer = client.post("/console/form-check", data=form, follow_redirects=True)
        assert "a secret plan" in answer.text
        assert "a secret plan" in client.get(answer.url).text
        assert "a secret plan" not in other.get(answer.url).text


def test_a_form_without_the_csrf_token_of_its_session_does_nothing(node: Developing) -> None:
    with signed_in(node) as client:
        client.post("/console/sign-out", data={"csrf_token": "0" * 64})
        assert client.get("/console/inbox").status_code == 200
