"""Schemas of data subjects' consents."""

from typing import Annotated

from pydantic import BaseModel, Field

from contracts.catalogue import FIELDS_MAX
from node.handlers.schemas.sharing import Hex32, RequestModel
from node.handlers.schemas.subject_requests import IdTokenBody, PersonalList
from node.privacy.consents import Status

Timestamp = Annotated[int, Field(ge=0, lt=2**53)]


class ConsentTermsRequest(RequestModel):
    """A request for new terms. Without `valid_until_ms`, they end with the grant."""

    grant_id: Hex32
    valid_until_ms: Timestamp | None = None


class ConsentTermsBody(RequestModel):
    """What a person consents to.

    Attributes:
        fields: The granted fields and those in the grant's row filter.
        description: The purpose in plain language.
        blinding: Hides the terms in their commitment on the ledger.
    """

    consent_id: Hex32
    grant_id: Hex32
    grant_version: Timestamp
    fields: list[Annotated[str, Field(max_length=256)]] = Field(max_length=FIELDS_MAX)
    purpose: str = Field(max_length=256)
    description: str = Field(max_length=300)
    valid_until_ms: Timestamp
    blinding: Hex32


class ConsentOffer(BaseModel):
    """Terms to show to a person, and the `nonce` with which she signs in to accept them."""

    consumer: str
    dataset: str
    terms: ConsentTermsBody
    nonce: str


class ConsentBody(IdTokenBody):
    """The unchanged terms, and an ID token with their nonce."""

    terms: ConsentTermsBody


class ConsentView(ConsentOffer):
    """A recorded consent.

    Attributes:
        status: Only `active` allows lookups. `withdrawing` is not certified yet. `outdated`: the
            grant now has further fields or another purpose. `replaced`: she later gave or withdrew
            another consent to this grant. `needs-renewal`: a restored portal or provider could not
            verify it, and has withdrawn it.
        valid_until_ms: Earlier than in the terms if a representation ends before them.
        withdrawal_record: The record that proves when it was withdrawn.
    """

    status: Status
    by_representative: bool
    given_ms: int
    valid_until_ms: int
    withdrawn_ms: int | None
    withdrawal_record: str | None


class ConsentList(PersonalList):
    """A person's consents at this portal, newest first."""

    consents: list[ConsentView]
