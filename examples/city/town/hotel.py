"""The hotel's own reservation API. It knows nothing of Concordat: its node calls it."""

import itertools
import json
from datetime import date
from typing import Any

from fastapi import FastAPI
from pydantic import BaseModel

from city.i18n import Translator

app = FastAPI(title="Room reservations", description="Rooms at the Cloud Valley Hotel.")
_numbers = itertools.count(1)


class Reservation(BaseModel):
    """A stay. `traveller` is the citizen card number, which the guest shows on arrival."""

    traveller: str
    name: str | None
    phone: str
    day: date
    nights: int
    people: int


class Confirmation(BaseModel):
    """The hotel's number for a reservation."""

    booking: str


@app.post("/reservations", operation_id="reserve_room", status_code=201)
async def reserve_room(reservation: Reservation) -> Confirmation:
    """Reserve a room. Every request makes a new reservation."""
    return Confirmation(booking=f"CV-{next(_numbers):05}")


OPERATION_TITLE = "Reserve Room"
"""The title of the only operation in the catalogue."""


def describe(_: Translator) -> Any:
    """Return the OpenAPI description, with its prose translated."""

    def translate(members: dict[str, Any]) -> dict[str, Any]:
        prose = members.keys() & {"title", "summary", "description"}
        return members | {key: _(members[key]) for key in prose}

    return json.loads(json.dumps(app.openapi()), object_hook=translate)
