"""Retention periods, and the periods in which each provider's personal data was accessed.

Time is divided into *periods*: calendar quarters in UTC, unless genesis sets `retention-period-ms`.
A receipt belongs to the period of its block's time. A period is the unit in which receipts are
indexed (`contracts.usage_index`), shown to data subjects, and expired (`contracts.retention`).

The contracts for receipts, deferrals and expiries keep a list of each provider's periods in the
state. A provider therefore cannot hide a period, or pass off an outdated index as current.
"""

from collections.abc import Iterable
from datetime import date, timedelta

from msgspec.structs import replace

from contracts.calendars import DAY_MS, get_calendar, offset_ms
from contracts.catalogue import get_dataset
from contracts.consortium import get_setting
from contracts.grants import Expiry, Grant
from contracts.state import (
    PROVIDERS_LIST,
    Context,
    View,
    grant_periods_key,
    period_grants_list,
    provider_periods_key,
    read,
    receipt_counts_key,
)
from ledger.codec import Decoder, Format
from ledger.types import Natural

CLOCK_JUMP_MS_MAX = 36 * 60 * 60 * 1000
"""The largest forward jump of the clocks that nodes follow without an operator's confirmation.

Ledger time cannot go back, so it can be this far ahead once the clocks have been corrected. The
limit is below the two days by which a voter accepts committed entries ahead of its own clock.
"""

RECEIPT_COUNT_STEP = 100
"""`ReceiptCounts` grows by this much at every hundredth receipt of a grant, to save writes."""

_CYCLE_DAYS, _CYCLE_QUARTERS = 146_097, 1_600  # the Gregorian calendar repeats every 400 years
_UNIX_EPOCH = date(1970, 1, 1)


class Period(Format, frozen=True):
    """A period in which a provider's personal data was accessed. Times are Unix milliseconds.

    Attributes:
        number: See `period_of`.
        end_ms: The start of the next period.
        unused_until_ms: The period has no earlier receipt. It is rounded down to an index cutoff,
            so that it does not reveal the time of a deferred access.
        grants: The number of grants with unexpired receipts in the period.
        disclosures: For each grant that was used while deferred, when it is disclosed. Sorted.
        expired_ms: When some of the period's receipts last expired, or 0 if none has.
        indexed_until_ms: The cutoff of the period's latest usage index, or 0 if there is none.
    """

    number: Natural
    start_ms: Natural
    end_ms: Natural
    unused_until_ms: Natural
    grants: Natural = 0
    disclosures: tuple[Natural, ...] = ()
    expired_ms: Natural = 0
    indexed_until_ms: Natural = 0

    @property
    def index_due_ms(self) -> int | None:
        """The earliest cutoff at which the period needs a new index, or None if it needs none.

        An open period needs one at every cutoff. A closed period needs one only after a
        disclosure or an expiry.
        """
        indexed_ms = self.indexed_until_ms
        changes_ms = [each for each in self.disclosures if each > indexed_ms]
        if indexed_ms < self.end_ms:
            changes_ms.append(max(indexed_ms, self.unused_until_ms) + 1)
        elif self.has_expiry_since(indexed_ms):
            changes_ms.append(self.expired_ms + 1)
        return min(changes_ms, default=None)

    def is_index_due(self, until_ms: int) -> bool:
        """Return True if the period needs a new index at the cutoff `until_ms`."""
        due_ms = self.index_due_ms
        return due_ms is not None and due_ms <= until_ms

    def has_expiry_since(self, time_ms: int) -> bool:
        """Return True if some of the period's receipts expired at or after a time."""
        return self.expired_ms > 0 and self.expired_ms >= time_ms

    def has_disclosure_between(self, until_ms: int, now_ms: int) -> bool:
        """Return True if an index with the cutoff `until_ms` lacks a grant disclosed by now."""
        return any(until_ms < each <= now_ms for each in self.disclosures)

    def is_covered_by(self, until_ms: int, now_ms: int) -> bool:
        """Return False if the period has ended, or a deferral in it, since an index's cutoff.

        Also False after an expiry, because nobody can dispute that index any more.
        """
        has_ended_since = until_ms < self.end_ms <= now_ms
        if has_ended_since or self.has_expiry_since(until_ms):
            return False
        return not self.has_disclosure_between(until_ms, now_ms)


class ProviderPeriods(Format, frozen=True):
    """A provider's periods as stored in the state.

    Attributes:
        periods: Oldest first. A period without grants is dropped at the next change after its end.
        expired_until_ms: Unix time before which receipts may have expired, or 0 if none has.
    """

    periods: tuple[Period, ...] = ()
    expired_until_ms: Natural = 0

    @property
    def retained(self) -> dict[int, Period]:
        """The periods that have unexpired receipts, by number, oldest first."""
        return {period.number: period for period in self.periods if period.grants}

    def get_disclosed(self, now_ms: int) -> dict[int, Period]:
        """Return the retained periods, except those whose grants are all still deferred."""
        return {
            period.number: period
            for period in self.periods
            if period.grants > sum(each > now_ms for each in period.disclosures)
        }


class GrantPeriod(Format, frozen=True):
    """A grant's unexpired receipts in one period.

    Attributes:
        first_line: Zero-based position of the first of them in the grant's list of receipt lines.
        epochs: Their tag epochs, sorted. 0 stands for receipts without tags.
    """

    number: Natural
    first_line: Natural
    epochs: tuple[Natural, ...]


class GrantPeriods(Format, frozen=True):
    """A grant's periods as stored in the state, oldest first."""

    periods: tuple[GrantPeriod, ...] = ()


class ReceiptCounts(Format, frozen=True):
    """Estimates of a provider's receipts for personal data in a period, including expired ones.

    They determine the time allowed for indexing and recounting. They are not part of `Period`,
    which access logs disclose, because they include the receipts of deferred grants.

    Attributes:
        total: The current number.
        at_latest_index: The number when the period's latest index was published.
        at_previous_index: The same for the index before that one.
    """

    total: Natural = 0
    at_latest_index: Natural = 0
    at_previous_index: Natural = 0


_BYTES_MAX = 64 * 1024 * 1024

_RECEIPT_COUNTS = Decoder[ReceiptCounts](ReceiptCounts, what="receipt counts", bytes_max=64)
_PROVIDER_PERIODS = Decoder[ProviderPeriods](ProviderPeriods, what="periods", bytes_max=_BYTES_MAX)
_GRANT_PERIODS = Decoder[GrantPeriods](GrantPeriods, what="periods", bytes_max=_BYTES_MAX)


def period_of(view: View, time_ms: int) -> int:
    """Return the number of the period that contains a Unix time, counted from 1970."""
    if period_ms := get_setting(view, "retention-period-ms"):
        return time_ms // period_ms
    cycles, days = divmod(time_ms // DAY_MS, _CYCLE_DAYS)
    day = _UNIX_EPOCH + timedelta(days)
    return cycles * _CYCLE_QUARTERS + (day.year - _UNIX_EPOCH.year) * 4 + (day.month - 1) // 3


def period_end_ms(view: View, period: int) -> int:
    """Return the Unix time at which a period ends and the next one starts."""
    if period_ms := get_setting(view, "retention-period-ms"):
        return (period + 1) * period_ms
    cycles, quarters = divmod(period + 1, _CYCLE_QUARTERS)
    day = date(_UNIX_EPOCH.year + quarters // 4, quarters % 4 * 3 + 1, 1)
    return (cycles * _CYCLE_DAYS + (day - _UNIX_EPOCH).days) * DAY_MS


def get_margin_ms(view: View) -> int:
    """Return how long expiry, disclosure and destruction wait past their nominal time.

    They are final, so no clock jump that the nodes follow may bring them forward. The margin is
    `CLOCK_JUMP_MS_MAX`, but at most a quarter of a period, which shortens it only for periods of
    less than six days. Genesis fixes the period, so the margin never changes.
    """
    if period_ms := get_setting(view, "retention-period-ms"):
        return min(CLOCK_JUMP_MS_MAX, period_ms // 4)
    return CLOCK_JUMP_MS_MAX


def get_provider_periods(view: View, provider: str) -> ProviderPeriods:
    """Return a provider's periods. There are none if its personal data was never accessed."""
    return read(view, provider_periods_key(provider), _PROVIDER_PERIODS) or ProviderPeriods()


def get_period(view: View, provider: str, number: int) -> Period | None:
    """Return one of a provider's periods, or None if it has no unexpired receipts."""
    return get_provider_periods(view, provider).retained.get(number)


def get_receipt_counts(view: View, provider: str, period: int) -> ReceiptCounts:
    """Return the estimated numbers of a provider's receipts in a period."""
    return read(view, receipt_counts_key(provider, period), _RECEIPT_COUNTS) or ReceiptCounts()


def get_cutoff_ms(view: View, time_ms: int) -> int:
    """Return the last index cutoff at or before a Unix time.

    Cutoffs are the multiples of `index-interval-ms` in the local time of the consortium's calendar.
    Daily indexing therefore starts at local midnight.
    """
    local_ms = time_ms + offset_ms(get_calendar(view).utc_offset)
    return time_ms - local_ms % get_setting(view, "index-interval-ms")


def get_cutoff_after_ms(view: View, time_ms: int) -> int:
    """Return the first index cutoff after a Unix time."""
    return get_cutoff_ms(view, time_ms) + get_setting(view, "index-interval-ms")


def get_next_cutoff_ms(view: View, period: Period) -> int | None:
    """Return the first cutoff for which a period's next index is due and can be published.

    Returns None if the period needs no new index.
    """
    if period.index_due_ms is None:
        return None
    return get_cutoff_after_ms(view, max(period.index_due_ms - 1, period.expired_ms))


def get_grant_periods(view: View, grant_id: bytes) -> tuple[GrantPeriod, ...]:
    """Return the periods in which a grant has unexpired receipts for personal data."""
    stored = read(view, grant_periods_key(grant_id), _GRANT_PERIODS)
    return () if stored is None else stored.periods


def get_grant_period(view: View, grant_id: bytes, number: int) -> GrantPeriod | None:
    """Return one of a grant's periods, or None if it has no unexpired receipts."""
    periods = get_grant_periods(view, grant_id)
    return next((period for period in periods if period.number == number), None)


def record_access(context: Context, grant: Grant, *, epoch: int, count: int) -> None:
    """Add a line of `count` receipts to the current period, if its dataset has a subject field.

    Most lines change nothing: only the first per grant, period and epoch does, and one that
    completes a `RECEIPT_COUNT_STEP`.

    Args:
        grant: The grant before the line is added.
    """
    view = context.state
    dataset = get_dataset(view, grant.request.provider, grant.request.dataset)
    if dataset is None or dataset.subject_field is None:
        return
    number = period_of(view, context.time_ms)
    periods = list(get_grant_periods(view, grant.grant_id))
    if not periods or periods[-1].number != number:
        periods.append(GrantPeriod(number, grant.receipts.count, ()))
        _add_grant(context, grant, number)
    if epoch not in periods[-1].epochs:
        epochs = tuple(sorted((*periods[-1].epochs, epoch)))
        periods[-1] = replace(periods[-1], epochs=epochs)
        view.put_value(grant_periods_key(grant.grant_id), GrantPeriods(tuple(periods)))
    if steps := (grant.exchanges % RECEIPT_COUNT_STEP + count) // RECEIPT_COUNT_STEP:
        counts = get_receipt_counts(view, grant.request.provider, number)
        counts = replace(counts, total=counts.total + steps * RECEIPT_COUNT_STEP)
        view.put_value(receipt_counts_key(grant.request.provider, number), counts)


def record_index(context: Context, period: Period, until_ms: int) -> None:
    """Record that the author has published a period's index with the cutoff `until_ms`."""
    provider = context.department
    update_periods(context, provider, [replace(period, indexed_until_ms=until_ms)])
    counts = get_receipt_counts(context.state, provider, period.number)
    if counts.total:
        counts = ReceiptCounts(counts.total, counts.total, counts.at_latest_index)
        context.state.put_value(receipt_counts_key(provider, period.number), counts)


def _add_grant(context: Context, grant: Grant, number: int) -> None:
    """Add a grant to its provider's current period, which is created if necessary."""
    view, provider = context.state, grant.request.provider
    if view.get(provider_periods_key(provider)) is None:
        view.append(PROVIDERS_LIST, [provider.encode("ascii")])
    view.append(period_grants_list(provider, number), [grant.grant_id])
    periods = get_provider_periods(view, provider).periods
    if periods and periods[-1].number == number:
        period = periods[-1]
    else:
        start_ms = period_end_ms(view, number - 1)
        cutoff_ms = get_cutoff_ms(view, context.time_ms)
        period = Period(number, start_ms, period_end_ms(view, number), max(start_ms, cutoff_ms))
    disclosures = period.disclosures
    if grant.disclosed_from_ms > context.time_ms:
        disclosures = tuple(sorted((*disclosures, grant.disclosed_from_ms)))
    updated = replace(period, grants=period.grants + 1, disclosures=disclosures)
    update_periods(context, provider, [updated])


def record_deferral(context: Context, grant: Grant, until_ms: int) -> None:
    """Move the disclosure of a grant that is still deferred to `until_ms`, in all its periods."""
    retained = get_provider_periods(context.state, grant.request.provider).retained
    changed = []
    for used in get_grant_periods(context.state, grant.grant_id):
        period = retained[used.number]
        disclosures = [*period.disclosures, until_ms]
        disclosures.remove(grant.disclosed_from_ms)
        changed.append(replace(period, disclosures=tuple(sorted(disclosures))))
    if changed:
        update_periods(context, grant.request.provider, changed)


def record_expiry(context: Context, grant: Grant, expiry: Expiry) -> None:
    """Remove a grant's newly expired receipts from the periods that contain them."""
    retained = get_provider_periods(context.state, grant.request.provider).retained
    remaining, changed = [], []
    for used in get_grant_periods(context.state, grant.grant_id):
        epochs = tuple(
            epoch for epoch in used.epochs if not expiry.covers(epoch=epoch, period=used.number)
        )
        if epochs:
            remaining.append(replace(used, epochs=epochs))
        if epochs != used.epochs:
            period = retained[used.number]
            grants = period.grants if epochs else period.grants - 1
            changed.append(replace(period, grants=grants, expired_ms=context.time_ms))
    if changed:
        context.state.put_value(grant_periods_key(grant.grant_id), GrantPeriods(tuple(remaining)))
        update_periods(context, grant.request.provider, changed, expired_until_ms=expiry.until_ms)


def update_periods(
    context: Context, provider: str, changed: Iterable[Period], *, expired_until_ms: int = 0
) -> None:
    """Store a provider's changed periods, and drop those that have ended and wholly expired."""
    stored = get_provider_periods(context.state, provider)
    by_number = {period.number: period for period in (*stored.periods, *changed)}
    periods = [each for each in by_number.values() if each.grants or context.time_ms < each.end_ms]
    updated = ProviderPeriods(tuple(periods), max(stored.expired_until_ms, expired_until_ms))
    context.state.put_value(provider_periods_key(provider), updated)
