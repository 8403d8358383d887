"""What a verified evidence bundle establishes. The Python client and the browser have the same."""

from typing import Literal, NotRequired, TypedDict

ContentStatus = Literal["matches", "does-not-match", "not-attached", "no-opening"]


class KeyFacts(TypedDict):
    """The state of a signing key. Only the consumer's keys have `binds_consumer`."""

    host: str | None
    revoked_height: int | None
    binds_consumer: NotRequired[bool]


class OfficialFacts(TypedDict):
    """Who made the request (`OpenedActor`)."""

    kind: str
    name: str


class WriteFacts(TypedDict):
    """The outcome of a write, with the service's HTTP status if it responded."""

    operation: str
    outcome: str
    status: int | None


class VoidFacts(TypedDict):
    """Why the provider voided the receipt, and how much it states that it had sent."""

    reason: str
    delivered_bytes: int


class OpeningFacts(TypedDict):
    """The opened commitments. None stands for one that the file does not disclose."""

    fields: list[str] | None
    query: str | None
    case: str | None
    official: OfficialFacts | None


class SignerFacts(TypedDict):
    """The keys of the `receipt`, `request` and `acknowledgement`, and what they prove."""

    keys: dict[str, KeyFacts | None]
    requested_ms: int | None
    is_request_proven: bool
    is_delivery_proven: bool


class BundleFacts(OpeningFacts, SignerFacts):
    """All facts, as JSON values. `height` and `time_ms` are those of the receipt's block."""

    exchange_id: str
    first_ledger_id: str
    height: int
    time_ms: int
    provider: str
    consumer: str
    application: str | None
    dataset: str
    title: str
    translations: dict[str, str]
    is_reported: bool
    is_service: bool
    mode: str
    rows: int
    grant_id: str
    version: int
    is_emergency: bool
    purpose: str
    description: str
    legal_basis: str
    legal_reference: str
    write: WriteFacts | None
    response: str | None
    content: ContentStatus
    is_acknowledged: bool
    void: VoidFacts | None
    grant_voids: int
