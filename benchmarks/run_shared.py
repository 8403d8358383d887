"""Runs one of this tree's workloads on the commit in the current directory, for `compare`.

    python -P run_shared.py FUNCTION JSON_FILE

Only `benchmarks` comes from this tree. The product and `support` are those of the commit.
"""

import json
import sys
import tempfile
from importlib import import_module
from pathlib import Path
from types import ModuleType


def main(name: str, json_path: str) -> None:
    """Run the function `name` in the module of the same name, and write its figures."""
    package = sys.modules["benchmarks"] = ModuleType("benchmarks")
    package.__path__ = [str(Path(__file__).parent)]
    workload = getattr(import_module(f"benchmarks.{name}"), name)
    settings = import_module("benchmarks.settings").QUICK
    figures = {}
    with tempfile.TemporaryDirectory(prefix="concordat-bench-") as directory:
        for each in workload(Path(directory), settings):
            figures |= each
    Path(json_path).write_text(json.dumps(figures), encoding="utf-8")


if __name__ == "__main__":
    main(*sys.argv[1:])
