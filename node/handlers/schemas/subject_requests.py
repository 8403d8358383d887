"""Schemas of data subjects' requests."""

from typing import Annotated, Any

from pydantic import BaseModel, Field

from contracts.exchanges import ID_TOKEN_LENGTH_MAX
from contracts.subject_requests import (
    IDENTIFIERS_MAX,
    TEXT_LENGTH_MAX,
    Origin,
    Outcome,
    RequestKind,
)
from node.handlers.schemas.sharing import FieldName, Hex32, Name, RequestModel
from node.privacy.document_sync import DocumentGaps
from node.privacy.id_token import IDENTIFIER_LENGTH_MAX
from node.privacy.notices import ReceivedNotice
from node.privacy.request_documents import Status

Text = Annotated[str, Field(pattern=r"\S", max_length=TEXT_LENGTH_MAX)]
SubjectIdentifier = Annotated[str, Field(pattern=r"\S", max_length=IDENTIFIER_LENGTH_MAX)]


class IdTokenBody(RequestModel):
    """A signed-in person.

    Attributes:
        id_token: Her ID token, issued for this portal within the last few minutes.
    """

    id_token: str = Field(min_length=1, max_length=ID_TOKEN_LENGTH_MAX)


class AccessReference(RequestModel):
    """An access, with the values of its entry in the access log."""

    grant_id: Hex32
    record_id: Hex32
    exchange_id: Hex32 | None = None
    time_ms: int = Field(ge=0, lt=2**48)


class RequestTerms(RequestModel):
    """What a person requests.

    Attributes:
        dataset: One of the addressee's datasets, without the publisher. Rectification, erasure and
            objection require it.
        fields: The fields concerned. Empty for her whole record.
    """

    kind: RequestKind
    text: Text
    dataset: Name | None = None
    fields: list[FieldName] = Field(default_factory=list, max_length=256)


class PortalRequestBody(RequestTerms, IdTokenBody):
    """A signed-in person's request.

    Attributes:
        addressee: For an explanation, the consumer of `access`. Otherwise the data's holder.
    """

    addressee: Name
    access: AccessReference | None = None


class LetterBody(RequestTerms):
    """A request that arrived by letter, from a person whose identity has been confirmed.

    Attributes:
        identifiers: The data subject's current identifier, then former ones.
    """

    identifiers: list[SubjectIdentifier] = Field(min_length=1, max_length=IDENTIFIERS_MAX)


class RectificationBody(RequestModel):
    """A report that received data seems wrong.

    Attributes:
        identifier: Whose data it is. Required if the dataset has a subject field.
    """

    text: Text
    fields: list[FieldName] = Field(default_factory=list, max_length=256)
    identifier: SubjectIdentifier | None = None


class RequestDecisionBody(RequestModel):
    """A decision on a request.

    Attributes:
        reply: What was done, or the reason for the rejection. It stays off the ledger.
    """

    outcome: Outcome
    reply: Text


class SubjectRequestSummary(BaseModel):
    """What the ledger records about a request.

    Attributes:
        author: The portal, or the department that entered or made the request.
        status: `abandoned` if the addressee retired without deciding.
    """

    request_id: str
    kind: RequestKind
    author: str
    addressee: str
    status: Status
    opened_ms: int
    deadline_ms: int
    decided_ms: int | None


class SubjectRequestContent(BaseModel):
    """The content of a request.

    Attributes:
        identifiers: The data subject's identifiers.
        represented_by: The guardian or representative who signed in, or null.
        access: Null if the request is about no access, or the receipt has expired.
    """

    origin: Origin
    identifiers: list[str]
    represented_by: str | None
    dataset: str | None
    fields: list[str]
    text: str
    access: AccessReference | None


class SubjectRequestView(SubjectRequestSummary):
    """A request with its personal data.

    Attributes:
        content, reply: Null until a node that has them is reachable, and once they have expired.
        is_verified: Whether the addressee has verified who made the request. If not, it can only
            be rejected. Null at other departments.
        is_lost: Whether the `content` or `reply` is null because every copy of it was lost.
    """

    content: SubjectRequestContent | None
    is_verified: bool | None
    reply: str | None
    is_lost: bool


class SubjectRequestList(BaseModel):
    """A department's requests."""

    items: list[SubjectRequestSummary]


class LossPeriod(BaseModel):
    """The Unix times at which the first and the last of the lost items were recorded."""

    from_ms: int
    until_ms: int


class PersonalList(BaseModel):
    """What a list for a person may lack. A portal must show this with the list.

    Attributes:
        incomplete: The portal is still recovering items, some of which may be hers.
        lost: Null unless every copy of some items was lost, so that nobody knows whose they were.
            Such consents have been withdrawn, and such requests must be sent again.
    """

    incomplete: bool
    lost: LossPeriod | None


def describe_gaps(gaps: DocumentGaps) -> dict[str, Any]:
    """Return the attributes of a `PersonalList`."""
    lost = None if gaps.lost is None else LossPeriod(**gaps.lost._asdict())
    return {"incomplete": gaps.is_recovering, "lost": lost}


class OwnRequestList(PersonalList):
    """A person's requests: open ones first, then newest first."""

    items: list[SubjectRequestView]


class NoticePage(BaseModel):
    """A page of notices. `next` is the cursor of the next page, or null on the last."""

    items: list[ReceivedNotice]
    next: str | None


class ConfirmedNotice(BaseModel):
    """A notice that the department has confirmed, and the Unix time at which it first did."""

    notice_id: Hex32
    confirmed_ms: int
