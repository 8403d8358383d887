"""Random settings of a run (swarm testing): each seed has only some faults, at its own rates.

A run with all faults at once tests little. For instance, nodes that always crash never get far
enough for a clock to matter. So each seed draws its kinds of fault and their rates. Some seeds also
get a temper, such as many elections with few messages, or long divergence.
"""

from collections.abc import Callable
from dataclasses import dataclass

from sim.tape import Tape

TICK_MS = 10

NETWORK = (
    "halves",
    "isolation",
    "one-way",
    "deaf",
    "mute",
    "stale-leader",
    "mute-leader",
    "leader-in-minority",
    "partial",
    "filter",
    "reconnect",
)
PROCESS = ("crash", "crash-between-effects", "restart-all", "pause", "transfer")
DISK = ("fsync-failed", "fsync-failed-kept", "disk-full", "slow-disk")
LOSING = ("bit-rot", "misdirected-read", "store-went-back", "lost-disk")
CLOCK = ("clock-jump",)

KINDS = (*NETWORK, *PROCESS, *DISK, *LOSING, *CLOCK)
"""Faults that strike from time to time. Those of messages and writes are counted beside them."""


@dataclass(slots=True)
class Options:
    """The settings of one run. Probabilities are per message or write. Gaps are mean times.

    delay_ms, disk_ms, verify_ms: shortest and longest. long_delay: share of messages that come up
    to ten election timeouts late. late_copy: share of messages that come again, as late. wire:
    messages are encoded and decoded on each hop. real_keys: Ed25519 instead of a substitute.
    drift_ms: how much shorter a node's tick may be than another's. mixed: some nodes have an older
    version, as in a rolling upgrade. kinds: the faults that strike, with equal probability.
    losing_share: share of strikes that cost a node its disk or data, if there are such kinds.
    small: windows and limits are small. watermark_lag: share of crashes that lose the newest
    watermark. log_entries_retained: certified entries that stay in the log; a node further behind
    gets blocks. motions: share of strikes that change the membership (`sim.council`). rotations:
    share of strikes that add or revoke a record key (`sim.keyring`). eager: a client whose read
    failed asks again two ticks later. turn_ms: inputs within this time may share one turn; -1: none
    do.
    """

    nodes: int = 5
    voters: int = 5
    election_ticks: int = 10
    heartbeat_ticks: int = 1
    loss: float = 0.0
    duplication: float = 0.0
    delay_ms: tuple[int, int] = (0, 3)
    long_delay: float = 0.0
    late_copy: float = 0.0
    disk_ms: tuple[int, int] = (0, 3)
    verify_ms: tuple[int, int] = (0, 2)
    clock_skew_ms: int = 0
    clock_jump_ms: int = 0
    drift_ms: int = 0
    crash_at_write: float = 0.0
    torn: float = 0.0
    watermark_lag: float = 0.0
    restart_ms: int = 200
    fault_gap_ms: int = 0
    heal_share: float = 0.3
    losing_share: float = 0.15
    client_gap_ms: int = 50
    read_share: float = 0.3
    eager: bool = False
    burst: int = 1
    kinds: tuple[str, ...] = ()
    small: bool = False
    wire: bool = False
    real_keys: bool = False
    mixed: bool = False
    log_entries_retained: int = 1_000
    motions: float = 0.0
    rotations: float = 0.0
    turn_ms: int = -1

    @property
    def timeout_ms(self) -> int:
        """The longest election timeout, in milliseconds."""
        return 2 * self.election_ticks * TICK_MS

    @property
    def kinds_of_its_own(self) -> dict[str, bool]:
        """Properties of the whole run, by the names under which they are counted (`sim.seeds`)."""
        return {
            "skewed-clocks": self.clock_skew_ms > 0,
            "drifting-ticks": self.drift_ms > 0,
            "small-limits": self.small,
            "messages-encoded": self.wire,
            "real-keys": self.real_keys,
        }

    @classmethod
    def drawn(cls, tape: Tape, *, temper: str = "") -> "Options":
        """Draw a seed's options. temper: a name in TEMPERS, or "" to draw it too."""
        election_ticks = tape.choice((10, 4, 6, 10, 20))
        nodes = tape.choice((3, 5, 3, 5, 7, 3, 5, 3, 5, 7, 1, 3))
        timeout_ms = 2 * election_ticks * TICK_MS
        options = cls(
            nodes=nodes,
            voters=nodes,
            election_ticks=election_ticks,
            heartbeat_ticks=tape.choice((1, 1, election_ticks // 4 or 1, election_ticks // 2)),
            loss=tape.choice((0.0, 0.0, 0.02, 0.1, 0.3)),
            duplication=tape.choice((0.0, 0.0, 0.1, 0.5)),
            delay_ms=tape.choice(((0, 1), (0, 5), (1, 20), (1, 40))),
            long_delay=tape.choice((0.0, 0.0, 0.01, 0.05)),
            late_copy=tape.choice((0.0, 0.0, 0.02, 0.1)),
            disk_ms=tape.choice(((0, 1), (0, 5), (2, 60), (1, 20))),
            verify_ms=tape.choice(((0, 1), (0, 20))),
            clock_skew_ms=tape.choice((0, 50, 1_500, 3_000)),
            clock_jump_ms=tape.choice((100, 1_500, 60_000)),
            drift_ms=tape.choice((0, 0, 1, 4)),
            crash_at_write=tape.choice((0.0, 0.0, 0.01, 0.05)),
            torn=tape.choice((0.3, 0.0)),
            watermark_lag=tape.choice((0.0, 0.3)),
            restart_ms=tape.choice((timeout_ms, 10, timeout_ms // 4, 5 * timeout_ms)),
            fault_gap_ms=tape.choice((4, 1, 2, 8, 20)) * timeout_ms // 2,
            heal_share=tape.choice((0.3, 0.1, 0.5)),
            client_gap_ms=tape.choice((1, 2, 4, 10)) * timeout_ms // 4,
            read_share=tape.choice((0.3, 0.0, 0.6)),
            burst=tape.choice((1, 1, 3)),
            small=tape.chance(0.3),
            wire=tape.chance(0.1),
            real_keys=tape.chance(0.02),
            mixed=tape.chance(0.1),
            log_entries_retained=tape.choice((1_000, 1_000, 0, 5, 30)),
            motions=tape.choice((0.0, 0.0, 0.0, 0.3)),
            rotations=tape.choice((0.0, 0.0, 0.0, 0.2)),
            turn_ms=tape.choice((-1, -1, 0, 2, 10)),
        )
        options.kinds = _some(tape, NETWORK) + _some(tape, PROCESS) + _some(tape, DISK)
        if tape.chance(0.4):
            options.kinds += _some(tape, LOSING)
        if tape.chance(0.3):
            options.kinds += CLOCK
        drawn = tape.choice(TEMPERS)
        (TEMPER_NAMED[temper] if temper else drawn)(options, tape)
        if options.nodes == 1:
            options.client_gap_ms = max(1, options.client_gap_ms // 10)
        return options

    @classmethod
    def drawn_for_liars(cls, tape: Tape, *, temper: str = "") -> "Options":
        """Draw options for a run with liars: fewer faults, so that both sides get far."""
        options = cls.drawn(tape, temper=temper)
        options.nodes = options.voters = tape.choice((3, 4, 5))
        options.kinds = tuple(kind for kind in options.kinds if kind not in (*LOSING, *CLOCK))
        options.clock_skew_ms = 0
        options.loss = tape.choice((0.0, 0.0, 0.02))
        options.long_delay = tape.choice((0.0, 0.01))
        options.fault_gap_ms = tape.choice((3, 1, 6)) * options.timeout_ms
        options.client_gap_ms = max(1, options.timeout_ms // tape.choice((4, 16)))
        options.mixed = options.real_keys = False
        options.motions = tape.choice((0.0, 0.6))
        options.rotations /= 4
        return options

    @classmethod
    def drawn_for_a_hostile_member(cls, tape: Tape, *, votes: bool, temper: str = "") -> "Options":
        """Draw options for a run with an attacking member. votes: True if it is a voter.

        Most often it is one of four voters. A certificate then needs three, so there is never
        another one.
        """
        options = cls.drawn(tape, temper=temper)
        options.voters = tape.choice((4, 4, 5, 3)) if votes else tape.choice((3, 5, 4))
        options.nodes = options.voters + (0 if votes else tape.choice((1, 2)))
        options.mixed = False
        options.rotations = 0.0
        return options


def _as_drawn(options: Options, tape: Tape) -> None:
    """Change nothing: no temper."""


def _many_elections(options: Options, tape: Tape) -> None:
    """Let leaders fall soon after a write (Figure 8 of the Raft paper)."""
    options.election_ticks = 4
    options.heartbeat_ticks = 1
    options.fault_gap_ms = tape.choice((2, 1, 4)) * options.timeout_ms
    options.client_gap_ms = tape.choice((1, 2)) * options.timeout_ms // 4
    options.restart_ms = tape.choice((1, 4)) * options.timeout_ms
    options.heal_share = 0.5
    options.kinds = ("crash", "isolation", "halves", "filter")


def _slow_disks(options: Options, tape: Tape) -> None:
    """Make a write take as long as an election, so that much happens during one (R21)."""
    options.election_ticks = 4
    options.heartbeat_ticks = 1
    options.disk_ms = (1, tape.choice((1, 2)) * options.timeout_ms)
    options.delay_ms = (0, 5)
    options.kinds = ("isolation", "halves", "crash-between-effects", "deaf", "slow-disk")
    options.heal_share = 0.5
    options.fault_gap_ms = 2 * options.timeout_ms
    options.client_gap_ms = options.timeout_ms // 4
    options.small = tape.chance(0.5)


def _many_reads(options: Options, tape: Tape) -> None:
    """Let clients read often, while leaders pause and are replaced (R48 to R51)."""
    options.read_share = 0.7
    options.client_gap_ms = max(1, options.timeout_ms // 16)
    options.burst = 1
    options.disk_ms = tape.choice(((0, 5), (2, 60)))
    options.kinds = ("pause", "isolation", "mute", "deaf", "crash")
    options.small = tape.chance(0.3)
    options.fault_gap_ms = 2 * options.timeout_ms
    options.heal_share = 0.5
    options.drift_ms = tape.choice((0, 4))


def _long_divergence(options: Options, tape: Tape) -> None:
    """Let isolated leaders go on writing, while others write elsewhere (R17, R27)."""
    options.small = True
    options.client_gap_ms = max(1, options.timeout_ms // 32)
    options.burst = 3
    options.read_share = 0.0
    options.kinds = ("deaf", "isolation", "halves", "filter")
    options.fault_gap_ms = 2 * options.timeout_ms
    options.heal_share = 0.5


def _jumping_clocks(options: Options, tape: Tape) -> None:
    """Let clocks jump by a minute, also a leader's."""
    options.clock_jump_ms = 60_000
    options.kinds = (*3 * CLOCK, "crash", "isolation")
    options.fault_gap_ms = options.timeout_ms
    options.heal_share = 0.5
    options.client_gap_ms = options.timeout_ms // tape.choice((4, 1))


def _changing_members(options: Options, tape: Tape) -> None:
    """Let nodes join, leave, fail and be replaced, while logs are trimmed (R28 to R37)."""
    options.motions = 0.6
    options.rotations = 0.1
    options.log_entries_retained = tape.choice((5, 0, 30))
    options.kinds = (*NETWORK[:3], "crash", "crash-between-effects", "pause", *LOSING)
    options.fault_gap_ms = tape.choice((2, 1)) * options.timeout_ms
    options.client_gap_ms = max(1, options.timeout_ms // 4)
    options.heal_share = 0.5


def _changing_keys(options: Options, tape: Tape) -> None:
    """Let departments add and revoke record keys while they sign with old and new ones (A8)."""
    _few_nodes(options, tape)
    options.rotations = 0.7
    options.motions = tape.choice((0.1, 0.0))
    options.kinds = ("isolation", "halves", "crash", "pause")
    options.fault_gap_ms = options.timeout_ms // 2
    options.client_gap_ms = max(1, options.timeout_ms // 16)
    options.read_share = 0.0
    options.heal_share = 0.8


def _half_upgraded(options: Options, tape: Tape) -> None:
    """Separate and reconnect nodes of two versions (R6)."""
    _few_nodes(options, tape)
    options.nodes = options.voters = tape.choice((5, 3, 7))
    options.mixed = True
    options.read_share = 0.0
    options.kinds = ("isolation", "halves", "deaf", "mute", "filter", "crash")
    options.fault_gap_ms = options.timeout_ms
    options.heal_share = 0.5


def _power_fails(options: Options, tape: Tape) -> None:
    """Cut the power of one or all machines in the middle of a write (R40, R43, R45)."""
    _few_nodes(options, tape)
    options.torn = tape.choice((0.9, 0.5))
    options.crash_at_write = tape.choice((0.02, 0.05))
    options.disk_ms = (2, 40)
    options.restart_ms = options.timeout_ms // 2
    options.kinds = ("crash", "crash", "restart-all", "crash-between-effects", "isolation")
    options.fault_gap_ms = options.timeout_ms // 2
    options.client_gap_ms = max(1, options.timeout_ms // 16)
    options.heal_share = 0.6


def _failing_disks(options: Options, tape: Tape) -> None:
    """Damage, lose or restore disks while the other nodes go on (R43 to R46, A7)."""
    _few_nodes(options, tape)
    options.kinds = (*LOSING, "isolation")
    options.losing_share = 0.5
    options.fault_gap_ms = options.timeout_ms // tape.choice((2, 1))
    options.client_gap_ms = options.timeout_ms // tape.choice((4, 8))
    options.restart_ms = tape.choice((1, 2)) * options.timeout_ms
    options.heal_share = 0.8


def _left_behind(options: Options, tape: Tape) -> None:
    """Keep nodes away until the others have trimmed their logs past them (R37 to R41)."""
    _few_nodes(options, tape)
    options.small = True
    options.loss = tape.choice((0.02, 0.1, 0.3))
    options.crash_at_write = tape.choice((0.01, 0.05))
    options.restart_ms = tape.choice((4, 8)) * options.timeout_ms
    options.kinds = ("crash", "isolation", "crash-between-effects", "filter")
    options.fault_gap_ms = 2 * options.timeout_ms
    options.client_gap_ms = max(1, options.timeout_ms // 16)
    options.burst = 3
    options.read_share = 0.0
    options.disk_ms = (0, 5)
    options.heal_share = 0.4


def _stale_leaders(options: Options, tape: Tape) -> None:
    """Let replaced leaders hear late answers and serve reads (R48 to R50)."""
    _few_nodes(options, tape)
    options.loss = tape.choice((0.1, 0.0, 0.3))
    options.delay_ms = (0, 5)
    options.disk_ms = tape.choice(((2, 40), (0, 5)))
    options.read_share = 0.5
    options.small = tape.chance(0.3)
    options.eager = True
    options.burst = 1
    options.client_gap_ms = max(1, options.timeout_ms // 16)
    options.kinds = ("stale-leader", "mute-leader", "stale-leader", "pause")
    options.fault_gap_ms = 2 * options.timeout_ms
    options.heal_share = 0.8


def _old_answers(options: Options, tape: Tape) -> None:
    """Let leaders fall with entries that few hold, lead again, and hear old answers (R18)."""
    _few_nodes(options, tape)
    options.nodes = options.voters = 5
    options.small = True
    options.delay_ms = (0, 5)
    options.disk_ms = (0, 5)
    options.loss = 0.0
    options.client_gap_ms = max(1, options.timeout_ms // 32)
    options.burst = 3
    options.read_share = 0.0
    options.kinds = ("leader-in-minority", "leader-in-minority", "transfer")
    options.fault_gap_ms = options.timeout_ms
    options.heal_share = 0.9


def _few_nodes(options: Options, tape: Tape) -> None:
    """Use fewer messages and shorter terms, so that more happens within the steps of a run."""
    options.nodes = options.voters = tape.choice((3, 5, 3))
    options.election_ticks = 4
    options.heartbeat_ticks = 1


TEMPERS: tuple[Callable[[Options, Tape], None], ...] = (
    _as_drawn,
    _as_drawn,
    _as_drawn,
    _as_drawn,
    _jumping_clocks,
    _many_elections,
    _slow_disks,
    _many_reads,
    _long_divergence,
    _changing_members,
    _changing_keys,
    _half_upgraded,
    _power_fails,
    _failing_disks,
    _left_behind,
    _stale_leaders,
    _old_answers,
)
"""Tempers: options for situations that purely random ones seldom reach. Most seeds have one."""

TEMPER_NAMED = {temper.__name__[1:].replace("_", " "): temper for temper in TEMPERS}


def _some(tape: Tape, kinds: tuple[str, ...]) -> tuple[str, ...]:
    """Choose none, one, or about half of the kinds."""
    how = tape.below(4)
    if how == 0:
        return ()
    if how == 1:
        return (tape.choice(kinds),)
    return tuple(kind for kind in kinds if tape.chance(0.5))
