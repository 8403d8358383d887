"""The source of all random choices, recorded so that a run can be replayed and shrunk.

A *frame* holds the choices made during one event, and a *trace* holds the frames of one run. On
replay, a missing choice is 0, and 0 always selects the benign outcome: no fault, the shortest
delay, the first item. A trace therefore remains a valid run however the shrinker cuts it.

A trace file is text: `# cause` lines, `mode NAME`, `steps N`, optionally `bug NAME` for a seeded
bug, and then one line per frame. `*N` stands for N empty frames.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random

PROBABILITY_SCALE = 10_000
"""Resolution of probabilities."""


class RandomSource:
    """Draws choices from a seed or replays recorded ones. Both are recorded in `frames`."""

    __slots__ = ("_fallback_count", "_frame", "_position", "_random", "_recorded", "frames")

    def __init__(self, *, seed: int = 0, recorded: Sequence[Sequence[int]] | None = None) -> None:
        self._random = Random(seed).random
        self._recorded = recorded
        self._frame: list[int] = []
        self._position = 0
        self._fallback_count = 0
        self.frames: list[list[int]] = [self._frame]

    @property
    def ended(self) -> bool:
        """True if a replay has run out of frames."""
        return self._recorded is not None and len(self.frames) > len(self._recorded)

    def begin_frame(self) -> None:
        """Start the frame of the next event."""
        self._frame = []
        self.frames.append(self._frame)
        self._position = 0

    def below(self, limit: int) -> int:
        """Return an integer in [0, limit)."""
        value = self._next(limit)
        self._frame.append(value)
        return value

    def _next(self, limit: int) -> int:
        if self._recorded is None:
            return int(self._random() * limit)
        position = self._position
        self._position = position + 1
        number = len(self.frames) - 1
        if number < len(self._recorded) and position < len(self._recorded[number]):
            return self._recorded[number][position] % limit
        return 0

    def chance(self, probability: float) -> bool:
        """Return True with this probability. Draws nothing if the probability is 0."""
        return probability > 0 and self.below(PROBABILITY_SCALE) >= PROBABILITY_SCALE - int(
            probability * PROBABILITY_SCALE
        )

    def between(self, low: int, high: int) -> int:
        """Return an integer in [low, high]. `low` is the benign outcome."""
        return low + self.below(high - low + 1) if high > low else low

    def choice[Item](self, items: Sequence[Item]) -> Item:
        """Return one of the items. The first is the benign outcome."""
        return items[self.below(len(items))]

    def timeout_ticks(self, limit: int) -> int:
        """Return an integer in [0, limit) for an election timeout.

        If every node drew 0, they would split the vote forever. The trace therefore stores the
        drawn number plus one, and 0 stands for a pseudo-random number that changes with each call.
        """
        number = self.below(limit + 1) if self._recorded is not None else 1 + self._next(limit)
        if number == 0:
            self._fallback_count += 1
            number = 1 + (self._fallback_count * 0x9E3779B1 >> 7) % limit
        if self._recorded is not None:
            self._frame.pop()
        self._frame.append(number)
        return number - 1


@dataclass(frozen=True, slots=True)
class Trace:
    """The recorded choices of a run. `bug` names the seeded bug, or is empty."""

    mode: str
    bug: str
    steps: int
    frames: tuple[tuple[int, ...], ...]
    cause: tuple[str, ...] = ()

    def to_text(self) -> str:
        """Serialize the trace."""
        lines = [f"# {line}" for line in self.cause]
        lines += [f"mode {self.mode}", f"steps {self.steps}"]
        if self.bug:
            lines.append(f"bug {self.bug}")
        empty = 0
        for frame in self.frames:
            numbers = list(frame)
            while numbers and numbers[-1] == 0:
                numbers.pop()
            if not numbers:
                empty += 1
                continue
            if empty:
                lines.append(f"*{empty}")
                empty = 0
            lines.append(" ".join(map(str, numbers)))
        return "\n".join(lines) + "\n"


def parse_trace(text: str) -> Trace:
    """Parse a trace file."""
    headers = {"mode": "", "bug": "", "steps": "0"}
    cause: list[str] = []
    frames: list[tuple[int, ...]] = []
    for line in text.splitlines():
        word, _, rest = line.partition(" ")
        if word == "#":
            cause.append(rest)
        elif word in headers:
            headers[word] = rest
        elif word.startswith("*"):
            frames += [()] * int(word[1:])
        else:
            frames.append(tuple(map(int, line.split())))
    return Trace(
        headers["mode"], headers["bug"], int(headers["steps"]), tuple(frames), tuple(cause)
    )
