"""Measures clock skew between each certified block and the nodes that signed it.

The leader sets a block's time. Until an entry is committed, voters reject it if its time is more
than two seconds ahead of their clock. They cannot reject a time in the past, because an entry may
have to wait for a majority. Each cosignature carries its signer's timestamp. A block time far from
the median of those indicates a wrong leader clock, a backdating majority or a late commit, so it
does not prove misbehaviour.

Only retained certificates can be compared: those for voter changes, one per day, and the newest.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from statistics import median_low

from audit.evidence.forks import KeyValueReader, iter_all_leaves
from audit.evidence.statements import Signatories
from ledger import store_keys
from ledger.blocks import BlockHeader, parse_any_leaf
from ledger.checkpoints import Certificate, parse_certificate
from ledger.errors import Malformed

SKEW_TOLERANCE_MS = 60_000
"""Default tolerance between a block's time and the median of its signers' clocks."""


@dataclass(frozen=True, slots=True)
class ClockSample:
    """The timestamps of one certified block.

    Attributes:
        block_ms: The block's time.
        median_s: The median of the signers' timestamps, in Unix seconds.
        furthest: The signer furthest from the median, and its offset in seconds.
    """

    height: int
    block_ms: int
    median_s: int
    signers: int
    furthest: tuple[str, int]

    @property
    def skew_ms(self) -> int:
        """The block's time minus the signers' median; negative if the block's time is earlier."""
        return self.block_ms - 1_000 * self.median_s


def iter_clock_samples(source: KeyValueReader, signatories: Signatories) -> Iterator[ClockSample]:
    """Yield a sample for each retained certificate whose block is present, in height order.

    Signatures from nodes that are not in `signatories` are skipped.

    Raises:
        Malformed: A block is missing.
    """
    certificates: dict[int, Certificate] = {}
    stop = store_keys.prefix_end(store_keys.CERTIFICATE)
    for _, value in source.scan(store_keys.CERTIFICATE, stop):
        try:
            certificate = parse_certificate(value)
        except Malformed:
            continue
        certificates[certificate.height] = certificate
    for data in iter_all_leaves(source):
        leaf = parse_any_leaf(data)
        if isinstance(leaf, BlockHeader) and leaf.height in certificates:
            sample = _build_sample(leaf, certificates[leaf.height], signatories)
            if sample is not None:
                yield sample


def _build_sample(
    header: BlockHeader, certificate: Certificate, signatories: Signatories
) -> ClockSample | None:
    clocks = sorted(
        (signatories[entry.node_id].department, entry.timestamp_s)
        for entry in certificate.signers
        if entry.node_id in signatories
    )
    if not clocks:
        return None
    median_s = median_low(clock_s for _, clock_s in clocks)
    name, furthest_s = max(clocks, key=lambda clock: abs(clock[1] - median_s))
    return ClockSample(
        height=header.height,
        block_ms=header.time_ms,
        median_s=median_s,
        signers=len(clocks),
        furthest=(name, furthest_s - median_s),
    )
