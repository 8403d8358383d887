"""People live a day in the city: they use the app's pages, as a browser does.

Visitors act in the same city through the app and the consoles. So the simulated people and
officials check the current state before they act, and count a refusal instead of raising it.
"""

import asyncio
import random
import re
import ssl
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from datetime import date, timedelta
from itertools import pairwise

import httpx2
from concordat_client import AsyncClient, ConcordatError, GrantRequest

from city.health import FIELDS, WHY
from city.journeys import PARTS
from city.town.members import PORTAL
from city.town.registers import Person

HOURS = dict(enumerate((4, 6, 9, 10, 9, 7, 6, 6, 7, 8, 7, 6, 6, 4, 3, 2), start=7))
"""How many of 100 wishes come in each hour of the day. The city sleeps from 23:00 to 7:00."""

EPIDEMIC = range(11, 15)
"""Hours in which people show health codes: half of them in the first one, and then a tenth."""

REVIEW_HOUR = 17
"""When the offices say whether the emergency was justified."""

AT_ONCE = 16
"""Limit of people whom the app serves at the same time."""

TRIPS = (
    ("tourist-line", "shuttle", "cable-car"),
    ("airport-bus", "taxi", "bicycle"),
    ("car", "parking"),
    ("charter", "tea"),
)
"""How people travel. All of them need a room and a ticket."""

_STATUS = re.compile(r'verdict (\w+)"')
_CODE = re.compile(r"<code>([\w-]+)</code>")
_WAITING = re.compile(r'action="(/desk/[\w-]+)"')

_TLS = ssl.create_default_context()
"""Made once: it takes longer than all that a person does here."""

Wish = Callable[[httpx2.AsyncClient, Person], Awaitable[None]]


class Day:
    """A day. served: how often each thing happened. waited_s: seconds until a decision. codes_s:
    the moments at which health codes were shown, by the monotonic clock."""

    def __init__(
        self, app: str, desk: str, people: list[Person], steward: Callable[[str], AsyncClient]
    ) -> None:
        """app: its address. desk: the officials' word. steward: makes a department's client."""
        self.served: Counter[str] = Counter()
        self.waited_s: list[float] = []
        self.codes_s: list[float] = []
        self._app, self._desk, self._people, self._steward = app, desk, people, steward
        self._dice = random.Random(date.today().toordinal())  # noqa: S311, DTZ011 - made-up people
        self.emergencies: dict[str, str] = {}
        self.failures: Counter[str] = Counter()
        self._free = asyncio.Semaphore(AT_ONCE)

    async def live(self, seconds: float, say: Callable[[str], None]) -> None:
        """Live from 7:00 to 23:00 in so many seconds. On average each person has one wish."""
        hour_s, began = seconds / len(HOURS), time.monotonic()
        async with asyncio.TaskGroup() as group:
            for hour, share in HOURS.items():
                if hour == EPIDEMIC[0]:
                    await self.declare(len(EPIDEMIC) * hour_s)
                if hour == REVIEW_HOUR:
                    await self.review()
                wishes = [self._wish() for _ in range(len(self._people) * share // 100)]
                if hour in EPIDEMIC:
                    part = 2 if hour == EPIDEMIC[0] else 10
                    wishes += [self._show_code] * (len(self._people) // part)
                if hour == REVIEW_HOUR:  # it is over, and some have not heard of it
                    wishes += [self._show_code] * 3
                self._dice.shuffle(wishes)
                for place, wish in enumerate(wishes):
                    await _until(began + hour_s * (hour - 7 + place / len(wishes)))
                    await self._free.acquire()
                    group.create_task(self._serve(wish))
                await _until(began + hour_s * (hour - 6))
                await self.work_at_desk()
                say(self._told(hour + 1))
                if hour == EPIDEMIC[-1]:
                    say(self._told_epidemic())

    def _told(self, hour: int) -> str:
        served, waited = self.served, sorted(self.waited_s) or [0.0]
        median, late = waited[len(waited) // 2], waited[len(waited) * 99 // 100]
        failed = "".join(f"; {count} times {why}" for why, count in self.failures.items())
        return (
            f"{hour % 24:02}:00  {served['granted'] + served['refused']:5} decided by rules, "
            f"{served['waits']:3} by officials, {served['journey']:4} journeys, {served['code']:5} "
            f"health codes; decision after {median:.2f} s, 99 % within {late:.2f} s{failed}"
        )

    def _told_epidemic(self) -> str:
        seconds = Counter(int(each) for each in self.codes_s)
        pauses = [after - each for each, after in pairwise(self.codes_s)]
        return (
            f"       the epidemic is over: {len(self.codes_s)} health codes, up to "
            f"{max(seconds.values(), default=0)} in a second; longest pause "
            f"{max(pauses, default=0):.1f} s"
        )

    def _wish(self) -> Wish:
        return self._travel if self._dice.random() < 0.1 else self._apply

    async def _serve(self, wish: Wish) -> None:
        """Let a person sign in and do something."""
        person = self._dice.choice(self._people)
        try:
            with self._counting_failures():
                async with self._browser(person.id_number) as browser:
                    await wish(browser, person)
        finally:
            self._free.release()

    @contextmanager
    def _counting_failures(self) -> Iterator[None]:
        """Count a refusal or an outage in `failures`, and let the day continue."""
        try:
            yield
        except httpx2.HTTPError as error:
            self.failures[_why(error)] += 1
        except ConcordatError as error:
            self.failures[error.code] += 1

    @asynccontextmanager
    async def _browser(self, card: str) -> AsyncIterator[httpx2.AsyncClient]:
        """Open the app for somebody who signs in."""
        async with httpx2.AsyncClient(
            base_url=self._app, follow_redirects=True, trust_env=False, timeout=60, verify=_TLS
        ) as browser:
            await _sent(browser, "/sign-in", card=card)
            yield browser

    async def _apply(self, browser: httpx2.AsyncClient, person: Person) -> None:
        """Apply for what fits, and find nothing wrong in the form."""
        if person.school:
            service = "student-card"
        else:
            service = "rent-allowance" if person.rent and person.age < 65 else "bus-pass"
        began = time.monotonic()
        form = await _sent(browser, f"/services/{service}")
        decision = await _sent(browser, form.url.path)
        self.waited_s.append(time.monotonic() - began)
        self.served[service] += 1
        self.served[_STATUS.findall(decision.text)[0]] += 1

    async def _travel(self, browser: httpx2.AsyncClient, person: Person) -> None:
        """Plan a journey and book it."""
        day = date.today() + timedelta(days=self._dice.randrange(1, 20))  # noqa: DTZ011
        parts = ("room", "ticket", *self._dice.choice(TRIPS))
        plate = f"SYN {person.id_number[-4:]}" if "parking" in parts else ""
        travellers = {"nights": "2", "adults": "2", "phone": "555 0100", "plate": plate}
        self.served.update({PARTS[name].operator for name in parts})
        plan = await _sent(browser, "/journeys", day=str(day), parts=parts, **travellers)
        booked = await _sent(browser, plan.url.path)
        self.served["journey" if 'class="ticket"' in booked.text else "no places"] += 1

    async def _show_code(self, browser: httpx2.AsyncClient, _: Person) -> None:
        """Show the health code, if there still is one."""
        shown = await _sent(browser, "/health-code")
        if 'class="pass ' in shown.text:
            self.served["code"] += 1
            self.codes_s.append(time.monotonic())
        else:
            self.served["no code"] += 1

    async def work_at_desk(self) -> None:
        """Decide what no rule decided, and leave the newest three for visitors of the city."""
        with self._counting_failures():
            async with self._browser(self._desk) as browser:
                waiting = _WAITING.findall((await browser.get("/desk")).text)
                for path in waiting[3:]:
                    await _sent(browser, path, status="granted", reason="I have looked at it.")

    # The epidemic: two offices open data for a while, and review it afterwards.

    async def declare(self, seconds: float) -> None:
        """Declare an emergency for so long. The departments with the data confirm it."""
        for dataset, fields in FIELDS.items():
            provider, _, name = dataset.partition("/")
            wanted: GrantRequest = {
                "provider": provider,
                "dataset": name,
                "fields": fields,
                "purpose": "dpv:PublicBenefit",
                "description": WHY,
                "legal_basis": "dpv:VitalInterest",
                "legal_reference": "Infection Control Act §3",
                "valid_for_ms": round(seconds * 1_000),
                "limits": {"subjects_named": True, "exchanges_max": 100 * len(self._people)},
            }
            situation = "An infection spreads on the buses of the city."
            with self._counting_failures():
                async with self._steward(PORTAL) as office, self._steward(provider) as owner:
                    grant_id = (await office.declare_emergency(wanted, situation)).record_id
                    self.emergencies[dataset] = grant_id
                    if (await owner.grant(grant_id))["status"] == "requested":
                        await owner.confirm_emergency(grant_id)

    async def review(self) -> None:
        """Let the departments say whether it was justified, unless a visitor already has."""
        findings = "The infection was stopped within a day."
        for dataset, grant_id in self.emergencies.items():
            with self._counting_failures():
                async with self._steward(dataset.partition("/")[0]) as owner:
                    emergency = (await owner.grant(grant_id))["emergency"]
                    if emergency and not emergency["verdict"]:
                        await owner.review_emergency(grant_id, "justified", findings)


def _why(error: httpx2.HTTPError) -> str:
    """Return why a page did not come: the code that it shows, or the kind of the error."""
    if isinstance(error, httpx2.HTTPStatusError):
        shown = _CODE.findall(error.response.text)
        return str(shown[0]) if shown else f"status {error.response.status_code}"
    return type(error).__name__


async def _sent(
    browser: httpx2.AsyncClient, path: str, **values: str | tuple[str, ...]
) -> httpx2.Response:
    """Send a form. Returns the page that comes. Raises HTTPError, also for a page of an error."""
    answer = await browser.post(path, data=values)
    return answer.raise_for_status()


async def _until(moment: float) -> None:
    """Wait until a moment of the monotonic clock."""
    await asyncio.sleep(max(0.0, moment - time.monotonic()))
