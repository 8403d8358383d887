"""Text flame graphs of running nodes, sampled with `py-spy`: `make bench FLAMES=…`.

Only threads that hold the GIL are sampled, which excludes waiting and C code that releases it
(signature verification, synced writes). Each line shows a function under its caller, most expensive
first, with its total and self share of the node's samples.
"""

import re
import shutil
import signal
import subprocess
from collections import Counter
from collections.abc import Iterable, Mapping
from pathlib import Path

SAMPLES_PER_S = 250

SHARE_MIN = 0.015
"""Calls with a smaller share of the samples are omitted."""

DEPTH_MAX = 30

STOP_TIMEOUT_S = 30.0

Stack = tuple[str, ...]


class FlameGraphSampler:
    """Samples processes and writes a graph for each to `<name>.txt` in a directory.

    Does nothing if `py-spy` is not installed.
    """

    def __init__(self, folder: Path, pids: Mapping[str, int]) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self._folder = folder
        self._samplers: dict[str, subprocess.Popen[bytes]] = {}
        executable = shutil.which("py-spy")
        for name, pid in pids.items() if executable is not None else ():
            command = [executable, "record", "--gil", "--nonblocking", "--full-filenames"]
            command += ["--rate", str(SAMPLES_PER_S), "--duration", "86400", "--format", "raw"]
            command += ["--output", str(self._raw(name)), "--pid", str(pid)]
            with (folder / "py-spy.log").open("ab") as log:
                self._samplers[name] = subprocess.Popen(command, stdout=log, stderr=log)

    def end(self) -> None:
        """Stop the samplers and write the graphs. Call while the processes are still running."""
        for sampler in self._samplers.values():
            sampler.send_signal(signal.SIGINT)
        for name, sampler in self._samplers.items():
            sampler.wait(STOP_TIMEOUT_S)
            if self._raw(name).exists():
                graph = render_graph(self._raw(name).read_text(encoding="utf-8").splitlines())
                (self._folder / f"{name}.txt").write_text(graph, encoding="utf-8")
                self._raw(name).unlink()
        self._samplers.clear()

    def _raw(self, name: str) -> Path:
        return self._folder / f"{name}.raw"


_FRAME = re.compile(r"(?P<function>.*) \((?P<path>.*?)(?::\d+)?\)")
_LIBRARY_PATH = re.compile(r".*/(?:site-packages|python3\.\d+)/")
_BOOTSTRAP_FRAME = re.compile(r"Runner\.run |_bootstrap|Thread\.run |run \(")
"""Uninformative frames above event loop callbacks and thread targets."""


def render_graph(lines: Iterable[str]) -> str:
    """Render folded stacks, given as lines of `outermost;…;innermost samples`."""
    stacks: Counter[Stack] = Counter()
    for line in lines:
        frames, _, samples = line.rpartition(" ")
        names = [each for each in frames.split(";") if "<frozen importlib" not in each]
        first = max(
            (at for at, name in enumerate(names) if _BOOTSTRAP_FRAME.match(name)), default=-1
        )
        stacks[tuple(map(_shorten_frame, names[first + 1 :])) or ("the event loop itself",)] += int(
            samples
        )
    total = stacks.total() or 1
    output = [f"{total} samples; share with callees, share in itself, function"]
    _render_level(stacks, 0, total, output)
    return "\n".join(output) + "\n"


def _shorten_frame(frame: str) -> str:
    match = _FRAME.fullmatch(frame)
    if match is None:
        return frame
    path = match["path"]
    if _LIBRARY_PATH.match(path):
        return f"{_LIBRARY_PATH.sub('', path)} {match['function']}"
    return f"{'/'.join(Path(path).parts[-2:])} {match['function']}"


def _render_level(stacks: Counter[Stack], depth: int, total: int, output: list[str]) -> None:
    callees: dict[str, Counter[Stack]] = {}
    for stack, samples in stacks.items():
        if len(stack) > depth:
            callees.setdefault(stack[depth], Counter())[stack] += samples
    for name in sorted(callees, key=lambda each: (-callees[each].total(), each)):
        share = callees[name].total() / total
        if share < SHARE_MIN or depth == DEPTH_MAX:
            continue
        self_samples = sum(
            count for stack, count in callees[name].items() if len(stack) == depth + 1
        )
        output.append(f"{share:6.1%} {self_samples / total:6.1%}  {'  ' * depth}{name}")
        _render_level(callees[name], depth + 1, total, output)
