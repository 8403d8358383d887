"""Verification of a ledger's certificates against the voter set at each height.

1. A certificate needs a quorum of the voters that were active before its block. If the block
   changes the voters, it also needs a quorum of the new ones. During a joint configuration it
   needs a quorum of both sets (`ledger.checkpoints`).
2. It must match this ledger's block at that height.
3. A ledger is trusted only up to its first uncertified voter change, because no trusted quorum
   has approved the voters after it.

The voter sets are taken from the headers of replayed blocks, so they derive from genesis through
the contracts without a gap.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field

from audit.verify.findings import Finding
from contracts.consortium import config_change_between
from ledger import store_keys
from ledger.blocks import BlockHeader, ConfigChange, VoterSets
from ledger.checkpoints import Certificate, check_certificate, parse_certificate, required_sets
from ledger.errors import LedgerError
from ledger.types import Height, NodeId

TreeHeadLookup = Callable[[int], tuple[int, bytes] | None]
"""Maps a height to the tree size and root after that block, or to None if there is no such block.
"""


class VoterHistory:
    """The voter sets at each height, built from block headers in order."""

    def __init__(self, sets: Sequence[VoterSets], heights: Sequence[int] = (0,)) -> None:
        """Initialize the history.

        Args:
            sets: The voter sets at genesis and after each change.
            heights: The height at which each of them took effect.
        """
        self._heights = list(heights)
        self._sets = list(sets)

    @property
    def sets(self) -> tuple[VoterSets, ...]:
        """The voter sets at genesis and after each change."""
        return tuple(self._sets)

    @property
    def heights(self) -> tuple[int, ...]:
        """The height at which each of `sets` took effect."""
        return tuple(self._heights)

    @property
    def change_heights(self) -> tuple[int, ...]:
        """The heights of the blocks that changed the voters, in ascending order."""
        return tuple(self._heights[1:])

    def add_block(self, header: BlockHeader) -> None:
        """Record the voters of the next block."""
        if header.voters != self._sets[-1]:
            self._heights.append(header.height)
            self._sets.append(header.voters)

    def config_change_at(self, height: int) -> ConfigChange | None:
        """Return the configuration change that the block at `height` applied, if any."""
        return config_change_between(self.voters_after(height - 1), self.voters_after(height))

    def required_sets(self, height: int) -> tuple[tuple[NodeId, ...], ...]:
        """Return the voter sets that must each certify the block at `height` (at least 1)."""
        return required_sets(self.voters_after(height - 1), self.voters_after(height))

    def voters_after(self, height: int) -> VoterSets:
        """Return the voter sets in force after the block at `height`."""
        return self._sets[bisect_right(self._heights, height) - 1]


@dataclass(slots=True)
class CertificatesResult:
    """The number of valid certificates, the highest of them, and the findings about the others."""

    newest: Certificate | None = None
    count: int = 0
    findings: list[Finding] = field(default_factory=list)


def audit_certificates(
    stored: Iterator[tuple[bytes, bytes]],
    *,
    ledger_id: bytes,
    byzantine_voters: int,
    history: VoterHistory,
    get_tree_head: TreeHeadLookup,
    successor_height: int = 0,
    verified_height: int = 0,
) -> CertificatesResult:
    """Verify a ledger's stored certificates.

    Args:
        stored: Store keys and encoded certificates, in key order.
        byzantine_voters: The number of Byzantine voters that the genesis tolerates.
        successor_height: The height at which a successor ledger takes over, or 0 if there is none.
            The certificate for that height is in the successor's genesis.
        verified_height: Voter changes up to this height are known to be certified.
    """
    result = CertificatesResult()
    uncertified_changes = [height for height in history.change_heights if height > verified_height]
    for key, value in stored:
        location = f"certificate {int.from_bytes(key[1:], 'big')}"
        try:
            certificate = parse_certificate(value)
            _check_matches_block(certificate, key, get_tree_head)
            check_certificate(
                certificate,
                ledger_id=ledger_id,
                voter_sets=history.required_sets(certificate.height),
                byzantine_voters=byzantine_voters,
            )
        except LedgerError as error:
            result.findings.append(Finding("certificate-invalid", location, str(error)))
            continue
        if uncertified_changes and certificate.height > uncertified_changes[0]:
            detail = f"certificates from height {certificate.height} on cannot be trusted"
            result.findings.append(
                Finding("voter-change-uncertified", f"block {uncertified_changes[0]}", detail)
            )
            break
        if uncertified_changes and certificate.height == uncertified_changes[0]:
            del uncertified_changes[0]
        result.count += 1
        result.newest = certificate
    else:
        if uncertified_changes and uncertified_changes[0] < successor_height:
            detail = (
                f"the successor ledger that starts at height {successor_height} cannot be trusted"
            )
            result.findings.append(
                Finding("voter-change-uncertified", f"block {uncertified_changes[0]}", detail)
            )
    return result


class _BlockMismatch(LedgerError):
    """A certificate does not match this ledger's block at its height."""


def _check_matches_block(
    certificate: Certificate, key: bytes, get_tree_head: TreeHeadLookup
) -> None:
    tree_head = get_tree_head(certificate.height)
    if key != store_keys.certificate_key(Height(certificate.height)) or tree_head != (
        certificate.tree_size,
        certificate.root,
    ):
        raise _BlockMismatch("certificate", "it certifies a block of a different ledger")
