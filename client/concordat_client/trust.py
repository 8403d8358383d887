"""The trust root: determines which voters may certify a block at each height.

A *voter chain* file contains the blocks that have changed the voters since the genesis. Each of
them is verified against the voters in force before it. The discarded keys of former voters can sign
an invented past, so a checkpoint must also be confirmed by a *trust anchor*: the block at which the
chain ends. Get the chain from a node that you trust, never from the sender of the proof.
"""

from base64 import b64encode
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any

from . import formats
from .encoding import (
    GENESIS_FILE_VERSION,
    File,
    OlderVersion,
    array,
    from_base64,
    ignore_unknown,
    literal,
    members,
    parse_canonical_json,
    parse_json,
    read_text_file,
    unpack,
)
from .errors import InvalidProof, NewerVersion, UnconfirmedProof
from .hashing import (
    digest,
    is_consistent,
    is_valid_signature,
    split_hashes,
    verify_inclusion,
    verify_state_proof,
)

FILE_BYTES_MAX = 64 * 1024 * 1024
"""Maximum size of a proof file or a voter chain."""

GENESIS_BYTES_MAX = 4 * 1024 * 1024

VOTER_CHAIN_REMEDY = (
    "If the voters have changed since the genesis, also pass the ledger's latest voter chain. "
    "Download it from /verify/voters.json at a department that you trust."
)


class VoterMismatch(InvalidProof):
    """The signers are not a quorum of the known voters. A newer voter chain may resolve this."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason, remedy=VOTER_CHAIN_REMEDY)


@dataclass(frozen=True, slots=True)
class Signer:
    """A node's signature on a checkpoint. `timestamp_s` is Unix time by that node's clock."""

    node_id: bytes
    timestamp_s: int
    signature: bytes


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """The size and root of the ledger's Merkle tree after the block at `height`."""

    height: int
    tree_size: int
    root: bytes


VoterSets = tuple[tuple[bytes, ...], ...]
"""Voter sets. A quorum of each set must sign."""


@dataclass(frozen=True, slots=True)
class Anchor:
    """A trusted point in the ledger's history.

    Attributes:
        height: The block's height, or 0 for the genesis.
        voters: The voters after that block.
        time_ms: Unix time. The anchor says nothing about keys that were discarded later.
    """

    height: int
    voters: VoterSets
    time_ms: int


class TrustRoot:
    """A verified genesis file and the known changes of the voters.

    Attributes:
        ledger_id: The ledger's 32-byte ID.
        ledger_ids: `ledger_id`, followed by the IDs of all predecessor ledgers, newest first.
        fingerprint: Twelve groups of digits for comparing the ledger ID out of band.
        anchor: The end of the voter chain, or the genesis if there is no chain.
    """

    def __init__(self, genesis: File, voters: File | None = None) -> None:
        """Load and verify the genesis file and an optional voter chain, each a path or bytes.

        Raises:
            InvalidProof: A file fails verification.
            NewerVersion: Only a later version can read a file.
            ConcordatError: A file cannot be read.
        """
        with _attribute_errors("genesis file", genesis):
            self._load_genesis(read_text_file(genesis))
        if voters is not None:
            with _attribute_errors("voter chain", voters):
                self._apply_chain(read_text_file(voters))

    def _load_genesis(self, genesis: bytes) -> None:
        file = _order_members(parse_json(genesis, bytes_max=GENESIS_BYTES_MAX))
        content = members(
            concordat=literal(f"genesis/{GENESIS_FILE_VERSION}"),
            fingerprint=str,
            genesis=from_base64,
            signatures=array(_parse_founder_signature),
        )(file)
        self.ledger_id = digest(content["genesis"])
        self.fingerprint = _fingerprint(self.ledger_id)
        if content["fingerprint"] != self.fingerprint:
            raise InvalidProof("the genesis file's fingerprint does not match its content")
        decoded = unpack(content["genesis"], formats.GENESIS, bytes_max=1024 * 1024)
        is_first = decoded["continues"] is None
        self._verify_founders(decoded["departments"], content["signatures"], require_all=is_first)
        self.ledger_ids: tuple[bytes, ...] = (self.ledger_id,)
        if not is_first:
            predecessor = decoded["continues"]
            self.ledger_ids += (
                predecessor["certificate"]["ledger_id"],
                *reversed(predecessor["earlier"]),
            )
        settings = {entry["name"]: entry["value"] for entry in decoded["settings"]}
        self._byzantine_voters = settings.get("byzantine-voters", 0)
        self._changes: list[tuple[int, VoterSets]] = [(0, (tuple(decoded["voters"]),))]
        self.anchor = Anchor(0, self._changes[0][1], decoded["created_ms"])
        self._end: Checkpoint | None = None
        self._consistency: Any = None
        self._departments = {
            node["node_id"]: entry["department"]
            for entry in decoded["departments"]
            for node in entry["nodes"]
        }
        if decoded["voters"] != sorted(self._departments.keys() & decoded["voters"]):
            raise InvalidProof("the genesis voters are not a sorted list of its nodes")

    def _verify_founders(
        self, departments: list[Any], signatures: list[Any], *, require_all: bool
    ) -> None:
        """Verify that each department signed once, with a record key listed in the genesis.

        Args:
            require_all: False for a successor ledger, which needs only a majority of the
                departments and also accepts their recovery keys.
        """
        founders = {item["department"]: item for item in departments}
        names = [item["department"] for item in signatures]
        if len(founders) != len(departments) or sorted({*founders} & {*names}) != sorted(names):
            raise InvalidProof("the genesis has a duplicate signer or one that is not a founder")
        if len(names) < len(founders) if require_all else 2 * len(names) <= len(founders):
            raise InvalidProof("too few founders have signed the genesis")
        message = b"concordat/genesis/v1\x00" + self.ledger_id
        for item in signatures:
            founder = founders[item["department"]]
            valid_keys = [record_key["key"] for record_key in founder["record_keys"]]
            if not require_all:
                valid_keys.append(founder["recovery_key"])
            if item["key"] not in valid_keys or not is_valid_signature(
                item["key"], message, item["signature"]
            ):
                raise InvalidProof(f"{item['department']} did not sign the genesis")

    def department_of(self, node_id: bytes) -> str:
        """Return a node's department, or its abbreviated ID if the node is unknown."""
        return self._departments.get(node_id) or f"node {node_id.hex()[:16]}…"

    def voters_before(self, height: int) -> VoterSets:
        """Return the last known voter sets in force before the block at `height`."""
        return next(
            sets for change_height, sets in reversed(self._changes) if change_height < height
        )

    def verify_signers(
        self, checkpoint: Checkpoint, signers: Sequence[Signer], sets: VoterSets
    ) -> None:
        """Verify that a quorum of each set, and no other node, signed. Raises `InvalidProof`."""
        nodes = [signer.node_id for signer in signers]
        if nodes != sorted(set(nodes)):
            raise InvalidProof("the signers are not sorted, or one signed twice")
        if not {*nodes} <= {node for voters in sets for node in voters}:
            raise VoterMismatch("a signer is not a voter for this block")
        for voters in dict.fromkeys(sets):
            signed, needed = (
                len({*nodes} & {*voters}),
                (len(voters) + self._byzantine_voters) // 2 + 1,
            )
            if signed < needed:
                raise VoterMismatch(f"{signed} of {len(voters)} voters signed, but {needed} must")
        text = checkpoint_text(self.ledger_id, checkpoint)
        for signer in signers:
            message = f"cosignature/v1\ntime {signer.timestamp_s}\n".encode() + text
            if not is_valid_signature(signer.node_id, message, signer.signature):
                raise InvalidProof(
                    f"{self.department_of(signer.node_id)} did not sign the checkpoint"
                )

    def verify_block(self, certificate: Any, block: Any) -> tuple[Any, Checkpoint, int]:
        """Verify the `certificate` and `block` parts of a proof file.

        Returns:
            The block's header, its checkpoint, and the number of eligible voters.

        Raises:
            InvalidProof: The block is not certified.
        """
        checkpoint = Checkpoint(
            certificate["height"], certificate["tree_size"], certificate["root"]
        )
        header = parse_known_header(block["header"])
        size = header["tree_size"] + header["record_count"] + 1
        if (header["ledger_id"], header["height"], size) != (
            self.ledger_id,
            checkpoint.height or None,
            checkpoint.tree_size,
        ):
            raise InvalidProof("the block header does not match the certificate")
        verify_inclusion(block["header"], size - 1, size, block["path"], checkpoint.root)
        sets = self.voters_before(checkpoint.height) + _voter_sets(header["voters"])
        signers = [
            Signer(bytes.fromhex(signer["node_id"]), signer["timestamp_s"], signer["signature"])
            for signer in certificate["signers"]
        ]
        self.verify_signers(checkpoint, signers, sets)
        return header, checkpoint, len({node for voters in sets for node in voters})

    def confirm(self, checkpoint: Checkpoint, trusted: Sequence[Anchor] = ()) -> Anchor:
        """Confirm a certified checkpoint against `anchor` and `trusted`, and return the highest.

        Raises:
            UnconfirmedProof: The checkpoint neither follows from an anchor's voters, nor is a
                proven prefix of a checkpoint that does.
        """
        height = checkpoint.height
        if self._is_prefix(checkpoint):
            height = self.anchor.height + 1  # as trustworthy as the next block of the chain
        anchors = sorted((*trusted, self.anchor), key=lambda anchor: -anchor.height)
        for anchor in anchors:
            since, voters = [change for change in self._changes if change[0] <= anchor.height][-1]
            if voters != anchor.voters or height <= since:
                raise UnconfirmedProof(checkpoint.tree_size, anchor.time_ms)
        return anchors[0]

    def _is_prefix(self, checkpoint: Checkpoint) -> bool:
        """Return whether the checkpoint is the end of the voter chain, or a proven prefix of it."""
        end, proof = self._end, self._consistency
        if end is None or checkpoint.tree_size >= end.tree_size:
            return checkpoint == end
        return (
            proof is not None
            and proof["tree_size"] == checkpoint.tree_size
            and is_consistent(
                (checkpoint.tree_size, checkpoint.root),
                (end.tree_size, end.root),
                split_hashes(proof["path"]),
            )
        )

    def _apply_chain(self, voters: bytes) -> None:
        chain = parse_canonical_json(voters, formats.VOTER_CHAIN, bytes_max=FILE_BYTES_MAX)
        if chain["ledger_id"] != self.ledger_id.hex():
            raise InvalidProof("the voter chain belongs to another ledger")
        for change in chain["changes"]:
            header, checkpoint, _ = self.verify_block(change["certificate"], change["block"])
            last_height, before = self._changes[-1]
            after = _voter_sets(header["voters"])
            if checkpoint.height <= last_height or after == before:
                raise InvalidProof(
                    "a block of the voter chain is out of order or changes no voters"
                )
            for node in change["nodes"]:
                node_id = bytes.fromhex(node["node_id"])
                value = verify_state_value(header, b"node/" + node_id, node["state"])
                node_state = ignore_unknown(unpack, value, formats.NODE_STATE)
                self._departments.setdefault(node_id, node_state["department"])
            self._changes.append((checkpoint.height, after))
        header, end, _ = self.verify_block(chain["anchor"]["certificate"], chain["anchor"]["block"])
        last_height, last_voters = self._changes[-1]
        if end.height < last_height or _voter_sets(header["voters"]) != last_voters:
            raise InvalidProof("the changes of the voter chain do not lead to its anchor")
        self.anchor = Anchor(end.height, last_voters, header["time_ms"])
        self._end, self._consistency = end, chain["consistency"]


@contextmanager
def _attribute_errors(kind: str, file: File) -> Iterator[None]:
    """Attribute verification errors to this file, so that they are not blamed on the proof."""
    try:
        yield
    except InvalidProof as error:
        name = "" if isinstance(file, bytes) else f" {str(file)[:100]!r}"
        remedy = f"Pass the correct {kind}. The proof has not been checked."
        raise InvalidProof(
            f"the {kind}{name} cannot be used: {error.reason}",
            remedy=error.remedy if isinstance(error, OlderVersion) else remedy,
        ) from None


def parse_known_header(data: bytes) -> Any:
    """Parse a block header of any version. Its fields mean the same in all. Raises InvalidProof."""
    try:
        return ignore_unknown(partial(unpack, bytes_max=8192), data, formats.BLOCK_HEADER)
    except NewerVersion:
        raise InvalidProof("a block header is malformed") from None


def verify_state_value(header: Any, key: bytes, part: Any) -> bytes:
    """Verify the state proof `part` against a block header, and return the value at `key`.

    Raises `InvalidProof`, also if the proof claims that the key is absent.
    """
    value: bytes | None = part["value"]
    if value is None or part["other"] is not None:
        raise InvalidProof("a state proof claims that a required key is absent")
    if part["key"] != key:
        raise InvalidProof("a state proof is about another key")
    verify_state_proof(header["state_root"], key, value, split_hashes(part["siblings"]))
    return value


def checkpoint_text(ledger_id: bytes, checkpoint: Checkpoint) -> bytes:
    """Return the four-line checkpoint body that nodes sign."""
    root = b64encode(checkpoint.root).decode()
    return (
        f"concordat/{ledger_id.hex()}\n{checkpoint.tree_size}\n{root}\nheight {checkpoint.height}\n"
    ).encode()


def _voter_sets(voters: Any) -> VoterSets:
    return tuple(tuple(voter_set) for voter_set in voters.values() if voter_set)


def _order_members(content: Any) -> Any:
    """Put the genesis file's members in their specified order, since the file is not canonical.

    An embedded genesis file of a predecessor ledger is dropped.
    """
    names = ("concordat", "fingerprint", "genesis", "signatures")
    if not isinstance(content, dict) or not content.keys() >= set(names):
        raise InvalidProof("the file is not a genesis file")
    return {name: content[name] for name in (*names, *content) if name != "continues"}


def _parse_founder_signature(value: Any) -> dict[str, Any]:
    """Parse a founder's signature, ignoring unknown members."""
    try:
        return {
            "department": formats.NAME(value["department"]),
            "key": formats.HASH(bytes.fromhex(value["key"])),
            "signature": formats.SIGNATURE(from_base64(value["signature"])),
        }
    except KeyError, TypeError, ValueError:
        raise InvalidProof("a founder's signature is malformed") from None


def _fingerprint(ledger_id: bytes) -> str:
    number = int.from_bytes(digest(b"concordat/fingerprint/v1\x00", ledger_id), "big")
    groups = []
    for _ in range(12):
        number, group = divmod(number, 100_000)
        groups.append(f"{group:05d}")
    return " ".join(groups)
