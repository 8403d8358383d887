"""Trust anchors, which protect a verifier from the keys of former voters.

A certificate is verified against the voters at the height that it claims. Whoever obtains the
discarded keys of former voters can therefore sign an invented past, including invented voter
changes (a long-range attack). A certified checkpoint is *confirmed* only relative to an anchor that
was obtained independently of it: it must be a proven prefix of the anchor, or follow from the
anchor's voters. Part 15 of docs/reference/formats.md specifies the rule.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from ledger.blocks import VoterSets
from ledger.checkpoints import Checkpoint


@dataclass(frozen=True, slots=True)
class Anchor:
    """A point in a ledger's history that a verifier trusts.

    Attributes:
        checkpoint: None for the genesis.
        voters: The voters after the checkpoint. None if no voter is trusted any longer, because
            the ledger has a successor.
        time_ms: Unix time. The anchor says nothing about keys that were discarded later.
    """

    checkpoint: Checkpoint | None
    voters: VoterSets | None
    time_ms: int

    @property
    def height(self) -> int:
        """The checkpoint's height, or 0 for the genesis."""
        return 0 if self.checkpoint is None else self.checkpoint.height

    def is_followed_by(
        self, checkpoint: Checkpoint, voter_history: Sequence[tuple[int, VoterSets]]
    ) -> bool:
        """Return True if the anchor's voters or their certified successors signed `checkpoint`.

        The anchor's own checkpoint also counts.

        Args:
            voter_history: The heights and results of the certified voter changes against which
                the checkpoint's certificate was verified, ascending, beginning with height 0.
        """
        since, voters = [change for change in voter_history if change[0] <= self.height][-1]
        return checkpoint == self.checkpoint or (
            voters == self.voters and checkpoint.height > since
        )
