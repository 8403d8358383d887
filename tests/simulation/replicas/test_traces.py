"""Recording, replaying and shrinking of traces."""

from pathlib import Path

import pytest

from simulation.replicas.bugs import BUGS, seeded_by_name
from simulation.replicas.randomness import RandomSource, Trace, parse_trace
from simulation.replicas.runs import read_trace, run_seed, run_simulation, run_trace
from simulation.replicas.shrink import failure_of, shrink

pytestmark = pytest.mark.slow

TRACES = sorted((Path(__file__).parent / "traces").glob("*.trace"))


def recorded(rng: RandomSource, *, bug: str = "", steps: int = 400) -> Trace:
    return Trace("crash", bug, steps, tuple(map(tuple, rng.frames)), ("made by a test",))


def test_trace_replays_run_exactly() -> None:
    drawn = run_seed(3, steps=400)
    replayed = run_trace(parse_trace(recorded(drawn.rng).to_text()))
    assert replayed.digest() == drawn.digest()
    assert replayed.world.history.acknowledged == drawn.world.history.acknowledged


def test_trace_with_removed_frames_is_still_valid_run() -> None:
    frames = run_seed(5, steps=400).rng.frames
    for share in (2, 3, 5):
        cut = [frame if at % share else [] for at, frame in enumerate(frames)]
        run_trace(recorded(RandomSource(recorded=cut)))
        rng = Trace("crash", "", 400, tuple(map(tuple, cut[: len(cut) // share])))
        assert run_trace(rng).world.history.acknowledged is not None


def test_exhausted_trace_yields_benign_choices() -> None:
    rng = RandomSource(recorded=[[7], []])
    assert [rng.below(5), rng.below(5)] == [2, 0]
    assert not rng.ended
    for _ in range(2):
        rng.begin_frame()
    assert rng.ended
    assert not rng.chance(0.99)
    assert rng.between(3, 9) == 3
    assert rng.choice("abc") == "a"
    assert len({rng.timeout_ticks(10) for _ in range(20)}) > 5


def test_shrunk_trace_fails_with_same_error() -> None:
    bug = next(bug for bug in BUGS if bug.name == "a vote is lost on restart")
    with seeded_by_name(bug.name):
        rng = RandomSource(seed=1)
        with pytest.raises(AssertionError):
            run_simulation(rng, mode="crash", steps=2_000)
        whole = recorded(rng, bug=bug.name, steps=2_000)
        small = shrink(whole, tries_max=60)
        assert failure_of(small) == failure_of(whole) is not None
    assert len(small.frames) <= len(whole.frames)
    assert sum(map(len, small.frames)) < sum(map(len, whole.frames)) / 2


@pytest.mark.parametrize("path", TRACES, ids=lambda path: path.stem)
def test_regression_trace_passes(path: Path) -> None:
    trace = read_trace(path)
    assert trace.cause, "a regression trace must document its cause"
    run_trace(trace)
