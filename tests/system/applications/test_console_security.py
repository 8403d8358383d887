"""Attacks on the web pages by anonymous clients and other sites."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta

import httpx2
import pytest
from support.dev_consortium import STEWARD, DevConsortium

from node.web.console.app import FORM_FIELDS_MAX

pytestmark = pytest.mark.slow

OWN_SITE = {"Sec-Fetch-Site": "same-origin"}

NEXT_MONTH = str(datetime.now(UTC).date() + timedelta(days=30))


@contextmanager
def signed_in(node: DevConsortium) -> Iterator[httpx2.Client]:
    """Sign in as a steward."""
    with httpx2.Client(base_url=node.url, headers=OWN_SITE, timeout=60) as client:
        assert client.post("/console/inbox", data={"secret": STEWARD}).status_code == 303
        yield client


def test_not_found_page_has_no_links_to_other_sites(node: DevConsortium) -> None:
    answer = httpx2.get(f"{node.url}/console//evil.example", timeout=60)
    assert answer.status_code == 404
    links = re.findall('href="([^"]+)"', answer.text)
    assert links
    assert not [each for each in links if not re.match(r"/\w|[?#]", each)]


def test_cross_site_forms_are_rejected(node: DevConsortium) -> None:
    form = {"secret": STEWARD}
    for headers in (
        {"Sec-Fetch-Site": "cross-site"},
        {"Sec-Fetch-Site": "same-site"},
        {"Origin": "https://evil.example"},
        {"Origin": "null"},
        {},
    ):
        answer = httpx2.post(f"{node.url}/console/inbox", data=form, headers=headers, timeout=60)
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
        pytest.param(FORM, b"a=1&" * (FORM_FIELDS_MAX + 1), id="too many fields"),
        (FORM, b"a=100%"),
    ],
)
def test_malformed_form_is_rejected(node: DevConsortium, media_type: str, body: bytes) -> None:
    headers = OWN_SITE | {"Content-Type": media_type}
    answer = httpx2.post(f"{node.url}/console/inbox", content=body, headers=headers, timeout=60)
    assert answer.status_code == 422, answer.text


@pytest.mark.parametrize(
    ("path", "typed"),
    [
        ("/console/requests/{grant}", {"decision": "approve", "version": "9" * 5_000}),
        ("/console/requests/{grant}", {"decision": "approve", "version": "²"}),
        ("/console/requests/" + "z" * 64, {}),
        ("/console/requests/zz", {}),
        ("/console/requests/{grant}", {"decision": "defer", "deferred_until": "0001-01-01"}),
        ("/console/requests/{grant}/amend", {"version": "1", "rate": "9" * 5_000}),
        ("/console/catalogue/registry/residents", {"until": "9999-12-31"}),
        ("/console/catalogue/registry/residents", {"until": NEXT_MONTH, "rows_max": "9" * 5_000}),
    ],
)
def test_absurd_form_values_are_rejected(
    node: DevConsortium, path: str, typed: dict[str, str]
) -> None:
    with signed_in(node) as client:
        found = re.search('name="csrf_token" value="([^"]+)"', client.get("/console/exchange").text)
        assert found
        form = {"csrf_token": found[1], **typed}
        answer = client.post(path.format(grant=node.grant_id), data=form, follow_redirects=True)
        assert answer.status_code in (409, 422), answer.text


def test_form_result_is_visible_only_to_submitter(node: DevConsortium) -> None:
    with signed_in(node) as client, signed_in(node) as other:
        csrf_token = re.search(
            'name="csrf_token" value="([^"]+)"', client.get("/console/exchange").text
        )
        assert csrf_token
        form = {"csrf_token": csrf_token[1], "search": "a secret plan"}
        answer = client.post("/console/exchange", data=form, follow_redirects=True)
        assert "a secret plan" in answer.text
        assert "a secret plan" in client.get(answer.url).text
        assert "a secret plan" not in other.get(answer.url).text


def test_form_without_session_csrf_token_has_no_effect(node: DevConsortium) -> None:
    with signed_in(node) as client:
        form = {"csrf_token": "0" * 64, "decision": "suspend", "suspend": "A test."}
        page = client.post(f"/console/requests/{node.grant_id}", data=form, follow_redirects=True)
        assert "Your form has not been submitted yet" in page.text
