"""Caps on a process's memory and CPU time, for tests that send input past a limit.

The kernel enforces both, so code that parses the input before it refuses it fails the test. A busy
machine does not use up CPU time.
"""

import json
import subprocess
import sys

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


def call_capped(function, arguments, **caps):
    """Return `function(argument)` for each argument, from one process under the caps.

    Args:
        function: Defined at the top of its module.
        arguments: Like the results, they must be JSON values.
    """
    program = (
        f"import json, sys; sys.path[:0] = {sys.path!r}; "
        f"from {function.__module__} import {function.__name__} as function; "
        "results = [function(each) for each in json.load(sys.stdin)]; "
        "print(); print(json.dumps(results))"
    )
    process = subprocess.run(
        [*get_launcher(**caps), sys.executable, "-c", program],
        input=json.dumps(list(arguments)),
        capture_output=True,
        text=True,
        check=False,
    )
    assert process.returncode == 0, f"exit code {process.returncode}: {process.stderr[-3000:]}"
    return json.loads(process.stdout.splitlines()[-1])
