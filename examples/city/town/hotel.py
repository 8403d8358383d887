"""The hotel's own reservation API. It knows nothing of Concordat: its node calls it."""

import itertools
import json
from datetime import date
from typing import Any

from fastapi import FastAPI, HTTPException
from pydantic import BaseModel

from city.i18n import Translator

app = FastAPI(title="Room reservations", description="Rooms at the Cloud Valley Hotel.")
_numbers = itertools.count(1)
_rooms_by_journey: dict[str, list[str]] = {}
_cancelled_journeys: set[str] = set()


class Reservation(BaseModel):
    """A stay. `traveller` is the citizen card number, which the guest shows on arrival."""

    journey: str
    traveller: str
    name: str | None
    phone: str
    day: date
    nights: int
    people: int


class Confirmation(BaseModel):
    """The hotel's number for a reservation."""

    booking: str


class Cancellation(BaseModel):
    """The journey whose reservations are cancelled, and its guest."""

    journey: str
    traveller: str


@app.post("/reservations", operation_id="reserve_room", status_code=201)
async def reserve_room(reservation: Reservation) -> Confirmation:
    """Reserve a room. Every request makes a new reservation."""
    if reservation.journey in _cancelled_journeys:
        raise HTTPException(409, "The journey was cancelled.")
    number = f"CV-{next(_numbers):05}"
    _rooms_by_journey.setdefault(reservation.journey, []).append(number)
    return Confirmation(booking=number)


@app.post("/cancellations", operation_id="cancel_room", status_code=204)
async def cancel_room(cancellation: Cancellation) -> None:
    """Cancel a journey's reservations, including any that arrive later."""
    _cancelled_journeys.add(cancellation.journey)
    _rooms_by_journey.pop(cancellation.journey, None)


@app.get("/reception/{journey}", include_in_schema=False)
async def list_reservations(journey: str) -> list[str]:
    """Return what the reception sees when a guest calls. This is not published."""
    return _rooms_by_journey.get(journey, [])


OPERATION_TITLES = {"reserve_room": "Reserve Room", "cancel_room": "Cancel Room"}
"""The title of each operation in the catalogue."""


def describe(_: Translator) -> Any:
    """Return the OpenAPI description, with its prose translated."""

    def translate(members: dict[str, Any]) -> dict[str, Any]:
        prose = members.keys() & {"title", "summary", "description"}
        return members | {key: _(members[key]) for key in prose}

    return json.loads(json.dumps(app.openapi()), object_hook=translate)
