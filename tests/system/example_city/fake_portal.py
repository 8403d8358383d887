"""The example portal without a consortium: its registers and operators are in memory."""

import time
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import httpx2
import pytest
from city import health
from city.app import app
from city.bookings import Bookings
from city.sharing import Sharing
from city.store import Store
from city.town.members import OFFERS, PORTAL_APPLICATIONS, REGISTERS
from concordat_client import ConcordatError, ExchangeResult
from fastapi.testclient import TestClient

TENANT, OWNER, UNKNOWN = "SYN-000001", "SYN-000002", "SYN-000003"
"""Two residents of 25 who have no income, and a number that is in no register."""

DESK = "desk"
OUTAGE = ConcordatError("The node is down.", code="unreachable", remedy="Wait.")

_FIELDS = {name: list(register.fields) for name, register in REGISTERS.items()}
_FIELDS["scenic-park/offers"] = list(OFFERS.fields)


def build_grant(dataset: str, **changes: Any) -> dict[str, Any]:
    """Return a grant on all fields of a dataset, which is in force for an hour."""
    provider, name = dataset.split("/")
    return {
        "provider": provider,
        "consumer": "scenic-park",
        "dataset": name,
        "fields": _FIELDS[dataset],
        "row_filter": [],
        "allows_exchange": True,
        "valid_until_ms": int(time.time() + 3_600) * 1_000,
        "emergency": {"verdict": None} if dataset in health.FIELDS else None,
        "exchanges": 0,
    } | changes


class FakeNode:
    """Serves `rows` by dataset under `grants`, or raises `error`."""

    def __init__(self) -> None:
        def for_both(**row: Any) -> list[dict[str, Any]]:
            return [{"id_number": person} | row for person in (TENANT, OWNER)]

        self.grants = [build_grant(dataset) for dataset in _FIELDS]
        self.error: Exception | None = None
        self.actors: list[str | None] = []
        self.rows = {
            "civil-affairs/residents": for_both(name="Ada", registered=True, born="2000-01-01"),
            "housing/tenancies": [{"id_number": TENANT, "rent": 500}],
            "tax-office/incomes": for_both(income=0),
            "scenic-park/offers": [{"part": "ticket", "price": 24}],
            health.TESTS: for_both(tested_on="2027-01-02", infected=False),
        }

    async def list_grants(self, **_: str) -> AsyncIterator[dict[str, Any]]:
        for grant in self.grants:
            yield grant

    async def exchange(
        self, dataset: str, *, case: str, query: Mapping[str, Any], actor: str | None
    ) -> ExchangeResult:
        self.actors.append(actor)
        if self.error:
            raise self.error
        fields, person = _FIELDS[dataset], query["where"].get("id_number")
        found = [row for row in self.rows.get(dataset, []) if row.get("id_number") == person]
        return ExchangeResult(case, fields, [list(map(row.get, fields)) for row in found], "", 0)


@dataclass
class FakePortal:
    """The portal's surroundings. `sent` has the paths that the operators were sent."""

    browser: TestClient
    store: Store
    node: FakeNode = field(default_factory=FakeNode)
    sent: list[str] = field(default_factory=list)

    def sign_in(self, card: str) -> TestClient:
        self.browser.post("/sign-in", data={"card": card}).raise_for_status()
        return self.browser


@contextmanager
def run_fake_portal(folder: Path) -> Iterator[FakePortal]:
    """Run the portal with an empty store."""
    with (
        closing(Store(folder / "app.db")) as store,
        closing(TestClient(app, raise_server_exceptions=False)) as browser,
        pytest.MonkeyPatch.context() as patch,
    ):
        portal = FakePortal(browser, store)

        def answer(request: httpx2.Request) -> httpx2.Response:
            portal.sent.append(request.url.path)
            return httpx2.Response(200, json={"booking": "SC-1"})

        node: Any = portal.node
        sharing, http = Sharing(node), httpx2.AsyncClient(transport=httpx2.MockTransport(answer))
        state = {
            "store": store,
            "sharing": dict.fromkeys(PORTAL_APPLICATIONS, sharing),
            "journey_grants": FakeNode(),
            "bookings": Bookings(store, sharing, http, "http://operators.example"),
        }
        for name, value in state.items():
            patch.setattr(app.state, name, value, raising=False)
        patch.setenv("DESK", DESK)
        yield portal
