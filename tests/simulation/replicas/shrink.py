"""Minimizes a failing trace while preserving the failure (delta debugging).

Frames are emptied and removed in chunks of decreasing size, starting at the end. Individual choices
are then set to 0.
"""

from collections.abc import Callable

from simulation.replicas.randomness import Trace
from simulation.replicas.runs import run_trace

TRIES_MAX = 2_000

Frames = tuple[tuple[int, ...], ...]


def failure_of(trace: Trace) -> str | None:
    """Replay a trace and return its failure message with digits removed, or None."""
    try:
        run_trace(trace)
    except Exception as error:  # noqa: BLE001 - any failure is a result here
        message = f"{type(error).__name__}: {error}".splitlines()[0]
        return "".join(letter for letter in message if not letter.isdigit())
    return None


class Shrinker:
    """Minimizes frames for as long as `fails(frames)` reports the original failure."""

    def __init__(self, frames: Frames, fails: Callable[[Frames], bool], tries_max: int) -> None:
        self.frames = frames
        self._fails = fails
        self._tries_left = tries_max

    def _try(self, frames: Frames) -> bool:
        if frames == self.frames or self._tries_left <= 0:
            return False
        self._tries_left -= 1
        if not self._fails(frames):
            return False
        self.frames = frames
        return True

    def run(self) -> Frames:
        """Return the smallest frames found."""
        before: Frames = ()
        while before != self.frames and self._tries_left > 0:
            before = self.frames
            self._in_chunks(lambda frames, index, end: frames[:index])
            self._in_chunks(
                lambda frames, index, end: frames[:index] + ((),) * (end - index) + frames[end:]
            )
            self._in_chunks(lambda frames, index, end: frames[:index] + frames[end:])
            self._zero_choices()
        return self.frames

    def _in_chunks(self, cut: Callable[[Frames, int, int], Frames]) -> None:
        size = len(self.frames) // 2
        while size >= 1 and self._tries_left > 0:
            index = len(self.frames) - size
            while index >= 1:
                self._try(cut(self.frames, index, min(index + size, len(self.frames))))
                index -= size
            size //= 2 if size > 8 or len(self.frames) < 300 else 9

    def _zero_choices(self) -> None:
        for index in range(len(self.frames)):
            for position, value in enumerate(self.frames[index]):
                if value and self._tries_left > 0:
                    frame = (
                        self.frames[index][:position] + (0,) + self.frames[index][position + 1 :]
                    )
                    self._try(self.frames[:index] + (frame,) + self.frames[index + 1 :])


def shrink(
    trace: Trace,
    *,
    tries_max: int = TRIES_MAX,
    failure: Callable[[Trace], str | None] = failure_of,
) -> Trace:
    """Return a trace that fails in the same way and is no longer than the original."""

    def with_frames(frames: Frames) -> Trace:
        return Trace(trace.mode, trace.bug, trace.steps, frames, trace.cause)

    expected = failure(trace)
    if expected is None:
        return trace
    shrinker = Shrinker(
        trace.frames, lambda frames: failure(with_frames(frames)) == expected, tries_max
    )
    return with_frames(shrinker.run())
