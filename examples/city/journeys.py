"""One journey over several operators. Its number is the case of all exchanges about it."""

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import chain
from typing import Any

import httpx2

from city.sharing import NoGrant, Sharing

WHY = "journey"

OPERATORS = {
    "mountain-bus": "Mountain Bus Lines",
    "south-gate": "South Gate Cars and Parking",
    "scenic-park": "Jade Screen Scenic Park",
    "cloud-hotel": "Cloud Valley Hotel",
    "tea-shop": "Cloud Valley Tea Shop",
}


@dataclass(frozen=True)
class Part:
    """A part of a journey. people, nights: whether its price is for one of them."""

    title: str
    operator: str
    people: bool = True
    nights: bool = False


TRAVEL = {
    "tourist-line": Part("Tourist line from the station", "mountain-bus"),
    "airport-bus": Part("Bus from the airport", "mountain-bus"),
    "shuttle": Part("Shuttle between the sights", "mountain-bus"),
    "charter": Part("Minibus with a driver", "mountain-bus", people=False),
    "cable-car": Part("Cable car", "scenic-park"),
    "car": Part("Rented car", "south-gate", people=False, nights=True),
    "taxi": Part("Taxi to the hotel", "south-gate", people=False),
    "bicycle": Part("Bicycle", "south-gate", nights=True),
}
"""The ways to travel."""

PARTS = TRAVEL | {
    "ticket": Part("Ticket for the park", "scenic-park"),
    "room": Part("Room with breakfast", "cloud-hotel", nights=True),
    "parking": Part("Place in the car park", "south-gate", people=False, nights=True),
    "tea": Part("Tea from the valley, sent to your room", "tea-shop", people=False),
}
"""All that a journey can have."""

FIELDS = {
    "day": "Day of arrival",
    "nights": "Nights",
    "people": "How many travel",
    "children": "Children among them",
    "name": "Name",
    "phone": "Telephone",
    "plate": "Number plate",
}
"""The data of a journey. Each operator sees the fields that its grant names."""


async def offers(
    sharing: Sharing, journey: dict[str, Any], wanted: Iterable[str]
) -> list[dict[str, Any]]:
    """Ask the operators what they have for this journey. wanted: names of parts."""
    asked: dict[str, list[str]] = {}
    for name in wanted:
        asked.setdefault(PARTS[name].operator, []).append(name)

    async def ask(operator: str) -> list[dict[str, Any]]:
        where = {
            "day": journey["day"],
            "part": {"in": asked[operator]},
            "free": {">=": journey["people"]},
        }
        try:
            answer = await sharing.ask(
                f"{operator}/offers",
                WHY,
                case=journey["journey"],
                where=where,
                required=("part", "price"),
            )
        except NoGrant:  # the city has no such operator
            return []
        return [each | {"operator": operator} for each in answer]

    found = await asyncio.gather(*map(ask, asked))
    return sorted(chain(*found), key=lambda each: list(PARTS).index(each["part"]))


def price(journey: dict[str, Any], offer: dict[str, Any]) -> int:
    """Return what an offer costs for the whole journey."""
    part = PARTS[offer["part"]]
    times = journey["people"] if part.people else 1
    return int(offer["price"]) * times * (journey["nights"] if part.nights else 1)


async def book(http: httpx2.AsyncClient, url: str, journey: dict[str, Any]) -> list[dict[str, Any]]:
    """Tell each operator the journey's number alone. It gets the data from its own node."""

    async def tell(operator: str) -> tuple[str, str]:
        told = {"journey": journey["journey"]}
        answer = await http.post(f"{url}/{operator}/bookings", json=told)
        if answer.status_code == httpx2.codes.FORBIDDEN:
            raise NoGrant(f"{operator} may not read journeys")
        answer.raise_for_status()
        return operator, answer.json()["booking"]

    operators = {offer["operator"] for offer in journey["plan"]}
    booked = dict(await asyncio.gather(*map(tell, sorted(operators))))
    return [offer | {"booked": booked[offer["operator"]]} for offer in journey["plan"]]


async def seen_by(sharing: Sharing, department: str) -> dict[str, list[str]]:
    """Return the fields of a journey that each operator may see, as the ledger says."""
    return {
        grant["consumer"]: grant["fields"]
        async for grant in sharing.node.grants(provider=department, status="approved")
        if grant["dataset"] == "journeys"
    }
