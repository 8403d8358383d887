"""Rotation of record keys during use, and an independent model that checks it.

A department adds or revokes a key with a record signed by a current key (`contracts.keys`). A
governance vote can also revoke one. Departments usually sign with their newest enrolled key, and
sometimes with one that is revoked or not yet enrolled. Ledger order alone decides which of those
records are valid.

A checkpoint key belongs to its node and is rotated by replacing the node
(`governance`).
"""

from collections.abc import Callable
from functools import cache

from support.factories import START_MS

from contracts.consortium import SETTINGS, get_member
from contracts.governance import Ballot, Propose
from contracts.keys import KeyAdd, KeyRevoke
from contracts.membership import RevokeKey
from contracts.registry import CONTRACTS
from ledger.genesis import Genesis, RecordKey
from ledger.records import Record, parse_record
from ledger.signatures import Signer
from ledger.statements import record_key_statement
from node.replication.replica.replica import Replica
from simulation.replicas.keys import consortium, record_signer

KEYS_MAX = 6
"""Maximum number of keys that a department generates in one run."""

VALID_MS = 86_000_000
NONCES = 1 << 65
"""First nonce of key records, far above those of clients and governance."""

ROTATIONS = ("key-added", "key-revoked", "unknown-key-refused")
"""Outcomes of key rotation, counted at the end of a run."""


@cache
def add_key_record(
    nodes: int, voters: int, department: str, number: int, by: int, *, real: bool
) -> bytes:
    """Build the record that adds key `number`, signed by key `by`."""
    key = record_signer(department, number=number, real=real).public_key
    statement = record_key_statement(
        consortium(nodes, voters).ledger_id, department=department, key=key
    )
    proof = Signer.sign(record_signer(department, number=number, real=True), statement)
    body = KeyAdd(RecordKey(key, f"key {number}"), proof)
    return _record(nodes, voters, department, "key.add", body, number, by, real=real)


@cache
def revoke_key_record(
    nodes: int, voters: int, department: str, number: int, by: int, *, real: bool
) -> bytes:
    """Build the record that revokes key `number`, signed by key `by`."""
    key = record_signer(department, number=number, real=real).public_key
    body = KeyRevoke(key, "rotated")
    return _record(nodes, voters, department, "key.revoke", body, number, by, real=real)


def _record(
    nodes: int,
    voters: int,
    department: str,
    kind: str,
    body: KeyAdd | KeyRevoke,
    number: int,
    by: int,
    *,
    real: bool,
) -> bytes:
    record = consortium(nodes, voters).record(
        department,
        kind,
        body,
        created_ms=START_MS + 5_000,
        valid_ms=VALID_MS,
        nonce=(NONCES + KEYS_MAX * by + number).to_bytes(16, "big"),
        by=record_signer(department, number=by, real=real),
    )
    return record.to_bytes()


class Keyring:
    """The record keys of all departments.

    Attributes:
        generated: Number of keys that each department has generated besides its first.
        in_force: Numbers of each department's valid keys, in ledger order, as of the latest block
            that an honest node has executed.
    """

    def __init__(self, *, founders: int, voters: int, below: Callable[[int], int], real: bool):
        """Start with one key per department. `below(n)` draws a random integer less than n."""
        self._size = (founders, voters)
        self._below = below
        self._real = real
        self.generated: dict[str, int] = {}
        self.in_force: dict[str, list[int]] = {}

    def on_executed(self, replica: Replica) -> None:
        """Update the valid keys when the first node executes a block."""
        for department, generated in self.generated.items():
            known = get_member(replica.chain.view, department)
            numbers = {self._key(department, number): number for number in range(generated + 1)}
            keys = () if known is None else known.record_keys
            self.in_force[department] = [numbers[key] for key in keys if key in numbers]

    def _key(self, department: str, number: int) -> bytes:
        return record_signer(department, number=number, real=self._real).public_key

    def choose_signing_key(self, department: str) -> int:
        """Choose the number of the key that signs the department's next record."""
        generated = self.generated.get(department, 0)
        if not generated:
            return 0
        if self._below(4) == 0:
            return self._below(generated + 1)
        return self._newest(department)

    def _newest(self, department: str) -> int:
        known = self.in_force.get(department, [0])
        return known[-1] if known else 0

    def change(self, department: str) -> bytes | None:
        """Build a record that adds or revokes a key, or None if KEYS_MAX is reached."""
        generated, by = self.generated.get(department, 0), self._newest(department)
        if not generated or self._below(2) == 0:
            if generated >= KEYS_MAX:
                return None
            self.generated[department] = generated + 1
            return add_key_record(*self._size, department, generated + 1, by, real=self._real)
        known = self.in_force.get(department) or [0]
        number = known[self._below(len(known))]
        return revoke_key_record(*self._size, department, number, by, real=self._real)

    def spare_key(self, department: str) -> bytes | None:
        """Choose one of the department's valid keys, or None if it has no spare one."""
        known = self.in_force.get(department, [])
        return self._key(department, known[self._below(len(known))]) if len(known) > 1 else None


class KeyModel:
    """An independent model of which record keys are valid after each record of a ledger."""

    def __init__(self, genesis: Genesis) -> None:
        self._departments = len(genesis.departments)
        self._owner = {
            key.key: founder.department
            for founder in genesis.departments
            for key in founder.record_keys
        }
        self._proposed: dict[bytes, tuple[bytes, dict[str, bool]]] = {}
        self.counts = {"key-added": 0, "key-revoked": 0}

    def record(self, record: Record) -> None:
        """Check that the next record's key is valid, then apply the record."""
        header = record.header
        in_force = self._owner.get(header.key) == header.department
        assert in_force, "a record was accepted with an invalid key"
        if header.kind not in ("key.add", "key.revoke", "consortium.propose", "consortium.ballot"):
            return
        body = CONTRACTS[header.kind].body.decode(bytes(header.body))
        match body:
            case KeyAdd():
                assert body.key.key not in self._owner, "a key is enrolled twice"
                self._owner[body.key.key] = header.department
                self.counts["key-added"] += 1
            case KeyRevoke():
                self._revoke(body.key)
            case Propose(action=RevokeKey(key)):
                self._proposed[record.record_id] = (key, {})
                self._vote(record.record_id, header.department, approves=True)
            case Ballot():
                self._vote(body.proposal_id, header.department, approves=body.approves)

    def _vote(self, proposal_id: bytes, department: str, *, approves: bool) -> None:
        key, votes = self._proposed.get(proposal_id, (b"", {}))
        if not key:
            return
        votes[department] = approves
        if (
            100 * sum(votes.values())
            > SETTINGS["key-threshold-percent"].default * self._departments
        ):
            del self._proposed[proposal_id]
            self._revoke(key)

    def _revoke(self, key: bytes) -> None:
        assert self._owner.pop(key, None) is not None, "a key is revoked that was not in force"
        self.counts["key-revoked"] += 1


def record_id_of(raw: bytes) -> bytes:
    """Return the id of an encoded record."""
    return parse_record(raw).record_id
