"""Data subjects' consents and their withdrawal, under random ids that identify nobody.

    consent.give ────────────> consent.withdraw
    (the portal)               (the portal, or the provider)

The ledger orders consents and withdrawals, and makes each id single-use. It does not know whose
consent it is, so contracts cannot match receipts to consents. The provider's nodes do that
(`node.privacy.consent.messages`), and their release gates call `find_consent_refusal` before each
chunk. `contracts.grants.find_legal_basis_refusal` restricts the grants that can rely on consent.

A consent also ends with the registration under which it was given (`contracts.issuers`).
"""

from typing import Annotated, Literal

import msgspec

from contracts.catalogue import get_dataset
from contracts.consortium import find_inactive_department_refusal
from contracts.exchanges import commitment
from contracts.grant_lifecycle import current_event
from contracts.grants import (
    Explanation,
    FieldNames,
    Grant,
    GrantEvent,
    find_grant_status_refusal,
    find_retirement_refusal,
    get_grant,
    needs_consent,
)
from contracts.issuers import get_portal, get_registration
from contracts.refusals import Refusal
from contracts.state import WITHDRAWALS_LIST, Context, View, consent_key, consents_list, read
from contracts.vocabularies import TermName
from ledger.codec import Decoder, Format, encode
from ledger.types import Hash, Natural

REPLACED_MAX = 16
"""Maximum number of consents that one consent replaces."""

WithdrawalReason = Literal["requested", "lost", "unverifiable"]
"""The person asked for it, no copy of the consent remains, or a party cannot verify its copy."""


class ConsentTerms(Format, frozen=True):
    """What a person consents to. Only she, the portal and the provider have the terms.

    Attributes:
        consent_id: 32 random bytes.
        fields: The grant version's fields and those in its row filter, sorted.
        description: The purpose in free text, as in the grant version.
        valid_until_ms: End of the consent in Unix time, exclusive.
        blinding: 32 random bytes that hide the terms in their commitment.
    """

    consent_id: Hash
    grant_id: Hash
    grant_version: Natural
    fields: FieldNames
    purpose: TermName
    description: Explanation
    valid_until_ms: Natural
    blinding: Hash

    def commit(self, first_ledger_id: bytes) -> bytes:
        """Compute the 32-byte commitment. In hexadecimal, it is the `nonce` of her sign-in."""
        return commitment(
            first_ledger_id, role="consent", blinding=self.blinding, content=encode(self)
        )

    def covers(self, grant: Grant) -> bool:
        """Return True if the grant's current version has the same purpose and no further fields."""
        request = grant.request
        is_same_purpose = (request.purpose, request.description) == (self.purpose, self.description)
        return is_same_purpose and set(request.revealed_fields) <= set(self.fields)


class ConsentGive(Format, frozen=True):
    """Body of `consent.give`. The author is the portal.

    Attributes:
        terms: Commitment to the `ConsentTerms`.
        registration: The number of the registration of the issuer at which the person signed in.
        replaces: The person's previous consents to the grant. They stay replaced even if
            every copy of this one is lost.
    """

    consent_id: Hash
    grant_id: Hash
    terms: Hash
    registration: Natural
    replaces: Annotated[tuple[Hash, ...], msgspec.Meta(max_length=REPLACED_MAX)] = ()


class ConsentWithdraw(Format, frozen=True):
    """Body of `consent.withdraw`. The author is the consent's portal or the grant's provider.

    Attributes:
        reason: The person can still request the withdrawal after one for another reason.
    """

    consent_id: Hash
    reason: WithdrawalReason = "requested"


class Consent(Format, frozen=True):
    """A consent as stored in the state.

    Attributes:
        terms: Commitment to the `ConsentTerms`.
        registration: The number of the `Registration` with which the consent ends.
        expires_ms: The end of the grant when the consent was given. The consent itself may end
            earlier. That time is not public, because it could be a child's coming of age.
        given: The portal, height and time of `consent.give`.
        withdrawn: The author, height and time of `consent.withdraw`, or None.
        withdrawal_record: Id of that record, or None.
        withdrawal_reason: The reason in that record, or None.
        is_replaced: Whether a later `consent.give` has replaced it.
    """

    consent_id: Hash
    grant_id: Hash
    terms: Hash
    registration: Natural
    expires_ms: Natural
    given: GrantEvent
    withdrawn: GrantEvent | None = None
    withdrawal_record: Hash | None = None
    withdrawal_reason: WithdrawalReason | None = None
    is_replaced: bool = False

    @property
    def ended_ms(self) -> int:
        """The Unix time by which the consent has ended or will end."""
        return self.expires_ms if self.withdrawn is None else self.withdrawn.time_ms


class ConsentSet(Format, frozen=True):
    """The consents on which one exchange relies. Empty under any other legal basis.

    Attributes:
        ids: One for each person whom the request names.
        valid_until_ms: A Unix time before which none of them expires.
    """

    ids: tuple[Hash, ...] = ()
    valid_until_ms: Natural = 0


NO_CONSENTS = ConsentSet()

_CONSENT: Decoder[Consent] = Decoder(Consent, what="consent", bytes_max=4096)


def parse_consent(value: bytes) -> Consent:
    """Decode a consent's state value. Raises Malformed if it is invalid."""
    return _CONSENT.decode(value)


def get_consent(view: View, consent_id: bytes) -> Consent | None:
    """Return a consent, even a withdrawn one, or None if it does not exist."""
    return read(view, consent_key(consent_id), _CONSENT)


def get_deregistered_ms(view: View, consent: Consent) -> int | None:
    """Return the Unix time at which a consent's portal or issuer was deregistered, or None."""
    registration = get_registration(view, consent.registration)
    assert registration is not None, "registrations are never deleted"
    return registration.ended_ms


def find_consent_refusal(view: View, consents: ConsentSet, *, time_ms: int) -> Refusal | None:
    """Return a refusal if one of an exchange's consents is no longer in force at `time_ms`."""
    if consents.ids and time_ms >= consents.valid_until_ms:
        return Refusal("consent-required", "a consent has expired")
    for consent_id in consents.ids:
        consent = get_consent(view, consent_id)
        if consent is None or consent.withdrawn is not None:
            return Refusal("consent-required", "a consent was withdrawn")
        if get_deregistered_ms(view, consent) is not None:
            return Refusal("consent-required", "a consent's portal or issuer was deregistered")
    return None


def get_consent_grant(view: View, grant_id: bytes, *, time_ms: int) -> Grant | Refusal:
    """Return a grant that people can consent to at `time_ms`, or why they cannot."""
    grant = get_grant(view, grant_id)
    if grant is None:
        return Refusal("unknown-grant", grant_id.hex())
    dataset = get_dataset(view, grant.request.provider, grant.request.dataset)
    assert dataset is not None, "datasets are never deleted"
    if not needs_consent(view, grant.request, dataset):
        return Refusal("consent-not-applicable", "the grant does not rely on people's consent")
    return (
        find_retirement_refusal(view, grant)
        or find_grant_status_refusal(grant, time_ms=time_ms)
        or find_inactive_department_refusal(view, grant.request.provider)
        or grant
    )


def give(context: Context, body: ConsentGive) -> Refusal | None:
    """Record a consent. It has no effect unless the provider has verified the person's sign-in."""
    portal = get_portal(context.state)
    if context.department != portal.department:
        return Refusal("not-the-portal", f"{context.department} does not run the portal")
    if all(each.registration != body.registration for each in portal.issuers):
        return Refusal("unknown-issuer", f"registration {body.registration} is not in force")
    if get_consent(context.state, body.consent_id) is not None:
        return Refusal("consent-exists", body.consent_id.hex())
    grant = get_consent_grant(context.state, body.grant_id, time_ms=context.time_ms)
    if isinstance(grant, Refusal):
        return grant
    for earlier_id in body.replaces:
        earlier = get_consent(context.state, earlier_id)
        if earlier is None or earlier.grant_id != body.grant_id:
            return Refusal("unknown-consent", f"the grant has no consent {earlier_id.hex()}")
        if get_deregistered_ms(context.state, earlier) is not None:
            continue  # it has already ended
        replaced = msgspec.structs.replace(earlier, is_replaced=True)
        context.state.put_value(consent_key(earlier_id), replaced)
    expires_ms, given = grant.request.valid_until_ms, current_event(context)
    consent = Consent(
        body.consent_id, body.grant_id, body.terms, body.registration, expires_ms, given
    )
    context.state.put_value(consent_key(body.consent_id), consent)
    for party in sorted({context.department, grant.request.provider}):
        context.state.append(consents_list(party), [body.consent_id])
    return None


def withdraw(context: Context, body: ConsentWithdraw) -> Refusal | None:
    """Withdraw a consent for good, whatever the status of its grant and of the departments."""
    consent = get_consent(context.state, body.consent_id)
    if consent is None:
        return Refusal("unknown-consent", body.consent_id.hex())
    grant = get_grant(context.state, consent.grant_id)
    assert grant is not None, "grants are never deleted"
    if context.department not in (consent.given.department, grant.request.provider):
        return Refusal("not-the-portal", f"{consent.given.department} recorded this consent")
    # A withdrawal also ends the person's other consents, which a former portal must not do.
    if get_deregistered_ms(context.state, consent) is not None:
        return Refusal("consent-withdrawn", "it ended when its portal or issuer was deregistered")
    is_first_request = body.reason == "requested" and consent.withdrawal_reason != "requested"
    if consent.withdrawn is not None and not is_first_request:
        return Refusal("consent-withdrawn", f"at height {consent.withdrawn.height}")
    withdrawn = msgspec.structs.replace(
        consent,
        withdrawn=current_event(context),
        withdrawal_record=context.record_id,
        withdrawal_reason=body.reason,
    )
    context.state.put_value(consent_key(body.consent_id), withdrawn)
    context.state.append(WITHDRAWALS_LIST, [body.consent_id])
    return None
