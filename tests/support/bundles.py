"""Exchanges with real commitments, for tests of evidence bundles."""

from dataclasses import dataclass
from hashlib import sha256
from typing import Any

from concordat_client.commitments import encode_rows
from msgspec.structs import replace

from audit.proofs.build import Prover
from audit.proofs.format import (
    BundleOpenings,
    OpenedActor,
    OpenedRequest,
    OpenedResponse,
    OpenedText,
)
from contracts import exchanges
from contracts.catalogue import DatasetOffer, Description, Field
from contracts.external_exchanges import external_exchange_id
from contracts.grants import GrantAmend, GrantApprove, get_grant
from contracts.keys import KeyAdd, KeyRevoke
from contracts.request_signatures import RequestSignature, RequestSummary
from ledger.attachments import items_root
from ledger.codec import encode
from ledger.genesis import RecordKey
from ledger.statements import record_key_statement
from ledger.tree import leaf_hash
from support.factories import START_MS, signer
from support.forged_ledgers import Branch
from support.leveldb_ledger import GRANT_TERMS, grant_request

FIELDS = ("id_number", "name")
ROWS = [["SYN-1", "Ada"], ["SYN-2", -7]]


@dataclass(frozen=True)
class Exchange:
    """A receipt on the ledger, with all of its openings and the request that led to it."""

    receipt: exchanges.Receipt
    record_id: bytes
    openings: BundleOpenings
    summary: RequestSummary


class BundleLedger:
    """Adds a grant from health to housing to a branch, and exchanges under it."""

    def __init__(self, branch: Branch, *, is_external: bool = False) -> None:
        self.branch = branch
        self._is_external = is_external
        self.keys = {name: branch.consortium.record_signer(name) for name in ("health", "housing")}
        fields = tuple(Field(name, "text", name) for name in FIELDS)
        description = Description(
            "Clinic visits",
            "for tests",
            fields,
            subject_field=None,
            translations=(("zh-Hans", "门诊记录"),),
        )
        offer = DatasetOffer("visits", "internal", "conditional", True)
        offer = replace(offer, delivery="external" if is_external else "nodes")
        self._add("health", "dataset.publish", offer, document=encode(description))
        request = grant_request(branch.consortium, "housing", "health", "visits")
        branch.block(request)
        self.grant_id = request.record_id
        self._add("health", "grant.approve", GrantApprove(self.grant_id, 1))

    def _add(self, department: str, kind: str, body: Any, **attached: Any) -> bytes:
        sign = self.branch.consortium.record
        key = self.keys[department] if kind.startswith("exchange.") else None
        record = sign(department, kind, body, created_ms=START_MS + 9_000, by=key, **attached)
        self.branch.block(record)
        return record.record_id

    def add_key(self, department: str, host: str | None = None) -> None:
        """Add a key, which signs the department's requests and exchange records from now on."""
        key = signer(f"{department}/after/{self.keys[department].public_key.hex()}")
        statement = record_key_statement(
            self.branch.genesis.ledger_id, department=department, key=key.public_key
        )
        body = KeyAdd(RecordKey(key.public_key, "the node"), key.sign(statement), host)
        self._add(department, "key.add", body)
        self.keys[department] = key

    def revoke_key(self, key: bytes) -> None:
        """Revoke one of the consumer's keys."""
        self._add("housing", "key.revoke", KeyRevoke(key, "rotated"))

    def sign(self, summary: RequestSummary, department: str = "housing") -> RequestSignature:
        """Sign a request with a department's latest key."""
        key = self.keys[department]
        signature = key.sign(summary.statement(self.branch.genesis.ledger_id))
        return RequestSignature(summary.created_ms, summary.digest, key.public_key, signature)

    def exchange(
        self,
        case: str,
        media_type: str = exchanges.ROWS_MEDIA_TYPE,
        chunks: tuple[bytes, ...] = tuple(encode_rows(FIELDS, ROWS)),
    ) -> Exchange:
        """Record a receipt under the first version of the grant."""
        ledger_id, seed = self.branch.genesis.ledger_id, sha256(case.encode()).digest()
        request = OpenedRequest(FIELDS, '{"where": {"name": "Ada"}}', seed)

        def commit(role: exchanges.Role, content: bytes) -> bytes:
            return exchanges.commitment(ledger_id, role=role, blinding=seed, content=content)

        exchange_id = sha256(seed).digest()
        if self._is_external:
            exchange_id = external_exchange_id(self.grant_id, case)
        receipt = exchanges.Receipt(
            exchange_id,
            commit("request", encode((FIELDS, request.query.encode()))),
            exchanges.response_commitment(
                ledger_id, blinding=seed, media_type=media_type, hashes=[*map(leaf_hash, chunks)]
            ),
            commit("case", case.encode()),
            *(10, 10_000, 0, bytes(32)),
            actor=commit("actor", exchanges.encode_actor("named", "经办-7")),
        )
        items = (encode(receipt),)
        line = exchanges.ReceiptLine(self.grant_id, *GRANT_TERMS, 1, 10, 10_000, items_root(items))
        body = exchanges.Receipts((line,))
        openings = BundleOpenings(
            request,
            OpenedText(case, seed),
            OpenedActor("named", "经办-7", seed),
            response=OpenedResponse(media_type, seed, None, chunks),
        )
        assert receipt.actor is not None
        summary = RequestSummary(
            *("housing", START_MS, exchange_id, self.grant_id, 1),
            *(receipt.request, receipt.case, receipt.actor, None, sha256(exchange_id).digest()),
        )
        record_id = self._add("health", "exchange.receipts", body, items=items)
        return Exchange(receipt, record_id, openings, summary)

    def acknowledge(self, exchange: Exchange) -> None:
        """Record the consumer's acknowledgement."""
        item = exchanges.build_acknowledgement(exchange.receipt, exchange.record_id)
        items = (encode(item),)
        body = exchanges.Acknowledgements(
            (exchanges.SummaryLine(self.grant_id, 1, items_root(items)),)
        )
        self._add("housing", "exchange.acknowledgements", body, items=items)

    def void(self, exchange: Exchange) -> None:
        """Record that the provider sent nothing."""
        item = exchanges.Void(exchange.receipt.exchange_id, exchange.record_id, 0, "revoked")
        items = (encode(item),)
        body = exchanges.Voids((exchanges.SummaryLine(self.grant_id, 1, items_root(items)),))
        self._add("health", "exchange.voids", body, items=items)

    def amend(self, legal_reference: str) -> None:
        """Approve a second version, which cites another law."""
        grant = get_grant(self.branch.replay.view(), self.grant_id)
        assert grant is not None
        request = replace(grant.request, legal_reference=legal_reference)
        self._add("housing", "grant.amend", GrantAmend(self.grant_id, request))
        self._add("health", "grant.approve", GrantApprove(self.grant_id, 2))

    def prove(
        self,
        exchange: Exchange,
        openings: BundleOpenings | None = None,
        signature: RequestSignature | None = None,
    ) -> bytes:
        """Certify the ledger and build a bundle, by default with all openings and the content."""
        self.branch.certify(self.branch.consortium.departments)
        prover = Prover(self.branch.genesis, self.branch)
        return prover.bundle(
            exchange.receipt.exchange_id, None, openings or exchange.openings, signature=signature
        )
