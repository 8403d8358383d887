"""Plans a journey with several operators. Its number is the case of all its exchanges."""

import asyncio
import re
import unicodedata
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import date, timedelta
from itertools import chain
from typing import Any

from concordat_client import AsyncClient
from fastapi.datastructures import FormData

from city.i18n import Translator, get_today
from city.sharing import NoGrant, Sharing, first_row

APPLICATION = "journey-planner"

HOTEL = "cloud-hotel"
HOTEL_SERVICE = f"{HOTEL}/reservations"
HOTEL_FIELDS = ("traveller", "name", "phone", "day", "nights", "people")
"""The fields of a journey that the portal sends to the hotel's API."""

OPERATORS = {
    "mountain-bus": "Mountain Bus Lines",
    "south-gate": "South Gate Cars and Parking",
    "scenic-park": "Jade Screen Scenic Park",
    "cloud-hotel": "Cloud Valley Hotel",
    "tea-shop": "Cloud Valley Tea Shop",
}

TELEPHONES = {
    "mountain-bus": "555 0111",
    "south-gate": "555 0112",
    "scenic-park": "555 0113",
    "cloud-hotel": "555 0114",
    "tea-shop": "555 0115",
}
"""The fictional numbers at which a traveller can ask about a booking."""


@dataclass(frozen=True)
class Part:
    """A bookable part of a journey. The flags specify how its unit price is multiplied."""

    title: str
    operator: str
    per_person: bool = True
    per_night: bool = False


TRAVEL = {
    "tourist-line": Part("Tourist line from the station", "mountain-bus"),
    "airport-bus": Part("Airport bus", "mountain-bus"),
    "shuttle": Part("Shuttle between the sights", "mountain-bus"),
    "charter": Part("Minibus with a driver", "mountain-bus", per_person=False),
    "cable-car": Part("Cable car", "scenic-park"),
    "car": Part("Rental car", "south-gate", per_person=False, per_night=True),
    "taxi": Part("Taxi to the hotel", "south-gate", per_person=False),
    "bicycle": Part("Bicycle", "south-gate", per_night=True),
}
"""The modes of transport."""

PARTS = TRAVEL | {
    "ticket": Part("Ticket for the park", "scenic-park"),
    "room": Part("Room with breakfast", "cloud-hotel", per_night=True),
    "parking": Part("Parking space", "south-gate", per_person=False, per_night=True),
    "tea": Part("Tea from the valley, sent to your room", "tea-shop", per_person=False),
}
"""All bookable parts."""

FIELDS = {
    "day": "Arrival date",
    "nights": "Nights",
    "people": "Travellers",
    "children": "Of which children",
    "name": "Name",
    "traveller": "Citizen card number",
    "phone": "Telephone",
    "plate": "Number plate",
}
"""Labels of a journey's fields. Each operator sees only those that it needs."""

COUNTS = {"nights": (1, 14), "adults": (1, 9), "children": (0, 9)}
"""The lowest and highest value of each number on the form."""

DAYS_AHEAD_MAX = 365
PLATE_CHARS_MAX = 12
_PLATE = re.compile(rf"[\w ·-]{{1,{PLATE_CHARS_MAX}}}")

_PHONE = re.compile(r"\+?[ (]{0,2}([0-9][ ().-]{0,3}){5,15}")


def get_arrival_days() -> tuple[date, date]:
    """Return the first and the last day for which a journey can be planned."""
    today = get_today()
    return today + timedelta(days=1), today + timedelta(days=DAYS_AHEAD_MAX)


def evaluate_form(form: FormData, _: Translator) -> tuple[dict[str, Any], dict[str, str]]:
    """Return the journey that a form describes, or else its errors by field."""
    # A Chinese keyboard may type full-width digits.
    typed = {name: unicodedata.normalize("NFKC", str(form[name])).strip() for name in form}
    errors = {}
    first, last = get_arrival_days()
    try:
        day = date.fromisoformat(typed.get("day", ""))
    except ValueError:
        day = date.min
    if not first <= day <= last:
        errors["day"] = _(
            "Choose an arrival date from {first} to {last}.",
            first=_.format_date(str(first)),
            last=_.format_date(str(last)),
        )
    counts, labels = {}, {"nights": _("Nights"), "adults": _("Adults"), "children": _("Children")}
    for name, (low, high) in COUNTS.items():
        text = typed.get(name) or "0"
        counts[name] = int(text) if text.isdecimal() else -1
        if not low <= counts[name] <= high:
            errors[name] = _(
                "{field}: enter a whole number from {low} to {high}.",
                field=labels[name],
                low=low,
                high=high,
            )
    phone, plate, parts = typed.get("phone", ""), typed.get("plate", ""), form.getlist("parts")
    if not _PHONE.fullmatch(phone):
        errors["phone"] = _("Enter a telephone number, such as 555 0100.")
    if plate and not _PLATE.fullmatch(plate):
        errors["plate"] = _("Enter a number plate, such as EX 0009, or leave it empty.")
    if not parts or any(name not in PARTS for name in parts):
        errors["parts"] = _("Select at least one of the offers below.")
    if errors:
        return {}, errors
    return {
        "day": str(day),
        "nights": counts["nights"],
        "people": counts["adults"] + counts["children"],
        "children": counts["children"],
        "phone": phone,
        "plate": plate or None,
        "parts": [name for name in PARTS if name in parts],
    }, {}


def has_arrival_passed(journey: dict[str, Any]) -> bool:
    """Return whether it is too late to book a journey."""
    return date.fromisoformat(journey["day"]) < get_today()


def has_ended(journey: dict[str, Any]) -> bool:
    """Return whether it is too late to cancel a journey."""
    return (get_today() - date.fromisoformat(journey["day"])).days > int(journey["nights"])


async def fetch_offers(
    sharing: Sharing, journey: dict[str, Any], part_names: Iterable[str]
) -> list[dict[str, Any]]:
    """Query the operators for available offers for the selected parts."""
    parts_by_operator: dict[str, list[str]] = {}
    for name in part_names:
        parts_by_operator.setdefault(PARTS[name].operator, []).append(name)

    async def fetch(operator: str) -> list[dict[str, Any]]:
        where = {
            "day": journey["day"],
            "part": {"in": parts_by_operator[operator]},
            "free": {">=": journey["people"]},
        }
        try:
            result = await sharing.query(
                f"{operator}/offers",
                case=journey["journey"],
                where=where,
                required=("part", "price"),
            )
        except NoGrant:  # this operator has not granted access to its offers
            return []
        return [offer | {"operator": operator} for offer in result if offer["price"] is not None]

    results = await asyncio.gather(*map(fetch, parts_by_operator))
    return sorted(chain(*results), key=lambda offer: list(PARTS).index(offer["part"]))


async def fetch_quote(sharing: Sharing, draft: dict[str, Any]) -> dict[str, Any]:
    """Return a draft with the traveller's current name and, as its plan, the current offers.

    There are none if its day has passed, or if the register does not know the traveller.
    """
    if has_arrival_passed(draft):
        return draft
    resident = await sharing.query(
        "civil-affairs/residents",
        case=draft["journey"],
        where={"id_number": draft["traveller"]},
        required=("name",),
    )
    name = first_row(resident).get("name")
    offers = await fetch_offers(sharing, draft, draft["parts"]) if name else []
    return draft | {"name": name, "plan": offers}


def to_form_value(quote: dict[str, Any]) -> str:
    """Return what a traveller agrees to, for the hidden field `seen` that `facts.py` describes."""
    prices = {offer["part"]: offer["price"] for offer in quote["plan"]}
    return repr((quote["name"], prices))


def total_price(journey: dict[str, Any], offer: dict[str, Any]) -> int:
    """Return an offer's total price for the journey, in yuan."""
    part = PARTS[offer["part"]]
    quantity = journey["people"] if part.per_person else 1
    return int(offer["price"]) * quantity * (journey["nights"] if part.per_night else 1)


async def get_visible_fields(node: AsyncClient, department: str) -> dict[str, list[str]]:
    """Return the journey fields that the hotel is sent, and those that the others' grants cover."""
    return {HOTEL: list(HOTEL_FIELDS)} | {
        grant["consumer"]: grant["fields"]
        async for grant in node.list_grants(provider=department, status="approved")
        if grant["dataset"] == "journeys"
    }
