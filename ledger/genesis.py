"""Genesis and enrolment: how departments found a ledger without sharing a private key.

Each department creates an *enrolment* with its name, record keys and nodes. Every key in it signs
it, as proof of possession. One person assembles the enrolments into a *genesis*. Every founder
compares the genesis fingerprint by telephone and signs with a record key. A department or node that
joins later also creates an enrolment, which a member then proposes (`contracts.governance`).

If a ledger's voters are lost, the remaining departments found a *successor ledger* (disaster
recovery). Its genesis references the last certified block of the predecessor, and more than half of
the departments must sign it (`contracts.successor_ledger`).

    ledger id = SHA-256(genesis bytes)

Both are small JSON files that can be emailed and read. Only the encoded bytes inside them are
authoritative.
"""

import base64
import binascii
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from hashlib import sha256
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from ledger.checkpoints import Certificate
from ledger.codec import Decoder, Format, check_file_kind, find_unknown_members
from ledger.errors import (
    BadSignature,
    ConflictingGenesis,
    Malformed,
    NewerFormatVersion,
    SignatureMissing,
)
from ledger.signatures import SigningKey, is_valid_signature
from ledger.statements import enrolment_statement, genesis_statement
from ledger.text_files import normalize_text
from ledger.translations import Translations, check_order
from ledger.types import Hash, Identifier, Natural, NodeId, PublicKey, Signature

GENESIS_BYTES_MAX = 1024 * 1024
"""Maximum size of an encoded genesis."""

GENESIS_FILE_BYTES_MAX = 4 * GENESIS_BYTES_MAX
"""Maximum size of a genesis or enrolment file (JSON)."""

JOINING_BYTES_MAX = 3 * 1024
"""Maximum size of the enrolment of a department or node that joins later.

It has to fit into a record's body.
"""

JOINING_KEYS_MAX = 32
"""Maximum number of keys in such an enrolment."""

LINEAGE_MAX = 64
"""Maximum number of ledgers in a genesis file: the new one and all its predecessors."""

BYZANTINE_VOTERS = "byzantine-voters"
"""The setting that determines the certificate quorum (`ledger.checkpoints`). Fixed at genesis."""

PATTERNS_MAX = 16
"""Maximum number of patterns of the resident number."""

Pattern = Annotated[str, Meta(min_length=1, max_length=200)]
Title = Annotated[str, Meta(min_length=1, max_length=200)]
Address = Annotated[str, Meta(pattern=r"\A[A-Za-z0-9.\[\]:-]{1,253}:[0-9]{1,5}\Z")]


class RecordKey(Format, frozen=True):
    """A key with which a department signs records.

    Attributes:
        holder: The office or service that holds the key. Never a person, because it stays on the
            ledger permanently.
    """

    key: PublicKey
    holder: Title


class NodeDescription(Format, frozen=True):
    """A node's four single-purpose public keys and its peer address.

    Attributes:
        node_id: The checkpoint key, which also serves as the node's id.
        proposal_key: Signs the entries that the node proposes as leader.
        tls_key: Authenticates the node in TLS.
        publication_key: Signs the node's own log of the ledger, for transparency-log tools.
        rpc_address: The host:port at which peers connect.
    """

    node_id: NodeId
    proposal_key: PublicKey
    tls_key: PublicKey
    publication_key: PublicKey
    rpc_address: Address

    def keys(self) -> tuple[bytes, ...]:
        """Return all keys in field order."""
        return (self.node_id, self.proposal_key, self.tls_key, self.publication_key)


class EnrolledDepartment(Format, frozen=True):
    """A member of the consortium.

    Attributes:
        department: Short name.
        title: Full name.
        record_keys: The keys that sign its records. An enrolment has at least one.
        nodes: The nodes that it runs.
        recovery_key: Key that can enrol a new record key (`key.recover`). The private key is stored
            on paper. None if no new recovery key is enrolled.
        translations: Of the title.
    """

    department: Identifier
    title: Title
    record_keys: Annotated[tuple[RecordKey, ...], Meta(max_length=32)]
    nodes: Annotated[tuple[NodeDescription, ...], Meta(max_length=8)]
    recovery_key: PublicKey | None = None
    translations: Translations = ()

    def __post_init__(self) -> None:
        """Reject translations that are not in canonical order."""
        check_order(self.translations)

    def keys(self) -> tuple[bytes, ...]:
        """Return all of the department's keys: record keys, node keys, then the recovery key."""
        record_keys = tuple(entry.key for entry in self.record_keys)
        recovery = () if self.recovery_key is None else (self.recovery_key,)
        return record_keys + tuple(key for node in self.nodes for key in node.keys()) + recovery


class Enrolment(Format, frozen=True):
    """A department's request to join a ledger.

    It is sent to the person who assembles the genesis, or to a member who proposes it.

    Attributes:
        ledger_id: The ledger to join, or 32 zero bytes for founders.
    """

    version: Literal[1]
    ledger_id: Hash
    department: EnrolledDepartment


class SignedEnrolment(Format, frozen=True):
    """An enrolment embedded in a record's body.

    Attributes:
        enrolment: The encoded enrolment.
        signatures: One signature over the `enrolment` statement by each of the department's keys:
            its record keys, its nodes' keys in field order, then its recovery key.
    """

    enrolment: Annotated[bytes, Meta(max_length=JOINING_BYTES_MAX)]
    signatures: Annotated[tuple[Signature, ...], Meta(max_length=JOINING_KEYS_MAX)]


class Setting(Format, frozen=True):
    """A numeric consortium setting (`contracts.consortium.SETTINGS`)."""

    name: Identifier
    value: Natural


class ResidentNumber(Format, frozen=True):
    """The number with which people sign in to My data (`contracts.resident_number`).

    Attributes:
        title: What people call it, such as "Citizen service number".
        patterns: Regular expressions of fixed length, such as `[0-9]{9}`. The official spelling of
            each number matches one of them.
        translations: Of the title.
    """

    title: Title
    patterns: Annotated[tuple[Pattern, ...], Meta(min_length=1, max_length=PATTERNS_MAX)]
    translations: Translations = ()

    def __post_init__(self) -> None:
        """Reject translations that are not in canonical order."""
        check_order(self.translations)


class Predecessor(Format, frozen=True):
    """The ledger that a successor ledger continues.

    Attributes:
        certificate: Certificate of its last certified block. The successor starts from that block's
            height, tree and state.
        earlier: Ids of its own predecessors, oldest first.
        suspended: Departments that take no part in decisions until a governance vote reinstates
            them, sorted.
    """

    certificate: Certificate
    earlier: Annotated[tuple[Hash, ...], Meta(max_length=LINEAGE_MAX - 2)]
    suspended: tuple[Identifier, ...]


class Genesis(Format, frozen=True):
    """The initial configuration of a ledger: its members, voters and settings.

    For a successor ledger (`contracts.successor_ledger`), `departments` are the members at the end
    of the predecessor, including those without any key, and `settings` are those of the old genesis
    that governance cannot change. The other settings carry over with the state.

    No key occurs twice. All departments together have at most 64 nodes.

    Attributes:
        created_ms: Unix time.
        departments: The members, sorted by short name, without duplicates.
        voters: Ids of departments' nodes, sorted, without duplicates.
        settings: Sorted by name, without duplicates. Omitted settings have their defaults.
        suite: The cipher suite of the whole ledger. 1 is Ed25519 with SHA-256. Another suite would
            get another number, and its keys, signatures and hashes may have other lengths.
        translations: Of the title.
        resident_number: None if the founders declare none, and for a successor ledger, which
            inherits it with the state.
        continues: The predecessor, if this is a successor ledger.
    """

    later = (1,)

    version: Literal[1]
    title: Title
    created_ms: Natural
    departments: Annotated[tuple[EnrolledDepartment, ...], Meta(min_length=1, max_length=1024)]
    voters: Annotated[tuple[NodeId, ...], Meta(min_length=1, max_length=64)]
    settings: tuple[Setting, ...]
    suite: Literal[1] = 1
    translations: Translations = ()
    resident_number: ResidentNumber | None = None
    continues: Predecessor | None = None

    def __post_init__(self) -> None:
        """Reject translations that are not in canonical order."""
        check_order(self.translations)

    @property
    def height(self) -> int:
        """The height at which the ledger starts. Its first block is at the next height."""
        return 0 if self.continues is None else self.continues.certificate.height

    @property
    def byzantine_voters(self) -> int:
        """The number of Byzantine voters tolerated without two certificates for one height."""
        return next((entry.value for entry in self.settings if entry.name == BYZANTINE_VOTERS), 0)


class FounderSignature(Format, frozen=True):
    """A founder's signature over `genesis_statement`, by one of its record keys."""

    department: Identifier
    key: PublicKey
    signature: Signature


_GENESIS: Decoder[Genesis] = Decoder(Genesis, what="genesis", bytes_max=GENESIS_BYTES_MAX)
_ENROLMENT: Decoder[Enrolment] = Decoder(Enrolment, what="enrolment", bytes_max=GENESIS_BYTES_MAX)


class _GenesisJson(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    concordat: Literal["genesis/5"]
    fingerprint: str
    genesis: str
    signatures: tuple[dict[str, str], ...]
    continues: _GenesisJson | None = None


class _EnrolmentJson(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    concordat: Literal["enrolment/1"]
    fingerprint: str
    enrolment: str
    signatures: tuple[str, ...]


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
    """A genesis with its founders' signatures. This is an auditor's initial trust anchor.

    Attributes:
        predecessor: The genesis file of the ledger that this one continues, if any.
    """

    genesis: Genesis
    genesis_bytes: bytes
    signatures: tuple[FounderSignature, ...]
    predecessor: GenesisFile | None = None

    @property
    def ledger_id(self) -> bytes:
        """SHA-256 of the encoded genesis, 32 bytes."""
        return sha256(self.genesis_bytes).digest()

    @property
    def first_ledger_id(self) -> bytes:
        """The id of the oldest ledger in the lineage, 32 bytes.

        Commitments and derived ids use it, so that they remain valid on a successor ledger.
        Signatures use `ledger_id`, so that they cannot be replayed there.
        """
        return self.lineage[0].ledger_id

    @property
    def ledger_ids(self) -> tuple[bytes, ...]:
        """The ids of all predecessors, oldest first, followed by `ledger_id`."""
        return tuple(file.ledger_id for file in self.lineage)

    @property
    def fingerprint(self) -> str:
        """The ledger id as digits, to compare by telephone."""
        return fingerprint(self.ledger_id)

    @property
    def lineage(self) -> tuple[GenesisFile, ...]:
        """The genesis files of all predecessors, oldest first, followed by this one."""
        return (*(() if self.predecessor is None else self.predecessor.lineage), self)

    @property
    def voting(self) -> tuple[str, ...]:
        """The departments whose nodes are the initial voters."""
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
            concordat="genesis/5",
            fingerprint=self.fingerprint,
            genesis=_to_base64(self.genesis_bytes),
            signatures=tuple(
                {
                    "department": entry.department,
                    "key": entry.key.hex(),
                    "signature": _to_base64(entry.signature),
                }
                for entry in self.signatures
            ),
            continues=None if self.predecessor is None else self.predecessor._json(),
        )

    def signed(self, department: str, signer: SigningKey) -> GenesisFile:
        """Return a copy of the file that carries only this founder's signature.

        Raises:
            BadSignature: The key is not enrolled for the department.
        """
        signature = signer.sign(genesis_statement(self.ledger_id))
        result = replace(
            self, signatures=(FounderSignature(department, signer.public_key, signature),)
        )
        result.check_signatures()
        return result

    def merged(self, others: Iterable[GenesisFile]) -> GenesisFile:
        """Return the file with the signatures of other copies of it added.

        Raises:
            BadSignature: A signature is invalid.
            Malformed: One of the files contains a different genesis.
        """
        signatures = {entry.department: entry for entry in self.signatures}
        for other in others:
            if other.genesis_bytes != self.genesis_bytes:
                raise Malformed(
                    "genesis files",
                    f"they differ: the fingerprints are {self.fingerprint} and {other.fingerprint}",
                )
            signatures |= {entry.department: entry for entry in other.signatures}
        result = replace(self, signatures=tuple(entry for _, entry in sorted(signatures.items())))
        result.check_signatures()
        return result

    def merged_with_stored(self, stored: GenesisFile, name: str) -> GenesisFile:
        """Check this successor genesis against one signed earlier, and merge them if identical.

        If a department signed two different successors, two groups could each continue the ledger.

        Args:
            stored: The latest genesis file that the department has signed.
            name: Name of that file, for errors.

        Raises:
            ConflictingGenesis: `stored` has the same origin but is neither a copy nor a predecessor
                of this file.
            BadSignature: `stored` is corrupt.
        """
        lineage, stored_lineage = self.ledger_ids, stored.ledger_ids
        if lineage[0] == stored_lineage[0] and lineage[: len(stored_lineage)] != stored_lineage:
            raise ConflictingGenesis(name, "the department has signed another successor ledger")
        return self.merged([stored]) if lineage == stored_lineage else self

    def missing_founders(self) -> tuple[str, ...]:
        """Return the departments of the genesis that have not signed yet, in order."""
        signed = {entry.department for entry in self.signatures}
        return tuple(
            entry.department for entry in self.genesis.departments if entry.department not in signed
        )

    @property
    def signatures_missing(self) -> int:
        """The number of signatures still required.

        Every founder must sign a new ledger. A successor ledger needs more than half of the
        departments, so that two groups cannot both continue the same ledger.
        """
        count = len(self.genesis.departments)
        needed = count if self.genesis.continues is None else count // 2 + 1
        return max(0, needed - (count - len(self.missing_founders())))

    def check(self) -> None:
        """Verify that enough founders have signed and that the link to any predecessor is valid.

        Raises:
            BadSignature: A signature is invalid or missing. The message lists who has not signed.
            Malformed: The genesis does not match its predecessor.
        """
        self._check_predecessor()
        if self.signatures_missing:
            missing = ", ".join(self.missing_founders())
            if self.predecessor is None:
                raise SignatureMissing("genesis", f"not signed by {missing}")
            shortfall = f"{self.signatures_missing} more needed"
            raise BadSignature("genesis", f"not signed by {missing}; {shortfall}")
        self.check_signatures()

    def _check_predecessor(self) -> None:
        """Validate the genesis against that of its predecessor. Raises like `check`."""
        continues, predecessor = self.genesis.continues, self.predecessor
        if continues is None or predecessor is None:
            if continues is not None or predecessor is not None:
                raise Malformed("genesis", "the file lacks the genesis of the predecessor")
            return
        predecessor.check()
        if (*continues.earlier, continues.certificate.ledger_id) != predecessor.ledger_ids:
            raise Malformed("genesis", "its certificate does not belong to its predecessor")
        tolerated, allowed = self.genesis.byzantine_voters, predecessor.genesis.byzantine_voters
        if tolerated != allowed:
            raise Malformed(
                "genesis",
                f"it sets {BYZANTINE_VOTERS} = {tolerated}, its predecessor has {allowed}",
            )

    def check_signatures(self) -> None:
        """Verify the signatures that are present, at most one per department. Raises BadSignature.

        Record keys may sign. For a successor ledger, recovery keys may sign too.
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
            if not is_valid_signature(entry.key, statement, entry.signature):
                raise BadSignature("genesis", f"the signature of {entry.department} is invalid")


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
            enrolment=_to_base64(self.enrolment_bytes),
            signatures=tuple(_to_base64(signature) for signature in self.signatures),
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
        """Verify that every key has signed (proof of possession). Raises BadSignature."""
        keys = self.enrolment.department.keys()
        if len(keys) != len(self.signatures):
            raise BadSignature("enrolment", f"{len(keys)} keys but {len(self.signatures)} signed")
        statement = enrolment_statement(self.enrolment.ledger_id, self.enrolment_bytes)
        for key, signature in zip(keys, self.signatures, strict=True):
            if not is_valid_signature(key, statement, signature):
                raise BadSignature("enrolment", f"key {key.hex()[:16]}… did not sign it")


def parse_genesis(data: bytes) -> Genesis:
    """Parse a genesis. Validates order and uniqueness, not keys or settings. Raises Malformed."""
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
    """Parse a genesis file without verifying the founders' signatures. Raises Malformed."""
    content = parse_json_file(data, _GenesisJson, "genesis file")
    count, oldest = 1, content
    while oldest.continues is not None:
        count, oldest = count + 1, oldest.continues
    if count > LINEAGE_MAX:  # bounds the recursion below
        raise Malformed("genesis file", f"{count} ledgers, at most {LINEAGE_MAX} are allowed")
    return _build_genesis_file(content)


def _build_genesis_file(content: _GenesisJson) -> GenesisFile:
    genesis_bytes = _from_base64(content.genesis, "genesis file")
    signatures = []
    for entry in content.signatures:
        try:
            signatures.append(
                msgspec.convert(
                    [
                        entry["department"],
                        bytes.fromhex(entry["key"]),
                        _from_base64(entry["signature"], "genesis file"),
                    ],
                    FounderSignature,
                )
            )
        except (KeyError, ValueError, msgspec.ValidationError) as error:
            raise Malformed(
                "genesis file", f"a founder's signature is unreadable: {error}"
            ) from None
    predecessor = None if content.continues is None else _build_genesis_file(content.continues)
    parsed = GenesisFile(
        parse_genesis(genesis_bytes), genesis_bytes, tuple(signatures), predecessor
    )
    if content.fingerprint != parsed.fingerprint:
        raise Malformed("genesis file", "its fingerprint does not match its genesis")
    return parsed


def parse_enrolment_file(data: bytes) -> EnrolmentFile:
    """Parse an enrolment file without verifying its signatures. Raises Malformed."""
    content = parse_json_file(data, _EnrolmentJson, "enrolment file")
    enrolment_bytes = _from_base64(content.enrolment, "enrolment file")
    signatures = tuple(_from_base64(text, "enrolment file") for text in content.signatures)
    parsed = EnrolmentFile(_parse_enrolment(enrolment_bytes), enrolment_bytes, signatures)
    if content.fingerprint != parsed.fingerprint:
        raise Malformed("enrolment file", "its fingerprint does not match its content")
    return parsed


def open_enrolment(signed: SignedEnrolment) -> EnrolmentFile:
    """Parse the enrolment in a record's body without verifying its signatures. Raises Malformed."""
    return EnrolmentFile(_parse_enrolment(signed.enrolment), signed.enrolment, signed.signatures)


def _parse_enrolment(data: bytes) -> Enrolment:
    enrolment = _ENROLMENT.decode(data)
    if not enrolment.department.record_keys:
        raise Malformed("enrolment", "it has no record key")
    return enrolment


def parse_json_file[Content: msgspec.Struct](
    data: bytes, file_type: type[Content], what: str
) -> Content:
    """Parse a small JSON file that may have been emailed. Raises Malformed."""
    if len(data) > GENESIS_FILE_BYTES_MAX:
        raise Malformed(what, f"{len(data)} bytes, at most {GENESIS_FILE_BYTES_MAX} allowed")
    data = normalize_text(data).removesuffix(b"\n")  # so that truncation is reported as such
    try:
        return msgspec.json.decode(data, type=file_type)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        check_file_kind(data, file_type, what=what)
        unknown = find_unknown_members(data, file_type)
        if unknown is not None and not unknown.has_unknown_value:
            with suppress(msgspec.ValidationError):
                msgspec.convert(unknown.known, file_type)
                raise NewerFormatVersion(what, unknown.descriptions[0]) from None
        raise Malformed(what, str(error)) from None


def _to_base64(data: bytes) -> str:
    return base64.b64encode(data).decode("ascii")


def _from_base64(text: str, what: str) -> bytes:
    try:
        return base64.b64decode(text.encode("ascii"), validate=True)
    except binascii.Error, UnicodeEncodeError:
        raise Malformed(what, "a field is not base64") from None
