"""The Raft consensus algorithm (Ongaro and Ousterhout 2014) as a sans-I/O state machine.

A `Raft` object is one node of the cluster. It reads no clock, touches no disk or socket and draws
no random numbers. A *driver* does all of that and calls it, as outlined here
(tests/unit/consensus/test_driver.py has a complete driver in 40 lines):

    raft = Raft(node_id=…, settings=Settings(), storage=…, configuration=…, applied=…,
                proposals=…, random_ticks=…)

    every tick              raft.tick()
    a message arrives       raft.step(sender, message)
    data to replicate       raft.propose(data)
    a linearizable read     raft.read_index(token)
    a connection opens      raft.reconnected(peer)
    messages are lost       raft.unreachable(peer), if the driver can detect it

    after each of these, until both calls return nothing:
        ready = raft.ready()
            send ready.messages           (they may be lost, duplicated, delayed or reordered)
            apply ready.committed         in order; after each, raft.applied_to(index), and then
                                          raft.adopt(configuration) if the entry changed it
            serve ready.reads             once their index is applied
            store ready.evidence          permanently
            fetch ready.snapshot          or a newer state; verify and load it, then
                                          raft.install(point, configuration)
        unwritten = raft.take_unwritten()
            write it atomically and fsync: hard state, entries, the log's start, and the removal of
            stored entries outside the log; then raft.persisted(). One write at a time.

    periodically            raft.compact(index) discards applied entries
    to give up leadership   raft.transfer(target), raft.step_down()

The driver must:

- terminate the node if a write fails, because the contents of the disk are then unknown;
- propose an empty entry as soon as `soft_state` shows that this node is the leader;
- set `changes_configuration` when it proposes a configuration change;
- never apply an entry twice: store `applied` in the same write as the entry's effects;
- store an installed snapshot, `applied` and the next `take_unwritten` in one write, so that a
  crash cannot leave the state and the log inconsistent.

docs/internals/pitfalls.md lists bugs found in other Raft implementations, each with its test.

The core holds back each message until the state that it depends on is durable:

| message                              | must be durable first                           |
|--------------------------------------|-------------------------------------------------|
| Append, Heartbeat, SnapshotOffer,    | the leader's term and vote (already durable     |
| TimeoutNow                           | when it was elected)                            |
| VoteRequest                          | the candidate's term and its vote for itself    |
| VoteReply, granted                   | the voter's term and vote                       |
| AppendReply                          | term, vote and the whole log: every entry up to |
|                                      | its index, or the log's new start there         |
| PreVoteRequest, PreVoteReply,        | nothing                                         |
| NewTerm, rejections, reads,          |                                                 |
| HeartbeatReply                       |                                                 |
| counting one's own vote or entry     | the vote; the entry                             |

Membership changes use joint consensus and take effect when their entry is applied. `core` explains
why that is safe. A removed voter still receives entries while the driver lists it as a learner.

The following suffices to replay another implementation's scenarios and to check invariants after
each step, as tests/simulation/scenarios/adapter.py does with etcd's scenarios.

| to observe                         | read                                                        |
|------------------------------------|-------------------------------------------------------------|
| role, term, vote, leader           | `role`, `term`, `vote`, `leader`                            |
| log indexes                        | `compacted_index` ≤ `applied_index` ≤ `commit_index`        |
|                                    | ≤ `last_index`; `stable_index` is the last durable entry    |
| the log                            | `entry(i)` for compacted_index < i ≤ last_index;            |
|                                    | `term_at(i)` also at compacted_index, None outside          |
| a leader's progress for each peer  | `peers`, `progress(peer)`: `match`, `next`, `flow`,         |
|                                    | `in_flight`, `in_flight_bytes`, `silent_ticks`, `offered`   |
| membership                         | `configuration`: voters, incoming (while joint), learners   |
| transfer, uncommitted bytes        | `transferee`, `uncommitted_bytes`                           |
| the election timer                 | `election_timeout_ticks`, `election_elapsed_ticks`          |

| to cause                           | do                                                          |
|------------------------------------|-------------------------------------------------------------|
| a campaign, a heartbeat, a timeout | `campaign()`, `tick()`; `random_ticks` sets the timeout     |
| loss, duplication, reordering      | do this in the driver, between two cores                    |
| a slow disk                        | call `persisted()` later                                    |
| a crash                            | create a new `Raft` on the same storage                     |
| a node that starts from a snapshot | a storage whose `compacted()` is that position, `applied`   |
|                                    | equal to it; a new node starts empty and knows the members  |
| a single-voter change              | the same two entries as any change: enter and leave joint   |
| a snapshot that arrived, or failed | `install` acknowledges it; `reconnected(peer)` offers again |

Deliberate differences from etcd's implementation:

- Entries up to `last_index` can be read before they are durable. One write runs at a time.
- A change of voters is refused until an entry of the current term is committed, because an
  earlier leader's change may still be pending. Propose it again.
- A leader that is removed from the voters transfers leadership and steps down.
- A leader steps down as soon as it has not heard from a quorum for election_ticks.
- A leader detects lost messages after a few heartbeat responses, or at once after `reconnected`.
- There are no lease-based reads.

The public interface is this package, `consensus.messages`, `consensus.memory` and
`consensus.types`. Any change to it must be listed in CHANGELOG.md.

Modules:

- `core`: roles, terms and votes
- `elections`: leader election rules, vote counting, the election timer
- `leader`, `follower`: log replication and flow control
- `reads`: linearizable reads (ReadIndex)
- `log`: the log, and the outbox of messages that wait for a write
- `messages`, `ready`, `settings`, `types`: wire messages, driver interface, settings, quorums
- `memory`: in-memory storage and unsigned proposals, for tests and simple drivers
"""

from consensus.core import Raft
from consensus.leader import PeerProgress, ProgressState
from consensus.log import LogStorage
from consensus.ready import (
    EntryVerdict,
    Equivocation,
    OutgoingMessage,
    PendingWrite,
    ProposalHooks,
    ProposalRefused,
    ReadState,
    Ready,
    ReplacementRefused,
    SnapshotRequest,
    SoftState,
    TransferRefused,
)
from consensus.settings import Settings
from consensus.types import (
    NO_HASH,
    Configuration,
    HardState,
    HashedEntry,
    LogEntry,
    LogPosition,
    NodeId,
    RaftIndex,
    Role,
    Term,
    Tick,
)

__all__ = [
    "NO_HASH",
    "Configuration",
    "EntryVerdict",
    "Equivocation",
    "HardState",
    "HashedEntry",
    "LogEntry",
    "LogPosition",
    "LogStorage",
    "NodeId",
    "OutgoingMessage",
    "PeerProgress",
    "PendingWrite",
    "ProgressState",
    "ProposalHooks",
    "ProposalRefused",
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
]
