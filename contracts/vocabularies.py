"""The vocabulary of purposes and legal bases that a grant request may use.

Terms are prefixed names from the W3C Data Privacy Vocabulary (DPV 2.0, https://w3id.org/dpv). A
vocabulary is a document on the ledger; until the consortium adopts one, the DPV terms below apply.
A vocabulary may add its own terms ("city:SocialHousing") under broader ones. A grant keeps its
terms even if a later vocabulary drops them. A vocabulary can also give titles to applications.
"""

import re
from typing import Annotated

from msgspec import Meta
from msgspec.structs import replace

from contracts.refusals import Refusal
from contracts.state import View, adopted_document_key, read
from ledger.codec import Decoder, Format, encode
from ledger.errors import Malformed
from ledger.records import DOCUMENT_BYTES_MAX
from ledger.translations import Translations, check_order
from ledger.types import Identifier

PURPOSES_MAX = 256
LEGAL_BASES_MAX = 64
APPLICATION_TITLES_MAX = 512

TermName = Annotated[str, Meta(pattern=r"\A[a-z][a-z0-9-]{0,14}:[A-Za-z][A-Za-z0-9-]{0,47}\Z")]
"""The name of a vocabulary term, in the format prefix:Name."""


class Term(Format, frozen=True):
    """A vocabulary term.

    Attributes:
        broader: The parent term in the same list, or None for a top-level term.
        translations: The term's title by language. Other readers see its name in words.
    """

    name: TermName
    broader: TermName | None
    meaning: Annotated[str, Meta(max_length=500)]
    translations: Translations = ()

    def __post_init__(self) -> None:
        """Reject translations that are not in canonical order."""
        check_order(self.translations)


class ApplicationTitle(Format, frozen=True):
    """The title by language of a department's application. Other readers see its name."""

    department: Identifier
    name: Identifier
    translations: Translations

    def __post_init__(self) -> None:
        """Reject translations that are not in canonical order."""
        check_order(self.translations)


class Vocabulary(Format, frozen=True):
    """A vocabulary document that the consortium can adopt.

    Its lists are sorted by name, applications first by department, and have no duplicates.
    """

    title: Annotated[str, Meta(min_length=1, max_length=200)]
    purposes: Annotated[tuple[Term, ...], Meta(min_length=1, max_length=PURPOSES_MAX)]
    legal_bases: Annotated[tuple[Term, ...], Meta(min_length=1, max_length=LEGAL_BASES_MAX)]
    applications: Annotated[
        tuple[ApplicationTitle, ...], Meta(max_length=APPLICATION_TITLES_MAX)
    ] = ()


class Terms(Format, frozen=True):
    """The names of the adopted terms, as stored in the state.

    Attributes:
        consent_bases: The legal bases that are a kind of consent, by name or by a broader term.
            They include those of earlier vocabularies, because grants may still rely on them.
        translations: Each term that has translations, with them. Sorted by name.
    """

    purposes: tuple[TermName, ...]
    legal_bases: tuple[TermName, ...]
    consent_bases: tuple[TermName, ...] = ()
    translations: tuple[tuple[TermName, Translations], ...] = ()
    applications: tuple[ApplicationTitle, ...] = ()


_DPV_PURPOSES = (
    "AcademicResearch",
    "AgeVerification",
    "CombatClimateChange",
    "Counterterrorism",
    "DisputeManagement",
    "EnforceSecurity",
    "FraudPreventionAndDetection",
    "FulfilmentOfObligation",
    "IdentityVerification",
    "ImproveHealthcare",
    "ImprovePublicServices",
    "ImproveTransportMobility",
    "LegalCompliance",
    "MisusePreventionAndDetection",
    "OrganisationGovernance",
    "ProtectionOfNationalSecurity",
    "ProtectionOfPublicSecurity",
    "ProvideOfficialStatistics",
    "PublicBenefit",
    "PublicPolicyMaking",
    "RecordManagement",
    "RequestedServiceProvision",
    "ResearchAndDevelopment",
    "RightsFulfilment",
    "ScientificResearch",
    "ServiceProvision",
    "Verification",
)

_DPV_LEGAL_BASES = (
    "Consent",
    "Contract",
    "ContractPerformance",
    "EnterIntoContract",
    "LegalObligation",
    "LegitimateInterest",
    "OfficialAuthorityOfController",
    "PublicInterest",
    "VitalInterest",
    "VitalInterestOfDataSubject",
    "VitalInterestOfNaturalPerson",
)

DEFAULT_TERMS = Terms(
    tuple(f"dpv:{name}" for name in _DPV_PURPOSES),
    tuple(f"dpv:{name}" for name in _DPV_LEGAL_BASES),
    ("dpv:Consent",),
)
"""The terms that apply until the consortium adopts a vocabulary."""

_VOCABULARY: Decoder[Vocabulary] = Decoder(
    Vocabulary, what="vocabulary", bytes_max=DOCUMENT_BYTES_MAX
)
TERMS_BYTES_MAX = 64 * 1024

_TERMS: Decoder[Terms] = Decoder(
    Terms, what="terms", bytes_max=TERMS_BYTES_MAX, cache_bytes=2 * TERMS_BYTES_MAX
)


def parse_vocabulary(document: bytes) -> Vocabulary:
    """Parse and validate a vocabulary document.

    Raises:
        Malformed: The document is invalid, for example because its terms are unsorted or a broader
            term is missing.
    """
    vocabulary = _VOCABULARY.decode(document)
    for label, terms in (
        ("purposes", vocabulary.purposes),
        ("legal bases", vocabulary.legal_bases),
    ):
        names = [term.name for term in terms]
        if names != sorted(set(names)):
            raise Malformed("vocabulary", f"{label} must be sorted by name and unique")
        for term in terms:
            if term.broader is not None and term.broader not in names:
                raise Malformed(
                    "vocabulary", f"{term.name} has an unknown broader term {term.broader}"
                )
            if term.broader == term.name:
                raise Malformed("vocabulary", f"{term.name} is its own broader term")
    applications = [(each.department, each.name) for each in vocabulary.applications]
    if applications != sorted(set(applications)):
        raise Malformed(
            "vocabulary", "applications must be sorted by department and name, and unique"
        )
    if len(encode(term_names(vocabulary))) > TERMS_BYTES_MAX:
        raise Malformed(
            "vocabulary", f"its names and translations have more than {TERMS_BYTES_MAX} bytes"
        )
    return vocabulary


def term_title(name: str) -> str:
    """Return a term in words: dpv:ServiceProvision becomes "Service provision"."""
    words = re.findall("[A-Z]+(?![a-z])|[A-Z]?[a-z0-9]+|-", name.partition(":")[2])
    return " ".join(words).capitalize()


def term_names(vocabulary: Vocabulary) -> Terms:
    """Return the names of a vocabulary's terms, and their translations."""
    terms = (*vocabulary.purposes, *vocabulary.legal_bases)
    translations = {term.name: term.translations for term in terms if term.translations}
    return Terms(
        tuple(term.name for term in vocabulary.purposes),
        tuple(term.name for term in vocabulary.legal_bases),
        _find_consent_bases(vocabulary.legal_bases),
        tuple(sorted(translations.items())),
        vocabulary.applications,
    )


def _find_consent_bases(legal_bases: tuple[Term, ...]) -> tuple[str, ...]:
    found = {term.name for term in legal_bases if _names_consent(term.name)}
    while narrower := {term.name for term in legal_bases if term.broader in found} - found:
        found |= narrower
    return tuple(sorted(found))


def _names_consent(name: str) -> bool:
    """Return True for names such as dpv:ExpressedConsent, and for GDPR Art. 6(1)(a) and 9(2)(a)."""
    local_name = name.partition(":")[2].lower()
    return "consent" in local_name or local_name.startswith(("a6-1-a", "a9-2-a"))


def is_consent(view: View, legal_basis: str) -> bool:
    """Return True if the legal basis is the data subject's consent, or a narrower term."""
    return _names_consent(legal_basis) or legal_basis in get_current_terms(view).consent_bases


def keep_consent_bases(view: View, content: bytes) -> bytes:
    """Add the current kinds of consent to encoded `Terms`, so that consent stays enforced."""
    terms = _TERMS.decode(content)
    kept = (name for name in get_current_terms(view).consent_bases if not _names_consent(name))
    bases = tuple(sorted({*terms.consent_bases, *kept}))
    return encode(replace(terms, consent_bases=bases))


def get_current_terms(view: View) -> Terms:
    """Return the terms that a request may currently use."""
    return read(view, adopted_document_key("vocabulary"), _TERMS) or DEFAULT_TERMS


SUBJECT_ACCESS_TERMS = ("dpv:RightsFulfilment", "dpv:LegalObligation")
"""The purpose and legal basis of a data subject access request, valid in every vocabulary."""


def find_vocabulary_refusal(view: View, *, purpose: str, legal_basis: str) -> Refusal | None:
    """Return a refusal unless the purpose and the legal basis are in the current vocabulary."""
    if (purpose, legal_basis) == SUBJECT_ACCESS_TERMS:
        return None
    terms = get_current_terms(view)
    if purpose not in terms.purposes:
        return Refusal("unknown-purpose", f"{purpose} is not a purpose in the current vocabulary")
    if legal_basis not in terms.legal_bases:
        return Refusal(
            "unknown-legal-basis", f"{legal_basis} is not a legal basis in the current vocabulary"
        )
    return None


def explain_term(term: str, explanation: str) -> str:
    """Format a purpose or a legal basis in words, with its explanation, if there is one."""
    return f"{term_title(term)} ({explanation})" if explanation else term_title(term)
