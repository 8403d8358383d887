"""Simulates the operators' own booking systems.

A booking request contains only the journey's number. The operator then reads the fields that its
grant covers through its own node. The hotel takes reservations through its own API instead
(`city.town.hotel`). One process serves all operators and the Tax Office, to save memory. A real
operator would also authenticate the portal.
"""

import json
import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import date, timedelta
from pathlib import Path
from typing import Any

from concordat_client import AsyncClient, ConcordatError
from fastapi import FastAPI, HTTPException
from pydantic import BaseModel

from city.journeys import PARTS
from city.sharing import RETRY_PERIOD_S, NoGrant, Sharing, is_refusal
from city.town import hotel, tax_office
from city.town.members import PORTAL

PRICES = {
    "tourist-line": 12,
    "airport-bus": 18,
    "shuttle": 4,
    "charter": 160,
    "cable-car": 18,
    "car": 55,
    "taxi": 25,
    "bicycle": 9,
    "ticket": 24,
    "room": 68,
    "parking": 8,
    "tea": 30,
}
"""The unit price of each part of a journey, in yuan."""

sharing: dict[str, Sharing] = {}

_statuses: dict[tuple[str, str], str] = {}
"""The operators' records: booked, refused or cancelled, by operator and journey."""


@asynccontextmanager
async def _lifespan(_: FastAPI) -> AsyncIterator[None]:
    """Create a node client for each operator."""
    nodes = json.loads(Path(os.environ["NODES"]).read_text(encoding="utf-8"))
    async with AsyncExitStack() as stack:
        for name, (url, token) in nodes.items():
            client = AsyncClient(url, token, retry_period_s=RETRY_PERIOD_S)
            node = await stack.enter_async_context(client)
            sharing[name] = Sharing(node)
        yield


app = FastAPI(lifespan=_lifespan)
app.mount("/hotel", hotel.app)
app.mount("/tax-office", tax_office.app)


class BookingRequest(BaseModel):
    """The body of a booking or a cancellation from the portal."""

    journey: str


@app.get("/{operator}/offers")
def list_offers(operator: str, day: str | None = None) -> list[dict[str, Any]]:
    """List the operator's offers for one day, or for the next three days."""
    days = [day] if day else [str(date.today() + timedelta(days=item)) for item in range(3)]  # noqa: DTZ011
    return [
        {"day": item, "part": name, "price": PRICES[name], "free": 40}
        for item in days
        for name, part in PARTS.items()
        if part.operator == operator
    ]


@app.post("/{operator}/bookings")
async def book(operator: str, body: BookingRequest) -> dict[str, str]:
    """Book a journey, and return the booking's number. Repeating the request changes nothing."""
    key = (operator, body.journey)
    if key not in _statuses:
        status = "booked" if await _can_read_journey(operator, body.journey) else "refused"
        _statuses.setdefault(key, status)  # a concurrent request may have decided already
    if _statuses[key] != "booked":
        raise HTTPException(409, f"The booking was {_statuses[key]}.")
    return {"booking": f"{operator[:2].upper()}-{body.journey[2:]}"}


@app.post("/{operator}/cancellations", status_code=204)
async def cancel(operator: str, body: BookingRequest) -> None:
    """Cancel a journey's booking, even if that has not arrived yet."""
    _statuses[operator, body.journey] = "cancelled"


async def _can_read_journey(operator: str, journey: str) -> bool:
    """Fetch a journey under the operator's grant. Responds with 503 if a retry may succeed."""
    where = {"journey": journey}
    try:
        result = await sharing[operator].query(f"{PORTAL}/journeys", case=journey, where=where)
    except NoGrant:
        return False
    except ConcordatError as error:
        if is_refusal(error):
            return False
        raise HTTPException(503, error.code) from None
    return bool(result.rows)
