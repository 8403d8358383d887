"""Schemas of data subjects' consents."""

from typing import Annotated

from pydantic import BaseModel, Field

from contracts.catalogue import FIELDS_MAX
from contracts.exchanges import ID_TOKEN_LENGTH_MAX
from node.privacy.consent.messages import Status
from node.privacy.oidc.id_token import IDENTIFIER_LENGTH_MAX, IDENTIFIERS_MAX
from node.web.handlers.schemas.sharing import Hex32, RequestModel

Timestamp = Annotated[int, Field(ge=0, lt=2**53)]


class IdTokenBody(RequestModel):
    """A signed-in person.

    Attributes:
        id_token: Her ID token, issued for this portal within the last few minutes.
    """

    id_token: str = Field(min_length=1, max_length=ID_TOKEN_LENGTH_MAX)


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
            grant now has further fields or another description. `replaced`: she later gave or
            withdrew another consent to this grant. `needs-renewal`: a restored portal or provider
            could not verify it, and has withdrawn it. `suspended`: its grant allows no lookups at
            present, but may be resumed or renewed. `ended`: its grant or dataset has ended for
            good, a department was retired, or its portal or identity provider was deregistered.
        valid_until_ms: Earlier than in the terms if a representation ends before them.
        withdrawn_by: The department that recorded the withdrawal: its portal or the provider.
        withdrawal_record: The record that proves when it was withdrawn.
        deregistered_ms: When its portal or identity provider was deregistered.
    """

    status: Status
    by_representative: bool
    given_ms: int
    valid_until_ms: int
    withdrawn_ms: int | None
    withdrawn_by: str | None
    withdrawal_record: str | None
    deregistered_ms: int | None


class LossPeriod(BaseModel):
    """The Unix times at which the first and the last of the lost consents were recorded."""

    from_ms: int
    until_ms: int


class ConsentList(BaseModel):
    """A person's consents, newest first. A portal must also show what the list may lack.

    Attributes:
        incomplete: The portal is still recovering consents, some of which may be hers.
        lost: Null unless every copy of some consents was lost, so that nobody knows whose they
            were. They have been withdrawn.
    """

    incomplete: bool
    lost: LossPeriod | None
    consents: list[ConsentView]


class ConsentSearch(RequestModel):
    """A person whom a provider's data protection officer has identified.

    Attributes:
        identifiers: Her resident number and any former ones.
        reason: Every member can read it on the ledger, so it must not identify anyone.
    """

    identifiers: list[Annotated[str, Field(pattern=r"\S", max_length=IDENTIFIER_LENGTH_MAX)]] = (
        Field(min_length=1, max_length=IDENTIFIERS_MAX)
    )
    reason: str = Field(pattern=r"\S", max_length=500)


class ConsentWithdrawal(ConsentSearch):
    """A person's withdrawal.

    Attributes:
        grant_id: Only her consents to this grant. By default, all that the provider has.
    """

    grant_id: Hex32 | None = None


class ProviderConsents(BaseModel):
    """A person's consents to the use of one provider's data, newest first.

    Attributes:
        incomplete: The node is still recovering consents, some of which may be hers.
    """

    incomplete: bool
    consents: list[ConsentView]
