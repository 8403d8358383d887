"""Runs a node under cProfile: `python -m benchmarks.profiled FILE concordat-node …`.

Profiling starts on the first SIGUSR1, to exclude startup. The `pstats` data is written to FILE when
the node exits. Times are CPU time of the event loop thread, so waiting and other processes do not
count.
"""

import cProfile
import runpy
import signal
import sys
import time
from types import FrameType


def main(path: str, command: list[str]) -> None:
    """Run the command as if it had been invoked directly."""
    profile = cProfile.Profile(time.thread_time)

    def start_profiling(_number: int, _frame: FrameType | None) -> None:
        profile.enable()

    signal.signal(signal.SIGUSR1, start_profiling)
    sys.argv = command
    try:
        runpy.run_path(command[0], run_name="__main__")
    finally:
        profile.disable()
        profile.dump_stats(path)


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
