"""Randomized run configuration (swarm testing): each seed enables only some faults.

Enabling all faults at once tests little: nodes that keep crashing never get far enough for clocks
to matter. Each seed therefore draws its own kinds of fault and their rates. Most seeds also get a
*profile* that steers the run towards a rare state, such as frequent elections or long divergent
logs.
"""

from collections.abc import Callable
from dataclasses import dataclass

from simulation.replicas.randomness import RandomSource

TICK_MS = 10

NETWORK = (
    "partition",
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
DATA_LOSS = ("bit-rot", "misdirected-read", "store-rollback", "lost-disk")
CLOCK = ("clock-jump",)

KINDS = (*NETWORK, *PROCESS, *DISK, *DATA_LOSS, *CLOCK)
"""Faults injected by `faults`. Per-message and per-write faults are configured by rate."""


@dataclass(slots=True)
class Options:
    """The configuration of one run.

    Probabilities are per message or per write. Gaps are mean intervals. Pairs are (minimum,
    maximum).

    Attributes:
        long_delay: Probability that a message is delayed by up to ten election timeouts.
        late_copy: Probability that a duplicate arrives with such a delay.
        drift_ms: Maximum difference between the tick lengths of two nodes.
        watermark_lag: Probability that a crash loses the latest watermark.
        data_loss_share: Share of faults that destroy data, if such kinds are enabled.
        retry_reads: Whether clients retry a failed read after two ticks.
        kinds: The enabled faults, chosen with equal probability.
        small: Whether windows and queue limits are small.
        wire: Whether messages are encoded and decoded on each hop.
        real_keys: Whether signatures are Ed25519 instead of fake.
        log_entries_retained: Certified entries kept in the log. Nodes further behind use block
            sync.
        membership_share: Share of injected events that change the membership
            (`governance`).
        rotation_share: Share of injected events that add or revoke a record key
            (`keyring`).
        batching_ms: Inputs within this window may share one replica iteration; -1 disables this.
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
    data_loss_share: float = 0.15
    client_gap_ms: int = 50
    read_share: float = 0.3
    retry_reads: bool = False
    burst: int = 1
    kinds: tuple[str, ...] = ()
    small: bool = False
    wire: bool = False
    real_keys: bool = False
    log_entries_retained: int = 1_000
    membership_share: float = 0.0
    rotation_share: float = 0.0
    batching_ms: int = -1

    @property
    def timeout_ms(self) -> int:
        """The longest election timeout, in milliseconds."""
        return 2 * self.election_ticks * TICK_MS

    @property
    def run_properties(self) -> dict[str, bool]:
        """Properties of the whole run, by counter name (`seeds`)."""
        return {
            "skewed-clocks": self.clock_skew_ms > 0,
            "drifting-ticks": self.drift_ms > 0,
            "small-limits": self.small,
            "messages-encoded": self.wire,
            "real-keys": self.real_keys,
        }

    @classmethod
    def draw(cls, rng: RandomSource, *, profile: str = "") -> Options:
        """Draw a seed's options. `profile` is a key of PROFILES_BY_NAME, or "" for a random one."""
        election_ticks = rng.choice((10, 4, 6, 10, 20))
        nodes = rng.choice((3, 5, 3, 5, 7, 3, 5, 3, 5, 7, 1, 3))
        timeout_ms = 2 * election_ticks * TICK_MS
        options = cls(
            nodes=nodes,
            voters=nodes,
            election_ticks=election_ticks,
            heartbeat_ticks=rng.choice((1, 1, election_ticks // 4 or 1, election_ticks // 2)),
            loss=rng.choice((0.0, 0.0, 0.02, 0.1, 0.3)),
            duplication=rng.choice((0.0, 0.0, 0.1, 0.5)),
            delay_ms=rng.choice(((0, 1), (0, 5), (1, 20), (1, 40))),
            long_delay=rng.choice((0.0, 0.0, 0.01, 0.05)),
            late_copy=rng.choice((0.0, 0.0, 0.02, 0.1)),
            disk_ms=rng.choice(((0, 1), (0, 5), (2, 60), (1, 20))),
            verify_ms=rng.choice(((0, 1), (0, 20))),
            clock_skew_ms=rng.choice((0, 50, 1_500, 3_000)),
            clock_jump_ms=rng.choice((100, 1_500, 60_000)),
            drift_ms=rng.choice((0, 0, 1, 4)),
            crash_at_write=rng.choice((0.0, 0.0, 0.01, 0.05)),
            torn=rng.choice((0.3, 0.0)),
            watermark_lag=rng.choice((0.0, 0.3)),
            restart_ms=rng.choice((timeout_ms, 10, timeout_ms // 4, 5 * timeout_ms)),
            fault_gap_ms=rng.choice((4, 1, 2, 8, 20)) * timeout_ms // 2,
            heal_share=rng.choice((0.3, 0.1, 0.5)),
            client_gap_ms=rng.choice((1, 2, 4, 10)) * timeout_ms // 4,
            read_share=rng.choice((0.3, 0.0, 0.6)),
            burst=rng.choice((1, 1, 3)),
            small=rng.chance(0.3),
            wire=rng.chance(0.1),
            real_keys=rng.chance(0.02),
        )
        rng.chance(0.1)  # unused, but the stored seeds and traces depend on the order of draws
        options.log_entries_retained = rng.choice((1_000, 1_000, 0, 5, 30))
        options.membership_share = rng.choice((0.0, 0.0, 0.0, 0.3))
        options.rotation_share = rng.choice((0.0, 0.0, 0.0, 0.2))
        options.batching_ms = rng.choice((-1, -1, 0, 2, 10))
        options.kinds = (
            _random_subset(rng, NETWORK) + _random_subset(rng, PROCESS) + _random_subset(rng, DISK)
        )
        if rng.chance(0.4):
            options.kinds += _random_subset(rng, DATA_LOSS)
        if rng.chance(0.3):
            options.kinds += CLOCK
        drawn = rng.choice(PROFILES)
        (PROFILES_BY_NAME[profile] if profile else drawn)(options, rng)
        if options.nodes == 1:
            options.client_gap_ms = max(1, options.client_gap_ms // 10)
        return options

    @classmethod
    def draw_byzantine(cls, rng: RandomSource, *, profile: str = "") -> Options:
        """Draw options for a Byzantine run, with fewer faults so that both sides make progress."""
        options = cls.draw(rng, profile=profile)
        options.nodes = options.voters = rng.choice((3, 4, 5))
        options.kinds = tuple(kind for kind in options.kinds if kind not in (*DATA_LOSS, *CLOCK))
        options.clock_skew_ms = 0
        options.loss = rng.choice((0.0, 0.0, 0.02))
        options.long_delay = rng.choice((0.0, 0.01))
        options.fault_gap_ms = rng.choice((3, 1, 6)) * options.timeout_ms
        options.client_gap_ms = max(1, options.timeout_ms // rng.choice((4, 16)))
        options.real_keys = False
        options.membership_share = rng.choice((0.0, 0.6))
        options.rotation_share /= 4
        return options

    @classmethod
    def draw_hostile(cls, rng: RandomSource, *, votes: bool, profile: str = "") -> Options:
        """Draw options for a run with a hostile member, which is a voter if `votes` is set.

        A hostile voter is most often one of four. A certificate then needs three signatures, so two
        conflicting certificates are impossible.
        """
        options = cls.draw(rng, profile=profile)
        options.voters = rng.choice((4, 4, 5, 3)) if votes else rng.choice((3, 5, 4))
        options.nodes = options.voters + (0 if votes else rng.choice((1, 2)))
        options.rotation_share = 0.0
        return options


def _no_profile(options: Options, rng: RandomSource) -> None:
    """Leave the options as drawn."""


def _many_elections(options: Options, rng: RandomSource) -> None:
    """Depose leaders soon after a write (Figure 8 of the Raft paper)."""
    options.election_ticks = 4
    options.heartbeat_ticks = 1
    options.fault_gap_ms = rng.choice((2, 1, 4)) * options.timeout_ms
    options.client_gap_ms = rng.choice((1, 2)) * options.timeout_ms // 4
    options.restart_ms = rng.choice((1, 4)) * options.timeout_ms
    options.heal_share = 0.5
    options.kinds = ("crash", "isolation", "partition", "filter")


def _slow_disks(options: Options, rng: RandomSource) -> None:
    """Make writes as slow as an election, so that state changes while one is in flight."""
    options.election_ticks = 4
    options.heartbeat_ticks = 1
    options.disk_ms = (1, rng.choice((1, 2)) * options.timeout_ms)
    options.delay_ms = (0, 5)
    options.kinds = ("isolation", "partition", "crash-between-effects", "deaf", "slow-disk")
    options.heal_share = 0.5
    options.fault_gap_ms = 2 * options.timeout_ms
    options.client_gap_ms = options.timeout_ms // 4
    options.small = rng.chance(0.5)


def _many_reads(options: Options, rng: RandomSource) -> None:
    """Read often while leaders are paused and replaced."""
    options.read_share = 0.7
    options.client_gap_ms = max(1, options.timeout_ms // 16)
    options.burst = 1
    options.disk_ms = rng.choice(((0, 5), (2, 60)))
    options.kinds = ("pause", "isolation", "mute", "deaf", "crash")
    options.small = rng.chance(0.3)
    options.fault_gap_ms = 2 * options.timeout_ms
    options.heal_share = 0.5
    options.drift_ms = rng.choice((0, 4))


def _long_divergence(options: Options, rng: RandomSource) -> None:
    """Keep writing to isolated leaders while the rest of the cluster moves on."""
    options.small = True
    options.client_gap_ms = max(1, options.timeout_ms // 32)
    options.burst = 3
    options.read_share = 0.0
    options.kinds = ("deaf", "isolation", "partition", "filter")
    options.fault_gap_ms = 2 * options.timeout_ms
    options.heal_share = 0.5


def _jumping_clocks(options: Options, rng: RandomSource) -> None:
    """Make clocks jump by up to a minute, including the leader's."""
    options.clock_jump_ms = 60_000
    options.kinds = (*3 * CLOCK, "crash", "isolation")
    options.fault_gap_ms = options.timeout_ms
    options.heal_share = 0.5
    options.client_gap_ms = options.timeout_ms // rng.choice((4, 1))


def _changing_members(options: Options, rng: RandomSource) -> None:
    """Add, remove, fail and replace nodes while logs are compacted."""
    options.membership_share = 0.6
    options.rotation_share = 0.1
    options.log_entries_retained = rng.choice((5, 0, 30))
    options.kinds = (*NETWORK[:3], "crash", "crash-between-effects", "pause", *DATA_LOSS)
    options.fault_gap_ms = rng.choice((2, 1)) * options.timeout_ms
    options.client_gap_ms = max(1, options.timeout_ms // 4)
    options.heal_share = 0.5


def _changing_keys(options: Options, rng: RandomSource) -> None:
    """Rotate record keys while departments sign with both old and new ones."""
    _small_cluster(options, rng)
    options.rotation_share = 0.7
    options.membership_share = rng.choice((0.1, 0.0))
    options.kinds = ("isolation", "partition", "crash", "pause")
    options.fault_gap_ms = options.timeout_ms // 2
    options.client_gap_ms = max(1, options.timeout_ms // 16)
    options.read_share = 0.0
    options.heal_share = 0.8


def _many_partitions(options: Options, rng: RandomSource) -> None:
    """Partition and reconnect the nodes often."""
    _small_cluster(options, rng)
    options.nodes = options.voters = rng.choice((5, 3, 7))
    options.read_share = 0.0
    options.kinds = ("isolation", "partition", "deaf", "mute", "filter", "crash")
    options.fault_gap_ms = options.timeout_ms
    options.heal_share = 0.5


def _power_failures(options: Options, rng: RandomSource) -> None:
    """Cut the power of one or all machines in the middle of a write."""
    _small_cluster(options, rng)
    options.torn = rng.choice((0.9, 0.5))
    options.crash_at_write = rng.choice((0.02, 0.05))
    options.disk_ms = (2, 40)
    options.restart_ms = options.timeout_ms // 2
    options.kinds = ("crash", "crash", "restart-all", "crash-between-effects", "isolation")
    options.fault_gap_ms = options.timeout_ms // 2
    options.client_gap_ms = max(1, options.timeout_ms // 16)
    options.heal_share = 0.6


def _failing_disks(options: Options, rng: RandomSource) -> None:
    """Corrupt, wipe or roll back disks while the other nodes continue."""
    _small_cluster(options, rng)
    options.kinds = (*DATA_LOSS, "isolation")
    options.data_loss_share = 0.5
    options.fault_gap_ms = options.timeout_ms // rng.choice((2, 1))
    options.client_gap_ms = options.timeout_ms // rng.choice((4, 8))
    options.restart_ms = rng.choice((1, 2)) * options.timeout_ms
    options.heal_share = 0.8


def _lagging_nodes(options: Options, rng: RandomSource) -> None:
    """Keep nodes offline until the others have compacted the entries they need."""
    _small_cluster(options, rng)
    options.small = True
    options.loss = rng.choice((0.02, 0.1, 0.3))
    options.crash_at_write = rng.choice((0.01, 0.05))
    options.restart_ms = rng.choice((4, 8)) * options.timeout_ms
    options.kinds = ("crash", "isolation", "crash-between-effects", "filter")
    options.fault_gap_ms = 2 * options.timeout_ms
    options.client_gap_ms = max(1, options.timeout_ms // 16)
    options.burst = 3
    options.read_share = 0.0
    options.disk_ms = (0, 5)
    options.heal_share = 0.4


def _stale_leaders(options: Options, rng: RandomSource) -> None:
    """Have deposed leaders receive stale responses and serve reads."""
    _small_cluster(options, rng)
    options.loss = rng.choice((0.1, 0.0, 0.3))
    options.delay_ms = (0, 5)
    options.disk_ms = rng.choice(((2, 40), (0, 5)))
    options.read_share = 0.5
    options.small = rng.chance(0.3)
    options.retry_reads = True
    options.burst = 1
    options.client_gap_ms = max(1, options.timeout_ms // 16)
    options.kinds = ("stale-leader", "mute-leader", "stale-leader", "pause")
    options.fault_gap_ms = 2 * options.timeout_ms
    options.heal_share = 0.8


def _stale_responses(options: Options, rng: RandomSource) -> None:
    """Re-elect leaders with poorly replicated entries and replay old responses."""
    _small_cluster(options, rng)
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


def _small_cluster(options: Options, rng: RandomSource) -> None:
    """Use a small cluster and short timeouts, so that more happens per step."""
    options.nodes = options.voters = rng.choice((3, 5, 3))
    options.election_ticks = 4
    options.heartbeat_ticks = 1


PROFILES: tuple[Callable[[Options, RandomSource], None], ...] = (
    _no_profile,
    _no_profile,
    _no_profile,
    _no_profile,
    _jumping_clocks,
    _many_elections,
    _slow_disks,
    _many_reads,
    _long_divergence,
    _changing_members,
    _changing_keys,
    _many_partitions,
    _power_failures,
    _failing_disks,
    _lagging_nodes,
    _stale_leaders,
    _stale_responses,
)
"""Presets for states that uniformly random options rarely reach."""

PROFILES_BY_NAME = {profile.__name__[1:].replace("_", " "): profile for profile in PROFILES}


def _random_subset(rng: RandomSource, kinds: tuple[str, ...]) -> tuple[str, ...]:
    """Choose none, one, or about half of the kinds."""
    strategy = rng.below(4)
    if strategy == 0:
        return ()
    if strategy == 1:
        return (rng.choice(kinds),)
    return tuple(kind for kind in kinds if rng.chance(0.5))
