"""Seeded bugs: deliberate mutations of the product that the simulator must catch.

A patch replaces a string in the source of one function, in the running interpreter only. Some
patches also disable nearby assertions, so that a cluster-wide invariant has to catch the bug. Each
bug references its pitfall in docs/internals/pitfalls.md.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from simulation.replicas.bugs.accountability import ACCOUNTABILITY
from simulation.replicas.bugs.clients import CLIENTS
from simulation.replicas.bugs.elections import ELECTIONS
from simulation.replicas.bugs.members import MEMBERS
from simulation.replicas.bugs.membership import MEMBERSHIP
from simulation.replicas.bugs.patching import Bug, Patch, seeded
from simulation.replicas.bugs.replication import REPLICATION
from simulation.replicas.bugs.storage import STORAGE

BUGS = (*ELECTIONS, *REPLICATION, *MEMBERSHIP, *STORAGE, *CLIENTS, *ACCOUNTABILITY, *MEMBERS)

UNCAUGHT: frozenset[str] = frozenset(
    {
        "a learner's term is trusted like a voter's",
        "a node crashes when asked to overwrite a committed entry",
        "a node campaigns on TimeoutNow without majority consent",
        "an invalid signature is counted",
        "a duplicate vote is counted twice",
        "an acknowledgement from an earlier term is counted",
        "evidence omits data that its signatures cover",
        "relayed signatures are counted before verification",
        "a pre-vote is granted despite a live leader",
        "a sender with a stale term is not told the current one",
    }
)
"""Names of the bugs that the simulator does not catch yet."""


@contextmanager
def seeded_by_name(name: str) -> Iterator[None]:
    """Apply the named bug for the duration of the context. An empty name applies none."""
    if not name:
        yield
        return
    with seeded(next(bug for bug in BUGS if bug.name == name)):
        yield


__all__ = ["BUGS", "UNCAUGHT", "Bug", "Patch", "seeded", "seeded_by_name"]
