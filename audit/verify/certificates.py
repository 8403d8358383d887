"""Checks of a ledger's certificates against the voters that the ledger names for each block.

    1. A certificate needs enough signatures of the voters in force before its block. If the block
       changes the voters, it also needs enough of the new ones. During a joint configuration it
       needs enough of both sets (`ledger.checkpoints`).
    2. It must match this ledger's block of that height.
    3. A ledger counts up to its first block that changes voters without a certificate, because
       nobody who counts has approved the voters after it.

The voters come from executed block headers. The contracts decided them, from genesis on without a
gap.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field

from audit.verify.findings import Finding
from contracts.consortium import step_between
from ledger import store_keys
from ledger.blocks import BlockHeader, ConfigChange, VoterSets
from ledger.checkpoints import Certificate, check_certificate, parse_certificate, required_sets
from ledger.errors import LedgerError
from ledger.types import Height, NodeId

BlockEnd = Callable[[int], tuple[int, bytes] | None]
"""Function from a height to the tree size and root after that block, or None without a block."""


class VoterHistory:
    """The voters in force at each height. Takes block headers in order."""

    def __init__(self, sets: Sequence[VoterSets], heights: Sequence[int] = (0,)) -> None:
        """sets: the voters of genesis and after each change.

        heights: from which each is in force.
        """
        self._heights = list(heights)
        self._sets = list(sets)

    @property
    def sets(self) -> tuple[VoterSets, ...]:
        """The voters of genesis and after each change."""
        return tuple(self._sets)

    @property
    def changes(self) -> tuple[int, ...]:
        """Heights of the blocks that changed voters, in order."""
        return tuple(self._heights[1:])

    def block(self, header: BlockHeader) -> None:
        """Take the next block."""
        if header.voters != self._sets[-1]:
            self._heights.append(header.height)
            self._sets.append(header.voters)

    def step_at(self, height: int) -> ConfigChange | None:
        """Return the configuration step that the block at `height` executed, or None."""
        return step_between(self._at(height - 1), self._at(height))

    def required(self, height: int) -> tuple[tuple[NodeId, ...], ...]:
        """Return the voter sets that must each certify the block at `height`, ≥ 1."""
        return required_sets(self._at(height - 1), self._at(height))

    def _at(self, height: int) -> VoterSets:
        """Return the voters in force after the block at `height`."""
        return self._sets[bisect_right(self._heights, height) - 1]


@dataclass(slots=True)
class CertifiedResult:
    """The result for a store's certificates. newest: the highest valid one."""

    newest: Certificate | None = None
    count: int = 0
    findings: list[Finding] = field(default_factory=list)


def judge_certificates(
    stored: Iterator[tuple[bytes, bytes]],
    *,
    ledger_id: bytes,
    lying_voters: int,
    history: VoterHistory,
    block_end: BlockEnd,
    continued_at: int = 0,
) -> CertifiedResult:
    """Check certificates in the order of their keys.

    lying_voters: as in genesis. block_end: gives tree size and root by height. continued_at: the
    height at which another ledger continues this one, or 0. That ledger's genesis has the
    certificate of this height.
    """
    made = CertifiedResult()
    waiting = list(history.changes)
    for key, value in stored:
        place = f"certificate {int.from_bytes(key[1:], 'big')}"
        try:
            certificate = parse_certificate(value)
            _check_place(certificate, key, block_end)
            check_certificate(
                certificate,
                ledger_id=ledger_id,
                voter_sets=history.required(certificate.height),
                lying_voters=lying_voters,
            )
        except LedgerError as error:
            made.findings.append(Finding("certificate-invalid", place, str(error)))
            continue
        if waiting and certificate.height > waiting[0]:
            detail = (
                f"certificates above it, from height {certificate.height} on, count for nothing"
            )
            made.findings.append(Finding("voter-change-uncertified", f"block {waiting[0]}", detail))
            break
        if waiting and certificate.height == waiting[0]:
            del waiting[0]
        made.count += 1
        made.newest = certificate
    else:
        if waiting and waiting[0] < continued_at:
            detail = (
                f"the ledger that continues this one from height {continued_at} counts for nothing"
            )
            made.findings.append(Finding("voter-change-uncertified", f"block {waiting[0]}", detail))
    return made


class _Elsewhere(LedgerError):
    """A certificate for a block of another ledger."""


def _check_place(certificate: Certificate, key: bytes, block_end: BlockEnd) -> None:
    end = block_end(certificate.height)
    if key != store_keys.certificate_key(Height(certificate.height)) or end != (
        certificate.tree_size,
        certificate.root,
    ):
        raise _Elsewhere("certificate", "it is on another ledger's block")
