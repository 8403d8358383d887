"""Caps on a process's memory and CPU time, for tests that send input past a limit.

The kernel enforces both, so code that parses the input before it refuses it fails the test. A busy
machine does not use up CPU time.
"""

import subprocess

from support.requirements import needs_tool


def get_launcher(*, memory_mb=1_024, cpu_s=20):
    """Return a prefix for a command line, such as a `Department.launcher`."""
    needs_tool("prlimit")
    return ("prlimit", f"--data={memory_mb * 2**20}", f"--cpu={cpu_s}", "--")


def run_capped(command, **caps):
    """Run a command under the caps of `get_launcher`, with its errors in `stdout`."""
    return subprocess.run(
        [*get_launcher(**caps), *map(str, command)],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
