"""The health code's QR code, and its verification at an entrance."""

import base64
import io
import re
import time
from typing import Any

import pytest
import zxingcpp
from city import health
from city.auth import create_session_cookie
from PIL import Image

from system.example_city.fake_portal import OUTAGE, TENANT, FakePortal, build_grant

CARD = "SYN-001234"
EARLY, LATE = "2030-05-01", "2030-05-03"


def scan_code(portal: FakePortal) -> str:
    """Decode the QR code on the page of a resident who was exposed."""
    portal.node.rows[health.EXPOSURES] = [{"id_number": CARD, "exposed_on": LATE}]
    page = portal.sign_in(CARD).post("/health-code")
    [png] = re.findall(r'src="data:image/png;base64,(.+?)"', page.text)
    [barcode] = zxingcpp.read_barcodes(Image.open(io.BytesIO(base64.b64decode(png))).convert("L"))
    return str(barcode.text)


def test_entrance_verifies_a_scanned_or_pasted_code(portal: FakePortal) -> None:
    url = scan_code(portal)
    assert CARD not in url and "2030-05-03" not in url
    for page in (
        portal.browser.get(url),
        portal.browser.get("/entrance", params={"code": f" {url} "}),
    ):
        assert 'class="pass amber"' in page.text and "must end in 1234" in page.text


def test_entrance_rejects_forged_and_altered_codes(portal: FakePortal) -> None:
    code = scan_code(portal).partition("code=")[2]
    respelled = code[:-1] + chr(ord(code[-1]) + 1)  # differs only in unused bits
    altered = (code.replace("amber", "green"), code.replace(".1234.", ".4321."), respelled)
    for forged in (*altered, code.rpartition(".")[0], create_session_cookie(CARD), "绿码", "."):
        page = portal.browser.get("/entrance", params={"code": forged})
        assert page.status_code == 400 and "not genuine" in page.text, forged


def test_entrance_rejects_an_expired_code(portal: FakePortal) -> None:
    code = health.Statement("green", "1234", int(time.time()) - 1).sign()
    page = portal.browser.get("/entrance", params={"code": code})
    assert page.status_code == 400 and "has expired" in page.text


@pytest.mark.parametrize(("until_s", "expires_s"), [(9_000, 1_120), (1_030, 1_030)])
def test_code_lasts_two_minutes_or_until_the_emergency_ends(until_s: int, expires_s: int) -> None:
    statement = health.HealthCode("green", "", until_s * 1_000).to_statement(CARD, 1_000)
    assert health.verify_statement(statement.sign(), expires_s - 1) == statement
    with pytest.raises(health.ExpiredStatement):
        health.verify_statement(statement.sign(), expires_s)


def test_entrance_asks_again_for_a_blank_code(portal: FakePortal) -> None:
    assert "Check a health code." in portal.browser.get("/entrance", params={"code": " "}).text


@pytest.mark.parametrize(
    ("tests", "exposures", "colours"),
    [
        ([(LATE, False)], [], ["green"]),
        ([(LATE, False), (EARLY, True)], [], ["green"]),
        ([(LATE, False)], [None], ["amber"]),
        ([], [EARLY], ["amber"]),
        ([(LATE, True), (EARLY, False)], [EARLY], ["red"]),
        ([(LATE, False), (LATE, True)], [], ["red"]),
        ([(LATE, False), (None, True)], [], ["red"]),
        ([(LATE, None), (EARLY, True)], [], ["red"]),
        ([], [], []),
        ([(LATE, None)], [], []),
        ([(LATE, None), (EARLY, False)], [], []),
        ([(None, False)], [], []),
    ],
)
def test_only_a_negative_test_gives_a_green_code(
    portal: FakePortal, tests: list[Any], exposures: list[Any], colours: list[str]
) -> None:
    portal.node.rows = {
        health.TESTS: [{"id_number": CARD, "tested_on": day, "infected": x} for day, x in tests],
        health.EXPOSURES: [{"id_number": CARD, "exposed_on": day} for day in exposures],
    }
    page = portal.sign_in(CARD).post("/health-code").text
    assert re.findall(r'class="pass (\w+)', page) == colours and "None" not in page
    assert ("cannot issue a code" in page) == (not colours)


def test_failed_lookup_gives_no_code(portal: FakePortal) -> None:
    portal.node.error = OUTAGE
    assert portal.sign_in(TENANT).post("/health-code").status_code == 503


@pytest.mark.parametrize("dataset", health.FIELDS)
@pytest.mark.parametrize(
    "change", [{"allows_exchange": False}, {"fields": []}, {"row_filter": [{"field": "x"}]}]
)
def test_grant_that_hides_data_gives_no_code(
    portal: FakePortal, dataset: str, change: dict[str, Any]
) -> None:
    portal.node.grants = [
        build_grant(each, **change if each == dataset else {}) for each in health.FIELDS
    ]
    assert "are not being issued" in portal.sign_in(TENANT).post("/health-code").text


def test_revoked_emergencies_do_not_hide_the_one_in_force(portal: FakePortal) -> None:
    portal.node.grants += 4 * [
        build_grant(health.TESTS, allows_exchange=False, valid_until_ms=4 * 10**12)
    ]
    assert "Show my code" in portal.sign_in(TENANT).get("/health-code").text
