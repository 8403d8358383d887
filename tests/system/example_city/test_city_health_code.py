"""The health code's QR code, and its verification at an entrance."""

import base64
import io
import re
import time
from collections.abc import Iterator

import pytest
import zxingcpp
from city import health
from city.app import app
from city.auth import create_session_cookie
from fastapi.testclient import TestClient
from PIL import Image

CARD = "SYN-001234"


@pytest.fixture
def portal(monkeypatch: pytest.MonkeyPatch) -> Iterator[TestClient]:
    """The portal without a node. Everyone's code is amber."""

    async def compute_code(*_: object) -> health.HealthCode:
        return health.HealthCode("amber", "2030-05-03", int(time.time() + 3_600) * 1_000)

    monkeypatch.setattr(health, "compute_code", compute_code)
    monkeypatch.setattr(app.state, "sharing", {health.APPLICATION: None}, raising=False)
    client = TestClient(app)
    yield client
    client.close()


def scan_code(portal: TestClient) -> str:
    """Decode the QR code on a resident's page."""
    page = portal.post("/health-code", headers={"Cookie": f"person={create_session_cookie(CARD)}"})
    [png] = re.findall(r'src="data:image/png;base64,(.+?)"', page.text)
    [barcode] = zxingcpp.read_barcodes(Image.open(io.BytesIO(base64.b64decode(png))).convert("L"))
    return str(barcode.text)


def test_entrance_verifies_a_scanned_or_pasted_code(portal: TestClient) -> None:
    url = scan_code(portal)
    assert CARD not in url and "2030-05-03" not in url
    for page in (portal.get(url), portal.get("/entrance", params={"code": f" {url} "})):
        assert 'class="pass amber"' in page.text and "must end in 1234" in page.text


def test_entrance_rejects_forged_and_altered_codes(portal: TestClient) -> None:
    code = scan_code(portal).partition("code=")[2]
    respelled = code[:-1] + chr(ord(code[-1]) + 1)  # differs only in unused bits
    altered = (code.replace("amber", "green"), code.replace(".1234.", ".4321."), respelled)
    for forged in (*altered, code.rpartition(".")[0], create_session_cookie(CARD), "绿码", "."):
        page = portal.get("/entrance", params={"code": forged})
        assert page.status_code == 400 and "not genuine" in page.text, forged


def test_entrance_rejects_an_expired_code(portal: TestClient) -> None:
    code = health.Statement("green", "1234", int(time.time()) - 1).sign()
    page = portal.get("/entrance", params={"code": code})
    assert page.status_code == 400 and "has expired" in page.text


@pytest.mark.parametrize(("until_s", "expires_s"), [(9_000, 1_120), (1_030, 1_030)])
def test_code_lasts_two_minutes_or_until_the_emergency_ends(until_s: int, expires_s: int) -> None:
    statement = health.HealthCode("green", "", until_s * 1_000).to_statement(CARD, 1_000)
    assert health.verify_statement(statement.sign(), expires_s - 1) == statement
    with pytest.raises(health.ExpiredStatement):
        health.verify_statement(statement.sign(), expires_s)
