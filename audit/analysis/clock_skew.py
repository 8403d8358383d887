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

from ledger import store_keys
from ledger.blocks import BlockHeader, parse_any_leaf
from ledger.checkpoints import parse_certificate
from ledger.store_keys import KeyValueReader
from ledger.types import Height, LeafIndex, NodeId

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
    furthest: tuple[NodeId, int]

    @property
    def skew_ms(self) -> int:
        """The block's time minus the signers' median; negative if the block's time is earlier."""
        return self.block_ms - 1_000 * self.median_s


def iter_clock_samples(source: KeyValueReader, *, after_height: int = 0) -> Iterator[ClockSample]:
    """Yield a sample for each retained certificate of a verified ledger, in height order."""
    start = store_keys.certificate_key(Height(after_height + 1))
    for _, value in source.scan(start, store_keys.prefix_end(store_keys.CERTIFICATE)):
        certificate = parse_certificate(value)
        header = parse_any_leaf(
            store_keys.read_leaf(source.get, LeafIndex(certificate.tree_size - 1))
        )
        assert isinstance(header, BlockHeader), "a certified tree ends with a block header"
        median_s = median_low(entry.timestamp_s for entry in certificate.signers)
        furthest = max(certificate.signers, key=lambda entry: abs(entry.timestamp_s - median_s))
        yield ClockSample(
            height=header.height,
            block_ms=header.time_ms,
            median_s=median_s,
            signers=len(certificate.signers),
            furthest=(furthest.node_id, furthest.timestamp_s - median_s),
        )
