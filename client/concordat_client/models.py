"""Typed answers of a node, with the fields of http-api.md. A newer node may send more."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Literal, TypeAlias, TypedDict

Value: TypeAlias = str | int | bool | None
"""A value of a row. Decimals, dates and timestamps are text."""


@dataclass(frozen=True, slots=True)
class Answer:
    """Data from an exchange, and the place of its receipt.

    rows: the first page. next: start of the next page, None at the end. next_offset: start of the
    query's next window, which is an exchange of its own. response_blinding: opens the
    receipt's commitment to the rows. request_blinding: opens its commitment to the question.
    receipt: the receipt's content, which this client has checked on the ledger; None without a
    genesis file.
    """

    exchange_id: str
    fields: list[str]
    rows: list[list[Value]]
    receipt_record: str
    height: int
    leaf_index: int
    next: int | None = None
    next_offset: int | None = None
    response_blinding: str = ""
    request_blinding: str = ""
    receipt: dict[str, Any] | None = field(default=None, compare=False)

    def __iter__(self) -> Iterator[dict[str, Value]]:
        """Yield the rows of the first page as dictionaries by field."""
        return (dict(zip(self.fields, row, strict=True)) for row in self.rows)


@dataclass(frozen=True, slots=True)
class Written:
    """The place of a record on the ledger. certified: whether enough voters signed its block."""

    record_id: str
    height: int
    leaf_index: int
    certified: bool


@dataclass(frozen=True, slots=True)
class Event:
    """A certified record. id: give it as `after` to continue after this event, also after a
    restart."""

    id: str
    record: dict[str, Any]


Decision: TypeAlias = (
    Literal[
        "accept", "ask", "answer", "approve", "refuse", "retract", "suspend", "resume", "revoke"
    ]
    | Literal["withdraw"]
)
"""Actions on a grant: the routes below `/v1/grants/{grant_id}`."""


class Dataset(TypedDict):
    """A dataset of the catalogue."""

    publisher: str
    name: str
    title: str
    fields: list[dict[str, str]]
    subject_field: str | None
    classification: str
    sharing: str
    authoritative: bool
    version: int
    status: str


class Grant(TypedDict):
    """A grant. description: the purpose in words. allows_exchange: whether an exchange could take
    place now. denial_code: the reason's code. suspended_by: the departments that have to resume it.
    original_request: the request, if only a part of it was approved. emergency: its situation and
    review, if it is an emergency grant."""

    grant_id: str
    consumer: str
    provider: str
    dataset: str
    version: int
    fields: list[str]
    purpose: str
    description: str
    legal_basis: str
    valid_from_ms: int
    valid_until_ms: int
    limits: dict[str, Any]
    disclosure: str
    deferred_until_ms: int
    status: str
    reason: str
    allows_exchange: bool
    denial_code: str | None
    suspended_by: list[str]
    original_request: dict[str, Any] | None
    pending: dict[str, Any] | None
    emergency: dict[str, Any] | None
    exchanges: int
    rows: int


class GrantPart(TypedDict, total=False):
    """A part of a request to approve. A missing key stays as requested, also within `limits`."""

    fields: list[str]
    valid_until_ms: int
    limits: dict[str, Any]
    onward: bool


class GrantRequest(TypedDict, total=False):
    """A grant to request. docs/reference/http-api.md says which members may be left out."""

    provider: str
    dataset: str
    fields: list[str]
    purpose: str
    description: str
    legal_basis: str
    legal_reference: str
    valid_from_ms: int
    valid_until_ms: int
    valid_for_ms: int
    limits: dict[str, Any]
    onward: bool
    disclosure: str
    deferred_until_ms: int
