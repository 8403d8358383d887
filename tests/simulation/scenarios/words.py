"""Formats nodes and messages for the output in scenario files.

An entry is `index.term:data`, or `index.term` if it is empty. The end of a log is also
`index.term`. Committed entries precede `|`, entries that are not yet durable are in parentheses,
and a compacted prefix is `[…index]`.
"""

from collections.abc import Iterable

from consensus import LogEntry, Role
from consensus import messages as m
from consensus.leader import PeerProgress
from consensus.ready import Equivocation, Evidence, ReplacementRefused
from simulation.scenarios.driver import Driver

SHOWN_ENTRIES_MAX = 12
"""Only this many entries at the end of a log are shown."""


def entry(log_entry: LogEntry) -> str:
    text = log_entry.data.decode()
    return f"{log_entry.index}.{log_entry.term}" + (f":{text}" if text else "")


def names(nodes: Iterable[bytes]) -> str:
    return " ".join(node.decode() for node in nodes) or "nobody"


def role(driver: Driver) -> str:
    raft = driver.raft
    if raft.role is Role.FOLLOWER and raft.leader is not None:
        return f"follows {raft.leader.decode()} in term {raft.term}"
    if raft.role is Role.LEADER:
        over = f", handing over to {raft.transferee.decode()}" if raft.transferee else ""
        return f"leads term {raft.term}{over}"
    return f"{raft.role.value} in term {raft.term}"


def log(driver: Driver) -> str:
    raft = driver.raft
    begin = raft.compacted_index
    words = [] if begin == 0 else [f"[…{begin}]"]
    first = max(begin + 1, raft.last_index - SHOWN_ENTRIES_MAX + 1)
    if first > begin + 1:
        words.append(f"… {first - begin - 1} more")
    for index in range(first, raft.last_index + 1):
        word = entry(raft.entry(index).entry)
        words.append(word if index <= raft.stable_index else f"({word})")
        if index == raft.commit_index:
            words.append("|")
    if raft.commit_index <= begin:
        words.insert(1 if begin else 0, "|")
    return " ".join(words)


def parts(driver: Driver) -> dict[str, str]:
    """Describe a node's role, vote, log and configuration separately."""
    raft = driver.raft
    descriptions = {"role": role(driver)}
    descriptions["vote"] = f"votes for {raft.vote.decode()}" if raft.vote else "has no vote"
    descriptions["log"] = f"log {log(driver)}"
    descriptions["configuration"] = configuration(driver)
    return descriptions


def configuration(driver: Driver) -> str:
    voters = f"voters {names(driver.raft.configuration.voters)}"
    if driver.raft.configuration.incoming:
        voters += f" and also {names(driver.raft.configuration.incoming)}"
    if driver.raft.configuration.learners:
        voters += f", learners {names(driver.raft.configuration.learners)}"
    return voters


def progress(peer: bytes, state: PeerProgress) -> str:
    return (
        f"{peer.decode()} matches {state.match}, next {state.next}, {state.flow.value}, "
        f"{len(state.in_flight)} in flight"
    )


def message(msg: m.AnyMessage) -> str:
    """Format a message on one line."""
    term = f"term {msg.term}"
    match msg:
        case m.PreVoteRequest():
            ends = f"{msg.last_index}.{msg.last_term}"
            return f"would you vote for me after {term}? log ends {ends}"
        case m.VoteRequest():
            return f"vote for me in {term}? log ends {msg.last_index}.{msg.last_term}"
        case m.NewTerm():
            return f"this is {term}"
        case m.PreVoteReply() | m.VoteReply():
            kind = "would vote" if isinstance(msg, m.PreVoteReply) else "vote"
            return f"{kind}: {'yes' if msg.granted else 'no'}, {term}"
        case m.Append():
            entries = " ".join(entry(each) for each in msg.entries) or "nothing"
            after = f"{msg.previous_index}.{msg.previous_term}"
            return f"append after {after}: {entries}; commit {msg.commit}, {term}"
        case m.AppendReply():
            return f"holds up to {msg.index}, {term}"
        case m.AppendRefused():
            why = "is early" if msg.early else "is missing"
            hint = f"try {msg.hint_index}.{msg.hint_term}"
            return f"{msg.previous_index} {why}, {hint}, {term}"
        case m.Heartbeat():
            return f"heartbeat; commit {msg.commit}, round {msg.round}, {term}"
        case m.HeartbeatReply():
            return f"heard round {msg.round}, {term}"
        case m.ReadRequest():
            return f"read {msg.token}?, {term}"
        case m.ReadReply():
            at = "not now" if msg.index is None else f"at {msg.index}"
            return f"read {msg.token}: {at}, {term}"
        case m.TimeoutNow():
            return f"campaign now, {term}"
        case m.SnapshotOffer():
            return f"my log begins after {msg.index}.{msg.entry_term}, {term}"


KINDS = {
    "pre-votes": (m.PreVoteRequest, m.PreVoteReply),
    "votes": (m.VoteRequest, m.VoteReply),
    "vote-requests": (m.VoteRequest,),
    "appends": (m.Append,),
    "answers": (m.AppendReply, m.AppendRefused),
    "heartbeats": (m.Heartbeat,),
    "transfers": (m.TimeoutNow,),
    "terms": (m.NewTerm,),
    "offers": (m.SnapshotOffer,),
    "reads": (m.ReadRequest, m.ReadReply),
}
"""The message kinds that a script can select."""


def evidence(item: Evidence) -> str:
    match item:
        case Equivocation():
            return (
                f"keeps proof that {item.kept.proposer.decode()} signed both "
                f"{entry(item.kept)} and {entry(item.refused)}"
            )
        case ReplacementRefused():
            return (
                f"raises an alarm: {item.sender.decode()} would replace "
                f"{entry(item.kept)}, committed, by {entry(item.refused)}"
            )
