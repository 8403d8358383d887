"""Verifies an evidence bundle (formats.md, part 15), and derives who has signed what.

Each part must name the receipt, sign what it contains, or open one of its commitments.
"""

from typing import Any

import msgpack

from . import formats
from .certified_block import CertifiedBlock
from .commitments import ROWS_MEDIA_TYPE, commit
from .encoding import Validator, unpack
from .errors import InvalidProof
from .hashing import is_valid_signature, list_head, merkle_root

CALL_MEDIA_TYPE = "application/vnd.concordat.response"
REPORTED_ID_SUFFIX = b"reported"

_TERMS = ("provider", "dataset", "purpose", "description", "legal_basis", "legal_reference")


def _require(belongs: bool) -> None:
    if not belongs:
        raise InvalidProof("a part of the bundle does not belong to its receipt")


def _select(values: Any, *names: str) -> dict[str, Any]:
    return {name: values[name] for name in names}


def verify_bundle(block: CertifiedBlock, statement: Any) -> dict[str, Any]:
    """Return the facts of a bundle's statement. Raises `InvalidProof`."""
    return _BundleVerifier(block, statement).verify()


class _BundleVerifier:
    """Verifies the receipt and its replies, then the grant, and then the rest against them."""

    def __init__(self, block: CertifiedBlock, statement: Any) -> None:
        self._block = block
        self._statement = statement
        part = statement["receipt"]
        self._record, self._line = block.verify_item(part, "exchange.receipts", formats.RECEIPTS)
        self._receipt = unpack(part["item"], formats.RECEIPT, bytes_max=4096)
        self._header = block.verify_header(statement["block"])
        position = self._record["leaf_index"] - self._header["tree_size"]
        _require(0 <= position < self._header["record_count"])
        self._acknowledgement = self._verify_acknowledgement()
        self._void = self._verify_follow_up(statement["void"], "exchange.voids", formats.VOID)
        self._write = self._verify_outcome(self._acknowledgement)
        grant_id = self._line["grant_id"].hex()
        self._grant = block.verify_grant({"grant_id": grant_id, "state": statement["grant"]})

    def verify(self) -> dict[str, Any]:
        terms = self._verify_terms()
        key = f"dataset/{terms['provider']}/{terms['dataset']}".encode()
        dataset = unpack(self._block.verify_state(key, self._statement["dataset"]), formats.DATASET)
        is_reported = dataset["offer"]["delivery"] == "external"
        acknowledgement, void, write = self._acknowledgement, self._void, self._write
        response = (write or self._receipt)["response"]
        return {
            **_select(self._receipt, "exchange_id", "application", "rows"),
            **_select(self._line, "grant_id", "version", "mode"),
            **_select(self._header, "height", "time_ms"),
            **_select(terms, *_TERMS),
            **self._verify_openings(terms, write),
            **self._verify_signers(acknowledgement),
            "first_ledger_id": self._block.first_ledger_id,
            "consumer": self._grant["consumer"],
            "title": dataset["title"],
            "translations": {each["language"]: each["title"] for each in dataset["translations"]},
            "is_reported": is_reported,
            "is_service": dataset["service"] is not None,
            "is_emergency": self._grant["emergency"] is not None,
            "write": write and _select(write | write["request"], "operation", "outcome", "status"),
            "response": response,
            "content": self._match_content(response),
            "is_acknowledged": acknowledgement is not None,
            "void": void and _select(void, "reason", "delivered_bytes"),
            "grant_voids": self._grant["voided"],
        }

    def _verify_terms(self) -> Any:
        """Return the terms of the receipt's version of the grant, before any partial approval."""
        version = self._line["version"]
        events = [self._block.verify_record(part) for part in self._statement["events"]]
        if version == self._grant["version"]:
            _require(not events)
            return self._grant["request"]
        if not events:
            return self._grant["request"] | {"description": "", "legal_reference": ""}
        _require(list_head([event["record_id"] for event in events]) == self._grant["events"])
        if version == 1:
            return unpack(events[0]["body"], formats.REQUEST)
        amendments = [event for event in events if event["kind"] == "grant.amend"]
        return unpack(amendments[version - 2]["body"], formats.AMENDMENT)["request"]

    def _verify_follow_up(self, part: Any, kind: str, validator: Validator) -> Any:
        if part is None:
            return None
        _, line = self._block.verify_item(part, kind, formats.SUMMARY_LINES)
        item = unpack(part["item"], validator, bytes_max=4096)
        _require(line["grant_id"] == self._line["grant_id"])
        _require(item["receipt_record"] == self._record["record_id"])
        _require(item["exchange_id"] == self._receipt["exchange_id"])
        return item

    def _verify_acknowledgement(self) -> Any:
        part = self._statement["acknowledgement"]
        item = self._verify_follow_up(part, "exchange.acknowledgements", formats.ACKNOWLEDGEMENT)
        if item and item["exchange_id"].endswith(REPORTED_ID_SUFFIX):
            _require(all(item[name] is None for name in ("request", "response", "outcome_record")))
        elif item:
            _require(all(item[name] == self._receipt[name] for name in ("request", "response")))
        return item

    def _verify_outcome(self, acknowledgement: Any) -> Any:
        if self._statement["outcome"] is None:
            return None
        record = self._block.verify_record(self._statement["outcome"])
        _require(record["kind"] == "write.outcome")
        write = unpack(record["body"], formats.WRITE_OUTCOME)
        _require(write["request"]["grant_id"] == self._line["grant_id"])
        _require(write["request"]["exchange_id"] == self._receipt["exchange_id"])
        _require(not acknowledgement or acknowledgement["outcome_record"] == record["record_id"])
        return write

    def _verify_signers(self, acknowledgement: Any) -> dict[str, Any]:
        """Return who held each key, and what the consumer's keys therefore prove."""
        signed, height = self._statement["request_signature"], self._header["height"]
        receipt_key = self._verify_key(self._record["key"], self._statement["receipt"])
        providers = {self._record["department"], receipt_key["host"]} - {None}

        def describe(key: Any) -> dict[str, Any]:
            _require(key["department"] == self._grant["consumer"])
            is_revoked = key["revoked_height"] is not None and key["revoked_height"] < height
            binds = key["host"] not in providers and not is_revoked
            return _select(key, "host", "revoked_height") | {"binds_consumer": binds}

        request = confirmation = None
        if signed:
            self._verify_request_signature(signed)
            key = self._verify_key(signed["key"], signed)
            _require(key["since_height"] <= height)
            request = describe(key)
        if part := self._statement["acknowledgement"]:
            author = formats.parse_record(part["record"]["leaf"])["key"]
            confirmation = describe(self._verify_key(author, part))
        is_delivered = bool(
            confirmation and confirmation["binds_consumer"] and acknowledgement["response"]
        )
        return {
            "keys": {
                "receipt": _select(receipt_key, "host", "revoked_height"),
                "request": request,
                "acknowledgement": confirmation,
            },
            "requested_ms": signed and signed["created_ms"],
            "is_request_proven": is_delivered or bool(request and request["binds_consumer"]),
            "is_delivery_proven": is_delivered,
        }

    def _verify_key(self, key: bytes, part: Any) -> Any:
        return unpack(self._block.verify_state(b"key/" + key, part["key_state"]), formats.KEY_STATE)

    def _verify_request_signature(self, signed: Any) -> None:
        _require(self._receipt["actor"] is not None)
        summary = [
            self._grant["consumer"],
            signed["created_ms"],
            self._receipt["exchange_id"],
            self._line["grant_id"],
            self._line["version"],
            *(self._receipt[name] for name in ("request", "case", "actor", "application")),
            signed["digest"],
        ]
        prefix = b"concordat/exchange-request/v1\x00" + self._record["ledger_id"]
        message = prefix + msgpack.packb(summary)
        if not is_valid_signature(signed["key"], message, signed["signature"]):
            raise InvalidProof(
                "the request's signature does not match the receipt",
                remedy="Do not rely on this file. Ask the provider to explain.",
            )

    def _verify_openings(self, terms: Any, write: Any) -> dict[str, Any]:
        def verify(value: bytes | None, role: str, opening: Any, content: bytes) -> None:
            first_ledger_id = self._block.first_ledger_id
            _require(value == commit(first_ledger_id, role, opening["blinding"], content))

        openings = self._statement["openings"]
        facts: dict[str, Any] = dict.fromkeys(("fields", "query", "case", "official"))
        if call := openings["call"]:
            content = msgpack.packb([terms["provider"], terms["dataset"], call["text"].encode()])
            verify(write and write["request"]["call"], "write", call, content)
            facts["query"] = call["text"]
        if request := openings["request"]:
            content = msgpack.packb([request["fields"], request["query"].encode()])
            verify(self._receipt["request"], "request", request, content)
            _require(facts["query"] in (None, request["query"]))
            facts |= _select(request, "fields", "query")
        if case := openings["case"]:
            verify(self._receipt["case"], "case", case, case["text"].encode())
            facts["case"] = case["text"]
        if official := openings["official"]:
            content = msgpack.packb([official["kind"], official["name"]])
            verify(self._receipt["actor"], "actor", official, content)
            facts["official"] = _select(official, "kind", "name")
        return facts

    def _match_content(self, response: bytes | None) -> str:
        opened = self._statement["openings"]["response"]
        if opened is None:
            return "not-attached"
        head, media_type = opened["head"], opened["media_type"]
        _require((head is not None) == (media_type == CALL_MEDIA_TYPE) and head != b"")
        if opened["chunks"] is None:
            return "not-attached"
        chunks = [head, *opened["chunks"]] if head else opened["chunks"]
        if not chunks and media_type == ROWS_MEDIA_TYPE:
            return "does-not-match"  # even an empty result has a chunk, with its fields
        content = msgpack.packb([media_type, merkle_root(chunks or [b""])])
        computed = commit(self._block.first_ledger_id, "response", opened["blinding"], content)
        return "matches" if computed == response else "does-not-match"
