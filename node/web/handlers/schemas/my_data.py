"""Schemas of a data subject's access log."""

from typing import Literal

from pydantic import BaseModel, Field

from contracts.catalogue import ReceiptMode
from contracts.exchanges import ID_TOKEN_LENGTH_MAX, ActorKind
from contracts.grants import Coverage
from contracts.row_filters import RowCondition, RowFilter
from node.web.handlers.schemas.sharing import RequestModel, RowFilterCondition

ENTRIES_MAX = 1_000
"""Maximum entries in one response."""


class AccessLogRequest(RequestModel):
    """A request for a person's access log.

    Attributes:
        id_token: The person's ID token, issued for this portal within the last few minutes.
        period: The `number` of one of the `periods` in an earlier response. By default, the newest
            period that starts before `until_ms` and has a usage index, or is overdue for one.
        since_ms, until_ms: Limit the entries within that period. A null `until_ms` means no end.
    """

    id_token: str = Field(min_length=1, max_length=ID_TOKEN_LENGTH_MAX)
    period: int | None = Field(default=None, ge=0, lt=2**53)
    since_ms: int = Field(default=0, ge=0, lt=2**53)
    until_ms: int | None = Field(default=None, ge=0, lt=2**53)


class PersonView(BaseModel):
    """The data subject.

    Attributes:
        identifiers: The resident numbers that were searched: the current one, then former ones.
        number_title: What the consortium calls its resident number.
        number_translations: Of that title, by language tag.
        represented_until_ms: Until when the signed-in user represents this person. Null if they are
            the same person.
    """

    identifiers: list[str]
    number_title: str
    number_translations: dict[str, str]
    represented_until_ms: int | None


class UncoveredDataset(BaseModel):
    """A dataset with local numbers, such as patient numbers. It may not have been used at all.

    Attributes:
        coverage: `none` if the log lists none of its lookups, or `partial` if it lists only those
            of data that is linked to a resident number. Searches and exports are still counted.
    """

    provider: str
    provider_title: str
    dataset: str
    dataset_title: str
    coverage: Coverage


class PeriodView(BaseModel):
    """A period of the access log: a calendar quarter in UTC, unless genesis sets another length.

    Attributes:
        end_ms: The start of the next period.
        is_partly_expired: Some of its accesses may have expired, and are then left out.
    """

    number: int
    start_ms: int
    end_ms: int
    is_partly_expired: bool


class IndexView(BaseModel):
    """A department's usage index of one period.

    Attributes:
        from_ms: Accesses before this time may have expired. 0 if none has.
        until_ms: The index covers the period's unexpired accesses before this time.
        unopened: Receipts for which the department cannot show the data subjects.
        confirmed_by, disputed_by: Departments that recounted the index.
    """

    from_ms: int
    until_ms: int
    unopened: int
    confirmed_by: list[str]
    disputed_by: list[str]


FailureCause = Literal[
    "unreachable",
    "not-ready",
    "busy",
    "not-granted",
    "sign-in",
    "rate-limited",
    "invalid",
    "suspended",
    "retired",
    "other",
]


class MissingView(BaseModel):
    """Why a department's entries are missing, and what to do about it.

    Attributes:
        cause: If the department's log could not be fetched, what to tell the person.
        consumers: For `receipts-unopened` and `receipts-pending`, the departments whose accesses
            may be missing.
    """

    code: str
    detail: str
    remedy: str
    cause: FailureCause | None = None
    consumers: list[str] = []


class InterruptedView(BaseModel):
    """Exchanges whose data subjects the provider lost, and that no consumer acknowledged.

    Attributes:
        from_ms, until_ms: The times of the first and the last receipt.
        consumers: The departments that had requested them.
    """

    count: int
    from_ms: int
    until_ms: int
    consumers: list[str]


class ProviderView(BaseModel):
    """A department that provides personal data.

    Attributes:
        index: Null if its data was not used in the log's period, or if `missing` gives a reason.
        missing: Why the index is absent or, if it is present, why entries may be missing.
        interrupted: Exchanges that may have concerned anybody. They do not set `missing`.
    """

    department: str
    title: str
    index: IndexView | None
    missing: MissingView | None
    interrupted: InterruptedView | None = None


class ReceiptView(BaseModel):
    """A receipt. `exchange_id` is null if the item is not a valid receipt."""

    record_id: str
    exchange_id: str | None


class AccessLogEntry(BaseModel):
    """One access to the person's data, or one day's folded accesses for the same purpose.

    Attributes:
        time_ms: Time of the last access.
        proven: False for a recent access, which no usage index covers yet.
        kind: `lookup` if the person or a representative viewed the access log.
        consumer: The department that made the request. In a write, it sent data to the provider.
        mode: `lookup` if the request named people, or `search` if it selected rows by conditions.
            `read` or `write` for a call of a service in which a locator found the person.
        named_in_request: The provider states that the request identified the person. If false,
            she may appear only in the response. This is not proven.
        reported: The provider's own gateway carried out the exchange and reported it. The time is
            when it was reported, and the ledger cannot show that every such exchange was.
        fields: The requested fields that are about the person, sorted. For folded accesses, all
            fields that any of them requested.
        description, legal_reference: The grant's purpose in plain language, and its law. Empty if
            the access was under an earlier version, and the earlier versions differ in them.
        consent: `relied-on` if the legal basis is consent, or `missing` if the lookup was refused
            for lack of it and released nothing. Null under any other legal basis.
        by, case, outcome: Reported by the consumer, and null if it did not respond. They are not
            proven, and not part of the proof file. `by` is `authenticated` if an official used her
            own token, `named` if an application named one, or `application` if it named nobody.
    """

    time_ms: int
    count: int
    proven: bool
    kind: Literal["exchange", "lookup"]
    consumer: str
    consumer_title: str
    provider: str
    provider_title: str
    dataset: str
    dataset_title: str
    mode: ReceiptMode
    named_in_request: bool
    reported: bool
    fields: list[str]
    purpose: str
    description: str
    legal_basis: str
    legal_reference: str
    consent: Literal["relied-on", "missing"] | None = None
    by: ActorKind | None
    case: str | None
    outcome: Literal["received", "failed"] | None
    grant_id: str
    receipts: list[ReceiptView]

    @property
    def dataset_name(self) -> str:
        """The dataset as "publisher/name"."""
        return f"{self.provider}/{self.dataset}"


class RecentView(BaseModel):
    """Accesses that no usage index covers yet. Show them apart, and say that they are not proven.

    The ledger has their receipts. That they concern this person, and that there are no others, is
    only the providers' statement. Visits to My data are left out.

    Attributes:
        entries: Newest first.
        missing: The departments whose part may be incomplete, as when one of their nodes is down.
        has_more: Older ones were left out. They appear with the next usage index.
    """

    entries: list[AccessLogEntry]
    missing: list[str]
    has_more: bool


class GrantNotice(BaseModel):
    """The searches, exports or service calls under one grant, of which everybody is told.

    The counts are lifetime totals. A grant is listed in each period in which it was used.

    Attributes:
        description: The purpose in plain language. Empty if the grant's versions differ in it.
        searches: Number of searches, whether or not they returned the person's record.
        exports: Number of copies of the whole dataset, within the row filter.
        exported_ms: Time of the latest export, or null if there was none.
        has_voids: Some receipts under the grant were voided, so the numbers may include requests
            that failed.
        calls: Number of calls of a service. Any of them may have concerned the person, even if she
            has no entry for it.
        fields: The fields or operations that any version of the grant allowed.
        row_filter: The conditions on rows that all versions have. Empty means all rows.
        amended: The grant has had several versions, each of which may have allowed less.
    """

    consumer: str
    consumer_title: str
    provider: str
    provider_title: str
    dataset: str
    dataset_title: str
    purpose: str
    description: str
    searches: int
    exports: int
    exported_ms: int | None
    has_voids: bool
    calls: int
    fields: list[str]
    row_filter: list[RowFilterCondition]
    amended: bool
    grant_id: str

    @property
    def conditions(self) -> RowFilter:
        """The row filter in the ledger's format."""
        return tuple(
            RowCondition(each.field, each.operator, tuple(each.values)) for each in self.row_filter
        )


class HoldNotice(BaseModel):
    """A legal hold on a grant under which the person's data was accessed.

    Attributes:
        held_by: The department that placed it.
    """

    grant_id: str
    consumer: str
    consumer_title: str
    provider: str
    provider_title: str
    dataset: str
    dataset_title: str
    held_by: str
    since_ms: int


class AccessLogView(BaseModel):
    """One period of a person's access log, newest entry first.

    Attributes:
        is_incomplete: There is no usage index yet, or accesses before `cutoff_ms` may be missing,
            for the reasons in `providers`. Show this first, and do not present an empty list as
            "no accesses". Entries for services are never complete: see `calls` in `notices`.
        cutoff_ms: The earliest cutoff of the providers' usage indexes, or null if there is none.
            Later accesses may be missing from any log, so always show this time.
        uncovered: The datasets that the log covers partly or not at all. Name them, and do not
            say "complete" or "no accesses" without that restriction.
        periods: All periods with unexpired accesses to anybody's data, newest first.
        from_ms: Accesses before this time may have expired. 0 if none has.
        entries: The proven accesses.
        recent: The period's other accesses. Unless the request names a period, also those of newer
            periods, which have no usage index yet.
        has_more: The period has further entries; request them with `until_ms`.
        proof: The whole period as a proof file. Null if none could be built in time.
    """

    is_incomplete: bool
    cutoff_ms: int | None
    person: PersonView
    uncovered: list[UncoveredDataset]
    period: PeriodView
    periods: list[PeriodView]
    from_ms: int
    providers: list[ProviderView]
    entries: list[AccessLogEntry]
    recent: RecentView
    notices: list[GrantNotice]
    holds: list[HoldNotice]
    has_more: bool
    proof: str | None
