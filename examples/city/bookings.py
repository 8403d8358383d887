"""Books and cancels a journey with each of its operators.

No transaction spans the operators, so each has a booking of its own, with one of these statuses:

| status        | meaning                                    | what the traveller can do   |
|---------------|--------------------------------------------|-----------------------------|
| `unconfirmed` | it may be booked; asking again is safe     | ask again, or cancel        |
| `booked`      | the operator has confirmed it              | cancel                      |
| `refused`     | it is certainly not booked                 | plan another journey        |
| `unknown`     | it may be booked; asking again cannot tell | ask the operator, or cancel |
| `cancelling`  | it may still be booked                     | cancel again                |
| `cancelled`   | the operator has confirmed that            |                             |

`unconfirmed` and `cancelling` are stored before a request is sent, so they are also true after a
crash. A cancellation names the journey, because the operator's own number may never have arrived.
It can overtake a delayed booking, so operators must refuse to book a cancelled journey.
"""

import asyncio
from typing import Any, Literal, NamedTuple

import httpx2
from concordat_client import ConcordatError, Problem

from city.journeys import HOTEL, HOTEL_FIELDS, HOTEL_SERVICE
from city.sharing import NoGrant, Sharing, is_refusal
from city.store import Store


class BookingResult(NamedTuple):
    """The result of an attempt to book. `reference` is the operator's number, if it is known."""

    status: Literal["unconfirmed", "booked", "refused", "unknown"]
    reference: str | None = None


class Bookings:
    """Sends bookings and cancellations, and stores each operator's result as it arrives.

    The hotel has an API, which is called through the nodes. The other operators get only the
    journey's number at `operators_url`, and request the fields that they need through their nodes.
    """

    def __init__(
        self, store: Store, sharing: Sharing, http: httpx2.AsyncClient, operators_url: str
    ) -> None:
        self._store = store
        self._sharing = sharing
        self._http = http
        self._operators_url = operators_url

    async def book(self, journey: dict[str, Any]) -> None:
        """Send an ordered journey's unconfirmed bookings. Nothing is ever booked twice."""
        pending = self._store.find("bookings", journey=journey["journey"], status="unconfirmed")
        await asyncio.gather(*(self._book_with(each["operator"], journey) for each in pending))

    async def cancel(self, journey: dict[str, Any]) -> None:
        """Cancel a journey with every operator that may have booked it."""
        operators = self._store.start_cancellation(journey["journey"])
        await asyncio.gather(*(self._cancel_with(operator, journey) for operator in operators))

    async def _book_with(self, operator: str, journey: dict[str, Any]) -> None:
        number = journey["journey"]
        try:
            if operator == HOTEL:
                result = await self._reserve_room(journey)
            else:
                result = await self._request_booking(operator, number)
        except ConcordatError, httpx2.HTTPError:
            return  # it stays unconfirmed
        # A confirmation overrides the result of a concurrent attempt, but never a cancellation.
        previous = ["unconfirmed"]
        if result.status == "booked":
            previous += ["refused", "unknown"]
        self._store.update_booking(number, operator, *result, if_statuses=previous)

    async def _request_booking(self, operator: str, number: str) -> BookingResult:
        """Ask an operator, which returns its existing booking if it has one for this journey."""
        url = f"{self._operators_url}/{operator}/bookings"
        response = await self._http.post(url, json={"journey": number})
        if response.status_code == httpx2.codes.CONFLICT:
            return BookingResult("refused")
        return BookingResult("booked", response.raise_for_status().json()["booking"])

    async def _reserve_room(self, journey: dict[str, Any]) -> BookingResult:
        """Write to the hotel's API, at most once: the key was stored with the journey."""
        key = journey["idempotency_key"]
        try:
            response = await self._sharing.call(
                HOTEL_SERVICE,
                "/reservations",
                method="POST",
                case=journey["journey"],
                idempotency_key=key,
                json={name: journey[name] for name in ("journey", *HOTEL_FIELDS)},
            )
        except NoGrant:
            return await self._find_reservation(key, may_retry=False)
        except Problem as error:
            may_retry = error.code == "write-in-progress" or not is_refusal(error)
            return await self._find_reservation(key, may_retry=may_retry)
        if response.is_success:
            return BookingResult("booked", response.json()["booking"])
        return BookingResult("refused" if response.is_client_error else "unknown")

    async def _find_reservation(self, key: str, *, may_retry: bool) -> BookingResult:
        """Ask the ledger after an error, because this or an earlier attempt may have succeeded.

        Args:
            may_retry: Whether the error is temporary.
        """
        not_sent = BookingResult("unconfirmed" if may_retry else "refused")
        try:
            write = await self._sharing.node.get_write(key)
        except Problem as error:
            if error.code != "not-found":
                raise
            return not_sent
        match write["state"]:
            case "completed":
                return BookingResult("booked")
            case "rejected":
                return not_sent if write["may_repeat"] else BookingResult("refused")
            case "in-progress":
                return BookingResult("unconfirmed")
        return BookingResult("unknown")

    async def _cancel_with(self, operator: str, journey: dict[str, Any]) -> None:
        number = journey["journey"]
        try:
            if operator == HOTEL:  # cancelling twice does no harm, so each attempt is a new write
                body = {"journey": number, "traveller": journey["traveller"]}
                response = await self._sharing.call(
                    HOTEL_SERVICE, "/cancellations", method="POST", case=number, json=body
                )
            else:
                url = f"{self._operators_url}/{operator}/cancellations"
                response = await self._http.post(url, json={"journey": number})
            response.raise_for_status()
        except ConcordatError, NoGrant, httpx2.HTTPError:
            return  # the page says that it may still be booked, and whom to ask
        self._store.update_booking(number, operator, "cancelled", if_statuses=["cancelling"])


def get_journey_status(bookings: list[dict[str, Any]]) -> str:
    """Return a journey's status: draft, booked, refused, incomplete, cancelling or cancelled."""
    statuses = {each["status"] for each in bookings}
    if not statuses:
        return "draft"
    if statuses in ({"booked"}, {"refused"}):
        return str(statuses.pop())
    if statuses <= {"cancelled", "refused"}:
        return "cancelled"
    return "cancelling" if statuses & {"cancelling", "cancelled"} else "incomplete"
