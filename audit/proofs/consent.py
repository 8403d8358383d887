"""Verifies the proof of a consent and of its end. Performs no I/O.

The state has the times and a commitment, and the file has the terms that open it. Nothing in the
file identifies the person. `client/concordat_client/browser/verify.js` derives the same facts.
"""

from audit.proofs.certified_view import CertifiedView, Description
from audit.proofs.format import ConsentStatement, InvalidProof
from contracts.consents import Consent, ConsentTerms, get_consent, get_deregistered_ms
from contracts.state import consent_key, registration_key
from contracts.text_formatting import escape_control_characters
from contracts.vocabularies import explain_term
from ledger.codec import Decoder
from ledger.records import HEADER_BYTES_MAX
from ledger.timestamps import format_end, format_time

_TERMS: Decoder[ConsentTerms] = Decoder(
    ConsentTerms, what="consent terms", bytes_max=HEADER_BYTES_MAX
)


def verify_consent(statement: ConsentStatement, certified: CertifiedView) -> Description:
    """Verify and describe a consent.

    Raises:
        LedgerError: A part is invalid, or the terms are not those of the consent.
    """
    terms = _TERMS.decode(statement.terms)
    certified.verify_state(consent_key(terms.consent_id), statement.state)
    consent = get_consent(certified, terms.consent_id)
    if consent is None:
        raise InvalidProof("consent", "the proof shows that no consent has this id")
    is_opened = consent.terms == terms.commit(certified.first_ledger_id)
    if not is_opened or consent.grant_id != terms.grant_id:
        raise InvalidProof("consent", "it was given on other terms")
    grant, withdrawn = certified.verify_grant(terms.grant_id, statement.grant), consent.withdrawn
    key = registration_key(consent.registration)
    if certified.verify_state(key, statement.registration) is None:
        raise InvalidProof("consent", "the proof shows that its registration does not exist")
    deregistered_ms = get_deregistered_ms(certified, consent)
    facts = {
        "consent_id": terms.consent_id.hex(),
        "grant_id": terms.grant_id.hex(),
        "consumer": grant.consumer,
        "provider": grant.request.provider,
        "dataset": grant.request.dataset,
        "fields": list(terms.fields),
        "purpose": terms.purpose,
        "description": terms.description,
        "valid_until_ms": terms.valid_until_ms,
        "portal": consent.given.department,
        "given_ms": consent.given.time_ms,
        "withdrawn_ms": None if withdrawn is None else withdrawn.time_ms,
        "withdrawn_by": None if withdrawn is None else withdrawn.department,
        "deregistered_ms": deregistered_ms,
    }
    portal = consent.given.department
    purpose = " ".join(explain_term(terms.purpose, terms.description).splitlines())
    return (
        f"{portal} states that a person gave consent {terms.consent_id.hex()}, and recorded it on "
        f"{format_time(consent.given.time_ms)}.",
        f"{portal} states that it lets {grant.consumer} look up {', '.join(terms.fields)} in "
        f"{grant.request.dataset_name} until {format_end(terms.valid_until_ms)}. "
        f"Purpose: {escape_control_characters(purpose)}.",
        _describe_end(consent, deregistered_ms),
        "This file does not say whose consent it is.",
    ), facts


def _describe_end(consent: Consent, deregistered_ms: int | None) -> str:
    if (event := consent.withdrawn) is not None:
        return (
            f"{event.department} states that it was withdrawn, and recorded that on "
            f"{format_time(event.time_ms)}, at height {event.height}."
        )
    if deregistered_ms is not None:
        return (
            "It is no longer in force: its portal or identity provider was deregistered on "
            f"{format_time(deregistered_ms)}."
        )
    return (
        "The ledger has no withdrawal as of this proof. That does not show that the consent is in "
        "force: it also ends with its grant."
    )
