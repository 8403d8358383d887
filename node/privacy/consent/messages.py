"""The protocol and formats with which the portal passes people's consents to a provider.

    person ── signs in with a nonce that commits to the terms ──> issuer
    portal ── terms, ID token ──> provider's nodes, then its own    `consent-store` RPC
       └───── consent.give ─────> ledger                            random id, commitment

The provider verifies the ID token itself, so the portal can neither invent a consent nor change its
terms. A consent counts only while the ledger has it with the same commitment and registration,
and has not ended it (`contracts.consents`). The portal keeps its own copy, so a withdrawal does not
need the provider.

A person's latest consent to a grant replaces her earlier ones, and a withdrawal ends all that she
gave before it. A node that lacks a consent fetches it from the nodes of both parties
(`consent_recovery`).

The portal's side is `consent_portal`, and the provider's is `consent_lookup`. Both build on
`consent_store`.
"""

from dataclasses import dataclass
from typing import Annotated, Literal

from msgspec import Meta

from contracts.consents import Consent, ConsentTerms
from contracts.exchanges import ID_TOKEN_LENGTH_MAX
from contracts.grants import Grant
from ledger.codec import Decoder, Format
from ledger.types import DataText, Identifier, Natural

CONSENT_STORE_METHOD = "consent-store"
"""Name of the RPC that takes a `SignedConsent` and responds once it is verified and on disk."""

Status = Literal[
    "active",
    "withdrawing",
    "withdrawn",
    "expired",
    "ended",
    "replaced",
    "outdated",
    "suspended",
    "needs-renewal",
]
"""A withdrawal is `withdrawing` until it is certified. A consent is `outdated` while its grant has
further fields or another description, and `replaced` after a later consent or withdrawal. It is
`needs-renewal` if a party could not recover or verify it. It is `suspended` while its grant allows
no lookups but may again, and `ended` once the grant, its dataset or a party is gone for good."""

REVOCABLE: tuple[Status, ...] = ("active", "suspended", "outdated", "replaced", "needs-renewal")
"""The statuses in which a consent is worth withdrawing, because a node may still rely on it."""


class SignedConsent(Format, frozen=True):
    """Body of the `consent-store` RPC.

    Attributes:
        id_token: An ID token for the portal, whose nonce commits to the terms.
    """

    portal: Identifier
    id_token: Annotated[str, Meta(max_length=ID_TOKEN_LENGTH_MAX)]
    terms: ConsentTerms


class StoredConsent(Format, frozen=True):
    """A verified consent in the vault: the evidence that GDPR Art. 7(1) requires.

    Attributes:
        issuer_key: The JWK that verified the token, which the issuer may since have replaced.
            Empty if a recovered copy could not be verified. The other party then only claims the
            following attributes.
        identifiers: The data subject's identifiers, the current one first.
        by_representative: Whether somebody else, such as a guardian, consented for her.
        valid_until_ms: The end of the terms or of the representation, whichever comes first.
        verified_ms: When a node of the department verified the token.
        registration: The number of the issuer's registration at that time.
    """

    signed: SignedConsent
    issuer_key: bytes
    identifiers: tuple[DataText, ...]
    by_representative: bool
    valid_until_ms: Natural
    verified_ms: Natural
    registration: Natural

    @property
    def is_verified(self) -> bool:
        """True if a node of the department has verified the token."""
        return bool(self.issuer_key)


@dataclass(frozen=True, slots=True)
class ConsentEntry:
    """A person's consent, with its current state on the ledger.

    Attributes:
        deregistered_ms: When its portal or issuer was deregistered, whatever its status, or None.
        has_grant_ended: Whether it is `ended` because of its grant, the dataset or a department.
    """

    stored: StoredConsent
    state: Consent
    grant: Grant
    status: Status
    deregistered_ms: int | None
    has_grant_ended: bool = False

    @property
    def terms(self) -> ConsentTerms:
        """What she consented to."""
        return self.stored.signed.terms


TERMS: Decoder[ConsentTerms] = Decoder(ConsentTerms, what="consent terms", bytes_max=64 * 1024)
SIGNED_CONSENT: Decoder[SignedConsent] = Decoder(
    SignedConsent, what="consent", bytes_max=128 * 1024
)
STORED_CONSENT: Decoder[StoredConsent] = Decoder(
    StoredConsent, what="consent", bytes_max=128 * 1024
)
