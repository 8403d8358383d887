"""Comparison of each certified block's time with the clocks of the nodes that signed it. Pure.

A block's time is its leader's. Voters refuse an entry more than two seconds in their future, until
it is committed. They cannot refuse one in the past, because an entry may wait for its majority.
Each cosignature carries its signer's clock. A block time far from their median shows a leader's
wrong clock, a majority that backdates, or an entry that was committed late. It accuses nobody.

Only kept certificates can be compared: those of voter changes, one of each day, and the newest.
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

APART_MS = 60_000
"""Default of how far a block's time may be from its signers' median clock, in milliseconds."""


@dataclass(frozen=True, slots=True)
class ClockSample:
    """The clocks of one certified block.

    block_ms: its time. median_s: the median of its signers' clocks, Unix seconds. furthest: the
    signer whose clock is furthest from the median, and by how many seconds.
    """

    height: int
    block_ms: int
    median_s: int
    signers: int
    furthest: tuple[str, int]

    @property
    def apart_ms(self) -> int:
        """Milliseconds from the signers' median to the block's time, < 0 if it is earlier."""
        return self.block_ms - 1_000 * self.median_s


def readings(source: KeyValueReader, signatories: Signatories) -> Iterator[ClockSample]:
    """Read the clocks of every kept certificate whose block is present, in order.

    signatories: the known nodes. Signatures of other nodes are skipped. Raises Malformed if the
    ledger lacks a block.
    """
    certificates: dict[int, Certificate] = {}
    stop = bytes([store_keys.CERTIFICATE[0] + 1])
    for _, value in source.scan(store_keys.CERTIFICATE, stop):
        try:
            certificate = parse_certificate(value)
        except Malformed:
            continue
        certificates[certificate.height] = certificate
    for data in iter_all_leaves(source):
        leaf = parse_any_leaf(data)
        if isinstance(leaf, BlockHeader) and leaf.height in certificates:
            found = _reading(leaf, certificates[leaf.height], signatories)
            if found is not None:
                yield found


def _reading(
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
    name, furthest_s = max(clocks, key=lambda each: abs(each[1] - median_s))
    return ClockSample(
        height=header.height,
        block_ms=header.time_ms,
        median_s=median_s,
        signers=len(clocks),
        furthest=(name, furthest_s - median_s),
    )
