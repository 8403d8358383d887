"""Verifies an evidence bundle, and derives who has signed what. Performs no I/O.

The receipt ties the parts together: each other part must name it, sign what it contains, or open
one of its commitments. The file's holder can remove an optional part, so a missing part is never
reported as a fact about the exchange. The Python client and the browser derive the same facts.

Bundles are unrelated to the evidence of equivocation in `audit.evidence`.
"""

from collections.abc import Callable, Iterable
from itertools import chain
from typing import Any

from msgspec.structs import replace

from audit.proofs.bundle_facts import (
    BundleFacts,
    ContentStatus,
    KeyFacts,
    OpeningFacts,
    SignerFacts,
    VoidFacts,
    WriteFacts,
)
from audit.proofs.bundle_text import describe_bundle
from audit.proofs.certified_view import CertifiedView, Description
from audit.proofs.format import (
    BundleStatement,
    InvalidProof,
    ItemPart,
    OpenedResponse,
    RequestSignaturePart,
    SignedItemPart,
    StatePart,
)
from contracts.catalogue import get_dataset
from contracts.consortium import KeyState, get_record_key
from contracts.exchanges import (
    ROWS_MEDIA_TYPE,
    Acknowledgement,
    Receipt,
    Role,
    build_acknowledgement,
    encode_actor,
    is_valid_opening,
    response_commitment,
)
from contracts.grants import Grant, GrantRequest
from contracts.registry import decode_body
from contracts.request_signatures import RequestSummary, is_revoked_before
from contracts.services import CALL_MEDIA_TYPE
from contracts.state import dataset_key, record_key_key
from contracts.writes import WriteOutcome
from ledger import signatures
from ledger.codec import encode
from ledger.records import parse_leaf
from ledger.tree import leaf_hash, matches_head

ContentReader = Callable[[str], Iterable[bytes]]
"""Returns the chunks of separate content, given the media type that it should have."""


def verify_bundle(
    statement: BundleStatement, certified: CertifiedView, content: ContentReader | None
) -> Description:
    """Verify a bundle. Content that does not match is reported in the fact `content`.

    Raises:
        LedgerError: A part is invalid, or belongs to another exchange.
    """
    record, line, receipt = certified.verify_item(statement.receipt, "exchange.receipts")
    header = certified.verify_header(statement.block)
    _require(0 <= statement.receipt.record.leaf_index - header.tree_size < header.record_count)

    def verify_follow_up(part: ItemPart | None, kind: str) -> Any:
        if part is None:
            return None
        _, follow_up_line, item = certified.verify_item(part, kind)
        named = (follow_up_line.grant_id, item.receipt_record, item.exchange_id)
        _require(named == (line.grant_id, record.record_id, receipt.exchange_id))
        return item

    ack = verify_follow_up(statement.acknowledgement, "exchange.acknowledgements")
    _require(not ack or ack == build_acknowledgement(receipt, record.record_id, ack.outcome_record))
    void = verify_follow_up(statement.void, "exchange.voids")
    write = _verify_outcome(statement, certified, (line.grant_id, receipt.exchange_id), ack)
    grant = certified.verify_grant(line.grant_id, statement.grant)
    terms = _verify_terms(statement, certified, grant, line.version)
    certified.verify_state(dataset_key(terms.provider, terms.dataset), statement.dataset)
    dataset = get_dataset(certified, terms.provider, terms.dataset)
    assert dataset is not None, "the dataset of a grant exists"
    if signed := statement.request_signature:
        _verify_request_signature(signed, record.header.ledger_id, grant, line.version, receipt)
    first_ledger_id, response = certified.first_ledger_id, (write or receipt).response
    facts: BundleFacts = {
        "exchange_id": receipt.exchange_id.hex(),
        "first_ledger_id": first_ledger_id.hex(),
        "height": header.height,
        "time_ms": header.time_ms,
        "provider": terms.provider,
        "consumer": grant.consumer,
        "application": receipt.application,
        "dataset": terms.dataset,
        "title": dataset.title,
        "translations": dict(dataset.translations),
        "is_reported": dataset.offer.delivery == "external",
        "is_service": dataset.service is not None,
        "mode": line.mode,
        "rows": receipt.rows,
        "grant_id": grant.grant_id.hex(),
        "version": line.version,
        "is_emergency": grant.emergency is not None,
        "purpose": terms.purpose,
        "description": terms.description,
        "legal_basis": terms.legal_basis,
        "legal_reference": terms.legal_reference,
        **_verify_openings(
            statement, first_ledger_id, receipt, terms, write and write.request.call
        ),
        "write": write and _get_write_facts(write),
        "response": response.hex() if response else None,
        "content": _match_content(statement.openings.response, content, first_ledger_id, response),
        "is_acknowledged": ack is not None,
        "void": void and VoidFacts(reason=void.reason, delivered_bytes=void.delivered_bytes),
        "grant_voids": grant.voided,
        **_verify_signers(statement, certified, grant, header.height, ack),
    }
    return describe_bundle(facts), dict(facts)


def _require(belongs: bool) -> None:
    if not belongs:
        raise InvalidProof("bundle", "one of its parts does not belong to its receipt")


def _verify_request_signature(
    signed: RequestSignaturePart, ledger_id: bytes, grant: Grant, version: int, receipt: Receipt
) -> None:
    """Verify that the signed request is the one that the receipt describes."""
    mismatch = InvalidProof(
        "bundle",
        "the request's signature does not match the receipt",
        remedy="Do not rely on this file. Ask the provider to explain.",
    )
    if receipt.actor is None:
        raise mismatch
    summary = RequestSummary(
        consumer=grant.consumer,
        created_ms=signed.created_ms,
        exchange_id=receipt.exchange_id,
        grant_id=grant.grant_id,
        grant_version=version,
        request=receipt.request,
        case=receipt.case,
        actor=receipt.actor,
        application=receipt.application,
        digest=signed.digest,
    )
    if not signatures.is_valid_signature(
        signed.key, summary.statement(ledger_id), signed.signature
    ):
        raise mismatch


def _verify_signers(
    statement: BundleStatement,
    certified: CertifiedView,
    grant: Grant,
    height: int,
    acknowledgement: Acknowledgement | None,
) -> SignerFacts:
    """Return who held each key, and what the consumer's keys therefore prove.

    A signature binds the consumer unless the provider or the provider's host held the key, or the
    key was revoked before the receipt's block, which has this `height`.
    """
    receipt_key = _verify_item_key(certified, statement.receipt)
    providers = {grant.request.provider, receipt_key.host} - {None}

    def describe(key: KeyState) -> KeyFacts:
        _require(key.department == grant.consumer)
        binds = key.host not in providers and not is_revoked_before(key, height)
        return {"host": key.host, "revoked_height": key.revoked_height, "binds_consumer": binds}

    keys: dict[str, KeyFacts | None] = {
        "receipt": {"host": receipt_key.host, "revoked_height": receipt_key.revoked_height},
        "request": None,
        "acknowledgement": None,
    }
    is_signed = is_delivered = False
    if signed := statement.request_signature:
        key = _verify_key(certified, signed.key, signed.key_state)
        _require(key.since_height <= height)
        keys["request"] = request_key = describe(key)
        is_signed = request_key["binds_consumer"]
    if statement.acknowledgement and acknowledgement:
        key = _verify_item_key(certified, statement.acknowledgement)
        keys["acknowledgement"] = acknowledgement_key = describe(key)
        has_details = acknowledgement.response is not None  # not so for an external exchange
        is_delivered = acknowledgement_key["binds_consumer"] and has_details
    return {
        "keys": keys,
        "requested_ms": signed.created_ms if signed else None,
        "is_request_proven": is_signed or is_delivered,
        "is_delivery_proven": is_delivered,
    }


def _verify_item_key(certified: CertifiedView, part: SignedItemPart) -> KeyState:
    return _verify_key(certified, parse_leaf(part.record.leaf).header.key, part.key_state)


def _verify_key(certified: CertifiedView, key: bytes, part: StatePart) -> KeyState:
    certified.verify_state(record_key_key(key), part)
    state = get_record_key(certified, key)
    if state is None:
        raise InvalidProof("bundle", "it has a signature by a key that was never enrolled")
    return state


def _get_write_facts(write: WriteOutcome) -> WriteFacts:
    return {"operation": write.request.operation, "outcome": write.outcome, "status": write.status}


def _verify_outcome(
    statement: BundleStatement,
    certified: CertifiedView,
    ids: tuple[bytes, bytes],
    acknowledgement: Acknowledgement | None,
) -> Any:
    """Return the bundle's `WriteOutcome`, or None. `ids` are those of the grant and exchange."""
    if statement.outcome is None:
        return None
    record = certified.verify_record(statement.outcome)
    _require(record.header.kind == "write.outcome")
    write = decode_body(record.header)
    _require((write.request.grant_id, write.request.exchange_id) == ids)
    # A provider can record further outcomes for any exchange id, even that of a read.
    _require(acknowledgement is None or acknowledgement.outcome_record == record.record_id)
    return write


def _verify_terms(
    statement: BundleStatement, certified: CertifiedView, grant: Grant, version: int
) -> GrantRequest:
    """Return the terms of a version. Only those that a partial approval cannot change are exact."""
    if version == grant.version:
        _require(not statement.events)
        return grant.request
    if not statement.events:  # an amendment can change no other term that a bundle shows
        return replace(grant.request, description="", legal_reference="")
    events = [certified.verify_record(part) for part in statement.events]
    _require(matches_head(grant.events, [event.record_id for event in events]))
    amendments = [
        decode_body(each.header).request for each in events if each.header.kind == "grant.amend"
    ]
    versions: list[GrantRequest] = [decode_body(events[0].header), *amendments]
    return versions[version - 1]


def _verify_openings(
    statement: BundleStatement,
    first_ledger_id: bytes,
    receipt: Receipt,
    terms: GrantRequest,
    call_commitment: bytes | None,
) -> OpeningFacts:
    def verify(value: bytes | None, role: Role, blinding: bytes, content: bytes) -> None:
        _require(
            is_valid_opening(
                value or b"", first_ledger_id, role=role, blinding=blinding, content=content
            )
        )

    openings = statement.openings
    facts = OpeningFacts(fields=None, query=None, case=None, official=None)
    if call := openings.call:
        content = encode((terms.provider, terms.dataset, call.text.encode()))
        verify(call_commitment, "write", call.blinding, content)
        facts["query"] = call.text
    if request := openings.request:
        content = encode((request.fields, request.query.encode()))
        verify(receipt.request, "request", request.blinding, content)
        _require(facts["query"] in (None, request.query))
        facts |= {"fields": list(request.fields), "query": request.query}
    if case := openings.case:
        verify(receipt.case, "case", case.blinding, case.text.encode())
        facts["case"] = case.text
    if official := openings.official:
        content = encode_actor(official.kind, official.name)
        verify(receipt.actor, "actor", official.blinding, content)
        facts["official"] = {"kind": official.kind, "name": official.name}
    return facts


def _match_content(
    opened: OpenedResponse | None,
    content: ContentReader | None,
    first_ledger_id: bytes,
    response: bytes | None,
) -> ContentStatus:
    if opened is None:
        return "not-attached" if content is None else "no-opening"
    # Otherwise the first chunk of a file could pass for a head, and the rest for the whole file.
    _require((opened.head is not None) == (opened.media_type == CALL_MEDIA_TYPE))
    _require(opened.head != b"")  # the receipt of a write commits to one empty chunk
    chunks = opened.chunks if content is None else content(opened.media_type)
    if chunks is None:
        return "not-attached"
    head = () if opened.head is None else (opened.head,)
    hashes = [leaf_hash(chunk) for chunk in chain(head, chunks)]
    if not hashes:
        if opened.media_type == ROWS_MEDIA_TYPE:
            return "does-not-match"  # even an empty result has a chunk, with its fields
        hashes = [leaf_hash(b"")]
    computed = response_commitment(
        first_ledger_id, blinding=opened.blinding, media_type=opened.media_type, hashes=hashes
    )
    return "matches" if computed == response else "does-not-match"
