"""Request and response types, as in http-api.md. A newer node may send additional fields."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal, TypeAlias, TypedDict

from .errors import ConcordatError

Value: TypeAlias = str | int | bool | None
"""A cell of a row. Decimals, dates and timestamps are strings."""


@dataclass(frozen=True, slots=True)
class ExchangeResult:
    """The data returned by an exchange, and the location of its receipt. True if it has rows.

    Attributes:
        rows: All rows, each with one value for each of `fields`.
        leaf_index: The position of the receipt's record on the ledger.
        response_blinding: Opens the receipt's commitment to the rows.
        request_blinding: Opens the receipt's commitment to the request.
        receipt: The verified receipt, or None if the client has no genesis file.
        grant_version: The version of the grant under which the data was released.
        row_filter_digest: Identifies that version's row filter, as the node states it. No receipt
            covers it. None from a node of 0.5.0.
    """

    exchange_id: str
    fields: list[str]
    rows: list[list[Value]]
    receipt_record: str
    leaf_index: int
    response_blinding: str = ""
    request_blinding: str = ""
    grant_id: str = ""
    receipt: dict[str, Any] | None = field(default=None, compare=False)
    grant_version: int | None = None
    row_filter_digest: str | None = None

    def __bool__(self) -> bool:
        return bool(self.rows)

    def __iter__(self) -> Iterator[dict[str, Value]]:
        """Yield the rows as dictionaries keyed by field name."""
        return (dict(zip(self.fields, row, strict=True)) for row in self.rows)


@dataclass(frozen=True, slots=True)
class LookupResult:
    """What `look_up` has found out about one number. It has nothing about the others.

    It is true if it has rows. Like `rows`, testing its truth raises `error` if there is one.

    Attributes:
        number: Exactly as the caller gave it.
        status: `found`, or `absent` if there is no row that the grant and `where` let through.
            `malformed` and `failed` say nothing about the person.
        error: Why the number is malformed or has failed, or None.
        exchange_id: That of the batch that answered. It and the rest are as in `ExchangeResult`, or
            None after an error.
    """

    number: str
    status: Literal["found", "absent", "malformed", "failed"]
    error: ConcordatError | None = None
    exchange_id: str | None = None
    grant_version: int | None = None
    row_filter_digest: str | None = None
    receipt: dict[str, Any] | None = field(default=None, compare=False, repr=False)
    _rows: list[dict[str, Value]] = field(default_factory=list, repr=False)

    def __bool__(self) -> bool:
        return bool(self.rows)

    @property
    def rows(self) -> list[dict[str, Value]]:
        """The number's rows, keyed by field name. Raises `error` instead of suggesting absence."""
        if self.error is not None:
            raise self.error
        return [dict(row) for row in self._rows]  # duplicates of a number share them


@dataclass(frozen=True, slots=True)
class LookupProgress:
    """How far `look_up` has come.

    Attributes:
        done: The number of results so far.
        total: The length of the list, or None for an iterator.
        requests: The requests so far, including those that were refused.
        wait_s: How long it now waits because of a rate limit or overload, or 0.
    """

    done: int
    total: int | None
    requests: int
    wait_s: float


@dataclass(frozen=True, slots=True)
class ExportResult:
    """An exported file, and the location of its receipt.

    Attributes:
        rows: The number of rows, as the provider states it. The receipt has it rounded up.
        content_root: The Merkle root of the file's chunks.
        leaf_index: The position of the receipt's record on the ledger.
        response_blinding: Opens the receipt's commitment to the media type and the file.
        request_blinding: Opens the receipt's commitment to the request.
        warnings: What the file leaves out, as the provider states it: with `since`, rows whose
            change column is null.
        receipt: The verified receipt, or None if the client has no genesis file.
        grant_version: The version of the grant under which the data was released.
        row_filter_digest: Identifies that version's row filter, as the node states it. No receipt
            covers it. None from a node of 0.5.0.
    """

    path: Path
    media_type: str
    fields: list[str]
    rows: int
    size_bytes: int
    content_root: str
    exchange_id: str
    receipt_record: str
    leaf_index: int
    response_blinding: str
    request_blinding: str
    warnings: list[str]
    receipt: dict[str, Any] | None = field(default=None, compare=False)
    grant_version: int | None = None
    row_filter_digest: str | None = None


@dataclass(frozen=True, slots=True)
class ExportProgress:
    """How far an export has come.

    Attributes:
        stage: The provider is `preparing` the file, then `transferring` it to the client's node,
            from which the client is `downloading` it. A short stage may go unreported.
        done_bytes: Progress within the stage.
        total_bytes: The size of the file, or None while it is being prepared.
    """

    stage: Literal["preparing", "transferring", "downloading"]
    done_bytes: int
    total_bytes: int | None


@dataclass(frozen=True, slots=True)
class WriteResult:
    """The location of a committed record on the ledger.

    Attributes:
        certified: Whether a quorum of voters has signed the record's block.
        warnings: For a dataset, what the check of its source found or could not examine.
    """

    record_id: str
    height: int
    leaf_index: int
    certified: bool
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Event:
    """A certified record from the event stream.

    Attributes:
        id: Pass this as `after` to resume the stream, even after a restart.
    """

    id: str
    record: dict[str, Any]


Decision: TypeAlias = (
    Literal[
        "accept", "ask", "answer", "approve", "refuse", "retract", "suspend", "resume", "revoke"
    ]
    | Literal["withdraw", "hold", "release-hold"]
)
"""Actions on a grant. Each is a route under `/v1/grants/{grant_id}`."""


class Dataset(TypedDict):
    """A dataset in the catalogue.

    Attributes:
        translations: The title by language tag.
        removed_fields: The `name` and `title` of each field that it no longer has.
        service: The protocol and operations of a service, or None for a table.
    """

    publisher: str
    name: str
    title: str
    translations: dict[str, str]
    fields: list[dict[str, str]]
    removed_fields: list[dict[str, str]]
    subject_field: str | None
    about: dict[str, str]
    subject_kinds: dict[str, str]
    change_field: str | None
    service: dict[str, Any] | None
    classification: str
    sharing: str
    authoritative: bool
    retention_ms: int
    version: int
    status: str


class RowCondition(TypedDict):
    """A condition that every row released under a grant satisfies.

    Attributes:
        operator: `=`, `<`, `<=`, `>`, `>=` or `in`.
        values: One value, or several for `in`. Each is a string, such as "Hill", "18" or "true".
            With `=` and `in`, None matches a missing value.
    """

    field: str
    operator: str
    values: list[str | None]


class Grant(TypedDict):
    """A grant's terms, status and usage.

    Attributes:
        description: The purpose in plain language.
        row_filter_digest: Identifies `row_filter`. A request can insist on it.
        allows_exchange: Whether an exchange would be allowed now.
        denial_code: The error code that explains why it would not.
        suspended_by: The departments that have suspended the grant and must resume it.
        retention: The dataset's retention, what has expired, and the legal holds.
        original_request: The full request, if only part of it was approved.
        emergency: The situation and review of an emergency grant.
    """

    grant_id: str
    consumer: str
    provider: str
    dataset: str
    version: int
    fields: list[str]
    applications: list[str]
    purpose: str
    description: str
    legal_basis: str
    valid_from_ms: int
    valid_until_ms: int
    limits: dict[str, Any]
    modes: list[str]
    row_filter: list[RowCondition]
    row_filter_digest: str
    disclosure: str
    deferred_until_ms: int
    disclosed_from_ms: int
    coverage: str | None
    rules_version: int
    status: str
    reason: str
    allows_exchange: bool
    denial_code: str | None
    suspended_by: list[str]
    retention: dict[str, Any]
    original_request: dict[str, Any] | None
    pending: dict[str, Any] | None
    emergency: dict[str, Any] | None
    exchanges: int
    rows_at_most: int


class PartialApproval(TypedDict, total=False):
    """The approved part of a request. Omitted keys, also in `limits`, stay as requested.

    The conditions in `row_filter` apply in addition to the requested ones.
    """

    fields: list[str]
    valid_until_ms: int
    limits: dict[str, Any]
    onward: bool
    modes: list[str]
    row_filter: list[RowCondition]


class GrantRequest(TypedDict, total=False):
    """A request for a grant. docs/reference/http-api.md lists the optional fields."""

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
    modes: list[str]
    row_filter: list[RowCondition]
    applications: list[str]
    disclosure: str
    deferred_until_ms: int
