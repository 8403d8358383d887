"""Test factories: deterministic keys, a small consortium, and signed records."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from hashlib import sha256
from typing import Any

import msgspec

from contracts.issuers import Issuer
from ledger.attachments import attach_document, attach_items
from ledger.codec import encode
from ledger.genesis import (
    EnrolledDepartment,
    Enrolment,
    EnrolmentFile,
    FounderSignature,
    Genesis,
    GenesisFile,
    NodeDescription,
    RecordKey,
    ResidentNumber,
    Setting,
)
from ledger.records import Record, RecordHeader, assemble_record
from ledger.signatures import Signer
from ledger.statements import (
    NO_LEDGER,
    enrolment_statement,
    genesis_statement,
    record_statement,
)
from support.identifiers import RESIDENT_NUMBER

DEPARTMENTS = {
    "civil-affairs": "Bureau of Civil Affairs",
    "health": "Health Commission",
    "housing": "Housing Bureau",
    "tourism": "Culture and Tourism Bureau",
    "transport": "Transport Bureau",
}

START_MS = 1_790_000_000_000
"""Genesis timestamp of the test consortium, in 2026."""

_PURPOSES = ("checkpoint", "proposal", "tls", "publication")
_NODE_KEYS = tuple(f"0/{purpose}" for purpose in _PURPOSES)


def signer(name: str) -> Signer:
    """Derive a deterministic signing key from a name."""
    return Signer(sha256(b"concordat test key " + name.encode()).digest())


def node_description(
    department: str, number: int = 0, *, host: str = "127.0.0.1"
) -> NodeDescription:
    """Describe a node of a department, with keys named `<department>/<number>/<purpose>`."""
    keys = [signer(f"{department}/{number}/{purpose}").public_key for purpose in _PURPOSES]
    return NodeDescription(*keys, rpc_address=f"{host}:{7000 + number}")


def sign_enrolment(
    department: EnrolledDepartment, ledger_id: bytes, signers: Sequence[Signer]
) -> EnrolmentFile:
    """Build an enrolment file. `signers` must be in the order of the department's keys."""
    enrolment = Enrolment(version=1, ledger_id=ledger_id, department=department)
    enrolment_bytes = encode(enrolment)
    statement = enrolment_statement(ledger_id, enrolment_bytes)
    return EnrolmentFile(enrolment, enrolment_bytes, tuple(key.sign(statement) for key in signers))


def joining_enrolment(
    ledger_id: bytes, name: str, number: int = 0, *, host: str = "127.0.0.1"
) -> EnrolmentFile:
    """Enrol node `number` of a department for an existing ledger, with its own record key.

    Node 0 of a new department gets the same keys that `InMemoryConsortium` would give a founder.
    """
    record_key = signer(f"{name}/records" if number == 0 else f"{name}/{number}/records")
    recovery = [signer(f"{name}/recovery")] if number == 0 else []
    department = EnrolledDepartment(
        department=name,
        title=DEPARTMENTS.get(name, name),
        record_keys=(RecordKey(record_key.public_key, f"node {number}"),),
        nodes=(node_description(name, number, host=host),),
        recovery_key=recovery[0].public_key if recovery else None,
    )
    signers = [
        record_key,
        *(signer(f"{name}/{number}/{purpose}") for purpose in _PURPOSES),
        *recovery,
    ]
    return sign_enrolment(department, ledger_id, signers)


@dataclass(frozen=True)
class InMemoryConsortium:
    """A consortium with one node for each department; the first `voter_count` nodes vote."""

    departments: tuple[str, ...] = tuple(sorted(DEPARTMENTS))
    voter_count: int = 5
    settings: tuple[tuple[str, int], ...] = ()
    resident_number: ResidentNumber | None = RESIDENT_NUMBER

    @cached_property
    def genesis_file(self) -> GenesisFile:
        """The genesis, signed by every founder."""
        founders = tuple(self.department(name) for name in self.departments)
        genesis = Genesis(
            version=1,
            title="A city's test consortium",
            created_ms=START_MS,
            departments=founders,
            voters=tuple(sorted(self.node_ids[: self.voter_count])),
            settings=tuple(Setting(name, value) for name, value in sorted(self.settings)),
            resident_number=self.resident_number,
        )
        genesis_bytes = encode(genesis)
        statement = genesis_statement(sha256(genesis_bytes).digest())
        signatures = tuple(
            FounderSignature(
                name,
                self.record_signer(name).public_key,
                self.record_signer(name).sign(statement),
            )
            for name in self.departments
        )
        return GenesisFile(genesis, genesis_bytes, signatures)

    @property
    def ledger_id(self) -> bytes:
        return self.genesis_file.ledger_id

    @cached_property
    def node_ids(self) -> tuple[bytes, ...]:
        """The node ids, in the order of `departments`."""
        return tuple(self.checkpoint_signer(name).public_key for name in self.departments)

    def record_signer(self, department: str) -> Signer:
        """Return the department's record key."""
        return signer(f"{department}/records")

    def checkpoint_signer(self, department: str) -> Signer:
        """Return the checkpoint key of the department's node."""
        return signer(f"{department}/0/checkpoint")

    def proposal_signer(self, department: str) -> Signer:
        """Return the proposal key of the department's node."""
        return signer(f"{department}/0/proposal")

    def department(self, name: str) -> EnrolledDepartment:
        """Return the department's entry in the genesis."""
        return EnrolledDepartment(
            department=name,
            title=DEPARTMENTS.get(name, name),
            record_keys=(RecordKey(self.record_signer(name).public_key, "the node"),),
            nodes=(node_description(name),),
            recovery_key=signer(f"{name}/recovery").public_key,
        )

    def enrolment_file(self, name: str) -> EnrolmentFile:
        """Return the department's enrolment, signed by each of its keys."""
        signers = [self.record_signer(name)]
        signers += [signer(f"{name}/{purpose}") for purpose in (*_NODE_KEYS, "recovery")]
        return sign_enrolment(self.department(name), NO_LEDGER, signers)

    def record(
        self,
        department: str,
        kind: str,
        body: Any,
        *,
        created_ms: int = START_MS + 1_000,
        valid_ms: int = 3_600_000,
        items: tuple[bytes, ...] = (),
        document: bytes | None = None,
        nonce: bytes | None = None,
        actor: str = "tester",
        by: Signer | None = None,
    ) -> Record:
        """Build a record, signed with the key `by` or else with the department's record key."""
        attached = data = None
        if items:
            attached, data = attach_items(items)
        elif document is not None:
            attached, data = attach_document(document)
        author = by or self.record_signer(department)
        body_bytes = encode(body)
        if nonce is None:
            seed = body_bytes + created_ms.to_bytes(8, "big") + kind.encode()
            nonce = sha256(seed + department.encode()).digest()[:16]
        header = RecordHeader(
            version=1,
            ledger_id=self.ledger_id,
            kind=kind,
            department=department,
            actor=actor,
            key=author.public_key,
            created_ms=created_ms,
            valid_until_ms=created_ms + valid_ms,
            nonce=nonce,
            body=msgspec.Raw(body_bytes),
            attached=attached,
        )
        signature = author.sign(record_statement(self.ledger_id, encode(header)))
        return assemble_record(header, signature, attached=data)


def sign_in_issuer(url: str = "https://id.example") -> Issuer:
    """Return an OpenID Connect issuer that supports representatives."""
    return Issuer(url, "sub", "represents.id", "represents.until", "my-data")
