"""Verifies an evidence bundle, and describes its exchange in plain words. Performs no I/O.

The receipt ties the parts together: each other part must name it, or open one of its commitments.
Whoever holds the file can remove an optional part, so a missing part is never reported as a fact
about the exchange. `client/concordat_client/browser/bundle.js` derives the same facts.

Bundles are unrelated to the evidence of equivocation in `audit.evidence`.
"""

import json
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Any

from audit.proofs.certified_view import CertifiedView, Description
from audit.proofs.format import BundleStatement, InvalidProof, ItemPart, OpenedResponse
from contracts.catalogue import get_dataset
from contracts.exchanges import (
    ROWS_MEDIA_TYPE,
    Acknowledgement,
    Receipt,
    Role,
    build_acknowledgement,
    encode_actor,
    response_commitment,
    verify_opening,
)
from contracts.grants import Grant, GrantRequest
from contracts.registry import decode_body
from contracts.services import CALL_MEDIA_TYPE
from contracts.state import dataset_key
from contracts.text_formatting import escape_control_characters
from contracts.vocabularies import explain_term
from ledger.codec import encode
from ledger.timestamps import format_time
from ledger.tree import leaf_hash, matches_head

ContentReader = Callable[[str], Iterable[bytes]]
"""Returns the chunks of separate content, given the media type that it should have."""

_CONTENT_SENTENCES = {
    "matches": "The attached content matches: it is exactly what was released.",
    "does-not-match": "The attached content DOES NOT MATCH what was released. Do not rely on it.",
    "not-attached": "The content is not attached.",
    "no-opening": "The attached content cannot be checked: this file has no opening for it.",
}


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
    grant = certified.verify_grant(line.grant_id, statement.grant)
    terms = _verify_terms(statement, certified, grant, line.version)
    certified.verify_state(dataset_key(terms.provider, terms.dataset), statement.dataset)
    dataset = get_dataset(certified, terms.provider, terms.dataset)
    assert dataset is not None, "the dataset of a grant exists"

    def verify_follow_up(part: ItemPart | None, kind: str) -> Any:
        if part is None:
            return None
        _, follow_up_line, item = certified.verify_item(part, kind)
        named = (follow_up_line.grant_id, item.receipt_record, item.exchange_id)
        _require(named == (grant.grant_id, record.record_id, receipt.exchange_id))
        return item

    ack = verify_follow_up(statement.acknowledgement, "exchange.acknowledgements")
    _require(not ack or ack == build_acknowledgement(receipt, record.record_id, ack.outcome_record))
    void = verify_follow_up(statement.void, "exchange.voids")
    write = _verify_outcome(statement, certified, (grant.grant_id, receipt.exchange_id), ack)
    first_ledger_id, response = certified.first_ledger_id, (write or receipt).response
    facts = {
        "exchange_id": receipt.exchange_id.hex(),
        "first_ledger_id": first_ledger_id.hex(),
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
        "write": write
        and {
            "operation": write.request.operation,
            "outcome": write.outcome,
            "status": write.status,
        },
        "response": response and response.hex(),
        "content": _match_content(statement.openings.response, content, first_ledger_id, response),
        "is_acknowledged": ack is not None,
        "void": void and {"reason": void.reason, "delivered_bytes": void.delivered_bytes},
        "grant_voids": grant.voided,
    }
    # An opening can be any text, and a line break in it would pass for another sentence.
    sentences = chain(_describe_release(facts), _describe_delivery(facts))
    return tuple(" ".join(escape_control_characters(s).splitlines()) for s in sentences), facts


def _require(belongs: bool) -> None:
    if not belongs:
        raise InvalidProof("bundle", "one of its parts does not belong to its receipt")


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
) -> dict[str, Any]:
    def verify(value: bytes | None, role: Role, blinding: bytes, content: bytes) -> None:
        _require(
            verify_opening(
                value or b"", first_ledger_id, role=role, blinding=blinding, content=content
            )
        )

    openings = statement.openings
    facts: dict[str, Any] = dict.fromkeys(("fields", "query", "case", "official"))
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
) -> str:
    """Return a key of `_CONTENT_SENTENCES`."""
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


def _quote(text: str | None) -> str:
    return "not disclosed in this file" if text is None else json.dumps(text, ensure_ascii=False)


def _describe_official(official: dict[str, str] | None) -> str:
    """Describe who acted. The kind comes first, because an application chooses the name."""
    if official is None:
        return f"Official: {_quote(None)}."
    name = _quote(official["name"])
    if official["kind"] == "authenticated":
        return f"Official, authenticated by the node: {name}."
    if official["kind"] == "named":
        return f"Official, named by an application: {name}."
    return f"No official named. Application's token: {name}."


def _describe_release(facts: dict[str, Any]) -> Iterator[str]:
    provider, consumer, time = facts["provider"], facts["consumer"], format_time(facts["time_ms"])
    dataset = f"{_quote(facts['title'])} ({provider}/{facts['dataset']})"
    recorded = f"On {time}, {provider} recorded a receipt for data from {dataset} for {consumer}."
    if facts["is_reported"]:
        yield f"On {time}, {provider} reported releasing data from {dataset} to {consumer}."
        yield "The exchange took place in another system. The ledger proves only the report."
    elif write := facts["write"]:
        yield f"On {time}, {consumer} filed {write['operation']} with {dataset}."
        status = f" (HTTP status {write['status']})" if write["status"] else ""
        yield f"{provider} certified the outcome: {write['outcome']}{status}."
    elif facts["void"]:
        yield recorded
    elif facts["is_service"] and facts["content"] != "matches":
        yield f"On {time}, {consumer} called the service {dataset}, under a receipt by {provider}."
        yield "If the call was a write, this file does not show its outcome."
    elif facts["grant_voids"] and not facts["is_acknowledged"]:  # the read may have failed
        yield recorded
    else:
        yield f"On {time}, {provider} released data from {dataset} to {consumer}."
    amount = f", up to {facts['rows']} rows" if facts["rows"] else ""
    if amount and facts["mode"] == "export":  # the consumer's node does not parse a file
        amount += f" according to {provider}"
    yield f"Exchange {facts['exchange_id']}: access mode {facts['mode']}{amount}."
    kind = "Emergency grant" if facts["is_emergency"] else "Grant"
    yield f"{kind} {facts['grant_id']}, version {facts['version']}, was in force."
    yield f"Purpose: {explain_term(facts['purpose'], facts['description'])}."
    yield f"Legal basis: {explain_term(facts['legal_basis'], facts['legal_reference'])}."
    yield f"Case: {_quote(facts['case'])}."
    yield _describe_official(facts["official"])
    if facts["application"]:
        yield f"The application {facts['application']} requested it."
    if facts["fields"]:
        yield f"Requested fields: {', '.join(facts['fields'])}."
    yield f"Request: {facts['query'] or _quote(None)}."


def _describe_delivery(facts: dict[str, Any]) -> Iterator[str]:
    yield _CONTENT_SENTENCES[facts["content"]]
    if facts["is_acknowledged"] and facts["is_reported"]:
        yield (
            f"{facts['consumer']} confirmed only that an exchange with this ID took place. "
            f"Its details are the statement of {facts['provider']}."
        )
    elif facts["is_acknowledged"]:
        yield f"{facts['consumer']} acknowledged the exchange."
    else:
        yield "This file has no acknowledgement. The ledger may have one."
    if void := facts["void"]:
        yield (
            f"{facts['provider']} voided the receipt, after sending at most "
            f"{void['delivered_bytes']} bytes: {_quote(void['reason'])}."
        )
    elif facts["grant_voids"] and not facts["is_acknowledged"]:
        yield "Some receipts under this grant were voided. This file does not rule out this one."
