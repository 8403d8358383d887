"""Genesis and enrolment: departments start a ledger without handing out a private key.

Each department makes an *enrolment*: its name, its record keys and its nodes. Every key in it signs
it, which shows that the department holds the private half. One person assembles the enrolments into
a *genesis*. Every founder compares its fingerprint by telephone and signs it with a record key. A
department or node that joins later makes an enrolment for that ledger too, and a member proposes it
(`contracts.governance`).

If the voters of a ledger are lost, the remaining departments found one that *continues* it. Its
genesis names the last certified block of the old ledger, and more than half of the departments sign
it (`contracts.successor_ledger`).

    ledger id = SHA-256(genesis bytes)

Both are small JSON files that people can mail and read. Only the encoded bytes inside count.
"""

import base64
import binascii
from collections.abc import Iterable
from dataclasses import dataclass, replace
from hashlib import sha256
from typing import Annotated, Literal, TypeVar

import msgspec
from msgspec import Meta

from ledger.checkpoints import Certificate
from ledger.codec import Decoder, Format, check_name
from ledger.errors import BadSignature, Malformed, SignatureMissing, SignedAnother
from ledger.signatures import Signer, verify
from ledger.statements import enrolment_statement, genesis_statement
from ledger.types import Hash, Identifier, Natural, NodeId, PublicKey, Signature

GENESIS_BYTES_MAX = 1024 * 1024
"""Limit of a genesis, in bytes."""

GENESIS_FILE_BYTES_MAX = 4 * GENESIS_BYTES_MAX
"""Limit of a genesis or enrolment file, in bytes of JSON."""

JOINING_BYTES_MAX = 3 * 1024
"""Limit, in bytes, of the enrolment of a department or node that joins later.

A record's body contains it.
"""

JOINING_KEYS_MAX = 32
"""Limit of the keys in such an enrolment."""

LINEAGE_MAX = 64
"""Limit of the ledgers in a genesis file: the one that it founds, and those that it continues."""

LYING_VOTERS = "lying-voters"
"""The setting on which certificates depend (`ledger.checkpoints`). Only genesis sets it."""

Title = Annotated[str, Meta(min_length=1, max_length=200)]
Address = Annotated[str, Meta(pattern=r"\A[A-Za-z0-9.\[\]:-]{1,253}:[0-9]{1,5}\Z")]


class RecordKey(Format, frozen=True):
    """A key with which a department signs records.

    holder: the office or service that has it, never a person: it stays on the ledger for ever.
    """

    key: PublicKey
    holder: Title


class NodeDescription(Format, frozen=True):
    """One node: its four public keys, each for one purpose, and its address for peers.

    node_id: the checkpoint key, which *is* the node's id. proposal_key: signs what the node
    proposes as a leader. tls_key: the node's in TLS. publication_key: signs the node's own log of
    the ledger, for transparency-log tools. rpc_address: host:port for peers.
    """

    node_id: NodeId
    proposal_key: PublicKey
    tls_key: PublicKey
    publication_key: PublicKey
    rpc_address: Address

    def keys(self) -> tuple[bytes, ...]:
        """Return every key in the order of the fields."""
        return (self.node_id, self.proposal_key, self.tls_key, self.publication_key)


class EnrolledDepartment(Format, frozen=True):
    """A member of the consortium.

    department: its short name. title: its full name. record_keys: the keys that sign its records.
    An enrolment has at least one. nodes: those that it runs. recovery_key: enrols a new record key
    for it (`key.recover`); its private half is on paper. None for no new one.
    """

    department: Identifier
    title: Title
    record_keys: Annotated[tuple[RecordKey, ...], Meta(max_length=32)]
    nodes: Annotated[tuple[NodeDescription, ...], Meta(max_length=8)]
    recovery_key: PublicKey | None = None

    def keys(self) -> tuple[bytes, ...]:
        """Return every key of the department: record keys, its nodes' keys, the recovery key."""
        record_keys = tuple(entry.key for entry in self.record_keys)
        recovery = () if self.recovery_key is None else (self.recovery_key,)
        return record_keys + tuple(key for node in self.nodes for key in node.keys()) + recovery


class Enrolment(Format, frozen=True):
    """A department's request to take part.

    It goes to the person who assembles the genesis, or to a member who proposes it.

    ledger_id: the ledger to join; 32 zero bytes for founders. created_ms: Unix time.
    """

    version: Literal[1]
    ledger_id: Hash
    department: EnrolledDepartment
    created_ms: Natural


class SignedEnrolment(Format, frozen=True):
    """An enrolment that travels in a record's body.

    enrolment: its bytes. signatures: over the statement `enrolment`, one by each key of the
    department: its record keys, its nodes' keys in the order of their fields, its recovery key.
    """

    enrolment: Annotated[bytes, Meta(max_length=JOINING_BYTES_MAX)]
    signatures: Annotated[tuple[Signature, ...], Meta(max_length=JOINING_KEYS_MAX)]


class Setting(Format, frozen=True):
    """A number that the consortium agreed on (`contracts.consortium.SETTINGS`)."""

    name: Identifier
    value: Natural


class Predecessor(Format, frozen=True):
    """The ledger that a genesis continues.

    certificate: of its last certified block. The new ledger goes on from that block's height, tree
    and state. earlier: ids of the ledgers that it continued itself, oldest first. suspended:
    departments that decide nothing until ballots resume them; sorted.
    """

    certificate: Certificate
    earlier: Annotated[tuple[Hash, ...], Meta(max_length=LINEAGE_MAX - 2)]
    suspended: tuple[Identifier, ...]


class Genesis(Format, frozen=True):
    """The first height: the members, the voters and the settings.

    A ledger may continue another one (`contracts.successor_ledger`). Then `departments` are those
    in force at the end of the old ledger, also without any key, and `settings` those of the old
    genesis that no ballots change. The others go on with the state.

    No key stands in it twice. All departments together have at most 64 nodes.

    created_ms: Unix time. departments: sorted by short name, each once. voters: sorted, each once,
    and each a node of some department. settings: sorted by name, each once; the others have their
    defaults. suite: the cryptography of the whole ledger. 1 is Ed25519 with SHA-256. Another suite
    gets another number; its keys, signatures and hashes may have other lengths. continues: the old
    ledger.
    """

    later = (1,)

    version: Literal[1]
    title: Title
    created_ms: Natural
    departments: Annotated[tuple[EnrolledDepartment, ...], Meta(min_length=1, max_length=1024)]
    voters: Annotated[tuple[NodeId, ...], Meta(min_length=1, max_length=64)]
    settings: tuple[Setting, ...]
    suite: Literal[1] = 1
    continues: Predecessor | None = None

    @property
    def height(self) -> int:
        """The height at which the ledger begins. Its first block has the next one."""
        return 0 if self.continues is None else self.continues.certificate.height

    @property
    def lying_voters(self) -> int:
        """The number of voters that may lie without a second certificate for one height."""
        return next((entry.value for entry in self.settings if entry.name == LYING_VOTERS), 0)


class FounderSignature(Format, frozen=True):
    """A founder's signature over `genesis_statement`, made with one of its record keys."""

    department: Identifier
    key: PublicKey
    signature: Signature


_GENESIS: Decoder[Genesis] = Decoder(Genesis, what="genesis", bytes_max=GENESIS_BYTES_MAX)
_ENROLMENT: Decoder[Enrolment] = Decoder(Enrolment, what="enrolment", bytes_max=GENESIS_BYTES_MAX)


class _GenesisJson(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    concordat: Literal["genesis/1"]
    fingerprint: str
    genesis: str
    signatures: tuple[dict[str, str], ...]
    continues: "_GenesisJson | None" = None


class _EnrolmentJson(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    concordat: Literal["enrolment/1"]
    fingerprint: str
    enrolment: str
    signatures: tuple[str, ...]


_Content = TypeVar("_Content", _GenesisJson, _EnrolmentJson)


def fingerprint(digest: bytes) -> str:
    """Return a digest as twelve groups of five digits (about 199 bits), to compare by telephone."""
    number = int.from_bytes(sha256(b"concordat/fingerprint/v1\x00" + digest).digest(), "big")
    groups = []
    for _ in range(12):
        number, group = divmod(number, 100_000)
        groups.append(f"{group:05d}")
    return " ".join(groups)


@dataclass(frozen=True, slots=True)
class GenesisFile:
    """A genesis with its founders' signatures. An auditor has to trust nothing else.

    before: the genesis file of the ledger that this one continues, if any.
    """

    genesis: Genesis
    genesis_bytes: bytes
    signatures: tuple[FounderSignature, ...]
    before: "GenesisFile | None" = None

    @property
    def ledger_id(self) -> bytes:
        """SHA-256 of the genesis' bytes, 32 bytes."""
        return sha256(self.genesis_bytes).digest()

    @property
    def fingerprint(self) -> str:
        """The ledger id as digits, to compare by telephone."""
        return fingerprint(self.ledger_id)

    @property
    def lineage(self) -> "tuple[GenesisFile, ...]":
        """This file, and those of all ledgers that it continues, oldest first."""
        return (*(() if self.before is None else self.before.lineage), self)

    @property
    def voting(self) -> tuple[str, ...]:
        """The departments whose nodes vote at first."""
        voters = set(self.genesis.voters)
        return tuple(
            entry.department
            for entry in self.genesis.departments
            if not voters.isdisjoint(node.node_id for node in entry.nodes)
        )

    def to_json(self) -> bytes:
        """Return the file's content."""
        return msgspec.json.format(msgspec.json.encode(self._json()), indent=2) + b"\n"

    def _json(self) -> _GenesisJson:
        return _GenesisJson(
            concordat="genesis/1",
            fingerprint=self.fingerprint,
            genesis=_to_text(self.genesis_bytes),
            signatures=tuple(
                {
                    "department": entry.department,
                    "key": entry.key.hex(),
                    "signature": _to_text(entry.signature),
                }
                for entry in self.signatures
            ),
            continues=None if self.before is None else self.before._json(),
        )

    def signed(self, department: str, signer: Signer) -> "GenesisFile":
        """Return the file with a founder's signature alone. Raises BadSignature if it has no such
        key."""
        signature = signer.sign(genesis_statement(self.ledger_id))
        made = replace(
            self, signatures=(FounderSignature(department, signer.public_key, signature),)
        )
        made.check_signatures()
        return made

    def merged(self, others: "Iterable[GenesisFile]") -> "GenesisFile":
        """Return the file with the signatures of copies, too. Raises BadSignature, or Malformed if
        one is no copy."""
        signatures = {entry.department: entry for entry in self.signatures}
        for other in others:
            if other.genesis_bytes != self.genesis_bytes:
                raise Malformed(
                    "genesis files",
                    f"they differ: the fingerprints are {self.fingerprint} and {other.fingerprint}",
                )
            signatures |= {entry.department: entry for entry in other.signatures}
        made = replace(self, signatures=tuple(entry for _, entry in sorted(signatures.items())))
        made.check_signatures()
        return made

    def joined(self, kept: "GenesisFile", name: str) -> "GenesisFile":
        """Return a continuation with the signatures that a department has kept on a copy of it.

        With two different ones, two groups could each continue the ledger. kept: the newest that
        the department has signed. name: of that file. Raises SignedAnother if it is not a copy, and
        not of a ledger that this file continues. Raises BadSignature if it is damaged.
        """
        own, known = ([file.ledger_id for file in each.lineage] for each in (self, kept))
        if own[0] == known[0] and own[: len(known)] != known:
            raise SignedAnother(name, "the department has signed another continuation")
        return self.merged([kept]) if own == known else self

    def missing_founders(self) -> tuple[str, ...]:
        """Return the departments of the genesis that have not signed yet, in order."""
        signed = {entry.department for entry in self.signatures}
        return tuple(
            entry.department for entry in self.genesis.departments if entry.department not in signed
        )

    @property
    def signatures_missing(self) -> int:
        """The number of signatures that the file still needs.

        Every founder has to sign. A ledger that continues another one needs more than half of the
        departments. So two groups cannot both continue it.
        """
        count = len(self.genesis.departments)
        needed = count if self.genesis.continues is None else count // 2 + 1
        return max(0, needed - (count - len(self.missing_founders())))

    def check(self) -> None:
        """Check that enough founders have signed, and that the ledger continues the one before.

        Raises BadSignature with the names of those who have not signed, or Malformed.
        """
        self._check_continued()
        if self.signatures_missing:
            missing = ", ".join(self.missing_founders())
            if self.before is None:
                raise SignatureMissing("genesis", f"not signed by {missing}")
            few = f"{self.signatures_missing} more needed"
            raise BadSignature("genesis", f"not signed by {missing}; {few}")
        self.check_signatures()

    def _check_continued(self) -> None:
        """Check the genesis against that of the ledger that it continues. Raises as `check`."""
        continues, before = self.genesis.continues, self.before
        if continues is None or before is None:
            if continues is not None or before is not None:
                raise Malformed("genesis", "the file lacks the genesis of the ledger before")
            return
        before.check()
        ids = tuple(file.ledger_id for file in before.lineage)
        if (*continues.earlier, continues.certificate.ledger_id) != ids:
            raise Malformed("genesis", "its certificate is not of the ledger that it continues")
        lying, allowed = self.genesis.lying_voters, before.genesis.lying_voters
        if lying != allowed:
            raise Malformed(
                "genesis", f"it sets {LYING_VOTERS} = {lying}, the ledger before has {allowed}"
            )

    def check_signatures(self) -> None:
        """Check the signatures that are there, at most one a department. Raises BadSignature.

        Record keys count. So do recovery keys, if the ledger continues another one.
        """
        statement = genesis_statement(self.ledger_id)
        keys: dict[str, set[bytes]] = {}
        for founder in self.genesis.departments:
            keys[founder.department] = {record_key.key for record_key in founder.record_keys}
            if self.genesis.continues is not None and founder.recovery_key is not None:
                keys[founder.department].add(founder.recovery_key)
        seen: set[str] = set()
        for entry in self.signatures:
            if entry.department in seen or entry.key not in keys.get(entry.department, set()):
                raise BadSignature(
                    "genesis", f"{entry.department} signed twice or with a key it has not enrolled"
                )
            seen.add(entry.department)
            if not verify(entry.key, statement, entry.signature):
                raise BadSignature("genesis", f"the signature of {entry.department} does not fit")


@dataclass(frozen=True, slots=True)
class EnrolmentFile:
    """An enrolment with one signature per key, in the order of `EnrolledDepartment.keys()`."""

    enrolment: Enrolment
    enrolment_bytes: bytes
    signatures: tuple[bytes, ...]

    @property
    def fingerprint(self) -> str:
        """The enrolment's digest as digits, to compare by telephone."""
        return fingerprint(sha256(self.enrolment_bytes).digest())

    def to_json(self) -> bytes:
        """Return the file's content."""
        content = _EnrolmentJson(
            concordat="enrolment/1",
            fingerprint=self.fingerprint,
            enrolment=_to_text(self.enrolment_bytes),
            signatures=tuple(_to_text(signature) for signature in self.signatures),
        )
        return msgspec.json.format(msgspec.json.encode(content), indent=2) + b"\n"

    def signed(self) -> SignedEnrolment:
        """Return the enrolment for a record's body. Raises Malformed if it is too large for one."""
        if len(self.enrolment_bytes) > JOINING_BYTES_MAX or len(self.signatures) > JOINING_KEYS_MAX:
            raise Malformed(
                "enrolment",
                f"{len(self.enrolment_bytes)} bytes and {len(self.signatures)} keys, at most "
                f"{JOINING_BYTES_MAX} and {JOINING_KEYS_MAX} can join at once",
            )
        return SignedEnrolment(self.enrolment_bytes, self.signatures)

    def check(self) -> None:
        """Check that every key has signed, which shows who holds its private half.

        Raises BadSignature.
        """
        keys = self.enrolment.department.keys()
        if len(keys) != len(self.signatures):
            raise BadSignature("enrolment", f"{len(keys)} keys but {len(self.signatures)} signed")
        statement = enrolment_statement(self.enrolment.ledger_id, self.enrolment_bytes)
        for key, signature in zip(keys, self.signatures, strict=True):
            if not verify(key, statement, signature):
                raise BadSignature("enrolment", f"key {key.hex()[:16]}… did not sign it")


def parse_genesis(data: bytes) -> Genesis:
    """Read a genesis. Order and uniqueness are checked, keys and rules are not.

    Raises Malformed.
    """
    genesis = _GENESIS.decode(data)
    names = [entry.department for entry in genesis.departments]
    settings = [setting.name for setting in genesis.settings]
    for what, values in (("departments", names), ("settings", settings)):
        if values != sorted(set(values)):
            raise Malformed("genesis", f"its {what} are not sorted and unique")
    if list(genesis.voters) != sorted(set(genesis.voters)):
        raise Malformed("genesis", "its voters are not sorted and unique")
    keys = [key for entry in genesis.departments for key in entry.keys()]
    if len(keys) != len(set(keys)):
        raise Malformed("genesis", "one key is enrolled twice")
    nodes = {node.node_id for entry in genesis.departments for node in entry.nodes}
    if not nodes.issuperset(genesis.voters):
        raise Malformed("genesis", "a voter is no department's node")
    return genesis


def parse_genesis_file(data: bytes) -> GenesisFile:
    """Read a genesis file. Founders' signatures are not checked. Raises Malformed."""
    content = _json(data, _GenesisJson, "genesis file")
    count, oldest = 1, content
    while oldest.continues is not None:
        count, oldest = count + 1, oldest.continues
    if count > LINEAGE_MAX:  # the parser calls itself for each ledger
        raise Malformed("genesis file", f"{count} ledgers, at most {LINEAGE_MAX} are allowed")
    return _genesis_file(content)


def _genesis_file(content: _GenesisJson) -> GenesisFile:
    genesis_bytes = _from_text(content.genesis, "genesis file")
    signatures = []
    for entry in content.signatures:
        try:
            signatures.append(
                msgspec.convert(
                    [
                        entry["department"],
                        bytes.fromhex(entry["key"]),
                        _from_text(entry["signature"], "genesis file"),
                    ],
                    FounderSignature,
                )
            )
        except (KeyError, ValueError, msgspec.ValidationError) as error:
            raise Malformed(
                "genesis file", f"a founder's signature is unreadable: {error}"
            ) from None
    before = None if content.continues is None else _genesis_file(content.continues)
    parsed = GenesisFile(parse_genesis(genesis_bytes), genesis_bytes, tuple(signatures), before)
    if content.fingerprint != parsed.fingerprint:
        raise Malformed("genesis file", "its fingerprint is not that of its genesis")
    return parsed


def parse_enrolment_file(data: bytes) -> EnrolmentFile:
    """Read an enrolment file. Its signatures are not checked. Raises Malformed."""
    content = _json(data, _EnrolmentJson, "enrolment file")
    enrolment_bytes = _from_text(content.enrolment, "enrolment file")
    signatures = tuple(_from_text(text, "enrolment file") for text in content.signatures)
    parsed = EnrolmentFile(_enrolment(enrolment_bytes), enrolment_bytes, signatures)
    if content.fingerprint != parsed.fingerprint:
        raise Malformed("enrolment file", "its fingerprint is not that of its content")
    return parsed


def open_enrolment(signed: SignedEnrolment) -> EnrolmentFile:
    """Read the enrolment in a record's body. Signatures are not checked. Raises Malformed."""
    return EnrolmentFile(_enrolment(signed.enrolment), signed.enrolment, signed.signatures)


def _enrolment(data: bytes) -> Enrolment:
    enrolment = _ENROLMENT.decode(data)
    if not enrolment.department.record_keys:
        raise Malformed("enrolment", "it has no record key")
    return enrolment


def _json(data: bytes, form: type[_Content], what: str) -> _Content:
    if len(data) > GENESIS_FILE_BYTES_MAX:
        raise Malformed(what, f"{len(data)} bytes, at most {GENESIS_FILE_BYTES_MAX} allowed")
    try:
        return msgspec.json.decode(data, type=form)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        check_name(data, form, what=what)
        raise Malformed(what, str(error)) from None


def _to_text(data: bytes) -> str:
    return base64.b64encode(data).decode("ascii")


def _from_text(text: str, what: str) -> bytes:
    try:
        return base64.b64decode(text.encode("ascii"), validate=True)
    except (binascii.Error, UnicodeEncodeError):
        raise Malformed(what, "a field is not base64") from None
