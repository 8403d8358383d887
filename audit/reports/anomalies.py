"""Alerts: what stands out in the tallies of a day, and who can explain it. Pure.

`alerts` compares a local day of each grant with the same hours of past weeks. `RULES` says
when something stands out, and why the limit is where it is. An alert is no accusation: a department
that can explain it does so on the ledger (`contracts.inquiries`).

A grant without a past week has nothing to be compared with. Its provider has just decided what it
allows. So only the rules about refusals and missing confirmations look at it.
"""

from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from audit.reports.usage_stats import GrantNames, Usage
from contracts.calendars import WorkingDays
from contracts.inquiries import InquiryState

HOUR_MS = 3_600_000
DAY_HOURS = 24
WEEK_HOURS = 7 * DAY_HOURS

WEEKS = 4
"""Past weeks that the last day is compared with."""

TIMES = 5
"""How many times as much as before stands out."""

RATE_MIN = 50
"""Exchanges of an hour that can stand out."""

OPENS, CLOSES = 7, 20
"""Office hours of a working day: the first hour, and the first one after them."""

PEOPLE_MIN = 20
"""People of one exchange that can stand out. Each exchange is for one case."""

EARLIER_MIN = 20
"""Earlier exchanges that show what a department usually asks for."""

DENIED_MIN = 10
DENIED_PART = 5
"""Refused requests of a day that stand out: so many, and one in so many of all."""

MISSING_MIN = 5
MISSING_PART = 20
"""Answers of a day without confirmation that stand out: so many, and one in so many of all."""

SETTLED_HOURS = 2
"""The present hour and so many before it, less one, have answers that may still be confirmed."""

Topic = Literal["rate", "office-hours", "new-field", "people", "denials", "unconfirmed"]


class Rule(NamedTuple):
    """says: when something stands out. why: the reason for the limit."""

    says: str
    why: str


RULES: Mapping[Topic, Rule] = {
    "rate": Rule(
        f"An hour has at least {RATE_MIN} exchanges under a grant, and {TIMES} times as many as "
        f"this hour, or one beside it, had in any of the past {WEEKS} weeks.",
        "Work follows the clock and the day of the week, and a nightly job may start a bit late.",
    ),
    "office-hours": Rule(
        f"Data is read before {OPENS}:00, from {CLOSES}:00 on, or on a day off in the common "
        f"calendar, and {TIMES} times as often as on this day in any of the past {WEEKS} weeks.",
        "One look at night can be the whole abuse, while a service that works at night is usual. "
        "A department that wants no reads at night limits the hours of its grant.",
    ),
    "new-field": Rule(
        f"A field is asked for that at least {EARLIER_MIN} earlier exchanges did without.",
        "A right that was not needed so far is now used. Only the provider sees this: the ledger "
        "does not hold which fields were asked for.",
    ),
    "people": Rule(
        f"One exchange, and so one case, is about at least {PEOPLE_MIN} people, and {TIMES} times "
        f"as many as any in the past {WEEKS} weeks.",
        "A case is about a family or a house. A comparison of whole registers is usual where it "
        "happens again and again.",
    ),
    "denials": Rule(
        f"At least {DENIED_MIN} requests of a day are refused, and one in {DENIED_PART} of all.",
        "Single refusals are mistakes. Many show a program that is set up wrongly, or somebody who "
        "tries what is possible.",
    ),
    "unconfirmed": Rule(
        f"At least {MISSING_MIN} answers of a day, and one in {MISSING_PART} of all, are not "
        "confirmed after an hour.",
        "A node confirms each answer within seconds. Without it, nobody knows whether the data "
        "arrived, or where.",
    ),
}
"""All rules, with their reasons."""


class NewField(NamedTuple):
    """A field that was asked for first at `time_ms`. earlier: exchanges that did without it."""

    name: str
    time_ms: int
    earlier: int


@dataclass(frozen=True, slots=True)
class Watched:
    """The tallies of a grant that was used on a day.

    hours: counts of that day by local hour since 1970. past: exchanges of the same hours in past
    weeks, with an hour more at each end. before: the sum of all days of these weeks.
    first_ms: block time of the first receipt, None without any. fields: those that are new, if this
    node knows.
    """

    line: GrantNames
    hours: Mapping[int, Usage]
    past: Mapping[int, int] = field(default_factory=dict)
    before: Usage = field(default_factory=Usage)
    first_ms: int | None = None
    fields: Sequence[NewField] = ()


class Alert(NamedTuple):
    """Something that stands out.

    since_ms: Unix time at which it began. number: how much it is. usual: what it is compared with.
    of: all requests or answers, of which `number` is a part; 0 for other topics. fields: new ones.
    last_ms: when the last hour outside office hours began in which data was read, else 0.
    """

    topic: Topic
    line: GrantNames
    since_ms: int
    number: int
    usual: int = 0
    of: int = 0
    fields: tuple[str, ...] = ()
    last_ms: int = 0

    @property
    def explains(self) -> str:
        """The department that can explain it: the consumer, or without a grant the provider."""
        return self.line.consumer or self.line.provider


def alerts(
    watched: Iterable[Watched], day: int, *, now_ms: int, days: WorkingDays
) -> tuple[Alert, ...]:
    """Return what stands out on a day, the newest first.

    day: numbered since 1970, at most that of now. days: the consortium's calendar.
    """
    now = (now_ms + days.offset_ms) // HOUR_MS
    closed = frozenset(
        hour
        for week in range(WEEKS + 1)
        for hour in closed_hours(day - 7 * week, days)
        if hour + week * WEEK_HOURS <= now
    )
    found: list[Alert] = []
    for each in watched:
        seen = _Day(each, now, closed, days.offset_ms)
        for rule in (seen.rate, seen.office_hours, seen.people, seen.denials, seen.unconfirmed):
            alert = rule()
            if alert is not None:
                found.append(alert)
        new = [
            one
            for one in each.fields
            if one.earlier >= EARLIER_MIN and days.day_of(one.time_ms) == day
        ]
        if new:
            since_ms = max(one.time_ms for one in new)
            usual = min(one.earlier for one in new)
            names = tuple(one.name for one in new)
            found.append(Alert("new-field", each.line, since_ms, len(new), usual, fields=names))
    found.sort(key=lambda alert: (-alert.since_ms, alert))
    return tuple(found)


class Group(NamedTuple):
    """Alerts that one department can explain.

    main: the newest one of each topic, and of these the largest. others: the same under other
    grants. days: on how many days there was one.
    """

    main: tuple[Alert, ...]
    others: tuple[Alert, ...]
    days: int


def grouped(found: Iterable[Alert], days: WorkingDays) -> list[Group]:
    """Put together what one question can settle. The newest day is first, then the largest."""

    def order(alert: Alert) -> tuple[int, int, Alert]:
        return -days.day_of(alert.since_ms), -alert.number, alert

    main: dict[str, dict[Topic, Alert]] = {}
    others: dict[str, dict[tuple[Topic, GrantNames], Alert]] = {}
    dates: dict[str, set[int]] = {}
    for alert in sorted(found, key=order):
        who = alert.explains
        dates.setdefault(who, set()).add(days.day_of(alert.since_ms))
        first = main.setdefault(who, {}).setdefault(alert.topic, alert)
        if first.line != alert.line:
            others.setdefault(who, {}).setdefault((alert.topic, alert.line), alert)
    return [
        Group(tuple(each.values()), tuple(others.get(who, {}).values()), len(dates[who]))
        for who, each in main.items()
    ]


def closed_hours(day: int, days: WorkingDays) -> list[int]:
    """Return the local hours of a day that are no office hours. Days and hours since 1970."""
    works = days.is_working(day)
    hours = range(day * DAY_HOURS, (day + 1) * DAY_HOURS)
    return [hour for hour in hours if not (works and OPENS <= hour % DAY_HOURS < CLOSES)]


def new_fields(
    first: Mapping[str, tuple[int, int]], others: Sequence[tuple[Container[str], int]]
) -> tuple[NewField, ...]:
    """Return each field of a grant with its first request, and the exchanges that did without it.

    first: Unix time of a field's first request, and number of exchanges under the grant before it.
    others: for each other grant of the consumer on the same data, the fields that it asked for, and
    the number of its exchanges. These count too, unless they asked for the field.
    """
    return tuple(
        NewField(name, time_ms, number)
        if any(name in asked for asked, _ in others)
        else NewField(name, time_ms, number + sum(exchanges for _, exchanges in others))
        for name, (time_ms, number) in first.items()
    )


def unasked(found: Iterable[Alert], questions: Iterable[InquiryState], *, own: str) -> list[Alert]:
    """Return the alerts that no question settles for a department.

    A question is about the topic and the grant that it names. Without a grant it is about all that
    the department can explain. In both cases it is about what began before it.

    own: the department. It has asked itself, or the provider has. Questions of others do not count:
    those who have to explain it, or their friends, could ask to take it off the page.
    """
    newest: dict[tuple[str, ...], int] = {}
    for each in questions:
        asked = each.body
        grant = () if asked.grant_id is None else (asked.topic, asked.grant_id.hex())
        about = each.event.department, asked.department, *grant
        newest[about] = max(newest.get(about, 0), each.event.time_ms)

    def is_settled(alert: Alert) -> bool:
        line, who = alert.line, alert.explains
        askers = {own} if line.provider == who else {own, line.provider}
        kinds = ((), (alert.topic, line.grant_id))
        asked_ms = max(newest.get((by, who, *kind), -1) for by in askers for kind in kinds)
        return asked_ms >= max(alert.since_ms, alert.last_ms)

    return [alert for alert in found if not is_settled(alert)]


class _Day:
    """A day of one grant.

    now: the present local hour. closed: hours of the day outside office hours, and those of the
    same day in past weeks. offset_ms: how far local time is ahead of UTC.
    """

    def __init__(self, watched: Watched, now: int, closed: frozenset[int], offset_ms: int) -> None:
        self._watched, self._now = watched, now
        self._closed, self._offset_ms = closed, offset_ms
        self._hours = sorted(watched.hours.items(), key=lambda each: each[0])
        self._weeks: list[int] = []
        if self._hours and watched.first_ms is not None:
            used = self._hours[0][0] - (watched.first_ms + offset_ms) // HOUR_MS
            self._weeks = [
                week * WEEK_HOURS for week in range(1, WEEKS + 1) if week * WEEK_HOURS <= used
            ]

    def rate(self) -> Alert | None:
        """Find the busiest hour that is far above the same hour of past weeks."""
        found = None
        for hour, usage in self._hours:
            number = usage.exchanges
            if not self._weeks or number < max(RATE_MIN, found.number if found else 0):
                continue
            beside = (hour - 1, hour, hour + 1)
            usual = max(self._past(at - week) for week in self._weeks for at in beside)
            if number >= TIMES * usual:
                found = self._alert("rate", hour, number, usual=usual)
        return found

    def office_hours(self) -> Alert | None:
        """Find reads outside office hours where there were none, or few."""
        read = [
            (hour, usage.exchanges)
            for hour, usage in self._hours
            if usage.exchanges and hour in self._closed
        ]
        if not read or not self._weeks:
            return None
        number = sum(exchanges for _, exchanges in read)
        day = read[0][0] // DAY_HOURS
        usual = max(
            sum(self._past(hour) for hour in self._closed if hour // DAY_HOURS == day - week)
            for week in (hours // DAY_HOURS for hours in self._weeks)
        )
        if number < TIMES * usual:
            return None
        found = self._alert("office-hours", read[0][0], number, usual=usual)
        return found._replace(last_ms=read[-1][0] * HOUR_MS - self._offset_ms)

    def people(self) -> Alert | None:
        """Find the exchange that is about far more people than any before."""
        before = self._watched.before
        number, hour = max(((usage.people_most, at) for at, usage in self._hours), default=(0, 0))
        if before.exchanges < EARLIER_MIN or number < max(PEOPLE_MIN, TIMES * before.people_most):
            return None
        return self._alert("people", hour, number, usual=before.people_most)

    def denials(self) -> Alert | None:
        """Find a day on which many requests were refused. Failures of sources are none."""
        denied = sum(usage.denied for _, usage in self._hours)
        asked = denied + sum(usage.exchanges for _, usage in self._hours)
        if denied < DENIED_MIN or DENIED_PART * denied < asked:
            return None
        first = next(hour for hour, usage in self._hours if usage.denied)
        return self._alert("denials", first, denied, usual=DENIED_PART, of=asked)

    def unconfirmed(self) -> Alert | None:
        """Find answers that their consumer did not confirm, and the provider did not void."""
        settled = [
            (hour, usage)
            for hour, usage in self._hours
            if usage.exchanges and hour <= self._now - SETTLED_HOURS
        ]
        given = sum(usage.exchanges for _, usage in settled)
        missing = given - sum(usage.settled for _, usage in settled)
        if missing < MISSING_MIN or MISSING_PART * missing < given:
            return None
        return self._alert("unconfirmed", settled[0][0], missing, usual=MISSING_PART, of=given)

    def _past(self, hour: int) -> int:
        return self._watched.past.get(hour, 0)

    def _alert(self, topic: Topic, hour: int, number: int, *, usual: int, of: int = 0) -> Alert:
        since_ms = hour * HOUR_MS - self._offset_ms
        return Alert(topic, self._watched.line, since_ms, number, usual, of)
