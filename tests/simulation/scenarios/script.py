"""The interpreter for scenario files: one command per line, followed by its expected output.

A file starts with a description and its source, then `----`. An unindented line is a command, an
indented line is output, and `#` starts a comment. Nodes are named n1, n2, and so on.

    nodes n1 n2 n3 [learners n4]     create the cluster; may follow `setting NAME VALUE`
    n1 times out                     its election timeout expires
    n1 is elected by n2 n3           they have no leader; only their messages are delivered
    n1 ticks 5 · everyone ticks 5    time passes, nothing is delivered
    run 5                            five rounds: every node ticks, then all is delivered
    n1 proposes a b                  two entries
    n1 changes voters to n1 n2       enter joint consensus; `n1 leaves joint` completes it
    deliver · deliver aloud          deliver until idle; `aloud` prints every message
    deliver WHICH · lose WHICH · double WHICH · set aside WHICH · bring back WHICH
        WHICH is `n1 > n2`, `from n1`, `to n2` or `all`, and optionally a message kind
    cut n1 > n2 · cut n1 | n2 n3 · heal
    n1 crashes · n1 restarts · n1 has a slow disk · n1 has a quick disk · n1 finishes a write
    n1 reads 7 · n1 steps down · n1 hands over to n2 · n1 reconnects to n2
    n1 compacts to 4 · n2 installs the state of n1
    n1 forges for n2: 3.2:x after 2.1 commit 0     n1 signs and sends an arbitrary entry
    n1 is led astray                 exclude it from the safety checks from now on
    show · show n1 · progress of n1 · mail (the messages in flight)

All invariants are checked after each command.
"""

import re
from collections.abc import Callable
from dataclasses import replace

import consensus.messages as m
from consensus import Configuration, LogEntry, NodeId, ProposalRefused, Role, Settings
from simulation.scenarios import words
from simulation.scenarios.cluster import Cluster, Envelope
from simulation.scenarios.driver import ENTER, LEAVE

SEPARATOR = "----"

ROUNDS_MAX = 20
"""Maximum number of rounds for an election."""

PRINTED_DROPS_MAX = 4
"""If more messages than this are dropped at once, only their number is printed."""


def replay(text: str) -> str:
    """Run a scenario file and return its text with the actual output."""
    prose, _, script = text.partition(f"\n{SEPARATOR}\n")
    lines = [prose, SEPARATOR]
    interpreter = Interpreter()
    for line in script.rstrip("\n").split("\n"):
        if line.startswith("  "):
            continue
        lines.append(line)
        if line and not line.startswith("#"):
            lines += [f"  {each}" for each in interpreter.run(line)]
    return "\n".join(lines) + "\n"


class Interpreter:
    """Runs the commands of one scenario."""

    def __init__(self) -> None:
        self.settings = Settings()
        self.cluster: Cluster | None = None
        self.founding = Configuration(())
        self.delayed: list[Envelope] = []
        self.output: list[str] = []

    def run(self, command: str) -> list[str]:
        """Run one command and return its output lines."""
        self.output = []
        before = self._describe_nodes()
        for pattern, method in COMMANDS:
            match = re.fullmatch(pattern, command)
            if match is not None:
                method(self, *match.groups())
                break
        else:
            raise ValueError(f"no such command: {command}")
        if self.cluster is not None:
            self.cluster.check()
            self._print_changes(before)
        return self.output

    @property
    def running(self) -> Cluster:
        assert self.cluster is not None, "a script begins with its nodes"
        return self.cluster

    def _describe_nodes(self) -> dict[NodeId, dict[str, str]]:
        if self.cluster is None:
            return {}
        return {each.node_id: words.parts(each) for each in self.cluster.alive}

    def _print_changes(self, before: dict[NodeId, dict[str, str]]) -> None:
        for node, now in self._describe_nodes().items():
            was = before.get(node, now)
            changes = [
                description for part, description in now.items() if was.get(part) != description
            ]
            changes += [words.evidence(found) for found in self.running.evidence.pop(node, [])]
            request = self.running.snapshot_requests.pop(node, None)
            if request is not None:
                changes.append(
                    f"wants the state at {request.point.index}.{request.point.term} or later"
                )
            for read in self.running.reads.pop(node, []):
                at = "refused" if read.index is None else f"may run once {read.index} is executed"
                changes.append(f"read {read.token} {at}")
            if changes:
                self.output.append(f"{node.decode()} {'; '.join(changes)}")

    # The cluster.

    def setting(self, name: str, value: str) -> None:
        number = {"yes": True, "no": False}.get(value)
        self.settings = replace(self.settings, **{name: int(value) if number is None else number})

    def nodes(self, voters: str, learners: str | None) -> None:
        self.founding = configuration = Configuration(
            parse_nodes(voters), (), parse_nodes(learners or "")
        )
        self.cluster = Cluster(configuration, self.settings, staggered_ticks)

    # Time.

    def times_out(self, name: str) -> None:
        self.running.nodes[name.encode()].raft.campaign()
        self.running.process_ready(name.encode())

    def is_elected(self, name: str, voters: str) -> None:
        node, voting = name.encode(), parse_nodes(voters)
        for voter in voting:
            self.running.expire_leader_contact(voter)
        between = {node, *voting}
        elections = (*words.KINDS["pre-votes"], *words.KINDS["votes"], *words.KINDS["terms"])
        before = len(self.running.in_flight)
        for _ in range(ROUNDS_MAX):
            if self.running.nodes[node].raft.role is Role.LEADER:
                return
            envelopes = [
                self.running.in_flight[at] for at in range(before, len(self.running.in_flight))
            ]
            if not envelopes:
                self.times_out(name)
            for envelope in envelopes:
                self.running.in_flight.remove(envelope)
                if {envelope.sender, envelope.to} <= between and isinstance(
                    envelope.message, elections
                ):
                    self.running.deliver(envelope)
        raise AssertionError(f"{name} is not elected by {voters}")

    def ticks(self, name: str, count: str) -> None:
        nodes = [one.node_id for one in self.running.alive]
        for node in nodes if name == "everyone" else [name.encode()]:
            for _ in range(int(count)):
                self.running.tick(node)

    def rounds(self, count: str) -> None:
        for _ in range(int(count)):
            for one in self.running.alive:
                self.running.tick(one.node_id)
            self.running.settle()

    # Proposals.

    def proposes(self, name: str, texts: str) -> None:
        for text in texts.split():
            self._propose(name, text.encode())

    def changes_voters(self, name: str, voters: str) -> None:
        self._propose(name, ENTER + voters.encode())

    def leaves_joint(self, name: str) -> None:
        self._propose(name, LEAVE)

    def _propose(self, name: str, data: bytes) -> None:
        result = self.running.nodes[name.encode()].propose(data)
        if isinstance(result, ProposalRefused):
            knows = f", {result.leader.decode()} leads" if result.leader else ""
            self.output.append(f"{name} refuses {data.decode()}: {result.why}{knows}")
        self.running.process_ready(name.encode())

    # The network.

    def deliver_all(self, aloud: str) -> None:
        self.running.settle(self._print_message if aloud else None)

    def _print_message(self, envelope: Envelope) -> None:
        path = f"{envelope.sender.decode()} > {envelope.to.decode()}"
        self.output.append(f"{path}  {words.message(envelope.message)}")

    def handle_messages(self, verb: str, which: str) -> None:
        where = self.delayed if verb == "bring back" else self.running.in_flight
        chosen = [envelope for envelope in where if self._is_chosen(envelope, which)]
        if not chosen:
            self.output.append("nothing of that kind is under way")
        verbose = len(chosen) <= PRINTED_DROPS_MAX or verb != "lose"
        if not verbose:
            self.output.append(f"{len(chosen)} messages are lost")
        for envelope in chosen:
            if verb != "double":
                where.remove(envelope)
            if verbose:
                self._print_message(envelope)
            if verb == "set aside":
                self.delayed.append(envelope)
            elif verb == "bring back":
                self.running.in_flight.append(envelope)
            elif verb != "lose":
                self.running.deliver(envelope)

    def _is_chosen(self, envelope: Envelope, which: str) -> bool:
        match = re.fullmatch(r"(?:(\S+) > (\S+)|from (\S+)|to (\S+)|all)(?: (\S+))?", which)
        if match is None:
            raise ValueError(f"which messages are {which!r}?")
        one, other, sender, to, kind = match.groups()
        return (
            envelope.sender.decode()
            in ([one or sender] if one or sender else [envelope.sender.decode()])
            and envelope.to.decode() in ([other or to] if other or to else [envelope.to.decode()])
            and (kind is None or isinstance(envelope.message, words.KINDS[kind]))
        )

    def cut_link(self, one: str, other: str) -> None:
        self.running.cut.add((one.encode(), other.encode()))

    def cut_groups(self, groups: str) -> None:
        self.running.partition(parse_nodes(group) for group in groups.split(" | "))

    def heal(self) -> None:
        self.running.cut.clear()

    def reconnects(self, name: str, peer: str) -> None:
        self.running.nodes[name.encode()].raft.reconnected(peer.encode())
        self.running.process_ready(name.encode())

    # Crashes and disks.

    def crashes(self, name: str) -> None:
        self.running.crash(name.encode())

    def restarts(self, name: str) -> None:
        self.running.restart(name.encode())
        self.show(name)

    def disk(self, name: str, speed: str) -> None:
        self.running.nodes[name.encode()].slow_disk = speed == "slow"
        if speed == "quick" and self.running.nodes[name.encode()].pending_write is not None:
            self.finishes_write(name)

    def finishes_write(self, name: str) -> None:
        self.running.nodes[name.encode()].finish_write()
        self.running.process_ready(name.encode())

    def steps_down(self, name: str) -> None:
        self.running.nodes[name.encode()].raft.step_down()
        self.running.process_ready(name.encode())

    def hands_over(self, name: str, target: str) -> None:
        refused = self.running.nodes[name.encode()].raft.transfer(target.encode())
        if refused is not None:
            self.output.append(f"{name} does not hand over: {refused.why}")
        self.running.process_ready(name.encode())

    def compacts(self, name: str, index: str) -> None:
        self.running.nodes[name.encode()].raft.compact(int(index))
        self.running.process_ready(name.encode())

    def installs(self, name: str, source: str) -> None:
        if not self.running.install(name.encode(), source.encode()):
            self.output.append(f"{name} is there already")

    def reads(self, name: str, token: str) -> None:
        self.running.nodes[name.encode()].raft.read_index(int(token))
        self.running.process_ready(name.encode())

    # Byzantine behaviour.

    def forges(self, name: str, to: str, entry: str, after: str, commit: str) -> None:
        node = name.encode()
        position, _, text = entry.partition(":")
        index, _, term = position.partition(".")
        previous_index, _, previous_term = after.partition(".")
        before = self.running.nodes[node].raft.entry(int(previous_index)).hash
        signature = self.running.nodes[node].proposals.sign(
            term=int(term), index=int(index), previous_hash=before, data=text.encode()
        )
        forged = LogEntry(int(term), int(index), text.encode(), node, signature)
        append = m.Append(
            int(term), int(previous_index), int(previous_term), (forged,), int(commit)
        )
        envelope = Envelope(node, to.encode(), append)
        self._print_message(envelope)
        self.running.deliver(envelope)

    def led_astray(self, name: str) -> None:
        self.running.invariants.excused.add(name.encode())

    # Inspection.

    def show(self, name: str | None) -> None:
        for node, driver in self.running.nodes.items():
            if name in (None, node.decode()):
                parts = words.parts(driver)
                if driver.raft.configuration == self.founding:
                    del parts["configuration"]
                description = "; ".join(parts.values())
                down = "is down: " if node in self.running.down else ""
                self.output.append(f"{node.decode()} {down}{description}")

    def progress(self, name: str) -> None:
        driver = self.running.nodes[name.encode()]
        for peer in self.running.nodes:
            known = driver.raft.progress(peer)
            if known is not None:
                self.output.append(words.progress(peer, known))

    def show_in_flight(self) -> None:
        for envelope in self.running.in_flight:
            self._print_message(envelope)


def staggered_ticks(node: NodeId, below: int) -> int:
    """Replace the random election timeout: n1 times out first, then n2, and so on."""
    return (2 * int(node[1:]) - 1) % below


def parse_nodes(names: str) -> tuple[NodeId, ...]:
    """Parse a space-separated list of names into sorted node ids."""
    return tuple(sorted(name.encode() for name in names.split()))


COMMANDS: tuple[tuple[str, Callable[..., None]], ...] = (
    (r"setting (\w+) (\w+)", Interpreter.setting),
    (r"nodes ((?: ?n\d+)+)(?: learners ((?: ?n\d+)+))?", Interpreter.nodes),
    (r"(n\d+) times out", Interpreter.times_out),
    (r"(n\d+) is elected by (.+)", Interpreter.is_elected),
    (r"(n\d+|everyone) ticks (\d+)", Interpreter.ticks),
    (r"run (\d+)", Interpreter.rounds),
    (r"(n\d+) proposes (.+)", Interpreter.proposes),
    (r"(n\d+) changes voters to (.+)", Interpreter.changes_voters),
    (r"(n\d+) leaves joint", Interpreter.leaves_joint),
    (r"deliver( aloud)?", Interpreter.deliver_all),
    (r"(deliver|lose|double|set aside|bring back) (.+)", Interpreter.handle_messages),
    (r"cut (n\d+) > (n\d+)", Interpreter.cut_link),
    (r"cut (.+ \| .+)", Interpreter.cut_groups),
    (r"heal", Interpreter.heal),
    (r"(n\d+) reconnects to (n\d+)", Interpreter.reconnects),
    (r"(n\d+) crashes", Interpreter.crashes),
    (r"(n\d+) restarts", Interpreter.restarts),
    (r"(n\d+) has a (slow|quick) disk", Interpreter.disk),
    (r"(n\d+) finishes a write", Interpreter.finishes_write),
    (r"(n\d+) steps down", Interpreter.steps_down),
    (r"(n\d+) hands over to (n\d+)", Interpreter.hands_over),
    (r"(n\d+) compacts to (\d+)", Interpreter.compacts),
    (r"(n\d+) installs the state of (n\d+)", Interpreter.installs),
    (r"(n\d+) reads (\d+)", Interpreter.reads),
    (r"(n\d+) forges for (n\d+): (\S+) after (\S+) commit (\d+)", Interpreter.forges),
    (r"(n\d+) is led astray", Interpreter.led_astray),
    (r"show(?: (n\d+))?", Interpreter.show),
    (r"progress of (n\d+)", Interpreter.progress),
    (r"mail", Interpreter.show_in_flight),
)
