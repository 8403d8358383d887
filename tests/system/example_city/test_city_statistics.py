"""The portal's own counts of applications, people and certificates saved."""

import pytest
from city.store import Statistics
from city.town.simulation import list_seen
from fastapi.testclient import TestClient

from system.example_city.city_figures import read_portal_statistics
from system.example_city.fake_portal import DESK, OWNER, TENANT, UNKNOWN, FakePortal


@pytest.fixture
def portal(portal: FakePortal) -> TestClient:
    return portal.browser


def create_draft(portal: TestClient, person: str, service: str) -> str:
    """Start an application, and return its path."""
    portal.post("/sign-in", data={"card": person})
    return portal.post(f"/services/{service}").raise_for_status().url.path


def apply(portal: TestClient, person: str, service: str, correction: str = "") -> str:
    """Submit an application, and return its path."""
    path = create_draft(portal, person, service)
    form = {"correction": correction, "seen": list_seen(portal.get(path))}
    portal.post(path, data=form).raise_for_status()
    return path


def assert_counts(portal: TestClient, **expected: int) -> None:
    assert read_portal_statistics(portal, DESK) == Statistics(**expected)


def test_draft_does_not_count(portal: TestClient) -> None:
    create_draft(portal, TENANT, "rent-allowance")
    assert_counts(portal, applications=0, people=0, certificates=0)


def test_form_that_is_submitted_twice_counts_once(portal: TestClient) -> None:
    portal.post(apply(portal, TENANT, "rent-allowance"))
    assert_counts(portal, applications=1, people=1, certificates=3)


def test_application_for_a_granted_benefit_does_not_count(portal: TestClient) -> None:
    assert apply(portal, TENANT, "rent-allowance") == apply(portal, TENANT, "rent-allowance")
    assert_counts(portal, applications=1, people=1, certificates=3)


def test_application_after_a_refusal_adds_no_person_or_certificate(portal: TestClient) -> None:
    apply(portal, TENANT, "bus-pass")
    apply(portal, TENANT, "bus-pass")
    assert_counts(portal, applications=2, people=1, certificates=1)


def test_another_service_adds_its_certificates_even_if_refused(portal: TestClient) -> None:
    apply(portal, TENANT, "rent-allowance")
    assert "Refused." in portal.get(apply(portal, TENANT, "bus-pass")).text
    assert_counts(portal, applications=2, people=1, certificates=4)


def test_register_without_an_entry_saves_no_certificate(portal: TestClient) -> None:
    apply(portal, OWNER, "rent-allowance")
    apply(portal, UNKNOWN, "rent-allowance")
    assert_counts(portal, applications=2, people=2, certificates=2)


def test_corrected_form_saves_no_certificate(portal: TestClient) -> None:
    apply(portal, TENANT, "rent-allowance", correction="I have moved.")
    assert_counts(portal, applications=1, people=1, certificates=0)


def test_resident_cannot_see_the_statistics(portal: TestClient) -> None:
    portal.post("/sign-in", data={"card": TENANT})
    assert portal.get("/statistics").status_code == 401
