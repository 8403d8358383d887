"""Describes a verified evidence bundle in sentences that each say whose word they are.

A receipt is the provider's statement. The request becomes the consumer's statement through its
signature or its acknowledgement, and the delivery only through its acknowledgement.
"""

import json
from collections.abc import Iterator
from itertools import chain

from audit.proofs.bundle_facts import BundleFacts
from contracts.limits import ROWS_MIN
from contracts.text_formatting import escape_control_characters
from contracts.vocabularies import explain_term
from ledger.timestamps import format_time

_CONTENT = {
    "matches": "The attached content matches: {source} it is exactly what was released.",
    "does-not-match": "The attached content DOES NOT MATCH the receipt. Do not rely on it.",
    "not-attached": "The content is not attached.",
    "no-opening": "The attached content cannot be checked: this file has no opening for it.",
}

# The name comes last, because an application chooses it.
_OFFICIALS = {
    "authenticated": "the node authenticated the official {name}",
    "named": "an application named the official {name}",
    "application": "the application named no official, and used the token {name}",
}


def describe_bundle(facts: BundleFacts) -> tuple[str, ...]:
    """Return one line of English per sentence, given the facts from `verify_bundle`."""
    sentences = chain(
        _describe_release(facts),
        _describe_signatures(facts),
        _describe_keys(facts),
        _describe_request(facts),
        _describe_grant(facts),
        _describe_delivery(facts),
    )
    # An opening can be any text, and a line break in it would pass for another sentence.
    return tuple(" ".join(escape_control_characters(each).splitlines()) for each in sentences)


def _quote(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)


def _quote_query(query: str) -> str:
    """Show JSON as it is, and quote anything else, which could pass for further sentences."""
    try:
        json.loads(query)
    except ValueError, RecursionError:
        return _quote(query)
    return query


def _attribute_delivery(facts: BundleFacts) -> str:
    """Return the start of a sentence that only an acknowledgement can confirm."""
    if facts["is_delivery_proven"]:
        return f"{facts['provider']} and {facts['consumer']} agree that"
    return f"{facts['provider']} states that"


def _describe_release(facts: BundleFacts) -> Iterator[str]:
    provider, consumer, time = facts["provider"], facts["consumer"], format_time(facts["time_ms"])
    dataset = f"{provider}/{facts['dataset']}"
    source = _attribute_delivery(facts)
    requested = f"{source} {consumer} requested data from {dataset}."
    yield f"On {time}, {provider} recorded a receipt for exchange {facts['exchange_id']}."
    if facts["is_reported"]:
        yield f"{source} it released data from {dataset} to {consumer}, through another system."
    elif write := facts["write"]:
        status = f" (HTTP status {write['status']})" if write["status"] else ""
        yield f"{source} {consumer} filed {write['operation']} with {dataset}."
        yield f"{provider} certified the outcome: {write['outcome']}{status}."
    elif facts["void"]:
        yield requested
    elif facts["is_service"] and facts["content"] != "matches":
        yield f"{source} {consumer} called the service {dataset}."
        yield "If the call was a write, this file does not show its outcome."
    elif facts["grant_voids"] and not facts["is_acknowledged"]:  # the read may have failed
        yield requested
    else:
        sender = provider if facts["is_delivery_proven"] else "it"
        yield f"{source} {sender} released data from {dataset} to {consumer}."
    yield f"{provider} states that the dataset's title is now {_quote(facts['title'])}."


def _describe_signatures(facts: BundleFacts) -> Iterator[str]:
    consumer, keys = facts["consumer"], facts["keys"]
    requested_ms = facts["requested_ms"]
    if requested_ms is not None and keys["request"] and keys["request"]["binds_consumer"]:
        yield f"{consumer} signed the request, and dated it {format_time(requested_ms)}."
        if not facts["is_delivery_proven"]:
            yield (
                "That signature proves one request, but not the delivery, the receipt's data "
                "subjects, or that this is the request's only receipt."
            )
    if not keys["acknowledgement"]:
        yield "This file has no acknowledgement. The ledger may have one."
    elif facts["is_delivery_proven"]:
        yield f"{consumer} acknowledged the exchange."
    elif keys["acknowledgement"]["binds_consumer"]:
        yield f"{consumer} confirmed only that an exchange with this ID took place."
    if not facts["is_request_proven"]:
        yield f"This file does not prove that {consumer} made this request."
        if not keys["request"] and not facts["is_reported"]:
            yield f"If it did, the node of {facts['provider']} may still have its signature."


def _describe_keys(facts: BundleFacts) -> Iterator[str]:
    provider, consumer = facts["provider"], facts["consumer"]
    for part, key in facts["keys"].items():
        if key is None:
            continue
        owner = provider if part == "receipt" else consumer
        subject = f"the key that signed the {part}"
        if key["host"]:  # the ledger does not ask the host
            yield f"{owner} declared {subject} as held by its host, {key['host']}."
        if key["revoked_height"] is not None:
            yield (
                f"The ledger lists {subject} as revoked at height {key['revoked_height']}. "
                f"The receipt is at height {facts['height']}."
            )
        if part != "receipt" and not key["binds_consumer"]:
            yield f"So that signature adds nothing to the word of {provider}."


def _describe_request(facts: BundleFacts) -> Iterator[str]:
    speaker = facts["consumer"] if facts["is_request_proven"] else facts["provider"]
    source = f"{speaker} states that"
    if facts["case"] is not None:
        yield f"{source} the case is {_quote(facts['case'])}."
    if official := facts["official"]:
        yield f"{source} {_OFFICIALS[official['kind']].format(name=_quote(official['name']))}."
    if facts["application"]:
        yield f"{source} the application {facts['application']} made the request."
    if facts["fields"] is not None and facts["query"] is not None:
        yield f"{source} the requested fields were {', '.join(map(_quote, facts['fields']))}."
        yield f"{source} the query was {_quote_query(facts['query'])}."
    elif facts["query"] is not None:  # from a write's outcome, which the signature does not cover
        yield f"{_attribute_delivery(facts)} the call was {_quote_query(facts['query'])}."
    opened = {"case": facts["case"], "official": facts["official"], "query": facts["query"]}
    if undisclosed := [name for name, value in opened.items() if value is None]:
        yield f"Not disclosed in this file: {', '.join(undisclosed)}."


def _describe_grant(facts: BundleFacts) -> Iterator[str]:
    grant = f"{'emergency grant' if facts['is_emergency'] else 'grant'} {facts['grant_id']}"
    yield f"The ledger shows that {grant}, version {facts['version']}, was in force."
    yield f"The grant's purpose: {explain_term(facts['purpose'], facts['description'])}."
    legal_basis = explain_term(facts["legal_basis"], facts["legal_reference"])
    yield f"The grant's legal basis: {legal_basis}."


def _describe_delivery(facts: BundleFacts) -> Iterator[str]:
    provider, source = facts["provider"], _attribute_delivery(facts)
    # The smallest bucket says nothing: a lookup of one person is in it too.
    amount = f", with up to {facts['rows']} rows" if facts["rows"] > ROWS_MIN else ""
    if amount and facts["mode"] == "export" and facts["is_delivery_proven"]:
        amount += f" according to {provider}"  # the consumer's node does not parse a file
    yield f"{source} the access mode was {facts['mode']}{amount}."
    yield _CONTENT[facts["content"]].format(source=source)
    if void := facts["void"]:
        yield (
            f"{provider} voided the receipt, and states that it sent at most "
            f"{void['delivered_bytes']} bytes: {_quote(void['reason'])}."
        )
    elif facts["grant_voids"] and not facts["is_acknowledged"]:
        yield f"{provider} voided receipts under this grant. This file does not rule out this one."
