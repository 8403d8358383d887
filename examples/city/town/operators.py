"""The operators' own systems: what they offer, and bookings that they take.

A booking names a journey's number alone. The operator gets its part from its own node, under its
grant. One process has the systems of all operators, to spare memory.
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

from city.journeys import PARTS, WHY
from city.sharing import NoGrant, Sharing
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
"""The price of each part of a journey."""

sharing: dict[str, Sharing] = {}


@asynccontextmanager
async def _connected(_: FastAPI) -> AsyncIterator[None]:
    """Connect each operator's system with the node that serves it."""
    nodes = json.loads(Path(os.environ["NODES"]).read_text(encoding="utf-8"))
    async with AsyncExitStack() as stack:
        for name, (url, token) in nodes.items():
            node = await stack.enter_async_context(AsyncClient(url, token))
            sharing[name] = Sharing(node, name)
        yield


app = FastAPI(lifespan=_connected)


class Notice(BaseModel):
    """The message by which the city's app books."""

    journey: str


@app.get("/{operator}/offers")
def offers(operator: str, day: str | None = None) -> list[dict[str, Any]]:
    """List what the operator has on a day, or in the next three."""
    days = [day] if day else [str(date.today() + timedelta(days=each)) for each in range(3)]  # noqa: DTZ011
    return [
        {"day": each, "part": name, "price": PRICES[name], "free": 40}
        for each in days
        for name, part in PARTS.items()
        if part.operator == operator
    ]


@app.post("/{operator}/bookings")
async def book(operator: str, notice: Notice) -> dict[str, str]:
    """Take a booking: get what the operator needs, and give it a number."""
    journey = notice.journey
    where = {"journey": journey}
    try:
        answer = await sharing[operator].ask(f"{PORTAL}/journeys", WHY, case=journey, where=where)
    except NoGrant as error:
        raise HTTPException(403, str(error)) from None
    except ConcordatError as error:
        raise HTTPException(503, error.code) from None
    if not answer.rows:
        raise HTTPException(404, "There is no such journey.")
    return {"booking": f"{operator[:2].upper()}-{journey[2:]}"}
