"""The bounds within which an exploration is exhaustive."""

from dataclasses import dataclass, field

from consensus import Configuration, NodeId, Settings

NODES: tuple[NodeId, ...] = (b"n1", b"n2", b"n3")
THREE_VOTERS = Configuration(NODES)


@dataclass(frozen=True, slots=True)
class Bounds:
    """Limits of one exploration. Counts are totals over the run and all nodes.

    Attributes:
        terms: Highest term of any node.
        entries: Client proposals, not counting the empty entry that starts each term.
        crashes: Crashes at any point, each followed by a restart.
        late_writes: Writes that stay in flight while their node continues. Others complete at once.
        beats: Heartbeat rounds.
        lapses: Times that a leader loses its quorum or, where it matters, a follower its leader.
        timeouts: Campaigns started, including pre-vote campaigns.
        compactions: Log compactions.
        transfers: Leadership transfers, not counting that of a removed leader.
        reads: Linearizable reads requested from a leader.
        founding: The initial configuration.
        target: The voters that a leader may change to by joint consensus. Empty for no change.
    """

    terms: int = 2
    entries: int = 1
    crashes: int = 0
    late_writes: int = 0
    beats: int = 0
    lapses: int = 0
    timeouts: int = 3
    compactions: int = 0
    transfers: int = 0
    reads: int = 0
    founding: Configuration = THREE_VOTERS
    target: tuple[NodeId, ...] = ()
    settings: Settings = field(default_factory=Settings)

    def __str__(self) -> str:
        numbers = [name for name in self.__slots__ if isinstance(getattr(self, name), int)]
        parts = [f"{getattr(self, name)} {name.replace('_', ' ')}" for name in numbers]
        return ", ".join(parts) + (", one change of voters" if self.target else "")


PLAIN = Settings(pre_vote=False, check_quorum=False)
"""Disables PreVote and CheckQuorum. They only restrict behaviour, so safety carries over."""

ONE_VOTER = Configuration((b"n1",), (), (b"n2", b"n3"))
TWO_VOTERS = Configuration((b"n1", b"n2"), (), (b"n3",))
"""Two voters, and a learner to be promoted."""

SMALL = {
    "pre-vote, one term": Bounds(terms=1, entries=0, timeouts=1),
    "one entry": Bounds(terms=1, entries=1, timeouts=1, beats=1, settings=PLAIN),
    "other voter, one crash": Bounds(
        terms=2,
        entries=0,
        timeouts=2,
        crashes=1,
        founding=Configuration((b"n1",), (), (b"n2",)),
        target=(b"n2",),
        settings=PLAIN,
    ),
    "promoted in one term": Bounds(
        terms=1, entries=0, timeouts=1, founding=TWO_VOTERS, target=NODES, settings=PLAIN
    ),
}
"""Explored by `make test`."""

LARGE = {
    "pre-vote": Bounds(terms=2, entries=0, timeouts=2),
    "pre-vote, lost contact": Bounds(terms=1, entries=0, timeouts=3, lapses=1),
    "leadership transfer": Bounds(terms=2, entries=0, timeouts=1, transfers=1),
}
"""Explored by `make test-all`."""

DEEP = {
    "one term": Bounds(
        terms=1, entries=0, timeouts=2, crashes=1, late_writes=1, lapses=1, settings=PLAIN
    ),
    "one crash": Bounds(terms=2, entries=0, timeouts=2, crashes=1, settings=PLAIN),
    "one entry, one crash": Bounds(terms=1, entries=1, timeouts=1, crashes=1, settings=PLAIN),
    "an entry, compacted": Bounds(terms=1, entries=1, timeouts=1, compactions=1, settings=PLAIN),
    "a read": Bounds(terms=2, entries=0, timeouts=2, reads=1, settings=PLAIN),
    "an entry": Bounds(terms=2, entries=1, timeouts=2, settings=PLAIN),
    "an entry and heartbeats": Bounds(terms=2, entries=1, timeouts=2, beats=1, settings=PLAIN),
    "late writes": Bounds(terms=2, entries=0, timeouts=2, crashes=1, late_writes=1, settings=PLAIN),
    "three terms": Bounds(terms=3, entries=0, timeouts=3, settings=PLAIN),
    "other voters": Bounds(
        terms=2, entries=0, timeouts=2, founding=ONE_VOTER, target=(b"n2", b"n3"), settings=PLAIN
    ),
    "compacted": Bounds(terms=2, entries=0, timeouts=2, compactions=1, settings=PLAIN),
    "two entries": Bounds(terms=1, entries=2, timeouts=1, settings=PLAIN),
    "other voters, one crash": Bounds(
        terms=2,
        entries=0,
        timeouts=2,
        crashes=1,
        founding=ONE_VOTER,
        target=(b"n2", b"n3"),
        settings=PLAIN,
    ),
    "promoted": Bounds(
        terms=2, entries=0, timeouts=2, founding=TWO_VOTERS, target=NODES, settings=PLAIN
    ),
    "promoted, one crash": Bounds(
        terms=1, entries=0, timeouts=1, crashes=1, founding=TWO_VOTERS, target=NODES, settings=PLAIN
    ),
    "three terms and heartbeats": Bounds(terms=3, entries=0, timeouts=3, beats=1, settings=PLAIN),
}
"""Bounds that take minutes to hours to exhaust. Seeded bugs are found in them within seconds."""
