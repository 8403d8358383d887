"""JSON models of requests and answers. Ids and digests are lower-case hexadecimal."""

from typing import Annotated, Any, Literal, Self

from pydantic import BaseModel, ConfigDict, Field, model_validator

from contracts.grants import Disclosure
from contracts.limits import BYTES_LEAST, ROWS_LEAST

SPELLINGS = {
    r"^[0-9a-f]{64}$": "64 lower-case hexadecimal digits",
    r"^[0-9a-f]{128}$": "128 lower-case hexadecimal digits",
    r"^[0-9a-f]{8,64}$": "an id, or at least the first 8 of its lower-case hexadecimal digits",
    r"^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$": (
        "a short name of lower-case letters, digits and hyphens between them, as housing-bureau"
    ),
    r"^[a-z][a-z0-9-]{0,14}:[A-Za-z][A-Za-z0-9-]{0,47}$": (
        "a term with its prefix, as dpv:ServiceProvision; GET /v1/vocabulary lists those in force"
    ),
    r"^[a-z][a-z0-9_]{0,62}$": (
        "a field's name: a lower-case letter, then lower-case letters, digits and _, as id_number"
    ),
    r"^[0-9]{4}-[0-9]{2}-[0-9]{2}$": "a day, as 2027-01-31",
    r"^[+-](?:0[0-9]|1[0-4]):[0-5][0-9]$": "an offset from UTC, as +08:00",
    r"^([0-9a-f]{2}){0,64}$": "what Concordat-Next of the answer before names",
    r"^[\x20-\x7e]{1,64}$": "1 to 64 printable ASCII characters",
    r"^https://[!-~]+$": "an address that begins with https://",
}
"""Patterns of texts, each with its explanation for people."""

_HEX32, _HEX64, _SHORT, _NAME, _TERM, _FIELD, _DAY, _OFFSET, *_ = SPELLINGS

Hex32 = Annotated[str, Field(pattern=_HEX32)]
Hex64 = Annotated[str, Field(pattern=_HEX64)]
ShortId = Annotated[str, Field(pattern=_SHORT)]
"""An id, or its beginning (`node.http.authorization`)."""

Name = Annotated[str, Field(pattern=_NAME)]
TermName = Annotated[str, Field(pattern=_TERM)]
FieldName = Annotated[str, Field(pattern=_FIELD)]
Reason = Annotated[str, Field(min_length=1, max_length=500)]
Day = Annotated[str, Field(pattern=_DAY)]
UtcOffset = Annotated[str, Field(pattern=_OFFSET)]


UNKNOWN_MAX = 5
"""Limit of the unknown fields of an object that are reported one by one: each takes time."""


class Model(BaseModel):
    """The base of request models. Refuses unknown fields.

    Each text has a limit or a pattern: only then does pydantic refuse half a character, which
    cannot be encoded.
    """

    model_config = ConfigDict(extra="forbid", strict=True)

    @model_validator(mode="before")
    @classmethod
    def _refuse_many_unknown(cls, value: Any) -> Any:
        fields = cls.model_fields
        if isinstance(value, dict) and len(value) > len(fields) + UNKNOWN_MAX:
            unknown = [name for name in value if name not in fields]
            named = ", ".join(str(name)[:64] for name in unknown[:UNKNOWN_MAX])
            raise ValueError(f"unknown fields: {named} and {len(unknown) - UNKNOWN_MAX} more")
        return value


class DatasetField(Model):
    """One field of a dataset."""

    name: FieldName
    type: Literal["text", "integer", "decimal", "date", "boolean", "timestamp"]
    meaning: str = Field(max_length=2000)


class DatasetBody(Model):
    """A dataset to publish, or to change."""

    name: Name
    title: str = Field(min_length=1, max_length=200)
    description: str = Field("", max_length=2000)
    fields: list[DatasetField] = Field(min_length=1, max_length=256)
    subject_field: FieldName | None = None
    classification: Literal["public", "internal", "personal", "sensitive"]
    sharing: Literal["open", "conditional", "closed"]
    authoritative: bool = False
    co_approvers: list[Name] = Field(default_factory=list, max_length=8)
    derived_from: list[Hex32] = Field(default_factory=list, max_length=2)
    carried: Literal["nodes", "elsewhere"] = "nodes"


class SourceProposal(BaseModel):
    """A draft of a dataset, made from its source. offer: the body of `POST /v1/datasets`, with null
    where a person has to decide. columns: additions to the source's configuration, by field.
    left_out: columns that no field can deliver."""

    offer: dict[str, Any]
    columns: dict[str, str]
    left_out: list[str]


class CalendarBody(Model):
    """A calendar to publish. weekend: ISO weekdays. Days are YYYY-MM-DD. All lists are sorted."""

    title: str = Field(min_length=1, max_length=200)
    utc_offset: UtcOffset
    weekend: list[Annotated[int, Field(ge=1, le=7)]] = Field(max_length=6)
    holidays: list[Day] = Field(max_length=2_000)
    working_days: list[Day] = Field(default_factory=list, max_length=2_000)


class TermBody(Model):
    """A term of a vocabulary. broader: the term of the same list that it narrows."""

    name: TermName
    broader: TermName | None = None
    meaning: str = Field("", max_length=500)


class VocabularyBody(Model):
    """A vocabulary to publish. Terms are sorted by name."""

    title: str = Field(min_length=1, max_length=200)
    purposes: list[TermBody] = Field(min_length=1, max_length=256)
    legal_bases: list[TermBody] = Field(min_length=1, max_length=64)


class GrantRate(Model):
    """A limit of the exchanges in each time window."""

    exchanges: int = Field(ge=1, le=10_000_000)
    window_ms: int = Field(ge=1_000, le=31 * 86_400_000)


class GrantHours(Model):
    """The part of the local day in which exchanges may take place. It may include midnight."""

    from_minute: int = Field(ge=0, lt=1_440)
    until_minute: int = Field(ge=1, le=1_440)
    utc_offset: UtcOffset


class GrantLimits(Model):
    """Limits of a grant while one version of it is in force. 0 or null: no limit.

    Receipts round rows and bytes up. So a limit below one exchange's rounded amount is refused.
    """

    exchanges_max: int = Field(0, ge=0, lt=2**63)
    rows_max: int = Field(0, ge=0, lt=2**63)
    size_bytes_max: int = Field(0, ge=0, lt=2**63)
    rate: GrantRate | None = None
    hours: GrantHours | None = None
    subjects_max: int = Field(0, ge=0, lt=2**63)
    subjects_named: bool = False

    @model_validator(mode="after")
    def _allow_an_exchange(self) -> Self:
        for name, least in (("rows_max", ROWS_LEAST), ("size_bytes_max", BYTES_LEAST)):
            if 0 < getattr(self, name) < least:
                raise ValueError(f"{name} allows no exchange: each counts {least} at least")
        return self


class GrantRequestBody(Model):
    """A grant to request, or another version of one. purpose, legal_basis: terms of the vocabulary,
    which this node checks first. description, legal_reference: in words.

    valid_from_ms: null for now. valid_for_ms: instead of valid_until_ms, null for 365 days.
    disclosure: what the persons whom the data is about see: `open` each exchange, `folded` one line
    a day, `deferred` nothing before deferred_until_ms. Null for `open`, or as the grant has it.
    """

    provider: Name
    dataset: Name
    fields: list[FieldName] = Field(min_length=1, max_length=256)
    purpose: str = Field(max_length=64, examples=["dpv:ServiceProvision"])
    description: str = Field("", max_length=300)
    legal_basis: str = Field(max_length=64, examples=["dpv:LegalObligation"])
    legal_reference: str = Field("", max_length=300)
    valid_from_ms: int | None = Field(None, ge=0, lt=2**63)
    valid_until_ms: int | None = Field(None, ge=0, lt=2**63)
    valid_for_ms: int | None = Field(None, ge=1, lt=2**53)
    limits: GrantLimits = Field(default_factory=lambda: GrantLimits.model_validate({}))
    onward: bool = False
    disclosure: Disclosure | None = None
    deferred_until_ms: int = Field(0, ge=0, lt=2**63)

    @model_validator(mode="after")
    def _end_once(self) -> Self:
        if self.valid_until_ms is not None and self.valid_for_ms is not None:
            raise ValueError("valid_until_ms and valid_for_ms exclude each other")
        if self.deferred_until_ms and self.disclosure != "deferred":
            raise ValueError('deferred_until_ms needs "disclosure": "deferred"')
        return self


class GrantPart(Model):
    """The part of a waiting version to approve. A missing member stays as requested, also within
    `limits`. fields: some of the requested ones. valid_until_ms: not after the requested end.
    onward: false, to forbid that the consumer shares further.
    """

    fields: list[FieldName] | None = Field(None, min_length=1, max_length=256)
    valid_until_ms: int | None = Field(None, ge=0, lt=2**63)
    limits: GrantLimits | None = None
    onward: bool | None = None


class EmergencyBody(GrantRequestBody):
    """An emergency grant to declare. situation: what happened."""

    situation: Reason


class EmergencyVerdict(Model):
    """The result of an emergency's review."""

    verdict: Literal["justified", "unjustified"]
    findings: Reason


class Decision(Model):
    """The reason for a decision, or the text of a question or an answer."""

    reason: Reason


class NewDeferral(Model):
    """Another end of a grant's deferral. until_ms: still to come."""

    until_ms: int = Field(ge=0, lt=2**63)
    reason: Reason


class ExchangeRequestBody(Model):
    """A request for data under a grant. grant_id: the id or its unambiguous beginning. fields: null
    for all granted ones. query: see docs/reference/http-api.md. actor: pseudonym of the official or
    service that acts, null for the app itself."""

    grant_id: ShortId
    purpose: TermName
    case: str = Field(min_length=1, max_length=200)
    query: dict[str, Any] = Field(default_factory=dict)
    fields: list[FieldName] | None = Field(None, min_length=1, max_length=256)
    actor: str | None = Field(None, min_length=1, max_length=200)


class WriteResult(BaseModel):
    """The place of a record on the ledger. certified: whether enough voters signed its block."""

    record_id: Hex32
    height: int
    leaf_index: int
    certified: bool


class DryRunResult(BaseModel):
    """The answer to `dry_run=true`."""

    allowed: bool
    code: str | None = None
    detail: str | None = None
    remedy: str | None = None


class PublishResult(WriteResult):
    """The place of a dataset's record. warnings: fields that its source cannot deliver as
    described, each with the reason."""

    warnings: list[str]


class OfferVerdict(DryRunResult):
    """The answer to `dry_run=true` for a dataset. warnings: as in `PublishResult`."""

    warnings: list[str]


class DatasetView(BaseModel):
    """A dataset as the ledger has it."""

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
    document: Hex32
    changed_height: int
    co_approvers: list[str]
    derived_from: list[Hex32]
    carried: str


class ActView(BaseModel):
    """A department's act, with its place and time."""

    height: int
    time_ms: int
    department: str
    actor: str


class PendingView(BaseModel):
    """A version of a grant that waits for a decision. allowed: as much of the request as all
    approvals so far allow, null for the whole. due_ms: the deciders' deadline, null while they wait
    for the consumer."""

    version: int
    request: dict[str, Any]
    allowed: dict[str, Any] | None
    stage: str
    sharing: str
    deciders: list[str]
    approved_by: list[str]
    asked: ActView
    due_ms: int | None
    overdue: bool


class EmergencyView(BaseModel):
    """The emergency behind a grant, and its review."""

    situation: str
    confirmed: ActView | None
    review_due_ms: int
    verdict: str | None
    findings: str | None
    reviewed: ActView | None


class NextActionView(BaseModel):
    """The departments that a grant waits for, and their task. due_ms: their deadline, null if there
    is none. overdue: whether it has passed."""

    departments: list[str]
    action: Literal["decide", "answer", "confirm", "review"]
    due_ms: int | None
    overdue: bool


class GrantView(BaseModel):
    """A grant as the ledger has it: the version in force, and the one that waits.

    lets_through: whether an exchange could take place now. overdue: whether its deciders are late.
    turn: the departments that it waits for, null if none. wanted: the request as its consumer made
    it, if less is in force because the deciders approved a part; else null. deferred_until_ms: 0 if
    the persons whom the data is about see its exchanges at once. suspended_by: the departments that
    suspended it; each of them has to resume it.
    """

    grant_id: Hex32
    consumer: str
    provider: str
    dataset: str
    version: int
    fields: list[str]
    purpose: str
    description: str
    legal_basis: str
    legal_reference: str
    valid_from_ms: int
    valid_until_ms: int
    limits: dict[str, Any]
    onward: bool
    disclosure: Disclosure
    deferred_until_ms: int
    wanted: dict[str, Any] | None
    co_approvers: list[str]
    status: str
    reason: str
    lets_through: bool
    why_not: str | None
    requested: ActView
    decided: ActView
    suspended_by: list[str]
    pending: PendingView | None
    turn: NextActionView | None
    overdue: bool
    emergency: EmergencyView | None
    exchanges: int
    rows: int
    size_bytes: int
    acknowledged: int
    voided: int
    denied: int


class ExchangeResult(BaseModel):
    """Checked data, and the place of its receipt. next: `start` of the next rows of a large result,
    under the same receipt. next_offset: `offset` of the next window, which is an exchange of its
    own. response_blinding: opens the receipt's commitment to the rows. request_blinding: opens its
    commitment to the fields and the query."""

    exchange_id: Hex32
    fields: list[str]
    rows: list[list[str | int | bool | None]]
    receipt_record: Hex32
    height: int
    leaf_index: int
    next: int | None = None
    next_offset: int | None = None
    response_blinding: Hex32
    request_blinding: Hex32


class ExchangeFailure(BaseModel):
    """The reason why no data came. code: see docs/reference/errors.md."""

    code: str
    detail: str
    remedy: str


class ExchangeSummary(BaseModel):
    """An exchange that this node requested. receipt_record: null if it was refused without a
    receipt. height: of the receipt, else 0. time_ms: of the receipt's record, else of the request.
    blindings: open the receipt's commitments to request, response, case and actor.
    failure: null if the data came."""

    exchange_id: Hex32
    grant_id: Hex32
    dataset: str
    receipt_record: Hex32 | None
    height: int
    time_ms: int
    case: str
    actor: str
    fields: list[str]
    query: dict[str, Any]
    blindings: dict[str, Hex32]
    failure: ExchangeFailure | None = None


class AskedPage(BaseModel):
    """A page. next: the cursor of the next one, null at the end."""

    items: list[ExchangeSummary]
    next: str | None


class RecordView(BaseModel):
    """A record on the ledger. raw: its bytes in base64, as `POST /v1/records` takes them."""

    record_id: Hex32
    leaf_index: int
    height: int
    kind: str
    department: str
    actor: str
    key: Hex32
    created_ms: int
    valid_until_ms: int
    body: Any
    attached: dict[str, Any] | None
    raw: str | None = None


class InclusionView(BaseModel):
    """An inclusion proof of a leaf. hashes: sibling hashes in base64, from the leaf upwards."""

    leaf_index: int
    tree_size: int
    hashes: list[str]


class ConsistencyView(BaseModel):
    """A consistency proof between two sizes of the tree. hashes: in base64, lowest first."""

    old_size: int
    new_size: int
    hashes: list[str]


class BlockView(BaseModel):
    """A block's header."""

    height: int
    hash: Hex32
    previous_hash: Hex32
    term: int
    time_ms: int
    tree_size: int
    tree_root: Hex32
    state_root: Hex32
    record_count: int


class DatasetPage(BaseModel):
    """A page. next: the cursor of the next one, null at the end."""

    items: list[DatasetView]
    next: str | None


class GrantPage(BaseModel):
    """A page. next: the cursor of the next one, null at the end."""

    items: list[GrantView]
    next: str | None


class RecordPage(BaseModel):
    """A page. next: the cursor of the next one, null at the end."""

    items: list[RecordView]
    next: str | None


class Readiness(BaseModel):
    """The readiness of a node: it takes part and knows a leader. healthy: no check has failed.
    waits_for: an obstacle, or null."""

    ready: bool
    healthy: bool
    standing: str
    waits_for: str | None


class NodeStatus(BaseModel):
    """The state of this node. checks: each with name, state, text and remedy.

    blocks_missing: number of older blocks that are still to come to a new node.
    """

    healthy: bool
    checks: list[dict[str, str]]
    department: str
    node_id: Hex32
    ledger_id: Hex32
    fingerprint: str
    standing: str
    role: str
    term: int
    leader: str | None
    height: int
    certified_height: int
    blocks_missing: int
    commit_index: int
    last_index: int
    peers: list[dict[str, Any]]
    datasets_with_source: list[str]
    exchanges_in_flight: int
    messages_dropped: int
    alarms: list[str]
    waits_for: str | None
