"""Simulates a day in the city: residents and officials use the portal over HTTP, like browsers.

Visitors can act in the same city through the portal and the consoles. The simulation therefore
checks the current state before it acts, and counts errors instead of raising them.
"""

import asyncio
import html
import random
import re
import ssl
import time
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from datetime import date, timedelta
from itertools import pairwise

import httpx2
from concordat_client import AsyncClient, ConcordatError, GrantRequest

from city.health import APPLICATION, FIELDS
from city.i18n import Translator
from city.journeys import PARTS
from city.town.bootstrap import VISITOR
from city.town.members import PORTAL, get_purpose
from city.town.registers import Person, get_plate

HOURLY_PERCENT = dict(enumerate((4, 6, 9, 10, 9, 7, 6, 6, 7, 8, 7, 6, 6, 4, 3, 2), start=7))
"""Percentage of the day's activities in each hour. Nothing happens between 23:00 and 7:00."""

EPIDEMIC_HOURS = range(11, 15)
"""Hours of the epidemic. Half the residents request a code in the first, a tenth in each other."""

REVIEW_HOUR = 17
"""The hour at which the providers review the emergency."""

CONCURRENCY_MAX = 16
"""Maximum number of residents who use the portal concurrently."""

TRIPS = (
    ("tourist-line", "shuttle", "cable-car"),
    ("airport-bus", "taxi", "bicycle"),
    ("car", "parking"),
    ("charter", "tea"),
)
"""Typical combinations of journey parts. Each also includes a room and a ticket."""

_STATUS = re.compile(r'verdict (\w+)"')
_CODE = re.compile(r"<code>([\w-]+)</code>")
_PENDING = re.compile(r'href="(/desk/[\w-]+)"')
_SEEN = re.compile(r'name="seen" value="(.*?)"')

_TLS = ssl.create_default_context()
"""Shared, because creating a TLS context takes longer than a resident's whole session."""

Activity = Callable[[httpx2.AsyncClient, Person], Awaitable[None]]


class SimulatedDay:
    """One simulated day.

    Attributes:
        served: Counts by service, operator and outcome.
        reviewed: The numbers of the applications that the officials have decided.
        latencies_s: The time from each application to its decision.
        code_times_s: The monotonic time at which each health code was shown.
        emergencies: The emergency grant's ID for each dataset.
        failures: Counts by error code.
    """

    def __init__(
        self,
        app: str,
        desk: str,
        people: list[Person],
        steward: Callable[[str], AsyncClient],
        language: str = "en",
    ) -> None:
        """Prepare the day.

        Args:
            app: The portal's URL.
            desk: The officials' password.
            steward: Creates a client with a department's steward token.
            language: The language of the output, and of what the officials write.
        """
        self._translator = Translator(language)
        self.served: Counter[str] = Counter()
        self.applicants: defaultdict[str, set[Person]] = defaultdict(set)  # by service
        self.reviewed: list[str] = []
        self.latencies_s: list[float] = []
        self.code_times_s: list[float] = []
        self._app, self._desk, self._steward = app, desk, steward
        self._people = [person for person in people if person.id_number != VISITOR]
        self._busy: defaultdict[Person, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._rng = random.Random(date.today().toordinal())  # noqa: S311, DTZ011 - made-up people
        self.emergencies: dict[str, str] = {}
        self.failures: Counter[str] = Counter()
        self._slots = asyncio.Semaphore(CONCURRENCY_MAX)

    async def run(self, seconds: float, echo: Callable[[str], None]) -> None:
        """Simulate 7:00 to 23:00 in `seconds`, with one activity per resident on average."""
        hour_s, start_s = seconds / len(HOURLY_PERCENT), time.monotonic()
        async with asyncio.TaskGroup() as group:
            for hour, percent in HOURLY_PERCENT.items():
                if hour == EPIDEMIC_HOURS[0]:
                    await self.declare_emergency(len(EPIDEMIC_HOURS) * hour_s)
                if hour == REVIEW_HOUR:
                    await self.review_emergency()
                activities = [
                    self._choose_activity() for _ in range(len(self._people) * percent // 100)
                ]
                if hour in EPIDEMIC_HOURS:
                    divisor = 2 if hour == EPIDEMIC_HOURS[0] else 10
                    activities += [self._show_code] * (len(self._people) // divisor)
                if hour == REVIEW_HOUR:  # a few requests arrive after the emergency has ended
                    activities += [self._show_code] * 3
                self._rng.shuffle(activities)
                for index, activity in enumerate(activities):
                    await _sleep_until(start_s + hour_s * (hour - 7 + index / len(activities)))
                    await self._slots.acquire()
                    group.create_task(self._perform(activity))
                await _sleep_until(start_s + hour_s * (hour - 6))
                await self.process_pending()
                echo(self._format_status(hour + 1))
                if hour == EPIDEMIC_HOURS[-1]:
                    echo(self._format_epidemic())

    def _format_status(self, hour: int) -> str:
        served, latencies = self.served, sorted(self.latencies_s) or [0.0]
        median, p99 = latencies[len(latencies) // 2], latencies[len(latencies) * 99 // 100]
        _ = self._translator
        status = _(
            "{hour:02}:00  {decided:5} decided by rules, {pending:3} by officials, {journeys:4} "
            "journeys, {codes:5} health codes; decision time median {median:.2f} s, "
            "p99 {p99:.2f} s",
            hour=hour % 24,
            decided=served["granted"] + served["refused"],
            pending=served["pending"],
            journeys=served["journey"],
            codes=served["code"],
            median=median,
            p99=p99,
        )
        return status + "".join(
            _("; {count} failed with {code}", count=count, code=code)
            for code, count in self.failures.items()
        )

    def _format_epidemic(self) -> str:
        _, per_second = self._translator, Counter(int(time_s) for time_s in self.code_times_s)
        gaps = [next_s - time_s for time_s, next_s in pairwise(self.code_times_s)]
        return " " * 7 + _(
            "the epidemic is over: {codes} health codes, up to {rate} per second; longest gap "
            "{gap:.1f} s",
            codes=len(self.code_times_s),
            rate=max(per_second.values(), default=0),
            gap=max(gaps, default=0),
        )

    def _choose_activity(self) -> Activity:
        return self._travel if self._rng.random() < 0.1 else self._apply

    async def _perform(self, activity: Activity) -> None:
        """Sign in as a random resident and perform an activity."""
        person = self._rng.choice(self._people)
        try:
            with self._counting_failures():
                async with self._busy[person], self._browser(person.id_number) as browser:
                    await activity(browser, person)
        finally:
            self._slots.release()

    @contextmanager
    def _counting_failures(self) -> Iterator[None]:
        """Count any error in `failures`, and let the day continue."""
        try:
            yield
        except Exception as error:  # noqa: BLE001 - no visitor may end the day
            self.failures[_error_code(error)] += 1

    @asynccontextmanager
    async def _browser(self, card: str) -> AsyncIterator[httpx2.AsyncClient]:
        """Yield an HTTP session that is signed in to the portal."""
        async with httpx2.AsyncClient(
            base_url=self._app, follow_redirects=True, trust_env=False, timeout=60, verify=_TLS
        ) as browser:
            await _post_form(browser, "/sign-in", card=card)
            yield browser

    async def _apply(self, browser: httpx2.AsyncClient, person: Person) -> None:
        """Apply for a suitable service, and submit the form without corrections."""
        if person.school:
            service = "student-card"
        else:
            service = "rent-allowance" if person.rent and person.age < 65 else "bus-pass"
        start_s = time.monotonic()
        form = await _post_form(browser, f"/services/{service}")
        if _STATUS.search(form.text):
            self.served["already applied"] += 1
            return
        decision = await _confirm(browser, form)
        self.latencies_s.append(time.monotonic() - start_s)
        self.served[service] += 1
        self.applicants[service].add(person)
        self.served[_STATUS.findall(decision.text)[0]] += 1

    async def _travel(self, browser: httpx2.AsyncClient, person: Person) -> None:
        """Plan a journey and book it."""
        day = date.today() + timedelta(days=self._rng.randrange(1, 20))  # noqa: DTZ011
        parts = ("room", "ticket", *self._rng.choice(TRIPS))
        plate = get_plate(person.id_number) if "parking" in parts else ""
        travellers = {"nights": "2", "adults": "2", "phone": "555 0100", "plate": plate}
        self.served.update({PARTS[name].operator for name in parts})
        plan = await _post_form(browser, "/journeys", day=str(day), parts=parts, **travellers)
        booked = await _confirm(browser, plan)
        if 'class="ticket"' in booked.text:
            self.served["journey"] += 1
        else:
            self.failures["booking-incomplete"] += 1

    async def _show_code(self, browser: httpx2.AsyncClient, _: Person) -> None:
        """Request a health code, which succeeds only during the emergency."""
        page = await _post_form(browser, "/health-code")
        if 'class="pass ' in page.text:
            self.served["code"] += 1
            self.code_times_s.append(time.monotonic())
        else:
            self.served["no code"] += 1

    async def process_pending(self) -> None:
        """Decide pending applications, but leave the three newest for visitors."""
        _ = self._translator
        with self._counting_failures():
            async with self._browser(self._desk) as browser:
                pending = _PENDING.findall((await browser.get("/desk")).text)
                for path in pending[:-3]:
                    review = (await browser.get(path)).raise_for_status()
                    if 'value="granted"' in review.text:
                        status, reason = "granted", _("Reviewed and approved.")
                    else:
                        status, reason = "refused", _("Your data is no longer available to us.")
                    await _confirm(browser, review, status=status, reason=reason)
                    self.reviewed.append(path.removeprefix("/desk/"))

    # The epidemic: two departments grant temporary access, and review it afterwards.

    async def declare_emergency(self, seconds: float) -> None:
        """Declare an emergency that lasts `seconds`, and confirm it as each provider."""
        _ = self._translator
        for dataset, fields in FIELDS.items():
            provider, name = dataset.split("/")
            request: GrantRequest = {
                "provider": provider,
                "dataset": name,
                "fields": fields,
                "purpose": get_purpose(APPLICATION),
                "legal_basis": "dpv:VitalInterest",
                "legal_reference": _("Infection Control Act §3"),
                "applications": [APPLICATION],
                "valid_for_ms": round(seconds * 1_000),
                "limits": {"exchanges_max": 100 * len(self._people)},
            }
            situation = _("An infection is spreading on the city's buses.")
            with self._counting_failures():
                async with self._steward(PORTAL) as consumer, self._steward(provider) as owner:
                    grant_id = (await consumer.declare_emergency(request, situation)).record_id
                    self.emergencies[dataset] = grant_id
                    if (await owner.get_grant(grant_id))["status"] == "requested":
                        await owner.confirm_emergency(grant_id)

    async def review_emergency(self) -> None:
        """Review the epidemics that have ended without a review, also those of earlier days."""
        _ = self._translator
        findings = _("The infection was stopped within a day.")
        for dataset in FIELDS:
            provider = dataset.partition("/")[0]
            with self._counting_failures():
                async with self._steward(provider) as owner:
                    async for grant in owner.list_grants(consumer=PORTAL, provider=provider):
                        emergency, is_ours = (
                            grant["emergency"],
                            APPLICATION in grant["applications"],
                        )
                        has_ended = not grant["allows_exchange"]
                        if is_ours and emergency and has_ended and not emergency["verdict"]:
                            with self._counting_failures():
                                await owner.review_emergency(
                                    grant["grant_id"], "justified", findings
                                )


def _error_code(error: Exception) -> str:
    """Return the node's or the page's error code, or else the HTTP status or exception type."""
    if isinstance(error, ConcordatError):
        return error.code
    if isinstance(error, httpx2.TransportError):
        return "unreachable"
    if isinstance(error, httpx2.HTTPStatusError):
        codes = _CODE.findall(error.response.text)
        return str(codes[0]) if codes else f"status {error.response.status_code}"
    return type(error).__name__


async def _post_form(
    browser: httpx2.AsyncClient, path: str, **values: str | tuple[str, ...]
) -> httpx2.Response:
    """Submit a form and return the response. Raises `HTTPError`, also for an error status."""
    response = await browser.post(path, data=values)
    return response.raise_for_status()


def list_seen(page: httpx2.Response) -> tuple[str, ...]:
    """Return the values of a page's hidden fields named `seen`."""
    return tuple(html.unescape(value) for value in _SEEN.findall(page.text))


async def _confirm(
    browser: httpx2.AsyncClient, page: httpx2.Response, **values: str
) -> httpx2.Response:
    """Submit the form that confirms the values on a page."""
    return await _post_form(browser, page.url.path, seen=list_seen(page), **values)


async def _sleep_until(deadline_s: float) -> None:
    """Sleep until a time on the monotonic clock."""
    await asyncio.sleep(max(0.0, deadline_s - time.monotonic()))
