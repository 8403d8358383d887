"""Anomaly detection: raises alerts from the usage statistics of one day. Performs no I/O.

`detect_alerts` compares each grant's local day with the same hours in previous weeks. `RULES`
describes each threshold and its rationale. An alert is not an accusation: the responsible
department may have a legitimate reason.

A grant that is less than a week old has no baseline, and its provider has only just reviewed it.
The rules that compare with previous weeks skip such a grant.
"""

from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from common.statistics.usage_stats import GrantNames, Usage
from contracts.calendars import WorkingDays

HOUR_MS = 3_600_000
DAY_HOURS = 24
WEEK_HOURS = 7 * DAY_HOURS

BASELINE_WEEKS = 4
"""Number of previous weeks that form the baseline."""

ALERT_FACTOR = 5
"""Multiple of the baseline that triggers an alert."""

RATE_MIN = 50
"""Minimum exchanges in one hour for a rate alert."""

OFFICE_START, OFFICE_END = 7, 20
"""Office hours on a working day, as a half-open range of local hours."""

PEOPLE_MIN = 20
"""Minimum data subjects in one exchange for an alert. An exchange serves a single case."""

BASELINE_EXCHANGES_MIN = 20
"""Minimum number of earlier exchanges that establishes a department's usual behaviour."""

DENIED_MIN = 10
DENIED_ONE_IN = 5
"""A denial alert needs at least DENIED_MIN denials and one in DENIED_ONE_IN requests."""

MISSING_MIN = 5
MISSING_ONE_IN = 20
"""Likewise for exchanges that were neither acknowledged nor voided."""

GRACE_HOURS = 2
"""Hours, including the current one, whose exchanges may still be acknowledged."""

Topic = Literal["rate", "office-hours", "new-field", "people", "denials", "unconfirmed"]


class Rule(NamedTuple):
    """The user-facing description of an alert rule."""

    condition: str
    rationale: str


RULES: Mapping[Topic, Rule] = {
    "rate": Rule(
        f"A grant has at least {RATE_MIN} exchanges in one hour, and {ALERT_FACTOR} times as many "
        f"as in the same or an adjacent hour in any of the past {BASELINE_WEEKS} weeks.",
        "Load depends on the time of day and the weekday, and a nightly job may start a little "
        "late.",
    ),
    "office-hours": Rule(
        f"Data is accessed before {OFFICE_START}:00, from {OFFICE_END}:00 on, or on a non-working "
        f"day, and {ALERT_FACTOR} times as often as on the same weekday in any of the past "
        f"{BASELINE_WEEKS} weeks.",
        "A single access at night can be misuse, but regular night-time use is normal. To forbid "
        "access at night, restrict the grant's hours.",
    ),
    "new-field": Rule(
        f"A field is requested for the first time after at least {BASELINE_EXCHANGES_MIN} "
        "exchanges without it.",
        "A previously unneeded permission is now in use. Only the provider sees this alert, "
        "because the ledger does not record the requested fields.",
    ),
    "people": Rule(
        f"A single exchange, which serves one case, covers at least {PEOPLE_MIN} people, and "
        f"{ALERT_FACTOR} times as many as any exchange in the past {BASELINE_WEEKS} weeks.",
        "A case usually concerns one family or building. Matching entire registers is normal "
        "only if it happens regularly.",
    ),
    "denials": Rule(
        f"At least {DENIED_MIN} requests in a day are denied, and at least one in {DENIED_ONE_IN}.",
        "Occasional denials are mistakes. Frequent denials suggest a misconfigured application "
        "or an attempt to probe for access.",
    ),
    "unconfirmed": Rule(
        f"At least {MISSING_MIN} exchanges in a day, and at least one in {MISSING_ONE_IN}, are "
        "still unacknowledged after an hour.",
        "A node normally acknowledges each exchange within seconds. Without an acknowledgement "
        "a receipt is only the provider's statement, and either party may be the cause.",
    ),
}
"""The alert rules by topic."""


class NewField(NamedTuple):
    """A field first requested at `time_ms`, after `earlier` exchanges that did not request it."""

    name: str
    time_ms: int
    earlier: int


@dataclass(frozen=True, slots=True)
class GrantActivity:
    """One grant's usage on one day, with its baseline.

    Attributes:
        hours: That day's usage, keyed by local hour since the epoch.
        past: Exchange counts for the same hours of the baseline weeks, plus one hour at each end.
        before: Total usage over all days of the baseline weeks.
        first_ms: Block time of the grant's first receipt, or None if there is none.
        fields: Newly requested fields, if this node knows them.
    """

    grant: GrantNames
    hours: Mapping[int, Usage]
    past: Mapping[int, int] = field(default_factory=dict)
    before: Usage = field(default_factory=Usage)
    first_ms: int | None = None
    fields: Sequence[NewField] = ()


class Alert(NamedTuple):
    """A detected anomaly.

    Attributes:
        since_ms: Unix time at which the anomaly began.
        number: The observed value.
        usual: The baseline or threshold that it was compared with.
        total: For denials and unconfirmed exchanges, the total that `number` is part of.
        fields: The newly requested fields.
        last_ms: For the office-hours topic, the start of the last hour with such an access.
    """

    topic: Topic
    grant: GrantNames
    since_ms: int
    number: int
    usual: int = 0
    total: int = 0
    fields: tuple[str, ...] = ()
    last_ms: int = 0

    @property
    def responsible(self) -> str:
        """The department to ask first: the consumer or, if none is confirmed, the provider."""
        if self.topic == "unconfirmed":
            return self.grant.provider  # it has the signed requests, if there were any
        return self.grant.consumer or self.grant.provider


def detect_alerts(
    activities: Iterable[GrantActivity], day: int, *, now_ms: int, days: WorkingDays
) -> tuple[Alert, ...]:
    """Return the alerts for one day, newest first.

    Args:
        day: Local day since the epoch, not later than today.
        days: The consortium's calendar.
    """
    current_hour = (now_ms + days.offset_ms) // HOUR_MS
    off_hours = frozenset(
        hour
        for week in range(BASELINE_WEEKS + 1)
        for hour in list_off_hours(day - 7 * week, days)
        if hour + week * WEEK_HOURS <= current_hour
    )
    alerts: list[Alert] = []
    for activity in activities:
        evaluator = _RuleEvaluator(activity, current_hour, off_hours, days.offset_ms)
        for rule in (
            evaluator.find_rate_alert,
            evaluator.find_office_hours_alert,
            evaluator.find_people_alert,
            evaluator.find_denial_alert,
            evaluator.find_unconfirmed_alert,
        ):
            alert = rule()
            if alert is not None:
                alerts.append(alert)
        new_fields = [
            new_field
            for new_field in activity.fields
            if new_field.earlier >= BASELINE_EXCHANGES_MIN and days.day_of(new_field.time_ms) == day
        ]
        if new_fields:
            since_ms = max(new_field.time_ms for new_field in new_fields)
            usual = min(new_field.earlier for new_field in new_fields)
            names = tuple(new_field.name for new_field in new_fields)
            alerts.append(
                Alert("new-field", activity.grant, since_ms, len(new_fields), usual, fields=names)
            )
    alerts.sort(key=lambda alert: (-alert.since_ms, alert))
    return tuple(alerts)


class AlertGroup(NamedTuple):
    """The alerts for which one department is responsible.

    Attributes:
        main: For each topic, the largest alert of the most recent day.
        others: Alerts with the same topics under other grants.
        days: Number of days with at least one alert.
    """

    main: tuple[Alert, ...]
    others: tuple[Alert, ...]
    days: int


def group_alerts(alerts: Iterable[Alert], days: WorkingDays) -> list[AlertGroup]:
    """Group alerts by responsible department, ordered by most recent day, then by size."""

    def order(alert: Alert) -> tuple[int, int, Alert]:
        return -days.day_of(alert.since_ms), -alert.number, alert

    main: dict[str, dict[Topic, Alert]] = {}
    others: dict[str, dict[tuple[Topic, GrantNames], Alert]] = {}
    dates: dict[str, set[int]] = {}
    for alert in sorted(alerts, key=order):
        department = alert.responsible
        dates.setdefault(department, set()).add(days.day_of(alert.since_ms))
        first = main.setdefault(department, {}).setdefault(alert.topic, alert)
        if first.grant != alert.grant:
            others.setdefault(department, {}).setdefault((alert.topic, alert.grant), alert)
    return [
        AlertGroup(
            tuple(by_topic.values()),
            tuple(others.get(department, {}).values()),
            len(dates[department]),
        )
        for department, by_topic in main.items()
    ]


def list_off_hours(day: int, days: WorkingDays) -> list[int]:
    """Return a day's local hours outside office hours. Days and hours count from the epoch."""
    is_working_day = days.is_working(day)
    hours = range(day * DAY_HOURS, (day + 1) * DAY_HOURS)
    return [
        hour
        for hour in hours
        if not (is_working_day and OFFICE_START <= hour % DAY_HOURS < OFFICE_END)
    ]


def find_new_fields(
    first: Mapping[str, tuple[int, int]], others: Sequence[tuple[Container[str], int]]
) -> tuple[NewField, ...]:
    """Return each field of a grant with its first use and the number of exchanges before it.

    Args:
        first: For each field, the Unix time of its first request and the number of earlier
            exchanges under the grant.
        others: The requested fields and the exchange count of each of the consumer's other grants
            on the same dataset. Their exchanges count too, unless any of them requested the field.
    """
    return tuple(
        NewField(name, time_ms, number)
        if any(name in requested for requested, _ in others)
        else NewField(name, time_ms, number + sum(exchanges for _, exchanges in others))
        for name, (time_ms, number) in first.items()
    )


class _RuleEvaluator:
    """Evaluates the alert rules for one grant and day.

    Args:
        current_hour: The current local hour since the epoch.
        off_hours: The hours outside office hours on this day and its baseline days.
        offset_ms: The UTC offset of local time.
    """

    def __init__(
        self, activity: GrantActivity, current_hour: int, off_hours: frozenset[int], offset_ms: int
    ) -> None:
        self._activity, self._current_hour = activity, current_hour
        self._off_hours, self._offset_ms = off_hours, offset_ms
        self._hours = sorted(activity.hours.items(), key=lambda entry: entry[0])
        self._baseline_offsets: list[int] = []
        if self._hours and activity.first_ms is not None:
            age_hours = min(activity.hours) - (activity.first_ms + offset_ms) // HOUR_MS
            self._baseline_offsets = [
                week * WEEK_HOURS
                for week in range(1, BASELINE_WEEKS + 1)
                if week * WEEK_HOURS <= age_hours
            ]

    def find_rate_alert(self) -> Alert | None:
        """Report the busiest hour that far exceeds the same hour of previous weeks."""
        alert = None
        for hour, usage in self._hours:
            number = usage.exchanges
            if not self._baseline_offsets or number < max(RATE_MIN, alert.number if alert else 0):
                continue
            window = (hour - 1, hour, hour + 1)
            usual = max(
                self._past_exchanges(other_hour - offset)
                for offset in self._baseline_offsets
                for other_hour in window
            )
            if number >= ALERT_FACTOR * usual:
                alert = self._build_alert("rate", hour, number, usual=usual)
        return alert

    def find_office_hours_alert(self) -> Alert | None:
        """Report access outside office hours if the baseline has little or none."""
        accesses = [
            (hour, usage.exchanges)
            for hour, usage in self._hours
            if usage.exchanges and hour in self._off_hours
        ]
        if not accesses or not self._baseline_offsets:
            return None
        number = sum(exchanges for _, exchanges in accesses)
        (first_hour, _), (last_hour, _) = accesses[0], accesses[-1]
        day = first_hour // DAY_HOURS
        usual = max(
            sum(
                self._past_exchanges(hour)
                for hour in self._off_hours
                if hour // DAY_HOURS == day - offset // DAY_HOURS
            )
            for offset in self._baseline_offsets
        )
        if number < ALERT_FACTOR * usual:
            return None
        alert = self._build_alert("office-hours", first_hour, number, usual=usual)
        return alert._replace(last_ms=last_hour * HOUR_MS - self._offset_ms)

    def find_people_alert(self) -> Alert | None:
        """Report an exchange that covers far more data subjects than any in the baseline."""
        before = self._activity.before
        number, hour = max(
            ((usage.people_max, other_hour) for other_hour, usage in self._hours), default=(0, 0)
        )
        if before.exchanges < BASELINE_EXCHANGES_MIN or number < max(
            PEOPLE_MIN, ALERT_FACTOR * before.people_max
        ):
            return None
        return self._build_alert("people", hour, number, usual=before.people_max)

    def find_denial_alert(self) -> Alert | None:
        """Report a high denial rate. Source failures do not count as denials."""
        denied = sum(usage.violations for _, usage in self._hours)
        requests = denied + sum(usage.exchanges for _, usage in self._hours)
        if denied < DENIED_MIN or DENIED_ONE_IN * denied < requests:
            return None
        first_hour = next(hour for hour, usage in self._hours if usage.violations)
        return self._build_alert("denials", first_hour, denied, usual=DENIED_ONE_IN, total=requests)

    def find_unconfirmed_alert(self) -> Alert | None:
        """Report exchanges that were neither acknowledged by the consumer nor voided."""
        past_grace = [
            (hour, usage)
            for hour, usage in self._hours
            if usage.exchanges and hour <= self._current_hour - GRACE_HOURS
        ]
        total = sum(usage.exchanges for _, usage in past_grace)
        missing = total - sum(usage.settled for _, usage in past_grace)
        if missing < MISSING_MIN or MISSING_ONE_IN * missing < total:
            return None
        first_hour, _ = past_grace[0]
        return self._build_alert(
            "unconfirmed", first_hour, missing, usual=MISSING_ONE_IN, total=total
        )

    def _past_exchanges(self, hour: int) -> int:
        return self._activity.past.get(hour, 0)

    def _build_alert(
        self, topic: Topic, hour: int, number: int, *, usual: int, total: int = 0
    ) -> Alert:
        since_ms = hour * HOUR_MS - self._offset_ms
        return Alert(topic, self._activity.grant, since_ms, number, usual, total)
