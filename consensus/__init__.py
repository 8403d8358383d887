"""The Raft consensus algorithm (Ongaro and Ousterhout 2014), without input or output.

A `Raft` object is one node of the cluster. It reads no clock and no disk, opens no socket and draws
no random number. A driver does these things and calls it. This is a driver in short
(tests/unit/consensus/test_driver.py is a whole one in 40 lines):

    raft = Raft(node_id=…, settings=Settings(), storage=…, configuration=…, applied=…,
                proposals=…, random_ticks=…)

    every tick              raft.tick()
    a message arrives       raft.step(sender, message)
    data to agree on        raft.propose(data)
    a read to confirm       raft.read_index(token)
    a connection opens      raft.reconnected(peer), raft.peer_version(peer, version)
    messages get lost       raft.unreachable(peer), if the driver can tell

    after each of these, until both calls return nothing:
        ready = raft.ready()
            send ready.messages           (they may be lost, doubled, late or out of order)
            execute ready.committed       in order; after each raft.applied_to(index), and then
                                          raft.adopt(configuration) if the entry changed it
            answer ready.reads            once their index is executed
            keep ready.evidence           for ever
            fetch ready.snapshot          or a newer state; check it, execute or load it, then
                                          raft.install(point, configuration)
        unwritten = raft.take_unwritten()
            write it, all or nothing, synced: hard state, entries, where the log begins, and the
            removal of stored entries outside it; then raft.persisted(). One write at a time.

    now and then            raft.compact(index) removes executed entries
    to hand over, to stop   raft.transfer(target), raft.abdicate()

The driver's duties:

- It ends the node if a write fails (R42).
- It proposes an empty entry as soon as `soft_state` says that this node leads.
- It sets `changes_configuration` when it proposes an entry that changes the configuration.
- It never executes an entry twice: it stores `applied` in the same write as the entry's effects.
- It stores an installed state, `applied` and the next `take_unwritten` in one write (R40).

R1 to R53 are mistakes that implementations of Raft have made: docs/internals/pitfalls.md.

The core holds each message back until the data that the message rests on is durable:

| message                              | needs durable                                   |
|--------------------------------------|-------------------------------------------------|
| Append, Heartbeat, SnapshotOffer,    | its term and vote (it led only after they were) |
| TimeoutNow of a leader               |                                                 |
| VoteRequest                          | the candidate's term and its vote for itself    |
| VoteReply, granted                   | the voter's term and vote                       |
| AppendReply                          | term, vote and the whole log: every entry up to |
|                                      | its index, or the log's new beginning there     |
| PreVoteRequest, PreVoteReply,        | nothing                                         |
| NewTerm, refusals, reads,            |                                                 |
| HeartbeatReply                       |                                                 |
| counting one's own vote or copy      | the vote; the entry (R22)                       |

Members change by joint consensus, once the entry with the change has executed. `core` says why that
is safe. A node that has left the voters still gets entries while the driver names it a learner.

These names are enough to replay another implementation's scenarios and to check invariants after
each step. tests/scenarios/adapter.py does that with etcd's scenarios.

| to observe                         | read                                                        |
|------------------------------------|-------------------------------------------------------------|
| role, term, vote, leader           | `role`, `term`, `vote`, `leader`                            |
| the log's marks                    | `compacted_index` ≤ `applied_index` ≤ `commit_index`        |
|                                    | ≤ `last_index`; `stable_index` is what is durable of it     |
| the log                            | `entry(i)` for compacted_index < i ≤ last_index;            |
|                                    | `term_at(i)` also at compacted_index, None outside          |
| progress of every peer of a leader | `peers`, `progress(peer)`: `match`, `next`, `flow`,         |
|                                    | `in_flight`, `in_flight_bytes`, `silent_ticks`, `offered`   |
| membership                         | `configuration`: voters, incoming (while joint), learners   |
| handing over, uncommitted bytes    | `transferee`, `uncommitted_bytes`                           |
| waiting for a leader               | `election_timeout_ticks`, `election_elapsed_ticks`          |

| to cause                           | do                                                          |
|------------------------------------|-------------------------------------------------------------|
| a campaign, a heartbeat, a timeout | `campaign()`, `tick()`; `random_ticks` gives the timeout    |
| messages lost, doubled, reordered  | the driver does this between two cores                      |
| a slow disk                        | call `persisted()` later                                    |
| a crash                            | make a new `Raft` from the same storage                     |
| a node that begins in the middle   | a storage whose `compacted()` is that place, `applied` the  |
|                                    | same; a joining node begins empty and knows the members     |
| a change of one voter              | the same two entries as any change: enter joint, leave it   |
| a state that was sent, or failed   | `install` answers by itself; `reconnected(peer)` offers anew|

This implementation differs from etcd's on purpose:

- Entries up to `last_index` can be read before they are durable. One write runs at a time.
- A change of voters is refused until an entry of the term is committed (R28). Propose it again.
- A leader that is voted out hands over and steps down.
- A leader steps down as soon as it has not heard from a quorum for election_ticks.
- A leader notices lost messages after a few answered heartbeats, or at once after `reconnected`.
- There are no reads by lease.

The public interface is this package, `consensus.messages`, `consensus.memory` and
`consensus.types`. It changes only with a line in CHANGELOG.md.

Modules: `core` roles, terms and votes · `leading` the leader's work, progress of peers ·
`following` the follower's work · `elections` · `reads` · `log` the log, and messages that wait for
a write · `messages` · `ready` the output · `settings` · `types`, quorums · `memory` a store and
proposals for tests and first drivers.
"""

from consensus.core import Raft
from consensus.leader import PeerProgress, ProgressState
from consensus.log import LogStorage
from consensus.ready import (
    EntryVerdict,
    Equivocation,
    OutgoingMessage,
    ProposalRefused,
    Proposals,
    ReadState,
    Ready,
    ReplacementRefused,
    SnapshotRequest,
    SoftState,
    TransferRefused,
    Unwritten,
)
from consensus.settings import Settings
from consensus.types import (
    NO_HASH,
    Configuration,
    EntryPoint,
    HardState,
    LogEntry,
    Logged,
    NodeId,
    RaftIndex,
    Role,
    Term,
    Tick,
)

__all__ = [
    "NO_HASH",
    "Configuration",
    "EntryPoint",
    "EntryVerdict",
    "Equivocation",
    "HardState",
    "LogEntry",
    "LogStorage",
    "Logged",
    "NodeId",
    "OutgoingMessage",
    "PeerProgress",
    "ProgressState",
    "ProposalRefused",
    "Proposals",
    "Raft",
    "RaftIndex",
    "ReadState",
    "Ready",
    "ReplacementRefused",
    "Role",
    "Settings",
    "SnapshotRequest",
    "SoftState",
    "Term",
    "Tick",
    "TransferRefused",
    "Unwritten",
]
