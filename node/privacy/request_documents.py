"""The parts of a data subject's request that stay off the ledger.

    subject-request.open ── commits to ──> RequestContent ── commits to ──> BlindedAccess
    subject-request.decide ── commits to ──> Reply

A node checks each part against its commitment, so it can accept the part from any other node. The
access is a separate part because it links the person to a receipt, and so must be destroyed with
that receipt's openings.
"""

from dataclasses import dataclass
from typing import Annotated, Literal

from msgspec import Meta

from contracts.exchanges import ID_TOKEN_LENGTH_MAX, commitment
from contracts.subject_requests import RequestContent, SubjectRequestState, Text
from ledger.codec import Format, encode
from ledger.types import Hash, Natural


class Access(Format, frozen=True):
    """The access that a request is about.

    Attributes:
        record_id: The record that contains the receipt.
        exchange_id: None if unknown.
        time_ms: Unix time of the access.
    """

    grant_id: Hash
    record_id: Hash
    exchange_id: Hash | None
    time_ms: Natural


class BlindedAccess(Format, frozen=True):
    """An access with a blinding of its own, which is destroyed with it."""

    access: Access
    blinding: Hash


class Submission(Format, frozen=True):
    """A request's content with the evidence of who made it.

    Attributes:
        id_token: The sender's ID token, or empty.
        is_verified: Whether a node of the addressee has checked the evidence.
    """

    content: RequestContent
    id_token: Annotated[str, Meta(max_length=ID_TOKEN_LENGTH_MAX)]
    is_verified: bool


class Reply(Format, frozen=True):
    """The text of a decision: what was done, or why the request is rejected."""

    text: Text
    blinding: Hash


class RequestDocuments(Format, frozen=True):
    """The parts of a request that a node has. Body and response of the `subject-request` RPC.

    Attributes:
        height: Height of the request's latest record that the node knows.
    """

    request_id: Hash
    height: Natural
    submission: Submission | None
    access: BlindedAccess | None
    reply: Reply | None


Status = Literal["open", "overdue", "abandoned", "fulfilled", "rejected"]
"""The status of a request. It is abandoned if its addressee retired without deciding it."""


@dataclass(frozen=True, slots=True)
class SubjectRequest:
    """A request: its state on the ledger, and the parts that this node has.

    Attributes:
        content: None until a node that has it is reachable, and after its retention period.
        is_verified: At the addressee, whether the request is known to come from whom it names. If
            not, it can only be rejected.
        access: None if the request is about no access, or the receipt has expired.
        reply: The text of the decision, or None like `content`.
        is_lost: Whether no node has a copy of the `content` or `reply` that is None.
    """

    state: SubjectRequestState
    status: Status
    content: RequestContent | None
    is_verified: bool
    access: Access | None
    reply: str | None
    is_lost: bool


def commit_to(first_ledger_id: bytes, part: RequestContent | BlindedAccess | Reply) -> bytes:
    """Return the 32-byte commitment to a part of a request."""
    return commitment(
        first_ledger_id, role="question", blinding=part.blinding, content=encode(part)
    )
