"""A discrete-event simulation of a cluster of production replicas.

`World` plays the role of `node.replication.runtime`: it owns the clocks and processes, feeds inputs
to the replicas and runs their effects. `network` carries messages,
`faults` and `governance` disturb the cluster, and
`invariants` checks it after every input.

An *address* identifies a process. Its first 32 bytes are the node id; a suffix distinguishes the
twin of a Byzantine node (`byzantine`). A *step* is a delivered message, a fault
or a client operation.
"""

import heapq
from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from support.factories import START_MS, InMemoryConsortium, node_description

from consensus import Role
from consensus.messages import NewTerm
from consensus.types import LogCorrupt
from ledger import store_keys
from ledger.errors import LedgerError
from ledger.records import parse_record
from ledger.signatures import is_valid_signature
from ledger.statements import term_statement
from ledger.types import Height
from node.alarms import Alarm
from node.errors import NodeError, StoreBehind
from node.replication.replica import ports
from node.replication.replica.messages import CertificateRequest
from node.replication.replica.rollback_guard import ReplicaStatus
from node.replication.replica.settings import ReplicaSettings
from node.replication.runtime.signature_pool import run_jobs
from node.replication.storage.watermark import check_not_behind
from simulation.replicas.bounds import check_bounds, check_mempool
from simulation.replicas.disk import Disk
from simulation.replicas.history import History
from simulation.replicas.invariants import InvariantChecker
from simulation.replicas.keyring import Keyring
from simulation.replicas.keys import consortium, fast_check, fast_sign, proposal_keys
from simulation.replicas.network import Network
from simulation.replicas.options import TICK_MS, Options
from simulation.replicas.processes import Process, open_process, settings_of
from simulation.replicas.randomness import RandomSource
from simulation.replicas.voter_tracker import VoterTracker, is_listed_as_retired

if TYPE_CHECKING:
    from simulation.replicas.byzantine import ByzantineNodes
    from simulation.replicas.hostile import HostileMember

CLOCK_MS = START_MS + 10_000
"""The time on an accurate clock at the start of a run."""

FETCH_TICKS = 16
"""Ticks between fallback block sync attempts (`node.replication.sync.block_fetcher`)."""

BOUNDS_TICKS = 4
"""Ticks between checks of a node's queue limits."""

CLOCK_JUMP_MS = 1_000
"""Smallest clock jump treated as noticeable. The threshold in `replica.raft` is higher."""


class World:
    """The cluster, its virtual clock and its event queue.

    Attributes:
        counts: Number of events by kind.
        safety_steps: Number of steps before the faults stopped.
        nodes: Every node that was ever created.
        dead: Permanently terminated nodes, with the cause.
        disabled_keys: Nodes whose key is disabled, with their final status.
        clock_jumped: Whether a clock ever jumped far enough to make a leader step down.
    """

    def __init__(
        self,
        rng: RandomSource | int,
        options: Options,
        *,
        byzantine: int = 0,
        hostile: bytes | None = None,
        settings: ReplicaSettings | None = None,
        base_consortium: InMemoryConsortium | None = None,
        rules_versions: dict[bytes, int] | None = None,
    ) -> None:
        """Create a cluster and start its nodes.

        Args:
            rng: The random source, or a seed.
            byzantine: Number of Byzantine nodes.
            hostile: The hostile member, as an alternative to `byzantine`. It is treated as lost,
                since the others must make progress without it.
            base_consortium: Defaults to the cached consortium of this size.
            rules_versions: The newest rules version that each node's software supports.
        """
        self.rng = rng = RandomSource(seed=rng) if isinstance(rng, int) else rng
        self.options = options
        self.consortium = base_consortium or consortium(options.nodes, options.voters)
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
        self.skew = {node: half - rng.below(2 * half + 1) for node in self.nodes}
        self.skew_max = dict(self.skew)
        self.tick_ms = {node: TICK_MS - rng.below(options.drift_ms + 1) for node in self.nodes}
        self.processes: dict[bytes, Process] = {}
        self.incarnations = dict.fromkeys(self.nodes, 0)
        self.dead: dict[bytes, str] = {}
        self.disabled_keys: dict[bytes, ReplicaStatus] = {}
        self.allow_rollback = False
        self.faults_stopped = self.settled = self.clock_jumped = False
        self.network = Network(self)
        self.voter_tracker = VoterTracker(self, self.voters)
        self.keyring = Keyring(
            founders=options.nodes,
            voters=options.voters,
            below=rng.below,
            real=options.real_keys,
        )
        self.rules_versions = rules_versions or {}
        self.hostile = hostile
        has_byzantine_voter = byzantine > 0 or hostile in self.voters
        self.history = History(strict=not has_byzantine_voter)
        self.certified: dict[bytes, int] = dict.fromkeys(self.nodes, 0)
        self.alarms: list[tuple[bytes, Alarm]] = []
        self.barriers: list[tuple[int, int | None]] = []
        self.byzantine = frozenset(self.nodes[:byzantine] if hostile is None else (hostile,))
        self.adversary: ByzantineNodes | HostileMember | None = None
        self.check: ports.SignatureChecker = is_valid_signature if options.real_keys else fast_check
        self.invariants = InvariantChecker(
            self.disks,
            voter_sets=self.voter_tracker.past,
            byzantine=self.byzantine,
            has_byzantine_voter=has_byzantine_voter,
            clock_bound=self._clock_bound,
            ledger_id=self.consortium.ledger_id,
            limits=self.settings.consensus,
        )
        for kind, applies in options.run_properties.items():
            self.counts[kind] += applies
        for node in self.nodes:
            self.start(node)

    def start_twins(self, adversary: ByzantineNodes) -> None:
        """Start the second process of every Byzantine node."""
        self.adversary = adversary
        for node in sorted(self.byzantine):
            for address in adversary.addresses_of(node)[1:]:
                self.disks[address] = Disk()
                self.start(address)

    # Time.

    def schedule(self, delay_ms: int, action: Callable[..., None], *args: Any) -> None:
        """Call `action(*args)` after a virtual delay."""
        self._order += 1
        heapq.heappush(self._queue, (self.now_ms + delay_ms, self._order, action, args))

    def run(self, until_ms: int, *, stop: Callable[[], bool] | None = None) -> bool:
        """Process events until `until_ms`. Return True if `stop` ended the run early."""
        queue, begin = self._queue, self.rng.begin_frame
        while queue and queue[0][0] <= until_ms:
            when, _, action, args = heapq.heappop(queue)
            if when > self.now_ms:
                self.now_ms = when
            begin()
            action(*args)
            if stop is not None and stop():
                return True
        self.now_ms = max(self.now_ms, until_ms)
        return False

    def count(self, kind: str, *, step: bool = True) -> None:
        """Count an event, by default also as a step."""
        self.counts[kind] += 1
        if step:
            self.steps += 1

    def clock_ms(self, node: bytes) -> int:
        """Return the time on a node's clock."""
        return CLOCK_MS + self.now_ms + self.skew[node[:32]]

    def set_skew(self, node: bytes, skew_ms: int) -> None:
        """Set the offset of a node's clock."""
        self.clock_jumped = self.clock_jumped or abs(skew_ms - self.skew[node]) >= CLOCK_JUMP_MS
        self.skew[node] = skew_ms
        self.skew_max[node] = max(skew_ms, self.skew_max[node])

    def _clock_bound(self) -> int:
        """Return the latest permissible block time: the highest majority clock plus tolerance."""
        ahead_ms: list[int] = []
        for voters in self.voter_tracker.past:
            clocks = sorted(self.skew_max.get(node, 0) for node in voters)
            ahead_ms.append(clocks[(len(clocks) - 1) // 2])
        return CLOCK_MS + self.now_ms + max(ahead_ms) + 2_000

    # Processes.

    def start(self, address: bytes) -> None:
        """Start a process from its disk. It terminates at once if the store is unusable."""
        assert address not in self.processes
        self.incarnations[address] = self.incarnations.get(address, 0) + 1
        disk = self.disks[address]
        disk.recover()
        try:
            process = open_process(self, address, disk)
            replica = process.replica
            if self.allow_rollback:
                self.invariants.track(address)
            if address[:32] not in self.byzantine:
                self.invariants.on_start(address, replica)
            if replica.status.is_final and disk.damaged:
                raise StoreBehind("the key is disabled")
        except (NodeError, LogCorrupt, LedgerError) as error:
            self._terminate(address, error)
            return
        self.processes[address] = process
        if address[:32] not in self.voter_tracker.members:
            self.count("non-member-started", step=False)
        stored_height = 0 if replica.certificate is None else replica.certificate.height
        self.certified[address] = min(
            self.certified.get(address, 0), stored_height
        )  # it learns the rest again
        self.schedule(self.rng.below(TICK_MS), self._tick, address, process.incarnation)
        for other in list(self.processes):
            if other[:32] != address[:32]:
                self.network.connect(address, other)

    def key_disabled_status(self, address: bytes, disk: Disk) -> ReplicaStatus | None:
        """Return why the node's key is disabled, if it is, as `runtime` does on startup."""
        if address in self.disabled_keys:
            return self.disabled_keys[address]
        signed = disk.values.get(store_keys.SIGNED_MARK)
        try:
            check_not_behind(
                disk.watermark,
                batch_number=disk.batch_number,
                term=disk.hard_state.term,
                signed_height=0 if signed is None else store_keys.read_number(signed),
            )
        except StoreBehind:
            self.disabled_keys[address] = ReplicaStatus.ROLLED_BACK
        return self.disabled_keys.get(address)

    def crash(self, address: bytes) -> None:
        """Cut a process's power. A batch in flight is lost, completed or torn."""
        process = self.processes.pop(address)
        self.voter_tracker.on_exit(address, process.replica)
        if len(process.replica.chain.tip.voters.sets()) > 1:
            self.count("crash-while-joint", step=False)
        self.history.discard_reads(process.readers)
        disk, batch = self.disks[address], process.writing
        if batch is not None:
            outcome = self.rng.choice(("lost", "landed", "torn"))
            if outcome == "torn" and not self.rng.chance(self.options.torn):
                outcome = "lost"
            self.count(f"write-{outcome}", step=False)
            if outcome == "landed":
                disk.failing = ""
                self._write_batch(address, batch)
            elif outcome == "torn":
                disk.tear(batch)
        if self.rng.chance(self.options.watermark_lag):
            self.count("watermark-lag", step=False)
            disk.lose_watermark()

    def restart_later(self, address: bytes) -> None:
        """Restart the process after a random delay."""
        self.schedule(self.rng.below(self.options.restart_ms) + 1, self.restart, address)

    def restart(self, address: bytes) -> None:
        """Restart the process unless it is running or permanently dead."""
        if address in self.processes or address in self.dead:
            return
        self.start(address)

    def _terminate(self, address: bytes, error: Exception) -> None:
        """Terminate a node after a fatal error. An honest node may do so only on a damaged disk."""
        disk = self.disks[address]
        self.processes.pop(address, None)
        if not disk.damaged and address[:32] not in self.byzantine:
            raise AssertionError(f"a node terminated without a cause: {error!r}") from error
        self.dead[address] = disk.damaged
        self.count(f"ended-{disk.damaged}", step=False)

    def join(self, department: str, number: int, *, start: bool = True) -> bytes:
        """Add a node of a founding department, not yet admitted to the ledger, and return its id.

        Args:
            number: Its number within the department, from 1.
            start: False if the caller will start it later.
        """
        node = node_description(department, number).node_id
        self.nodes = tuple(sorted((*self.nodes, node)))
        self.disks[node] = Disk()
        self.department_of[node] = department
        self.number_of[node] = number
        self.tick_ms[node] = TICK_MS - self.rng.below(self.options.drift_ms + 1)
        half = self.options.clock_skew_ms // 2
        self.skew[node] = self.skew_max[node] = half - self.rng.below(2 * half + 1)
        self.certified[node] = 0
        self.invariants.track(node)
        if start:
            self.start(node)
        return node

    def is_viable(self, node: bytes) -> bool:
        """Return True if the node can still participate under its key."""
        lost = self.disks[node].damaged or node == self.hostile
        return not lost and node not in self.dead and node not in self.disabled_keys

    def alive(self, address: bytes, incarnation: int) -> Process | None:
        """Return the process if this incarnation is still running."""
        process = self.processes.get(address)
        return process if process is not None and process.incarnation == incarnation else None

    def forge_new_term(self, term: int) -> NewTerm:
        """Build a `NewTerm` with the consent of every genesis node, bypassing the protocol."""
        statement = term_statement(self.consortium.ledger_id, term)
        consents = []
        for node, key in sorted(proposal_keys(self.consortium).items()):
            self.invariants.on_sign(node, "proposal", statement)
            consents.append((node, fast_sign(key, statement)))
        return NewTerm(term, tuple(consents))

    def apply_input(self, address: bytes, handler: Callable[..., Any], *args: Any) -> Any:
        """Call a replica's input handler and run the effects, now or after further inputs."""
        process = self.processes[address]
        if self.options.batching_ms >= 0 and not process.iteration_due:
            process.iteration_due = True
            process.replica.begin_inputs()
            self.schedule(
                self.rng.between(0, self.options.batching_ms),
                self._run_iteration,
                address,
                process.incarnation,
            )
        try:
            response = handler(*args)
            if process.iteration_due:
                self._check_step(address, process)
            else:
                self.run_effects(address)
        except (NodeError, LogCorrupt, LedgerError) as error:
            self._terminate(address, error)
            return None
        return response

    def _run_iteration(self, address: bytes, incarnation: int) -> None:
        """Process all inputs batched since `Replica.begin_inputs` in one iteration."""
        process = self.alive(address, incarnation)
        if process is None:
            return
        if process.paused:
            process.inbox.append((self._run_iteration, (address, incarnation)))
            return
        process.iteration_due = False
        self.counts["batched-inputs"] += 1
        try:
            process.replica.end_inputs()
            self.run_effects(address)
        except (NodeError, LogCorrupt, LedgerError) as error:
            self._terminate(address, error)

    def _tick(self, address: bytes, incarnation: int) -> None:
        process = self.alive(address, incarnation)
        if process is None:
            return
        self.schedule(self.tick_ms.get(address[:32], TICK_MS), self._tick, address, incarnation)
        if process.paused:
            return
        process.ticks += 1
        if disk_stalls(self, process):
            self.apply_input(address, process.replica.step_down)
        if self.alive(address, incarnation) is not None:
            process.is_idle_tick = process.idle_ticks_left > 0 and not process.iteration_due
            self.apply_input(address, process.replica.tick)
            process.is_idle_tick = False
        if self.alive(address, incarnation) is not None and address[:32] not in self.byzantine:
            self._check_leadership(process)
            if process.ticks % FETCH_TICKS == 0:
                self.network.fetch(address, process)
            check_mempool(process.replica._mempool, self.settings.mempool)
            if process.ticks % BOUNDS_TICKS == 0:
                check_bounds(process.replica, self.settings)

    def _check_leadership(self, process: Process) -> None:
        """Check that a leader has a responsive disk and has heard from a quorum."""
        raft = process.replica.raft
        if raft.role is not Role.LEADER or process.replica.status.is_final:
            return
        waited_ms = self.now_ms - process.writing_since_ms if process.writing else 0
        assert waited_ms <= 3 * self.options.timeout_ms, "the leader's disk has stalled"
        sets = tuple(filter(None, (raft.configuration.voters, raft.configuration.incoming)))
        if sets != process.voters:
            process.voters, process.voters_since = sets, process.ticks
        since = process.ticks - 2 * self.options.election_ticks
        if since < process.voters_since:
            return
        for voters in sets:
            heard = sum(
                peer == raft.node_id or process.last_heard_tick.get(peer, 0) >= since
                for peer in voters
            )
            assert 2 * heard > len(voters), "the leader has not heard from a quorum"

    # Effects.

    def run_effects(self, address: bytes) -> None:
        """Check the replica's invariants and run its pending effects."""
        process = self.processes[address]
        self._check_step(address, process)
        effects = process.replica.effects()
        if process.is_idle_tick:
            sent = [item.message for item in effects if isinstance(item, ports.Send)]
            urgent = [item for item in sent if not isinstance(item, CertificateRequest)]
            assert not urgent, "an idle tick sent an urgent message"
            self.counts["idle-tick"] += 1
        process.idle_ticks_left = (
            process.idle_ticks_left - 1 if process.is_idle_tick else process.replica.idle_ticks
        )
        for effect in effects:
            if process.effects_until_crash is not None:
                process.effects_until_crash -= 1
                if process.effects_until_crash < 0:
                    self.count("crash-between-effects")
                    self.crash(address)
                    self.restart_later(address)
                    return
            if type(effect) is ports.Send:
                self.network.send(address, process, effect.peer, effect.message)
            else:
                self._run_effect(address, process, effect)
        if process.replica.has_more and not process.iteration_due:
            process.iteration_due = True
            process.replica.begin_inputs()
            self.schedule(0, self._run_iteration, address, process.incarnation)

    def _check_step(self, address: bytes, process: Process) -> None:
        """Check the invariants after a step, and update the views that track the ledger."""
        replica = process.replica
        if address[:32] not in self.byzantine:
            self.invariants.after_step(address, replica)
            if replica.chain.tip.height > self.voter_tracker.height:
                self.voter_tracker.on_executed(address, replica)
                self.keyring.on_executed(replica)

    def _run_effect(self, address: bytes, process: Process, effect: Any) -> None:
        match effect:
            case ports.Persist():
                assert process.writing is None, "one batch is in flight at a time"
                process.writing, process.writing_since_ms = effect.batch, self.now_ms
                delay = self.rng.between(*self.options.disk_ms) + self.disks[address].delay_ms
                self.schedule(delay, self._complete_write, address, process.incarnation)
            case ports.Verify():
                results = run_jobs(effect.jobs, self.check)
                delay = self.rng.between(*self.options.verify_ms)
                self.schedule(
                    delay,
                    self._complete_verification,
                    address,
                    process.incarnation,
                    effect,
                    results,
                )
            case ports.Executed() if address[:32] not in self.byzantine:
                assert effect.last <= self.disks[address].tip_height, "executed but not durable"
            case ports.RecordSettled() if address[:32] not in self.byzantine:
                if isinstance(effect.outcome, ports.Accepted):
                    known = self.disks[address].values.get(store_keys.record_key(effect.record_id))
                    assert known is not None, "acknowledged but not durable"
                self.history.end_append(effect.record_id, effect.outcome)
            case ports.Certified() if address[:32] not in self.byzantine:
                assert effect.height >= self.certified[address], "the certified height decreased"
                self.certified[address] = effect.height
                self.invariants.on_certified(process.replica, address)
            case ports.BarrierReady() if address[:32] not in self.byzantine:
                self.barriers.append((effect.request_id, effect.height))
                assert (effect.height or 0) <= self.disks[address].tip_height, (
                    "read beyond the durable height"
                )
                if effect.request_id in process.readers:
                    process.readers.remove(effect.request_id)
                    self.history.end_read(effect.request_id, effect.height)
                    if (
                        effect.height is None
                        and self.options.retry_reads
                        and not self.faults_stopped
                    ):
                        self.schedule(2 * TICK_MS, self._submit_read, address, effect.request_id)
            case Alarm() if address[:32] not in self.byzantine:
                self.alarms.append((address, effect))
            case ports.MembersChanged():
                self.network.members_changed(address, process)
            case ports.KeyDisabled() if address[:32] not in self.byzantine:
                self._on_key_disabled(address, process, ReplicaStatus(effect.status))

    def _on_key_disabled(self, address: bytes, process: Process, status: ReplicaStatus) -> None:
        """Record a disabled key. A node may retire only after its removal is certified."""
        self.disabled_keys[address] = status
        if status is ReplicaStatus.RETIRED:
            tip = process.replica.chain.tip
            assert is_listed_as_retired(process.replica, address), (
                "a node stops without being retired"
            )
            assert not _is_voter(address, tip.voters.sets()), "a voter stops"
            chain, known = process.replica.chain, process.replica._cosigner.certified_height
            removal_height = tip.height
            while removal_height and not _is_voter(
                address, chain.voters_at(Height(removal_height - 1)).sets()
            ):
                removal_height -= 1
            assert known >= removal_height, "a node stops before its removal is certified"
            self.count("node-retired", step=False)

    def _complete_write(self, address: bytes, incarnation: int) -> None:
        """Complete the write in flight. The process may still crash before it is notified."""
        process = self.alive(address, incarnation)
        if process is None:
            return
        batch, process.writing = process.writing, None
        assert batch is not None
        try:
            self._write_batch(address, batch)
        except NodeError as error:
            self._write_failed(address, process, batch, error)
            return
        if self.rng.chance(self.options.crash_at_write):
            self.count("crash-at-write")
            self.crash(address)
            self.restart_later(address)
        elif process.paused:
            process.inbox.append(
                (self.apply_input, (address, process.replica.on_persisted, batch.number))
            )
        else:
            self.apply_input(address, process.replica.on_persisted, batch.number)

    def _write_batch(self, address: bytes, batch: ports.Batch) -> None:
        disk = self.disks[address]
        if address[:32] in self.byzantine:
            disk.write(batch)
            return
        before, height_before = disk.hard_state, disk.tip_height
        failing = disk.failing
        try:
            disk.write(batch)
        finally:
            if disk.batch_number == batch.number:
                self.invariants.on_write(address, batch, before=before, height_before=height_before)
            if failing:
                self.count(failing, step=False)

    def _write_failed(
        self, address: bytes, process: Process, batch: ports.Batch, error: NodeError
    ) -> None:
        """Crash and restart a node after a failed write, which may or may not be durable."""
        assert self.processes[address] is process and batch.number and error.remedy
        self.crash(address)
        self.restart_later(address)

    def _complete_verification(
        self, address: bytes, incarnation: int, effect: ports.Verify, results: list[bool]
    ) -> None:
        process = self.alive(address, incarnation)
        if process is None:
            return
        if process.paused:
            process.inbox.append(
                (self.apply_input, (address, process.replica.on_verified, effect, results))
            )
        else:
            self.apply_input(address, process.replica.on_verified, effect, results)

    def resume(self, address: bytes, incarnation: int) -> None:
        """Resume a paused process and deliver all its queued inputs."""
        process = self.alive(address, incarnation)
        if process is None or not process.paused:
            return
        process.paused = False
        inbox, process.inbox = process.inbox, []
        for handler, args in inbox:
            if self.alive(address, incarnation) is None:
                return
            handler(*args)

    # Clients.

    def submit(self, node: bytes, raw: bytes) -> bytes | ports.Rejected | None:
        """Submit a record to a node. Return its id, a rejection, or None if the node is down."""
        process = self.processes.get(node)
        if process is None or process.paused:
            return None
        self.count("append")
        record = parse_record(raw)
        self.history.begin_append(record.record_id)
        result = self.apply_input(node, process.replica.submit, record)
        check_mempool(process.replica._mempool, self.settings.mempool)
        if isinstance(result, ports.Rejected) and result.code == "busy":
            self.count("busy", step=False)
        if isinstance(result, ports.Rejected) and result.code != "key-disabled":
            self.history.end_append(record.record_id, result)
        return result

    @property
    def acknowledged(self) -> dict[bytes, ports.Accepted]:
        """The outcome of each acknowledged record, by id."""
        return self.history.acknowledged

    def read(self, node: bytes, token: int) -> None:
        """Request a linearizable read."""
        if node in self.processes:
            self.count("read")
            self._submit_read(node, token)

    def _submit_read(self, node: bytes, token: int) -> None:
        process = self.processes.get(node)
        if process is None:
            return
        self.history.begin_read(token)
        process.readers.append(token)
        if process.paused:
            process.inbox.append((self.apply_input, (node, process.replica.read_barrier, token)))
        else:
            self.apply_input(node, process.replica.read_barrier, token)


def _is_voter(address: bytes, sets: tuple[tuple[bytes, ...], ...]) -> bool:
    return any(address in voters for voters in sets)


def disk_stalls(world: World, process: Process) -> bool:
    """Return True if a write has outlasted an election timeout, as in `runtime`."""
    timeout_ms = world.options.election_ticks * TICK_MS
    return process.writing is not None and world.now_ms - process.writing_since_ms > timeout_ms


__all__ = ["Disk", "Options", "Process", "World", "disk_stalls", "fast_sign", "settings_of"]
