"""The example portal's forms, as residents and officials fill them in."""

import re
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import httpx2
import lxml.html
import pytest
from city.app import ROUTERS
from city.auth import end_session
from city.services import SERVICES
from city.town import tax_office
from city.town.registers import days_ago, write_sqlite
from city.town.simulation import list_seen
from fastapi.routing import APIRoute
from fastapi.testclient import TestClient

from system.example_city.fake_portal import DESK, OUTAGE, OWNER, TENANT, UNKNOWN, FakePortal

JOURNEY = {
    "day": str(days_ago(-7)),
    "nights": "3",
    "adults": "2",
    "children": "1",
    "phone": "555 0100",
    "plate": "EX 1",
    "parts": "ticket",
}

POST_PATHS = [
    route.path
    for router in ROUTERS
    for route in router.routes
    if isinstance(route, APIRoute) and "POST" in route.methods
]


def submit(browser: TestClient, page: httpx2.Response, **values: str) -> httpx2.Response:
    """Submit a page's form with its hidden fields."""
    hidden = {"shown_to": browser.cookies["shown_to"], "seen": list_seen(page)}
    return browser.post(page.url.path, data=hidden | values)


def select(page: httpx2.Response, xpath: str) -> Any:
    return lxml.html.fromstring(page.text).xpath(xpath)


def read_alert(page: httpx2.Response) -> str:
    return str(select(page, "normalize-space(//*[@role='alert'])"))


def ask_for_review(portal: FakePortal, service: str = "bus-pass", text: str = "") -> str:
    """Return the number of the application."""
    browser = portal.sign_in(TENANT)
    page = submit(browser, browser.post(f"/services/{service}"), review="yes", correction=text)
    return page.url.path.rpartition("/")[2]


def get_status(portal: FakePortal, number: str) -> str:
    return str(portal.store.find("applications", number=number)[0]["status"])


def move_journey(portal: FakePortal, page: httpx2.Response, status: str, days: int) -> None:
    """Let time pass, so that the journey began `days` days ago."""
    number = page.url.path.rpartition("/")[2]
    portal.store.update("journeys", number, if_status=status, day=str(days_ago(days)))


# All forms.


@pytest.mark.parametrize("card", [None, TENANT, OWNER, DESK])
@pytest.mark.parametrize("error", [None, OUTAGE, RuntimeError()])
def test_every_post_redirects_to_a_page(
    portal: FakePortal, card: str | None, error: Exception | None
) -> None:
    """Otherwise, Back and reload would show a browser error, or send the form again."""
    browser, pending = portal.browser, ask_for_review(portal)
    numbers = {
        "applications": browser.post("/services/rent-allowance").url.path.rpartition("/")[2],
        "journeys": browser.post("/journeys", data=JOURNEY).url.path.rpartition("/")[2],
        "desk": pending,
    }
    portal.node.error = error
    for route in (*POST_PATHS, "/nowhere", "/entrance"):
        path = route.format(name="bus-pass", number=numbers.get(route.split("/")[1]))
        for form in ({}, {"shown_to": "other"}, {"status": "granted", "reason": "Yes.", **JOURNEY}):
            browser.cookies.clear()
            if card:
                portal.sign_in(card)
            response = browser.post(path, data=form, follow_redirects=False)
            assert response.status_code == 303, (path, form)
            page = browser.get(response.headers["Location"])
            assert select(page, "//h1") and (error or not page.is_server_error), (path, form)


@pytest.mark.parametrize("card", ["", "  ", "SYN-9"])
def test_sign_in_explains_a_wrong_number_and_returns_to_the_page(
    portal: FakePortal, card: str
) -> None:
    page = portal.browser.get("/services/bus-pass")
    [target] = select(page, "//input[@name='page']/@value")
    page = portal.browser.post("/sign-in", data={"card": card, "page": target})
    assert "SYN-000009" in read_alert(page) and select(page, "//*[@id='card']/@value") == [card]
    [target] = select(page, "//input[@name='page']/@value")
    page = portal.browser.post("/sign-in", data={"card": TENANT, "page": target})
    assert (page.status_code, page.url.path) == (200, "/services/bus-pass")


@pytest.mark.parametrize(
    ("card", "page", "path"),
    [(DESK, "journeys", "/desk"), (TENANT, "desk", "/"), (DESK, "statistics", "/statistics")],
)
def test_sign_in_returns_only_to_a_page_of_ones_role(
    portal: FakePortal, card: str, page: str, path: str
) -> None:
    assert portal.browser.post("/sign-in", data={"card": card, "page": page}).url.path == path


@pytest.mark.parametrize("next_user", [TENANT, OWNER])
def test_form_of_an_ended_session_is_kept_for_its_user_alone(
    portal: FakePortal, next_user: str
) -> None:
    browser = portal.sign_in(TENANT)
    end_session(browser.cookies["person"])
    page = browser.post("/journeys", data=JOURNEY | {"shown_to": browser.cookies["shown_to"]})
    assert page.status_code == 401 and JOURNEY["phone"] not in page.text
    page = browser.post("/sign-in", data={"card": next_user, "page": "journeys"})
    assert (JOURNEY["phone"] in page.text) == (next_user == TENANT)


@pytest.mark.parametrize(("card", "path"), [(OWNER, "/journeys"), (DESK, "/desk/A-1")])
def test_form_of_another_user_is_refused_and_not_shown(
    portal: FakePortal, card: str, path: str
) -> None:
    shown_to = portal.sign_in(TENANT).cookies["shown_to"]
    page = portal.sign_in(card).post(path, data=JOURNEY | {"shown_to": shown_to})
    assert "somebody else" in read_alert(page) and JOURNEY["phone"] not in page.text


# Applications and their review.


@pytest.mark.parametrize("service", SERVICES)
@pytest.mark.parametrize("text", ["", " \r\n", "I have moved."])
def test_review_reaches_an_official_whose_decision_reaches_the_resident(
    portal: FakePortal, service: str, text: str
) -> None:
    number = ask_for_review(portal, service, text)
    desk = portal.sign_in(DESK)
    [link] = select(desk.get("/desk"), f"//a[@href='/desk/{number}']")
    assert (text.strip() or "asked for a review") in link.text_content()
    submit(desk, desk.get(f"/desk/{number}"), status="granted", reason="It is in order.")
    resident = portal.sign_in(TENANT)
    assert "approved" in select(resident.get("/"), f"string(//a[@href='/applications/{number}'])")
    assert "It is in order." in resident.get(f"/applications/{number}").text


def test_reads_for_a_review_name_the_official(portal: FakePortal) -> None:
    number = ask_for_review(portal, "bus-pass")
    assert not any(portal.node.actors)
    portal.node.actors.clear()
    portal.sign_in(DESK).get(f"/desk/{number}")
    assert set(portal.node.actors) == {"official"}


def test_official_sees_which_rule_would_refuse(portal: FakePortal) -> None:
    number = ask_for_review(portal, "bus-pass")
    assert "not met: “You are 65 or older”" in portal.sign_in(DESK).get(f"/desk/{number}").text


def test_blank_correction_leaves_the_decision_to_the_rules(portal: FakePortal) -> None:
    browser = portal.sign_in(TENANT)
    page = submit(browser, browser.post("/services/rent-allowance"), correction=" ")
    assert "Approved." in page.text


def test_correction_is_never_cut_short(portal: FakePortal) -> None:
    browser = portal.sign_in(TENANT)
    page = submit(browser, browser.post("/services/bus-pass"), correction="x" * 501)
    assert "500" in read_alert(page) and select(page, "string(//textarea)") == "x" * 501
    page = submit(browser, page, correction="x\r\n" * 249 + "yz")  # a browser counts 500
    assert "Under review." in page.text and "yz" in page.text


def test_correction_survives_an_outage(portal: FakePortal) -> None:
    browser = portal.sign_in(TENANT)
    form = browser.post("/services/bus-pass")
    portal.node.error = OUTAGE
    assert submit(browser, form, correction="I have moved.").status_code == 503
    portal.node.error = None
    assert select(browser.get(form.url.path), "string(//textarea)") == "I have moved."


def test_review_from_an_outdated_tab_is_not_dropped_silently(portal: FakePortal) -> None:
    browser = portal.sign_in(TENANT)
    form = browser.post("/services/bus-pass")
    submit(browser, form)
    assert "not sent" in read_alert(submit(browser, form, review="yes"))
    form = browser.post("/services/bus-pass")
    assert [read_alert(submit(browser, form, review="yes")) for _ in range(2)] == ["", ""]


@pytest.mark.parametrize("reason", ["", " \r\n", "x" * 501])
@pytest.mark.parametrize("status", ["granted", "refused"])
def test_decision_needs_a_reason(portal: FakePortal, status: str, reason: str) -> None:
    number, desk = ask_for_review(portal), portal.sign_in(DESK)
    page = submit(desk, desk.get(f"/desk/{number}"), status=status, reason=reason)
    assert select(page, "//textarea[@aria-invalid]"), "in an input, Enter would press Approve"
    assert get_status(portal, number) == "pending"


def test_second_decision_is_harmless_or_told_about_the_first(portal: FakePortal) -> None:
    number, desk = ask_for_review(portal), portal.sign_in(DESK)
    review = desk.get(f"/desk/{number}")
    for _ in range(2):
        assert submit(desk, review, status="refused", reason="No.").url.path == "/desk"
    page = submit(desk, review, status="granted", reason="Yes.")
    assert page.status_code == 409 and "already been refused" in page.text
    assert get_status(portal, number) == "refused"


def test_desk_lists_all_pending_applications_oldest_first(portal: FakePortal) -> None:
    oldest = ask_for_review(portal)
    [application] = portal.store.find("applications", number=oldest)
    for index in range(120):
        portal.store.insert("applications", **application | {"number": index, "person": index})
    page = portal.sign_in(DESK).get("/desk")
    links = select(page, "//main//a/@href")
    assert (len(links), links[0]) == (121, f"/desk/{oldest}") and "121." in page.text


def test_home_page_keeps_what_is_current(portal: FakePortal) -> None:
    browser = portal.sign_in(TENANT)
    benefit = submit(browser, browser.post("/services/rent-allowance")).url.path
    booked = submit(browser, browser.post("/journeys", data=JOURNEY)).url.path
    submit(browser, browser.post("/services/bus-pass"))
    [refused] = portal.store.find("applications", status="refused")
    [journey] = portal.store.find("journeys", traveller=TENANT)
    for index in range(120):
        portal.store.insert("applications", **refused | {"number": index})
        portal.store.insert("journeys", **journey | {"journey": index, "status": "draft"})
    page = browser.get("/")
    assert select(page, "//a[starts-with(@href, '/applications/')]/@href")[0] == benefit
    assert booked in select(page, "//a/@href")


@pytest.mark.parametrize("service", SERVICES)
def test_number_in_no_register_gets_no_benefit(portal: FakePortal, service: str) -> None:
    browser = portal.sign_in(UNKNOWN)
    form = browser.post(f"/services/{service}")
    assert "no entry" in select(form, "string(//h1)")
    assert re.search("verdict (pending|refused)", submit(browser, form).text)


# Journeys.


@pytest.mark.parametrize(
    ("name", "value"),
    [
        *(("day", str(days_ago(days))) for days in (400, 1, 0, -366)),
        *(("day", day) for day in ("", "2031-02-30", "0", "9999-12-31", "tomorrow")),
        *(("nights", nights) for nights in ("", "0", "15", "1.5")),
        *(("adults", adults) for adults in ("0", "10", "two")),
        *(("children", children) for children in ("-1", "10")),
        *(("phone", phone) for phone in ("", "   ", "call me", "5" * 31)),
        *(("plate", plate) for plate in ("EX\t1", "X" * 13, "<i>")),
        *(("parts", part) for part in ("", "moon")),
    ],
)
def test_journey_with_a_wrong_value_is_shown_again(
    portal: FakePortal, name: str, value: str
) -> None:
    values = JOURNEY | {name: value}
    page = portal.sign_in(TENANT).post("/journeys", data=values)
    assert page.status_code == 400 and select(page, "//*[@role='alert']//a/@href") == [f"#{name}"]
    shown = dict(select(page, "//main//form")[0].form_values())
    assert all(shown.get(each) == values[each] for each in values if each != "parts")
    assert shown.get("parts") == (None if name == "parts" else "ticket")
    assert portal.store.find("journeys", traveller=TENANT) == []


@pytest.mark.parametrize("limit", ["min", "max"])
def test_journey_can_begin_on_the_days_that_the_form_offers(portal: FakePortal, limit: str) -> None:
    browser = portal.sign_in(TENANT)
    [day] = select(browser.get("/journeys"), f"//*[@id='day']/@{limit}")
    values = JOURNEY | {"day": day, "children": "", "phone": "+86 ５５５-0100"}
    assert "Booked." in submit(browser, browser.post("/journeys", data=values)).text


def test_journey_that_is_planned_twice_exists_once(portal: FakePortal) -> None:
    browser = portal.sign_in(TENANT)
    assert len({browser.post("/journeys", data=JOURNEY).url for _ in range(2)}) == 1


@pytest.mark.parametrize("status", ["draft", "ordered"])
def test_journey_is_not_booked_after_its_day(portal: FakePortal, status: str) -> None:
    browser = portal.sign_in(TENANT)
    plan = browser.post("/journeys", data=JOURNEY)
    if status == "ordered":
        offer = {"operator": "scenic-park", "part": "ticket", "price": 24}
        portal.store.place_order(plan.url.path.rpartition("/")[2], "Ada", [offer])
    move_journey(portal, plan, status, 1)
    page = submit(browser, plan)
    assert "has passed" in page.text and not select(page, "//main//form[@method='post']")
    assert portal.sent == []


def test_number_in_no_register_books_nothing(portal: FakePortal) -> None:
    browser = portal.sign_in(UNKNOWN)
    plan = browser.post("/journeys", data=JOURNEY)
    assert "not in the register" in plan.text and not select(plan, "//main//form")
    browser.post(plan.url.path, data={"seen": repr((None, {"ticket": 24}))})
    assert portal.sent == []


def test_offer_without_a_price_is_not_offered(portal: FakePortal) -> None:
    portal.node.rows["scenic-park/offers"] = [{"part": "ticket"}]
    assert "Nothing can be booked" in portal.sign_in(TENANT).post("/journeys", data=JOURNEY).text


def test_cancellation_is_confirmed_first(portal: FakePortal) -> None:
    browser = portal.sign_in(TENANT)
    booked = submit(browser, browser.post("/journeys", data=JOURNEY))
    [form] = select(booked, "//main//form")
    question = browser.request(form.method, form.action)
    assert "Ticket for the park" in question.text and portal.sent == ["/scenic-park/bookings"]
    assert "Your journey is cancelled." in submit(browser, question).text
    assert browser.get(form.action).url == booked.url, "Back does not ask again"


@pytest.mark.parametrize(("days", "is_cancelled"), [(3, True), (4, False)])
def test_journey_is_not_cancelled_after_its_end(
    portal: FakePortal, days: int, is_cancelled: bool
) -> None:
    browser = portal.sign_in(TENANT)
    booked = submit(browser, browser.post("/journeys", data=JOURNEY))
    move_journey(portal, booked, "ordered", days)
    assert ("Cancel the whole" in browser.get(booked.url.path).text) == is_cancelled
    browser.post(f"{booked.url.path}/cancel")
    assert ("/scenic-park/cancellations" in portal.sent) == is_cancelled


# The Tax Office's own system.


@pytest.mark.parametrize(
    ("card", "income", "message"),
    [
        (" syn-000001 ", "7", "was corrected"),
        (UNKNOWN, "7", "is unknown"),
        (TENANT, "", "whole number"),
        (TENANT, "-7", "whole number"),
    ],
)
def test_tax_office_redirects_and_keeps_wrong_input(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, card: str, income: str, message: str
) -> None:
    path, values = tmp_path / "incomes.db", {"id_number": card, "income": income}
    write_sqlite(path, "incomes", "id_number, income", [(TENANT, 1)], ())
    monkeypatch.setenv("REGISTER", str(path))
    with closing(TestClient(tax_office.app)) as browser, closing(sqlite3.connect(path)) as database:
        page = browser.post("/", data=values)
        [(stored,)] = database.execute("SELECT income FROM incomes")
    assert page.history and message in page.text and stored == (7 if page.is_success else 1)
    assert page.is_success or dict(select(page, "//form")[0].form_values()) == values
