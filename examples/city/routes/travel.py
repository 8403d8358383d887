"""Journeys: all operators share one booking number, but each sees only its own rows and fields."""

import asyncio
import secrets
from typing import Any

from concordat_client import ConcordatError
from fastapi import APIRouter, HTTPException, Request
from fastapi.responses import Response

from city import bookings, journeys
from city.forms import redirect, reject
from city.sharing import RETRY_PERIOD_S
from city.web import (
    DEPARTMENT,
    FormField,
    Person,
    Translate,
    render,
)

router = APIRouter()


def get_journey(request: Request, number: str, person: str) -> dict[str, Any]:
    """Return one of the user's journeys, or respond with 404."""
    for journey in request.app.state.store.find("journeys", journey=number, traveller=person):
        return dict(journey)
    raise HTTPException(404)


@router.get("/journeys")
async def show_journey_form(request: Request, person: Person) -> Response:
    """Show the form for planning a journey."""
    return render(
        request,
        "journey-form.html",
        days=journeys.get_arrival_days(),
        counts=journeys.COUNTS,
        plate_chars_max=journeys.PLATE_CHARS_MAX,
        parts=journeys.PARTS,
        travel=journeys.TRAVEL,
    )


@router.post("/journeys")
async def plan_journey(request: Request, _: Translate, person: Person) -> Response:
    """Create a draft journey, which holds only what the traveller has entered."""
    details, errors = journeys.evaluate_form(request.state.form, _)
    if errors:
        return reject(request, errors)
    store = request.app.state.store
    for draft in store.find("journeys", traveller=person, status="draft"):
        if details.items() <= draft.items():  # the form was sent twice
            return redirect(f"/journeys/{draft['journey']}")
    number = f"J-{secrets.token_hex(4).upper()}"
    store.insert(
        "journeys",
        journey=number,
        status="draft",
        traveller=person,
        idempotency_key=secrets.token_hex(16),
        **details,
    )
    return redirect(f"/journeys/{number}")


@router.get("/journeys/{number}")
async def show_journey(request: Request, person: Person, number: str) -> Response:
    """Show the itinerary with each operator's result, and the fields that each can see.

    A draft is shown with the current name and offers.
    """
    state, journey = request.app.state, get_journey(request, number, person)
    if journey["status"] == "draft":
        journey = await journeys.fetch_quote(state.sharing[journeys.APPLICATION], journey)
    try:
        async with asyncio.timeout(2 * RETRY_PERIOD_S):
            visible_fields = await journeys.get_visible_fields(state.journey_grants, DEPARTMENT)
    except ConcordatError, TimeoutError:  # she needs her results most when the node is down
        visible_fields = {}
    results = state.store.find("bookings", journey=journey["journey"])
    return render(
        request,
        "journey.html",
        journey=journey,
        bookings={each["operator"]: each for each in results},
        summary=bookings.get_journey_status(results),
        telephones=journeys.TELEPHONES,
        has_arrival_passed=journeys.has_arrival_passed(journey),
        is_cancellable=is_cancellable(request, journey),
        form_value=journeys.to_form_value(journey),
        prices=[journeys.total_price(journey, offer) for offer in journey["plan"]],
        visible_fields=visible_fields,
        fields=journeys.FIELDS,
        parts=journeys.PARTS,
    )


@router.post("/journeys/{number}")
async def book_journey(
    request: Request, _: Translate, person: Person, number: str, seen: FormField = ""
) -> Response:
    """Order a draft if its name and prices are unchanged, and send its unconfirmed bookings."""
    state = request.app.state
    store, sharing = state.store, state.sharing[journeys.APPLICATION]
    journey = get_journey(request, number, person)
    if journeys.has_arrival_passed(journey):
        return redirect(f"/journeys/{number}")  # which says so
    if journey["status"] == "draft":
        quote = await journeys.fetch_quote(sharing, journey)
        if journeys.to_form_value(quote) != seen or not quote["plan"]:
            error = _(
                "Your name or an offer has changed since you opened this page, so nothing was "
                "booked. Please check the details again."
            )
            return reject(request, {"": error}, 409)
        # The order is fixed first, so that every attempt to book sends the same details.
        store.place_order(number, quote["name"], quote["plan"])
    await state.bookings.book(get_journey(request, number, person))
    return redirect(f"/journeys/{number}")


def is_cancellable(request: Request, journey: dict[str, Any]) -> bool:
    """Return whether a part may be booked, and the journey or its cancellation is unfinished."""
    results = request.app.state.store.find("bookings", journey=journey["journey"])
    status = bookings.get_journey_status(results)
    return status == "cancelling" or (
        status in ("booked", "incomplete") and not journeys.has_ended(journey)
    )


@router.get("/journeys/{number}/cancel")
async def confirm_cancellation(request: Request, person: Person, number: str) -> Response:
    """Ask whether to cancel a journey, because that cannot be undone."""
    journey = get_journey(request, number, person)
    if not is_cancellable(request, journey):
        return redirect(f"/journeys/{number}")
    return render(request, "journey-cancel.html", journey=journey, parts=journeys.PARTS)


@router.post("/journeys/{number}/cancel")
async def cancel_journey(request: Request, person: Person, number: str) -> Response:
    """Cancel a journey with all of its operators."""
    journey = get_journey(request, number, person)
    if is_cancellable(request, journey):
        await request.app.state.bookings.cancel(journey)
    return redirect(f"/journeys/{number}")
