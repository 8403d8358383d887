"""Seeded bugs: lines broken on purpose, which the simulator's invariants must catch.

A patch names a function of the product, a text in its source and the replacement. It changes only
the running interpreter, and is undone afterwards. It also switches off assertions next to the
broken line, so that an invariant of the whole cluster has to catch the bug. Each bug names its
pitfall in docs/internals/pitfalls.md.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from sim.bugs.accountability import ACCOUNTABILITY
from sim.bugs.clients import CLIENTS
from sim.bugs.elections import ELECTIONS
from sim.bugs.members import MEMBERS
from sim.bugs.membership import MEMBERSHIP
from sim.bugs.patching import Bug, Patch, seeded
from sim.bugs.replication import REPLICATION
from sim.bugs.storage import STORAGE

BUGS = (*ELECTIONS, *REPLICATION, *MEMBERSHIP, *STORAGE, *CLIENTS, *ACCOUNTABILITY, *MEMBERS)

HOLES: frozenset[str] = frozenset(
    {
        "a member without a vote is heard like a voter",
        "a node ends that is to replace what is committed",
        "a node stands as if its leader had told it to",
        "a signature counts whether it fits or not",
        "a vote that comes twice counts twice",
        "an acknowledgement of an earlier term counts",
        "evidence is kept without what its signatures cover",
        "what a peer shows of others counts before it is checked",
        "whoever asks is heard although a leader lives",
        "whoever speaks from an older term is left in the dark",
    }
)
"""Names of bugs that are not caught yet: gaps in the simulator."""


@contextmanager
def seeded_by_name(name: str) -> Iterator[None]:
    """Run with the named bug in the product. "" means no bug."""
    if not name:
        yield
        return
    with seeded(next(bug for bug in BUGS if bug.name == name)):
        yield


__all__ = ["BUGS", "HOLES", "Bug", "Patch", "seeded", "seeded_by_name"]
