"""What the report reads from the mirror.

Rows come from the named queries of `audit.sql.queries`, so each figure has one definition. A
row's attributes are columns of its query. Lists of fields, modes and departments are
comma-separated, as they are there.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields, replace
from datetime import tzinfo
from typing import ClassVar

from audit.mirror import Mirror
from audit.monitor import MonitorFinding, list_findings
from audit.sql.queries import NAMED_QUERIES
from common.statistics.metrics import Totals

SERIOUS_KINDS = ("fork", "invalid-ledger")
"""Findings that qualify the verdict, and are listed first."""

BULK_LOOKUP_ROWS = 100
"""A lookup with more rows or people than this can amount to a copy, so it is on the first page."""


@dataclass(frozen=True, slots=True)
class Volume:
    """The exchanges in one interval, whose `unit` is a minute, an hour, a day or a month."""

    start_ms: int
    unit: str
    exchanges: int
    lookups: int
    searches: int
    exports: int
    calls: int


@dataclass(frozen=True, slots=True)
class Flow:
    """The exchanges from one provider to one consumer."""

    provider: str
    consumer: str
    datasets: int
    exchanges: int
    lookups: int
    searches: int
    exports: int
    calls: int


@dataclass(frozen=True, slots=True)
class GrantRow:
    """Who wanted which data, and why. Values are None if a denial names an unknown grant."""

    consumer: str
    dataset: str | None
    purpose: str | None
    description: str | None
    legal_basis: str | None
    legal_reference: str | None


@dataclass(frozen=True, slots=True)
class Access(GrantRow):
    """The exchanges under one version of a grant in one mode. An unknown bound is None."""

    grant_id: str
    version: int
    mode: str
    emergency: bool
    reported: bool
    granted_fields: str
    exchanges: int
    voided: int
    rows_at_most: int | None
    people_at_most: int | None
    largest_at_most: int | None
    first_ms: int
    last_ms: int

    @property
    def is_bulk(self) -> bool:
        """Whether one lookup or service call may have had more than `BULK_LOOKUP_ROWS` results."""
        is_lookup_or_call = self.mode in ("lookup", "read", "write")
        return is_lookup_or_call and (self.largest_at_most or 0) > BULK_LOOKUP_ROWS


@dataclass(frozen=True, slots=True)
class Emergency(GrantRow):
    """An emergency grant, its use in the period, and its review."""

    mode: ClassVar[str] = "emergency"  # the first page lists it among the access modes

    grant_id: str
    requested_ms: int
    situation: str
    started_by: str
    confirmed_by: str | None
    used_modes: str | None
    exchanges: int
    voided: int
    rows_at_most: int | None
    people_at_most: int | None
    outcome: str
    review_due_ms: int | None
    reviewed_by: str | None
    reviewed_ms: int | None
    findings: str | None

    @property
    def is_irregular(self) -> bool:
        """Whether the outcome needs the council's attention."""
        return self.outcome in ("unjustified", "review-missing")


@dataclass(frozen=True, slots=True)
class UnusedGrant(GrantRow):
    """A grant that was approved but never used."""

    grant_id: str
    decided_ms: int
    valid_until_ms: int
    expired: bool
    reported: bool


@dataclass(frozen=True, slots=True)
class OverBroadGrant(GrantRow):
    """A grant that allows fields or access modes that were never requested."""

    grant_id: str
    unrequested_fields: str | None
    evidence: str
    unused_modes: str
    exchanges: int
    without_opening: int


@dataclass(frozen=True, slots=True)
class Refusal(GrantRow):
    """Requests for data that were `denied` or `failed`, or for grants that were `refused`."""

    outcome: str
    reason: str | None
    attempts: int


@dataclass(frozen=True, slots=True)
class OverdueAction(GrantRow):
    """A decision or a review that is past its deadline."""

    grant_id: str
    next_action: str
    next_action_by: str
    due_ms: int
    days_overdue: int


@dataclass(frozen=True, slots=True)
class OpeningCoverage:
    """How much the auditor knows about the requested fields, over all periods.

    Attributes:
        grants: The grants in use, which the query `over-broad` considers.
        unchecked_grants: Those without any opening.
    """

    exchanges: int
    opened_exchanges: int
    grants: int
    unchecked_grants: int


@dataclass(frozen=True, slots=True)
class Content:
    """The figures of a report, and the rows of each section in the order that they are shown."""

    totals: Totals
    coverage: OpeningCoverage
    volumes: Sequence[Volume]
    flows: Sequence[Flow]
    accesses: Sequence[Access]
    emergencies: Sequence[Emergency]
    unused: Sequence[UnusedGrant]
    over_broad: Sequence[OverBroadGrant]
    refusals: Sequence[Refusal]
    overdue: Sequence[OverdueAction]
    findings: Sequence[MonitorFinding]

    def count_refusals(self, outcome: str) -> int:
        """Return the number of requests in `refusals` that had this outcome."""
        return sum(row.attempts for row in self.refusals if row.outcome == outcome)


_GRAVEST_FIRST = """
    SELECT * FROM result
    ORDER BY mode <> 'export', NOT emergency, mode <> 'search',
        largest_at_most DESC, exchanges DESC, grant_id, version"""

_SUM_BY_REASON = """
    SELECT consumer, dataset, outcome, reason, purpose, description, legal_basis, legal_reference,
        sum(attempts) AS attempts
    FROM result GROUP BY ALL ORDER BY attempts DESC, 1, 2, 3, 4, 5, 6, 7, 8"""


def fetch_content[Row: Volume | Flow | GrantRow](
    mirror: Mirror, period: Mapping[str, int], zone: tzinfo
) -> Content:
    """Run the report's queries. The period has the keys `from_ms` and `to_ms`."""

    def fetch(row_type: type[Row], query_name: str, *, outer_sql: str = "") -> list[Row]:
        query = NAMED_QUERIES[query_name]
        if outer_sql:
            query = replace(query, sql=f"WITH result AS ({query.sql}) {outer_sql}")
        result = mirror.database.run_named_query(query, period if query.has_period else {}, zone)
        indexes = [result.columns.index(field.name) for field in fields(row_type)]
        return [row_type(*(row[index] for index in indexes)) for row in result.rows]

    return Content(
        totals=fetch_totals(mirror, period),
        coverage=_fetch_coverage(mirror),
        volumes=fetch(Volume, "volumes"),
        flows=fetch(Flow, "flows"),
        accesses=fetch(Access, "readers", outer_sql=_GRAVEST_FIRST),
        emergencies=fetch(Emergency, "emergencies"),
        unused=fetch(UnusedGrant, "unused"),
        over_broad=fetch(OverBroadGrant, "over-broad"),
        refusals=fetch(Refusal, "refused", outer_sql=_SUM_BY_REASON),
        overdue=fetch(OverdueAction, "overdue"),
        findings=sorted(list_findings(mirror), key=lambda each: each.kind not in SERIOUS_KINDS),
    )


def fetch_totals(mirror: Mirror, period: Mapping[str, int]) -> Totals:
    """Return the totals behind the key figures of a period."""
    rows = mirror.database.query(NAMED_QUERIES["totals"].sql, period).rows
    _consumer, _application, *totals = rows[-1]  # the last row is the sum
    return Totals(*totals)


def _fetch_coverage(mirror: Mirror) -> OpeningCoverage:
    exchanges_sql = """
        WITH opened AS (
            SELECT grant_id, sum(opened) AS opened FROM requested_field_counts GROUP BY ALL)
        SELECT coalesce(sum(exchanges), 0), coalesce(sum(opened), 0)
        FROM grants LEFT JOIN opened USING (grant_id) WHERE NOT my_data"""
    grants_sql = """
        SELECT count(*),
            count(*) FILTER (grant_id NOT IN (SELECT grant_id FROM requested_field_counts))
        FROM grants
        WHERE exchanges > 0 AND status IN ('approved', 'suspended')
            AND valid_until_ms > getvariable('now_ms') AND NOT my_data"""
    [(exchanges, opened)] = mirror.database.query(exchanges_sql).rows
    [(grants, unchecked)] = mirror.database.query(grants_sql).rows
    return OpeningCoverage(exchanges, opened, grants, unchecked)
