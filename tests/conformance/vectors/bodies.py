"""Vectors and decoders for the bodies, documents and items of the contracts."""

from collections.abc import Callable, Iterator
from typing import Any

from conformance.vectors.plain import Vector, packed
from contracts.admin_events import AdminEvent
from contracts.calendars import Calendar, parse_calendar
from contracts.catalogue import DatasetOffer
from contracts.emergencies import EmergencyConfirm, EmergencyReview, EmergencyStart
from contracts.exchanges import ExchangeRequest, Receipt, ReceiptLine, Receipts
from contracts.grants import (
    GrantAmend,
    GrantApprove,
    GrantDecision,
    GrantDefer,
    GrantReply,
    GrantRequest,
    PartialApproval,
)
from contracts.limits import Hours, Limits, Rate
from contracts.policies import GrantForbid, GrantPermit, PolicyPublish, PolicyReference
from contracts.retention import RetentionDestroyed, RetentionExpire
from contracts.shared_documents import DocumentPublish
from contracts.subjects import SubjectsKey
from contracts.usage_index import (
    AccessItem,
    IndexEntry,
    SubjectsIndex,
    SubjectsRecount,
    encode_access_id,
)
from contracts.vocabularies import Term, Vocabulary, parse_vocabulary
from contracts.writes import WriteOutcome, WriteRequest
from ledger.codec import Decoder, encode
from ledger.tree import EMPTY_LIST

_ID = bytes(range(32))
_OTHER = bytes(range(32, 64))

_LIMITS = Limits(
    exchanges_max=100,
    rows_max=1_000,
    size_bytes_max=1_000_000,
    rate=Rate(10, 60_000),
    hours=Hours(480, 1_020, "+08:00"),
    subjects_max=50,
)

_REQUEST = GrantRequest(
    provider="health",
    dataset="births",
    fields=("born", "id_number"),
    purpose="dpv:ServiceProvision",
    description="school enrolment",
    legal_basis="dpv:LegalObligation",
    legal_reference="School Act §7",
    valid_from_ms=5,
    valid_until_ms=1_800_000_000_000,
    limits=_LIMITS,
    onward=False,
    disclosure="deferred",
    deferred_until_ms=1_790_000_000_000,
)

_TERMS = (1, "dpv:ServiceProvision", "dpv:LegalObligation")
_LINE = ReceiptLine(_ID, *_TERMS, 2, 3, 400, _OTHER, subjects_epoch=1)

BODIES: tuple[tuple[str, str, Any], ...] = (
    ("document publish", "A calendar submitted for adoption.", DocumentPublish("calendar")),
    (
        "dataset offer",
        "A dataset with a data protection office as co-approver.",
        DatasetOffer(
            "births",
            "personal",
            "conditional",
            True,
            ("data-protection",),
            (_ID,),
            "nodes",
            2_592_000_000,
        ),
    ),
    ("grant request", "A request with every limit.", _REQUEST),
    ("grant amend", "An amendment of a grant.", GrantAmend(_ID, _REQUEST)),
    ("grant approve", "The approval of a grant's second version.", GrantApprove(_ID, 2)),
    (
        "grant approve part",
        "The approval of one field, for ten exchanges.",
        GrantApprove(
            _ID, 1, PartialApproval(("name",), 1_800_000_000_000, Limits(exchanges_max=10), False)
        ),
    ),
    ("grant reply", "A refusal of a grant's first version.", GrantReply(_ID, "no basis", 1)),
    ("grant decision", "A revocation.", GrantDecision(_ID, "the check is over")),
    (
        "grant defer",
        "A new end of a grant's deferral.",
        GrantDefer(_ID, 5, "a witness is still to be heard"),
    ),
    ("policy publish", "A policy for a dataset.", PolicyPublish("births")),
    (
        "grant permit",
        "An approval by policy.",
        GrantPermit(_ID, 1, PolicyReference(_OTHER, "cedarpy/4.12.2", ("small",))),
    ),
    (
        "grant forbid",
        "A refusal by policy.",
        GrantForbid(_ID, 1, PolicyReference(_OTHER, "cedarpy/4.12.2", ("never",)), "never"),
    ),
    ("emergency start", "A declared emergency.", EmergencyStart(_REQUEST, "a flood")),
    ("emergency confirm", "The confirmation of an emergency.", EmergencyConfirm(_ID)),
    (
        "emergency review",
        "The review of an emergency.",
        EmergencyReview(_ID, "justified", "there was a flood"),
    ),
    (
        "admin event",
        "An access to personal data.",
        AdminEvent("queries-shown", (_ID.hex(),), "a complaint"),
    ),
    (
        "write outcome",
        "A completed write, with its request.",
        WriteOutcome(
            WriteRequest(_ID, _OTHER, "housing", "portal", "hotel", "book", _ID, _OTHER, _ID),
            "completed",
            201,
            _OTHER,
        ),
    ),
    ("subjects key", "The key of a grant's subject tags.", SubjectsKey(_ID, 1, _OTHER)),
    (
        "retention expire",
        "The expiry of a grant's first quarter of 1970.",
        RetentionExpire(_ID, 0, 7_776_000_000),
    ),
    ("retention destroyed", "A statement of destruction.", RetentionDestroyed(_OTHER, 5)),
    ("subjects index", "A usage index.", SubjectsIndex(4, 5, _OTHER, 2)),
    (
        "subjects recount",
        "Another department's recount of a usage index.",
        SubjectsRecount("registry", 4, 5, _OTHER, 1),
    ),
    (
        "index entry",
        "The usage index entry of a subject whose data was accessed twice.",
        IndexEntry(
            _ID,
            EMPTY_LIST.append(
                [
                    AccessItem(encode_access_id(_OTHER, number), 1_000, _ID).to_bytes()
                    for number in (0, 9)
                ]
            ),
        ),
    ),
    ("receipts", "Two exchanges under one grant.", Receipts((_LINE,))),
    ("receipt", "One exchange.", Receipt(_ID, _OTHER, _ID, _OTHER, 3, 400, 2, _ID, _OTHER)),
    (
        "bulk receipt",
        "One externally delivered exchange.",
        Receipt(_ID, _OTHER, _ID, _OTHER, 3, 400, 2, _ID),
    ),
    (
        "exchange request",
        "A request from the consumer's node to the provider's node.",
        ExchangeRequest(
            version=1,
            ledger_id=_ID,
            grant_id=_OTHER,
            exchange_id=_ID,
            consumer="housing",
            actor=_OTHER,
            grant_version=2,
            purpose="dpv:ServiceProvision",
            fields=("born",),
            query=b"{}",
            request_blinding=_OTHER,
            case=_ID,
            created_ms=1_790_000_000_000,
            nonce=_OTHER,
        ),
    ),
    (
        "calendar",
        "Two holidays and a make-up working day.",
        Calendar("2026", "+08:00", (6, 7), ("2026-10-01", "2026-10-02"), ("2026-10-10",)),
    ),
    (
        "vocabulary",
        "One purpose within another, and one legal basis.",
        Vocabulary(
            "The city's",
            (
                Term("city:SocialHousing", "dpv:ServiceProvision", "flats"),
                Term("dpv:ServiceProvision", None, ""),
            ),
            (Term("dpv:LegalObligation", None, ""),),
        ),
    ),
)
"""Triples of format name, description and value."""

_PARSERS: dict[str, Callable[[bytes], Any]] = {
    "calendar": parse_calendar,
    "vocabulary": parse_vocabulary,
}


def _reencoder(format_name: str, value: Any) -> Callable[[bytes], bytes]:
    decoder: Decoder[Any] = Decoder(type(value), what=format_name, bytes_max=262_144)
    parse = _PARSERS.get(format_name, decoder.decode)
    return lambda data: encode(parse(data))


BODY_REENCODERS = {format_name: _reencoder(format_name, value) for format_name, _, value in BODIES}
"""Maps format names to functions that decode and re-encode, or raise `Malformed`."""


def contract_vectors() -> Iterator[Vector]:
    """Yield one accepted vector per format."""
    for format_name, description, value in BODIES:
        yield packed(f"contract/{format_name.replace(' ', '-')}", format_name, description, value)
