"""The voters that may certify a block: those of the genesis file, and their successors.

Only the genesis file is trusted. A *voter chain* file has the blocks that changed the voters since.
Each block is checked with the voters that the one before it left.
"""

from base64 import b64encode
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from concordat_client import formats
from concordat_client.encoding import (
    File,
    UnsupportedVersion,
    content_of,
    from_base64,
    many,
    members,
    read_file,
    read_json,
    unpack,
    word,
)
from concordat_client.errors import ProofRefused
from concordat_client.hashing import check_leaf, check_state, digest, is_signed, split

FILE_BYTES_MAX = 64 * 1024 * 1024
"""Limit of a proof file and of a voter chain, in bytes."""

GENESIS_BYTES_MAX = 4 * 1024 * 1024

_EIGHT_FIELDS = b"\x98"
"""The first byte of the genesis of a ledger that continues another one."""

GIVE_CHAIN = (
    "If the voters have changed since the genesis, give the ledger's newest voter chain too: "
    "`concordat audit prove voters` makes it."
)
"""The remedy where other voters may have signed than those that are known."""


class VoterMismatch(ProofRefused):
    """The signers are not a quorum of the known voters. A newer voter chain may resolve this."""

    def __init__(self, why: str) -> None:
        super().__init__(why, remedy=GIVE_CHAIN)


@dataclass(frozen=True, slots=True)
class Signer:
    """A node's signature on a checkpoint. timestamp_s: Unix time by its own clock."""

    node_id: bytes
    timestamp_s: int
    signature: bytes


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """The ledger at the end of the block at `height`: the number of its leaves, and their root."""

    height: int
    tree_size: int
    root: bytes


Sets = tuple[tuple[bytes, ...], ...]
"""Sets of voters. Enough voters of each set have to sign."""


class Trust:
    """The genesis file, and the known changes of voters.

    ledger_id: 32 bytes. ledger_ids: that one, and those of the ledgers that it continues.
    fingerprint: twelve groups of digits that two people can compare.
    """

    def __init__(self, genesis: File, voters: File | None = None) -> None:
        """Read and check the files. genesis, voters: path or bytes.

        Raises ProofRefused, and ConcordatError for a file that cannot be read.
        """
        with _fault_of("genesis file", genesis):
            self._found(content_of(genesis))
        if voters is not None:
            with _fault_of("voter chain", voters):
                self._follow(content_of(voters))

    def _found(self, genesis: bytes) -> None:
        file = _in_order(read_json(genesis, most=GENESIS_BYTES_MAX))
        content = members(
            concordat=word("genesis/1"),
            fingerprint=str,
            genesis=from_base64,
            signatures=many(_founder),
        )(file)
        self.ledger_id = digest(content["genesis"])
        self.fingerprint = _fingerprint(self.ledger_id)
        if content["fingerprint"] != self.fingerprint:
            raise ProofRefused("the genesis file's fingerprint is not that of its genesis")
        is_first = content["genesis"][:1] != _EIGHT_FIELDS
        form = formats.GENESIS if is_first else formats.CONTINUING_GENESIS
        founding = unpack(content["genesis"], form, most=1024 * 1024)
        self._check_founders(founding["departments"], content["signatures"], all_sign=is_first)
        self.ledger_ids = (self.ledger_id,)
        if not is_first:
            before = founding["continues"]
            self.ledger_ids += (before["certificate"]["ledger_id"], *before["earlier"])
        settings = {each["name"]: each["value"] for each in founding["settings"]}
        self._byzantine_voters = settings.get("byzantine-voters", 0)
        self._sets: list[tuple[int, Sets]] = [(0, (tuple(founding["voters"]),))]
        self._owners = {
            node["node_id"]: each["department"]
            for each in founding["departments"]
            for node in each["nodes"]
        }
        if founding["voters"] != sorted(self._owners.keys() & founding["voters"]):
            raise ProofRefused("the genesis' voters are not sorted nodes of its departments")

    def _check_founders(
        self, departments: list[Any], signatures: list[Any], *, all_sign: bool
    ) -> None:
        """Check that each department signed once, with a record key that the genesis gives it.

        all_sign: False if the ledger continues another one. Then more than half of the departments
        are enough, and their recovery keys count too.
        """
        keys = {each["department"]: each for each in departments}
        names = [each["department"] for each in signatures]
        if len(keys) != len(departments) or sorted({*keys} & {*names}) != sorted(names):
            raise ProofRefused("somebody signed the genesis twice, or is no founder")
        if len(names) < len(keys) if all_sign else 2 * len(names) <= len(keys):
            raise ProofRefused("not each founder has signed the genesis, and signed it once")
        message = b"concordat/genesis/v1\x00" + self.ledger_id
        for each in signatures:
            founder = keys[each["department"]]
            known = [entry["key"] for entry in founder["record_keys"]]
            if not all_sign:
                known.append(founder["recovery_key"])
            if each["key"] not in known or not is_signed(each["key"], message, each["signature"]):
                raise ProofRefused(f"{each['department']} did not sign the genesis")

    def owner(self, node_id: bytes) -> str:
        """Return the department that a node belongs to, or the node's id if that is not known."""
        return self._owners.get(node_id) or f"node {node_id.hex()[:16]}…"

    def voters_before(self, height: int) -> Sets:
        """Return the voters in force before the block at `height`, as far as changes are known."""
        return next(sets for changed, sets in reversed(self._sets) if changed < height)

    def check_signers(self, checkpoint: Checkpoint, signers: Sequence[Signer], sets: Sets) -> None:
        """Check that enough nodes of each set, and no others, signed the checkpoint. Raises
        ProofRefused."""
        nodes = [each.node_id for each in signers]
        if nodes != sorted(set(nodes)):
            raise ProofRefused("the signers are not sorted, or one signed twice")
        if not {*nodes} <= {node for voters in sets for node in voters}:
            raise VoterMismatch("a signer does not vote on this block")
        for voters in dict.fromkeys(sets):
            signed, needed = len({*nodes} & {*voters}), (len(voters) + self._byzantine_voters) // 2 + 1
            if signed < needed:
                raise VoterMismatch(f"{signed} of {len(voters)} voters signed, {needed} have to")
        text = checkpoint_text(self.ledger_id, checkpoint)
        for each in signers:
            message = f"cosignature/v1\ntime {each.timestamp_s}\n".encode() + text
            if not is_signed(each.node_id, message, each.signature):
                raise ProofRefused(f"{self.owner(each.node_id)} did not sign the checkpoint")

    def check_block(self, certificate: Any, block: Any) -> tuple[Any, Checkpoint, int]:
        """Check a certified block. Returns its header, its checkpoint, and how many voters may sign
        it.

        certificate, block: parts of a proof file. Raises ProofRefused.
        """
        checkpoint = Checkpoint(
            certificate["height"], certificate["tree_size"], certificate["root"]
        )
        header = unpack(block["header"], formats.BLOCK_HEADER, most=8192)
        size = header["tree_size"] + header["record_count"] + 1
        if (header["ledger_id"], header["height"], size) != (
            self.ledger_id,
            checkpoint.height or None,
            checkpoint.tree_size,
        ):
            raise ProofRefused("the block's header is not that of the certified block")
        check_leaf(block["header"], size - 1, size, block["path"], checkpoint.root)
        sets = self.voters_before(checkpoint.height) + _sets(header["voters"])
        signers = [
            Signer(bytes.fromhex(each["node_id"]), each["timestamp_s"], each["signature"])
            for each in certificate["signers"]
        ]
        self.check_signers(checkpoint, signers, sets)
        return header, checkpoint, len({node for voters in sets for node in voters})

    def _follow(self, voters: bytes) -> None:
        chain = read_file(voters, formats.VOTER_CHAIN, most=FILE_BYTES_MAX)
        if chain["ledger_id"] != self.ledger_id.hex():
            raise ProofRefused("the voter chain is another ledger's")
        for change in chain["changes"]:
            header, checkpoint, _ = self.check_block(change["certificate"], change["block"])
            last, before = self._sets[-1]
            after = _sets(header["voters"])
            if checkpoint.height <= last or after == before:
                raise ProofRefused("a block of the voter chain changes no voters")
            for node in change["nodes"]:
                node_id = bytes.fromhex(node["node_id"])
                value = state_value(header, b"node/" + node_id, node["state"])
                if value is None:
                    raise ProofRefused(f"the ledger has no node {node['node_id']}")
                known = unpack(value, formats.NODE_STATE)
                self._owners.setdefault(node_id, known["department"])
            self._sets.append((checkpoint.height, after))


@contextmanager
def _fault_of(kind: str, file: File) -> Iterator[None]:
    """Name the file in the errors of its check, so that no proof is blamed for it."""
    try:
        yield
    except ProofRefused as error:
        name = "" if isinstance(file, bytes) else f" {str(file)[:100]!r}"
        other = f"Give the right {kind}. The proof was not looked at."
        raise ProofRefused(
            f"the {kind}{name} cannot be used: {error.why}",
            remedy=error.remedy if isinstance(error, UnsupportedVersion) else other,
        ) from None


def state_value(header: Any, key: bytes, part: Any) -> bytes | None:
    """Return the value at `key` in a certified block's state, or None if there is none.

    part: a state part of a proof file. Raises ProofRefused.
    """
    value: bytes | None = part["value"]
    check_state(header["state_root"], key, value, split(part["siblings"]), part["other"])
    return value


def checkpoint_text(ledger_id: bytes, checkpoint: Checkpoint) -> bytes:
    """Return the four lines that nodes sign."""
    root = b64encode(checkpoint.root).decode()
    return (
        f"concordat/{ledger_id.hex()}\n{checkpoint.tree_size}\n{root}\nheight {checkpoint.height}\n"
    ).encode()


def _sets(voters: Any) -> Sets:
    return tuple(tuple(each) for each in voters.values() if each)


def _in_order(content: Any) -> Any:
    """Put the genesis file's members in the order of its table: it has more than one spelling.

    The genesis file of a ledger that this one continues is left out.
    """
    names = ("concordat", "fingerprint", "genesis", "signatures")
    if not isinstance(content, dict) or content.keys() - {"continues"} != set(names):
        raise ProofRefused("the file is no genesis file")
    return {name: content[name] for name in names}


def _founder(value: Any) -> dict[str, Any]:
    """Parse a founder's signature. Ignores members of other names."""
    try:
        return {
            "department": formats.NAME(value["department"]),
            "key": formats.HASH(bytes.fromhex(value["key"])),
            "signature": formats.SIGNATURE(from_base64(value["signature"])),
        }
    except (KeyError, TypeError, ValueError):
        raise ProofRefused("a founder's signature cannot be read") from None


def _fingerprint(ledger_id: bytes) -> str:
    number = int.from_bytes(digest(b"concordat/fingerprint/v1\x00", ledger_id), "big")
    groups = []
    for _ in range(12):
        number, group = divmod(number, 100_000)
        groups.append(f"{group:05d}")
    return " ".join(groups)
