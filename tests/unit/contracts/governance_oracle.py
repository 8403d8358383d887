"""A naive reference model of governance, built from sets, dictionaries and deep copies.

It decides whether each record is accepted and tracks the resulting state. Input is assumed to be
well formed and correctly signed.
"""

from copy import deepcopy
from dataclasses import dataclass, field
from typing import Any

KEYS_MAX, NODES_MAX, OPEN_MAX = 32, 8, 16

THRESHOLD_SETTINGS = {
    "admit": "department-threshold-percent",
    "suspend": "department-threshold-percent",
    "resume": "department-threshold-percent",
    "retire": "department-threshold-percent",
    "admit node": "node-threshold-percent",
    "retire node": "node-threshold-percent",
    "replace node": "node-threshold-percent",
    "voters": "node-threshold-percent",
    "revoke": "key-threshold-percent",
    "setting": "setting-threshold-percent",
}


@dataclass
class Enrolment:
    """A department with the record keys and nodes that it enrols. `nodes` maps IDs to keys."""

    department: str
    record_keys: list[bytes]
    nodes: dict[bytes, list[bytes]]


@dataclass
class Proposal:
    """A proposal. Its `state` is "open", "decided", "rejected" or "withdrawn"."""

    by: str
    action: tuple[Any, ...]
    ends_ms: int
    ballots: dict[str, bool]
    state: str = "open"


@dataclass
class GovernanceOracle:
    """The complete governance state."""

    status: dict[str, str]
    keys: dict[bytes, str]
    nodes: dict[bytes, str]
    target: set[bytes]
    settings: dict[str, int]
    bounds: dict[str, tuple[int, int]]
    voters: set[bytes] = field(default_factory=set)
    incoming: set[bytes] | None = None
    used: set[bytes] = field(default_factory=set)
    proposals: dict[bytes, Proposal] = field(default_factory=dict)

    def active(self) -> list[str]:
        """Return the departments that may vote."""
        return [name for name, status in self.status.items() if status == "active"]

    # Records, each signed by department `by` with `key`. Methods return whether it is accepted.

    def is_authorized(self, by: str, key: bytes) -> bool:
        """Return whether the department is active and owns the key."""
        return self.keys.get(key) == by and self.status.get(by) == "active"

    def propose(
        self, proposal_id: bytes, by: str, key: bytes, action: tuple[Any, ...], now_ms: int
    ) -> bool:
        """Open a proposal."""
        owned = [i for i in self.proposals.values() if i.by == by and i.state == "open"]
        if not self.is_authorized(by, key) or not deepcopy(self).do(action):
            return False
        if sum(now_ms < proposal.ends_ms for proposal in owned) >= OPEN_MAX:
            return False
        ends_ms = now_ms + self.settings["proposal-validity-ms"]
        self.proposals[proposal_id] = Proposal(by, action, ends_ms, {by: True})
        done = self.tally(self.proposals[proposal_id])
        assert done, "the action was just applied to a copy"
        return True

    def vote(self, proposal_id: bytes, by: str, key: bytes, yes: bool, now_ms: int) -> bool:
        """Cast or change a ballot."""
        proposal = self.proposals.get(proposal_id)
        if (
            not self.is_authorized(by, key)
            or proposal is None
            or not self.is_open(proposal, now_ms)
        ):
            return False
        is_repeat = proposal.ballots.get(by) == yes
        trial = deepcopy(self)
        trial.proposals[proposal_id].ballots[by] = yes
        if not trial.tally(trial.proposals[proposal_id]):
            return False
        if is_repeat and trial.proposals[proposal_id].state == "open":
            return False
        self.__dict__.update(trial.__dict__)
        return True

    def withdraw(self, proposal_id: bytes, by: str, key: bytes, now_ms: int) -> bool:
        """Withdraw a proposal."""
        proposal = self.proposals.get(proposal_id)
        if (
            not self.is_authorized(by, key)
            or proposal is None
            or not self.is_open(proposal, now_ms)
        ):
            return False
        if proposal.by == by:
            proposal.state = "withdrawn"
        return proposal.by == by

    def add_key(self, by: str, key: bytes, new: bytes) -> bool:
        """Add a record key."""
        if not self.is_authorized(by, key) or new in self.used or len(self.keys_of(by)) >= KEYS_MAX:
            return False
        self.keys[new] = by
        self.used.add(new)
        return True

    def revoke_key(self, by: str, key: bytes, old: bytes) -> bool:
        """Revoke a record key. Suspended departments may do this too."""
        if self.keys.get(key) != by or self.status.get(by) == "retired":
            return False
        if self.keys.get(old) != by or len(self.keys_of(by)) == 1:
            return False
        del self.keys[old]
        return True

    def step(self, kind: str, old: set[bytes], new: set[bytes]) -> None:
        """Apply a configuration change, before the records of its block."""
        if kind == "enter" and self.incoming is None and old == self.voters and new == self.target:
            if self.target != self.voters:
                self.incoming = set(new)
        elif kind == "leave" and self.incoming is not None and old == self.incoming:
            self.voters, self.incoming = self.incoming, None

    # Internals.

    def keys_of(self, name: str) -> list[bytes]:
        """Return the department's active record keys."""
        return [key for key, owner in self.keys.items() if owner == name]

    def is_open(self, proposal: Proposal, now_ms: int) -> bool:
        """Return whether the proposal accepts ballots."""
        return proposal.state == "open" and now_ms < proposal.ends_ms

    def tally(self, proposal: Proposal) -> bool:
        """Tally the ballots; return False if the proposal passes but cannot be applied."""
        active = self.active()
        percent = self.settings[THRESHOLD_SETTINGS[proposal.action[0]]]
        yes = sum(proposal.ballots.get(name) is True for name in active)
        no = sum(proposal.ballots.get(name) is False for name in active)
        if 100 * yes > percent * len(active):
            proposal.state = "decided"
            return self.do(proposal.action)
        if 100 * (len(active) - no) <= percent * len(active):
            proposal.state = "rejected"
        return True

    def do(self, action: tuple[Any, ...]) -> bool:
        """Apply an action. On failure, return False and leave the state undefined."""
        kind, *parts = action
        return bool(getattr(self, "do_" + kind.replace(" ", "_"))(*parts))

    def do_admit(self, enrolment: Enrolment) -> bool:
        if enrolment.department in self.status:
            return False
        self.status[enrolment.department] = "active"
        return self.enrol(enrolment)

    def do_suspend(self, name: str) -> bool:
        if self.status.get(name) != "active" or self.active() == [name]:
            return False
        self.status[name] = "suspended"
        return True

    def do_resume(self, name: str) -> bool:
        if self.status.get(name) != "suspended":
            return False
        self.status[name] = "active"
        return True

    def do_retire(self, name: str) -> bool:
        if self.status.get(name) not in ("active", "suspended") or self.active() == [name]:
            return False
        leaving = {node for node, owner in self.nodes.items() if owner == name}
        self.nodes = {node: owner for node, owner in self.nodes.items() if owner != name}
        self.status[name] = "retired"
        return self.set_target(self.target - leaving)

    def do_admit_node(self, enrolment: Enrolment) -> bool:
        if self.status.get(enrolment.department) not in ("active", "suspended"):
            return False
        return bool(enrolment.nodes) and self.enrol(enrolment)

    def do_retire_node(self, node: bytes) -> bool:
        return self.nodes.pop(node, None) is not None and self.set_target(self.target - {node})

    def do_replace_node(self, node: bytes, enrolment: Enrolment, votes: bool) -> bool:
        owner = self.nodes.pop(node, None)
        if owner is None or owner != enrolment.department or len(enrolment.nodes) != 1:
            return False
        if votes and node not in self.target:
            return False
        joining = set(enrolment.nodes) if votes else set()
        return self.enrol(enrolment) and self.set_target((self.target - {node}) | joining)

    def do_voters(self, joining: set[bytes], leaving: set[bytes]) -> bool:
        if not joining | leaving or joining & self.target or leaving - self.target:
            return False
        return not joining - set(self.nodes) and self.set_target((self.target | joining) - leaving)

    def do_revoke(self, key: bytes) -> bool:
        return self.keys.pop(key, None) is not None

    def do_setting(self, name: str, value: int) -> bool:
        minimum, maximum = self.bounds.get(name, (1, 0))
        if not minimum <= value <= maximum or self.settings[name] == value:
            return False
        self.settings[name] = value
        return self.settings["voters-min"] <= self.settings["voters-max"]

    def set_target(self, target: set[bytes]) -> bool:
        """Set the target voters."""
        if target == self.target:
            return True
        if self.incoming is not None:
            return False
        self.target = target
        return self.settings["voters-min"] <= len(target) <= self.settings["voters-max"]

    def enrol(self, enrolment: Enrolment) -> bool:
        """Register the keys and nodes of an enrolment."""
        name = enrolment.department
        new = enrolment.record_keys + [key for keys in enrolment.nodes.values() for key in keys]
        if self.used & set(new):
            return False
        self.used |= set(new)
        self.keys |= dict.fromkeys(enrolment.record_keys, name)
        self.nodes |= dict.fromkeys(enrolment.nodes, name)
        owned = [node for node, owner in self.nodes.items() if owner == name]
        return len(self.keys_of(name)) <= KEYS_MAX and len(owned) <= NODES_MAX
