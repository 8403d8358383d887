"""A cluster of production replicas on virtual time, driven by one tape of choices.

This module has everything outside `node.replica.replica`: clocks, processes, their writes, and
clients. `sim.wires` carries messages. A *place* is where a process runs. Its first 32 bytes are the
node id, so that a lying node can run twice (`sim.liars`). Faults come from `sim.faults` and
`sim.council`. `sim.watch` checks the invariants after every input.

A *step* is an arriving message, a fault, or an operation of a client.
"""

import heapq
from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from support.factories import START_MS, Consortium, node_description

from consensus import Role
from consensus.messages import NewTerm
from consensus.types import LogBroken
from ledger import store_keys
from ledger.errors import LedgerError
from ledger.records import parse_record
from ledger.signatures import verify
from ledger.statements import term_statement
from ledger.types import Height
from node.errors import StoreBehind
from node.replica import ports
from node.replica.errors import NodeError
from node.replica.messages import CertificateRequest
from node.replica.rollback_guard import ReplicaStatus
from node.replica.settings import ReplicaSettings
from node.runtime.signature_pool import check_all
from node.storage.watermark import check_not_behind
from sim.bounds import check_bounds, check_intake
from sim.disk import Disk
from sim.electorate import Electorate, is_gone
from sim.history import History
from sim.keyring import Keyring
from sim.keys import consortium, fast_check, fast_sign, proposal_keys
from sim.options import TICK_MS, Options
from sim.processes import Process, open_process, settings_of
from sim.tape import Tape
from sim.watch import Watch
from sim.wires import Wires

if TYPE_CHECKING:
    from sim.hostile import Hostile
    from sim.liars import Liars

CLOCK_MS = START_MS + 10_000
"""Time of a right clock when a run begins."""

FETCH_TICKS = 16
"""Ticks after which a node may ask strangers for blocks (`node.tasks.block_sync.PAUSE_S`)."""

BOUNDS_TICKS = 4
"""Ticks after which all queues of a node are checked against their limits."""

LEAP_MS = 1_000
"""A jump of a clock that a leader may notice. Its own limit is higher (`node.replica.raft`)."""


class World:
    """The cluster and its clock.

    counts: events by kind. steps: see the module. safety_steps: those before the faults ended.
    nodes: every node that ever started. older: nodes of an older version. leapt: True if a clock
    ever jumped so far that a leader may step down.
    """

    def __init__(
        self,
        tape: Tape | int,
        options: Options,
        *,
        liars: int = 0,
        hostile: bytes | None = None,
        settings: ReplicaSettings | None = None,
        founded: Consortium | None = None,
        rules_known: dict[bytes, int] | None = None,
    ) -> None:
        """Make a cluster. founded: its consortium, by default the shared one of this size.

        rules_known: the newest rules that a node's software knows, by node.

        liars: number of lying nodes. hostile: the attacking node, if there are no liars. It counts
        as lost, because the others must go on without it.
        """
        self.tape = tape = Tape(seed=tape) if isinstance(tape, int) else tape
        self.options = options
        self.consortium = founded or consortium(options.nodes, options.voters)
        self.voters = self.consortium.genesis_file.genesis.voters
        self.settings = settings or settings_of(options)
        self.now_ms = 0
        self.steps = 0
        self.safety_steps = 0
        self.counts: Counter[str] = Counter()
        self._queue: list[tuple[int, int, Callable[..., None], tuple[Any, ...]]] = []
        self._order = 0
        self.nodes = tuple(sorted(self.consortium.node_ids))
        self.department_of = dict(
            zip(self.consortium.node_ids, self.consortium.departments, strict=True)
        )
        self.number_of: dict[bytes, int] = {}
        self.disks = {node: Disk() for node in self.nodes}
        half = options.clock_skew_ms // 2
        self.skew = {node: half - tape.below(2 * half + 1) for node in self.nodes}
        self.skew_max = dict(self.skew)
        self.tick_ms = {node: TICK_MS - tape.below(options.drift_ms + 1) for node in self.nodes}
        self.processes: dict[bytes, Process] = {}
        self.lives = dict.fromkeys(self.nodes, 0)
        self.dead: dict[bytes, str] = {}
        self.spent: dict[bytes, ReplicaStatus] = {}
        self.disks_go_back = False
        self.calm = self.settled = self.leapt = False
        self.wires = Wires(self)
        self.electorate = Electorate(self, self.voters)
        self.keyring = Keyring(
            founders=options.nodes,
            voters=options.voters,
            below=tape.below,
            real=options.real_keys,
        )
        self.older: set[bytes] = set()
        self.rules_known = rules_known or {}
        self.hostile = hostile
        lies = liars > 0 or hostile in self.voters
        self.history = History(judging=not lies)
        self.certified: dict[bytes, int] = dict.fromkeys(self.nodes, 0)
        self.alarms: list[tuple[bytes, ports.Alarm]] = []
        self.barriers: list[tuple[int, int | None]] = []
        self.liars = frozenset(self.nodes[:liars] if hostile is None else (hostile,))
        self.lying: Liars | Hostile | None = None
        self.check: ports.SignatureChecker = verify if options.real_keys else fast_check
        self.watch = Watch(
            self.disks,
            voter_sets=self.electorate.past,
            liars=self.liars,
            is_lied_to=lies,
            clock_bound=self._clock_bound,
            ledger_id=self.consortium.ledger_id,
            limits=self.settings.consensus,
        )
        for kind, is_so in options.kinds_of_its_own.items():
            self.counts[kind] += is_so
        if options.mixed and options.nodes > 1:
            self.count("mixed-version", step=False)
            self.older.update(self.nodes[1::2])
        for node in self.nodes:
            self.start(node)

    def start_twins(self, lying: "Liars") -> None:
        """Start every liar a second time."""
        self.lying = lying
        for node in sorted(self.liars):
            for place in lying.places_of(node)[1:]:
                self.disks[place] = Disk()
                self.start(place)

    # Time.

    def at(self, delay_ms: int, action: Callable[..., None], *given: Any) -> None:
        """Schedule an action."""
        self._order += 1
        heapq.heappush(self._queue, (self.now_ms + delay_ms, self._order, action, given))

    def run(self, until_ms: int, *, stop: Callable[[], bool] | None = None) -> bool:
        """Run events up to a moment. Returns True if `stop` came true before."""
        queue, begin = self._queue, self.tape.begin
        while queue and queue[0][0] <= until_ms:
            when, _, action, given = heapq.heappop(queue)
            if when > self.now_ms:
                self.now_ms = when
            begin()
            action(*given)
            if stop is not None and stop():
                return True
        self.now_ms = max(self.now_ms, until_ms)
        return False

    def count(self, kind: str, *, step: bool = True) -> None:
        """Count an event of a kind."""
        self.counts[kind] += 1
        if step:
            self.steps += 1

    def clock_ms(self, node: bytes) -> int:
        """Return the time that a node's clock shows."""
        return CLOCK_MS + self.now_ms + self.skew[node[:32]]

    def set_skew(self, node: bytes, skew_ms: int) -> None:
        """Change a node's clock."""
        self.leapt = self.leapt or abs(skew_ms - self.skew[node]) >= LEAP_MS
        self.skew[node] = skew_ms
        self.skew_max[node] = max(skew_ms, self.skew_max[node])

    def _clock_bound(self) -> int:
        """Return the latest possible block time: a majority's highest clocks, plus tolerance."""
        ahead_ms: list[int] = []
        for voters in self.electorate.past:
            clocks = sorted(self.skew_max.get(node, 0) for node in voters)
            ahead_ms.append(clocks[(len(clocks) - 1) // 2])
        return CLOCK_MS + self.now_ms + max(ahead_ms) + 2_000

    # Processes.

    def start(self, place: bytes) -> None:
        """Start a process from its disk. A store that must not be used ends it."""
        assert place not in self.processes
        self.lives[place] = self.lives.get(place, 0) + 1
        disk = self.disks[place]
        disk.recover()
        try:
            process = open_process(self, place, disk)
            replica = process.replica
            if self.disks_go_back:
                self.watch.admitted(place)
            if place[:32] not in self.liars:
                self.watch.started(place, replica)
            if replica.status.is_final and disk.damaged:
                raise StoreBehind("the key is spent")
        except (NodeError, LogBroken, LedgerError) as error:
            self._ends(place, error)
            return
        self.processes[place] = process
        if place[:32] not in self.electorate.members:
            self.count("stranger-started", step=False)
        held = 0 if replica.certificate is None else replica.certificate.height
        self.certified[place] = min(self.certified.get(place, 0), held)  # the rest it hears again
        self.at(self.tape.below(TICK_MS), self._tick, place, process.life)
        for other in list(self.processes):
            if other[:32] != place[:32]:
                self.wires.connect(place, other)

    def key_spent(self, place: bytes, disk: Disk) -> ReplicaStatus | None:
        """Return why the key must not be used again, as `node.runtime` does at the start."""
        if place in self.spent:
            return self.spent[place]
        signed = disk.values.get(store_keys.SIGNED_MARK)
        try:
            check_not_behind(
                disk.watermark,
                batch_number=disk.batch_number,
                term=disk.hard_state.term,
                signed_height=0 if signed is None else store_keys.read_number(signed),
            )
        except StoreBehind:
            self.spent[place] = ReplicaStatus.ROLLED_BACK
        return self.spent.get(place)

    def crash(self, place: bytes) -> None:
        """End a process and its machine. A batch under way may be durable or not."""
        process = self.processes.pop(place)
        self.electorate.ended(place, process.replica)
        if len(process.replica.chain.tip.voters.sets()) > 1:
            self.count("crash-while-joint", step=False)
        self.history.reader_died(process.readers)
        disk, batch = self.disks[place], process.writing
        if batch is not None:
            fate = self.tape.choice(("lost", "landed", "torn"))
            if fate == "torn" and not self.tape.chance(self.options.torn):
                fate = "lost"
            self.count(f"write-{fate}", step=False)
            if fate == "landed":
                disk.failing = ""
                self._land_batch(place, batch)
            elif fate == "torn":
                disk.tear(batch)
        if self.tape.chance(self.options.watermark_lag):
            self.count("watermark-lag", step=False)
            disk.lose_watermark()

    def restart_later(self, place: bytes) -> None:
        """Restart the process after a while."""
        self.at(self.tape.below(self.options.restart_ms) + 1, self.restart, place)

    def restart(self, place: bytes) -> None:
        """Restart the process, unless it runs or is lost for ever."""
        if place in self.processes or place in self.dead:
            return
        if self.options.mixed and not self.calm and self.tape.chance(0.2):
            self.older ^= {place[:32]}
            self.count("other-version", step=False)
        self.start(place)

    def _ends(self, place: bytes, error: Exception) -> None:
        """End a node that cannot go on. This is an error unless its disk was damaged."""
        disk = self.disks[place]
        self.processes.pop(place, None)
        if not disk.damaged and place[:32] not in self.liars:
            raise AssertionError(f"a node ended without a cause: {error!r}") from error
        self.dead[place] = disk.damaged
        self.count(f"ended-{disk.damaged}", step=False)

    def join(self, department: str, number: int, *, start: bool = True) -> bytes:
        """Start a new node of a founder's department before the ledger names it. Returns its id.

        number: of the department's nodes, from 1. start: False if the test starts it later.
        """
        node = node_description(department, number).node_id
        self.nodes = tuple(sorted((*self.nodes, node)))
        self.disks[node] = Disk()
        self.department_of[node] = department
        self.number_of[node] = number
        self.tick_ms[node] = TICK_MS - self.tape.below(self.options.drift_ms + 1)
        half = self.options.clock_skew_ms // 2
        self.skew[node] = self.skew_max[node] = half - self.tape.below(2 * half + 1)
        self.certified[node] = 0
        self.watch.admitted(node)
        if start:
            self.start(node)
        return node

    def may_live(self, node: bytes) -> bool:
        """Return True if a node can still take part under its key."""
        lost = self.disks[node].damaged or node == self.hostile
        return not lost and node not in self.dead and node not in self.spent

    def alive(self, place: bytes, life: int) -> Process | None:
        """Return the process if it has not restarted since."""
        process = self.processes.get(place)
        return process if process is not None and process.life == life else None

    def opened(self, term: int) -> NewTerm:
        """Make a new term with the consent of every node of genesis, outside the protocol."""
        statement = term_statement(self.consortium.ledger_id, term)
        consents = []
        for node, key in sorted(proposal_keys(self.consortium).items()):
            self.watch.signed(node, "proposal", statement)
            consents.append((node, fast_sign(key, statement)))
        return NewTerm(term, tuple(consents))

    def give(self, place: bytes, entrance: Callable[..., Any], *given: Any) -> Any:
        """Give an input to a replica, and carry out the effects, perhaps after further inputs."""
        process = self.processes[place]
        if self.options.turn_ms >= 0 and not process.turn_due:
            process.turn_due = True
            process.replica.hold()
            self.at(self.tape.between(0, self.options.turn_ms), self._turn, place, process.life)
        try:
            answer = entrance(*given)
            if process.turn_due:
                self._check(place, process)
            else:
                self.carry_out(place)
        except (NodeError, LogBroken, LedgerError) as error:
            self._ends(place, error)
            return None
        return answer

    def _turn(self, place: bytes, life: int) -> None:
        """Process the inputs since `hold` in one turn, like an iteration of an event loop."""
        process = self.alive(place, life)
        if process is None:
            return
        if process.paused:
            process.inbox.append((self._turn, (place, life)))
            return
        process.turn_due = False
        self.counts["shared-turn"] += 1
        try:
            process.replica.release()
            self.carry_out(place)
        except (NodeError, LogBroken, LedgerError) as error:
            self._ends(place, error)

    def _tick(self, place: bytes, life: int) -> None:
        process = self.alive(place, life)
        if process is None:
            return
        self.at(self.tick_ms.get(place[:32], TICK_MS), self._tick, place, life)
        if process.paused:
            return
        process.ticks += 1
        if disk_stalls(self, process):
            self.give(place, process.replica.step_down)
        if self.alive(place, life) is not None:
            process.rests = process.rest_ticks > 0 and not process.turn_due
            self.give(place, process.replica.tick)
            process.rests = False
        if self.alive(place, life) is not None and place[:32] not in self.liars:
            self._may_lead(process)
            if process.ticks % FETCH_TICKS == 0:
                self.wires.fetch(place, process)
            check_intake(process.replica._mempool, self.settings.mempool)
            if process.ticks % BOUNDS_TICKS == 0:
                check_bounds(process.replica, self.settings)

    def _may_lead(self, process: Process) -> None:
        """Check that a leader's disk works and that it hears a quorum in its ticks (R10, R47)."""
        raft = process.replica.raft
        if raft.role is not Role.LEADER or process.replica.status.is_final:
            return
        waited_ms = self.now_ms - process.writing_since_ms if process.writing else 0
        assert waited_ms <= 3 * self.options.timeout_ms, "it leads while its disk stalls"
        sets = tuple(filter(None, (raft.configuration.voters, raft.configuration.incoming)))
        if sets != process.voters:
            process.voters, process.voters_since = sets, process.ticks
        since = process.ticks - 2 * self.options.election_ticks
        if since < process.voters_since:
            return
        for voters in sets:
            heard = sum(
                peer == raft.node_id or process.heard.get(peer, 0) >= since for peer in voters
            )
            assert 2 * heard > len(voters), "it leads and hears no quorum"

    # Effects.

    def carry_out(self, place: bytes) -> None:
        """Check what a replica did, and carry out its effects."""
        process = self.processes[place]
        self._check(place, process)
        effects = process.replica.effects()
        if process.rests:
            sent = [each.message for each in effects if isinstance(each, ports.Send)]
            urgent = [each for each in sent if not isinstance(each, CertificateRequest)]
            assert not urgent, "a tick that may come late had something urgent to do"
            self.counts["idle-tick"] += 1
        process.rest_ticks = process.rest_ticks - 1 if process.rests else process.replica.idle_ticks
        for effect in effects:
            if process.fuse is not None:
                process.fuse -= 1
                if process.fuse < 0:
                    self.count("crash-between-effects")
                    self.crash(place)
                    self.restart_later(place)
                    return
            if type(effect) is ports.Send:
                self.wires.send(place, process, effect.peer, effect.message)
            else:
                self._do(place, process, effect)
        if process.replica.has_more and not process.turn_due:
            process.turn_due = True
            process.replica.hold()
            self.at(0, self._turn, place, process.life)

    def _check(self, place: bytes, process: Process) -> None:
        """Check a replica's step, and update everything that follows the ledger."""
        replica = process.replica
        if place[:32] not in self.liars:
            self.watch.stepped(place, replica)
            if replica.chain.tip.height > self.electorate.height:
                self.electorate.executed(place, replica)
                self.keyring.executed(replica)

    def _do(self, place: bytes, process: Process, effect: Any) -> None:
        match effect:
            case ports.Persist():
                assert process.writing is None, "one batch is in flight at a time"
                process.writing, process.writing_since_ms = effect.batch, self.now_ms
                delay = self.tape.between(*self.options.disk_ms) + self.disks[place].delay_ms
                self.at(delay, self._land, place, process.life)
            case ports.Verify():
                results = check_all(effect.jobs, self.check)
                delay = self.tape.between(*self.options.verify_ms)
                self.at(delay, self._verified, place, process.life, effect, results)
            case ports.Executed() if place[:32] not in self.liars:
                assert effect.last <= self.disks[place].tip_height, "executed, and not durable"
            case ports.Settled() if place[:32] not in self.liars:
                if isinstance(effect.outcome, ports.Accepted):
                    known = self.disks[place].values.get(store_keys.record_key(effect.record_id))
                    assert known is not None, "a client hears of what is not durable"
                self.history.append_ends(effect.record_id, effect.outcome)
            case ports.Certified() if place[:32] not in self.liars:
                assert effect.height >= self.certified[place], "a certified height went back"
                self.certified[place] = effect.height
                self.watch.certified(process.replica, place)
            case ports.BarrierReady() if place[:32] not in self.liars:
                self.barriers.append((effect.token, effect.height))
                assert (effect.height or 0) <= self.disks[place].tip_height, "read, not durable"
                if effect.token in process.readers:
                    process.readers.remove(effect.token)
                    self.history.read_ends(effect.token, effect.height)
                    if effect.height is None and self.options.eager and not self.calm:
                        self.at(2 * TICK_MS, self._read_again, place, effect.token)
            case ports.Alarm() if place[:32] not in self.liars:
                self.alarms.append((place, effect))
            case ports.MembersChanged():
                self.wires.members_changed(place, process)
            case ports.KeyDisabled() if place[:32] not in self.liars:
                self._key_is_spent(place, process, ReplicaStatus(effect.status))

    def _key_is_spent(self, place: bytes, process: Process, standing: ReplicaStatus) -> None:
        """Check a node that ends its service. Only one whose leaving is certified may retire."""
        self.spent[place] = standing
        if standing is ReplicaStatus.RETIRED:
            tip = process.replica.chain.tip
            assert is_gone(process.replica, place), "it was not retired, and it stops"
            assert not _among(place, tip.voters.sets()), "a voter stops"
            chain, known = process.replica.chain, process.replica._cosigner.certified_height
            left = tip.height
            while left and not _among(place, chain.voters_at(Height(left - 1)).sets()):
                left -= 1
            assert known >= left, "it stops, and the block that leaves it out is not certified"
            self.count("node-retired", step=False)

    def _land(self, place: bytes, life: int) -> None:
        """Finish a batch on the disk. A crash may still come before the replica hears of it."""
        process = self.alive(place, life)
        if process is None:
            return
        batch, process.writing = process.writing, None
        assert batch is not None
        try:
            self._land_batch(place, batch)
        except NodeError as error:
            self._write_failed(place, process, batch, error)
            return
        if self.tape.chance(self.options.crash_at_write):
            self.count("crash-at-write")
            self.crash(place)
            self.restart_later(place)
        elif process.paused:
            process.inbox.append((self.give, (place, process.replica.on_persisted, batch.number)))
        else:
            self.give(place, process.replica.on_persisted, batch.number)

    def _land_batch(self, place: bytes, batch: ports.Batch) -> None:
        disk = self.disks[place]
        if place[:32] in self.liars:
            disk.write(batch)
            return
        before, height_before = disk.hard_state, disk.tip_height
        failing = disk.failing
        try:
            disk.write(batch)
        finally:
            if disk.batch_number == batch.number:
                self.watch.written(place, batch, before=before, height_before=height_before)
            if failing:
                self.count(failing, step=False)

    def _write_failed(
        self, place: bytes, process: Process, batch: ports.Batch, error: NodeError
    ) -> None:
        """End a node after a failed write, durable or not (R42). A later start reads it."""
        assert self.processes[place] is process and batch.number and error.remedy
        self.crash(place)
        self.restart_later(place)

    def _verified(self, place: bytes, life: int, effect: ports.Verify, results: list[bool]) -> None:
        process = self.alive(place, life)
        if process is None:
            return
        if process.paused:
            process.inbox.append((self.give, (place, process.replica.on_verified, effect, results)))
        else:
            self.give(place, process.replica.on_verified, effect, results)

    def resume(self, place: bytes, life: int) -> None:
        """Resume a paused process, and give it all waiting inputs at once."""
        process = self.alive(place, life)
        if process is None or not process.paused:
            return
        process.paused = False
        inbox, process.inbox = process.inbox, []
        for entrance, given in inbox:
            if self.alive(place, life) is None:
                return
            entrance(*given)

    # Clients.

    def submit(self, node: bytes, raw: bytes) -> bytes | ports.Rejected | None:
        """Submit a client's record to a node.

        Returns its id, a refusal, or None if the node is down.
        """
        process = self.processes.get(node)
        if process is None or process.paused:
            return None
        self.count("append")
        record = parse_record(raw)
        self.history.append_begins(record.record_id)
        taken = self.give(node, process.replica.submit, record)
        check_intake(process.replica._mempool, self.settings.mempool)
        if isinstance(taken, ports.Rejected) and taken.code == "busy":
            self.count("busy", step=False)
        if isinstance(taken, ports.Rejected) and taken.code != "key-disabled":
            self.history.append_ends(record.record_id, taken)
        return taken

    @property
    def acknowledged(self) -> dict[bytes, ports.Accepted]:
        """The place of each acknowledged record."""
        return self.history.acknowledged

    def read(self, node: bytes, token: int) -> None:
        """Request a read of everything that is committed by now."""
        if node in self.processes:
            self.count("read")
            self._read_again(node, token)

    def _read_again(self, node: bytes, token: int) -> None:
        process = self.processes.get(node)
        if process is None:
            return
        self.history.read_begins(token)
        process.readers.append(token)
        if process.paused:
            process.inbox.append((self.give, (node, process.replica.read_barrier, token)))
        else:
            self.give(node, process.replica.read_barrier, token)


def _among(place: bytes, sets: tuple[tuple[bytes, ...], ...]) -> bool:
    return any(place in voters for voters in sets)


def disk_stalls(world: World, process: Process) -> bool:
    """Return True if a write takes longer than an election, as in `node.runtime` (R47)."""
    patience_ms = world.options.election_ticks * TICK_MS
    return process.writing is not None and world.now_ms - process.writing_since_ms > patience_ms


__all__ = ["Disk", "Options", "Process", "World", "disk_stalls", "fast_sign", "settings_of"]
