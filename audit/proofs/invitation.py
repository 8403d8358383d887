"""The invitation file: what a new node has to trust, under one fingerprint."""

from dataclasses import dataclass
from hashlib import sha256
from typing import Literal

import msgspec

from audit.proofs.trust import TrustRoot
from ledger.genesis import GenesisFile, fingerprint, parse_genesis_file, parse_json_file


class _InvitationJson(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    concordat: Literal["invitation/1"]
    genesis: bytes
    voters: bytes


@dataclass(frozen=True, slots=True)
class Invitation:
    """A ledger's genesis and a trust anchor. It is public, and admits nobody.

    Attributes:
        voters: The content of a voter chain file.
    """

    genesis: GenesisFile
    voters: bytes

    def __post_init__(self) -> None:
        """Verify the genesis and the voter chain. Raises `InvalidProof`."""
        TrustRoot(self.genesis, self.voters)

    @property
    def fingerprint(self) -> str:
        """A digest of the genesis and the trust anchor as digits, to compare by telephone."""
        return fingerprint(sha256(self.genesis.ledger_id + self.voters).digest())

    def to_json(self) -> bytes:
        """Return the file's content."""
        content = _InvitationJson("invitation/1", self.genesis.to_json(), self.voters)
        return msgspec.json.format(msgspec.json.encode(content), indent=2) + b"\n"


def parse_invitation(data: bytes) -> Invitation:
    """Parse and verify an invitation file. Raises `LedgerError`."""
    content = parse_json_file(data, _InvitationJson, "invitation")
    return Invitation(parse_genesis_file(content.genesis), content.voters)
