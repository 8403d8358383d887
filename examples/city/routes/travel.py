"""Journeys: all operators share one booking number, but each sees only its own rows and fields."""

import asyncio
import secrets
from datetime import date, timedelta
from typing import Annotated, Any

from concordat_client import ConcordatError
from fastapi import APIRouter, Form, HTTPException, Request
from fastapi.responses import Response

from city import bookings, journeys
from city.sharing import RETRY_PERIOD_S
from city.web import (
    DEPARTMENT,
    FormField,
    Person,
    get_today,
    redirect,
    render,
)

PRINTABLE = r"^[^\x00-\x1f]*$"
"""Pattern for form fields that end up in a dataset: no control characters."""

router = APIRouter()


def get_journey(request: Request, number: str, person: str) -> dict[str, Any]:
    """Return one of the user's journeys, or respond with 404."""
    for journey in request.app.state.store.find("journeys", journey=number, traveller=person):
        return dict(journey)
    raise HTTPException(404)


@router.get("/journeys")
async def show_journey_form(request: Request, person: Person) -> Response:
    """Show the form for planning a journey."""
    tomorrow = get_today() + timedelta(days=1)
    return render(
        request,
        "journey-form.html",
        tomorrow=tomorrow,
        parts=journeys.PARTS,
        travel=journeys.TRAVEL,
    )


@router.post("/journeys")
async def plan_journey(
    request: Request,
    person: Person,
    day: Annotated[date, Form()],
    nights: Annotated[int, Form(ge=1, le=14)],
    adults: Annotated[int, Form(ge=1, le=9)],
    parts: Annotated[list[str], Form()],
    children: Annotated[int, Form(ge=0, le=9)] = 0,
    phone: Annotated[str, Form(max_length=30, pattern=PRINTABLE)] = "",
    plate: Annotated[str, Form(max_length=12, pattern=PRINTABLE)] = "",
) -> Response:
    """Create a draft journey, which holds only what the traveller has entered."""
    number = f"J-{secrets.token_hex(4).upper()}"
    request.app.state.store.insert(
        "journeys",
        journey=number,
        status="draft",
        traveller=person,
        phone=phone,
        day=str(day),
        nights=nights,
        people=adults + children,
        children=children,
        plate=plate or None,
        parts=[name for name in journeys.PARTS if name in parts],
        idempotency_key=secrets.token_hex(16),
    )
    return redirect(f"/journeys/{number}")


async def render_journey(request: Request, journey: dict[str, Any], status: int = 200) -> Response:
    """Render the itinerary with each operator's result, and the fields that each can see."""
    state = request.app.state
    try:
        async with asyncio.timeout(2 * RETRY_PERIOD_S):
            visible_fields = await journeys.get_visible_fields(state.journey_grants, DEPARTMENT)
    except ConcordatError, TimeoutError:  # she needs her results most when the node is down
        visible_fields = {}
    results = state.store.find("bookings", journey=journey["journey"])
    return render(
        request,
        "journey.html",
        status,
        journey=journey,
        bookings={each["operator"]: each for each in results},
        summary=bookings.get_journey_status(results),
        telephones=journeys.TELEPHONES,
        has_changed=status == 409,
        form_value=journeys.to_form_value(journey),
        prices=[journeys.total_price(journey, offer) for offer in journey["plan"]],
        visible_fields=visible_fields,
        fields=journeys.FIELDS,
        parts=journeys.PARTS,
    )


@router.get("/journeys/{number}")
async def show_journey(request: Request, person: Person, number: str) -> Response:
    """Show a journey. A draft is shown with the current name and offers."""
    journey = get_journey(request, number, person)
    if journey["status"] == "draft":
        sharing = request.app.state.sharing[journeys.APPLICATION]
        journey = await journeys.fetch_quote(sharing, journey)
    return await render_journey(request, journey)


@router.post("/journeys/{number}")
async def book_journey(
    request: Request, person: Person, number: str, seen: FormField = ""
) -> Response:
    """Order a draft if its name and prices are unchanged, and send its unconfirmed bookings."""
    state = request.app.state
    store, sharing = state.store, state.sharing[journeys.APPLICATION]
    journey = get_journey(request, number, person)
    if journey["status"] == "draft":
        quote = await journeys.fetch_quote(sharing, journey)
        if journeys.to_form_value(quote) != seen or not quote["plan"]:
            return await render_journey(request, quote, 409)
        # The order is fixed first, so that every attempt to book sends the same details.
        store.place_order(number, quote["name"], quote["plan"])
    await state.bookings.book(get_journey(request, number, person))
    return redirect(f"/journeys/{number}")


@router.post("/journeys/{number}/cancel")
async def cancel_journey(request: Request, person: Person, number: str) -> Response:
    """Cancel a journey with all of its operators."""
    await request.app.state.bookings.cancel(get_journey(request, number, person))
    return redirect(f"/journeys/{number}")
