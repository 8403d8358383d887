"""Schemas of a data subject's access log."""

from typing import Literal

from pydantic import BaseModel, Field

from contracts.exchanges import ID_TOKEN_LENGTH_MAX
from node.http.schemas.sharing import RequestModel

ENTRIES_MAX = 1_000
"""Maximum entries in one response."""


class AccessLogRequest(RequestModel):
    """A request for a person's access log.

    Attributes:
        sign_in: The person's ID token, issued for this portal within the last few minutes.
        since_ms, until_ms: The period to cover. A null `until_ms` means no end.
    """

    sign_in: str = Field(min_length=1, max_length=ID_TOKEN_LENGTH_MAX)
    since_ms: int = Field(default=0, ge=0, lt=2**53)
    until_ms: int | None = Field(default=None, ge=0, lt=2**53)


class PersonView(BaseModel):
    """The data subject.

    Attributes:
        identifiers: The current identifier first, then former ones.
        represented_until_ms: Until when the signed-in user represents this person. Null if they are
            the same person.
    """

    identifiers: list[str]
    represented_until_ms: int | None


class ProvenListView(BaseModel):
    """The list that an index stores under one key, with its proof. All values are Base64.

    Attributes:
        items: The concatenated items, if any.
        siblings, other: The Merkle path from the index root.
    """

    items: str
    siblings: str
    other: dict[str, str] | None


class SubjectListView(ProvenListView):
    """All accesses to the person's data under one grant, in one tag epoch.

    Attributes:
        tag_proof: Proves the person's subject tag. Base64.
    """

    identifier: str
    grant_id: str
    epoch: int
    tag_proof: str


class IndexView(BaseModel):
    """A department's usage index.

    Attributes:
        until_ms: The index covers all accesses before this time.
        unopened: Receipts for which the department cannot show the data subjects.
        confirmed_by, disputed_by: Departments that recounted the index.
        covered: The grants in the index.
        people: The person's accesses under each of these grants.
    """

    until_ms: int
    unopened: int
    confirmed_by: list[str]
    disputed_by: list[str]
    covered: ProvenListView
    people: list[SubjectListView]


class MissingView(BaseModel):
    """Why a department's entries are missing, and what to do about it."""

    code: str
    detail: str
    remedy: str


class ProviderView(BaseModel):
    """A department that provides personal data.

    Attributes:
        index: Null if its data was never used, or if `missing` gives a reason.
        missing: Why the index is absent or, if it is present, why later entries are missing.
    """

    department: str
    title: str
    index: IndexView | None
    missing: MissingView | None


class ReceiptView(BaseModel):
    """A receipt. `exchange_id` is null if the item is not a valid receipt."""

    record_id: str
    exchange_id: str | None


class AccessLogEntry(BaseModel):
    """One access to the person's data, or one day's folded accesses for the same purpose.

    Attributes:
        time_ms: Time of the last access.
        kind: `lookup` if the person or a representative viewed the access log.
        consumer: The department that used the data.
        fields: The requested fields, or null if they are unknown.
        description: The purpose in plain language.
        by, case, outcome: Reported by the consumer, and null if it did not respond.
    """

    time_ms: int
    count: int
    kind: Literal["exchange", "lookup"]
    consumer: str
    consumer_title: str
    provider: str
    provider_title: str
    dataset: str
    dataset_title: str
    fields: list[str] | None
    purpose: str
    description: str
    legal_basis: str
    legal_reference: str
    by: Literal["official", "application"] | None
    case: str | None
    outcome: Literal["received", "failed"] | None
    grant_id: str
    receipts: list[ReceiptView]


class AccessLogView(BaseModel):
    """A person's access log, newest entry first.

    Attributes:
        has_more: The period has further entries; request a shorter one.
        proof: A proof file for the roots of all indexes, or null if none could be built in time.
    """

    person: PersonView
    providers: list[ProviderView]
    entries: list[AccessLogEntry]
    has_more: bool
    proof: str | None
