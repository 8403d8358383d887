"""Limits the CPU time or the memory of processes with Linux control groups (cgroups(7))."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import mkdtemp
from typing import Literal

ROOT = Path("/sys/fs/cgroup")

CPU_PERIOD_US = 10_000
"""A short period makes a limited process slow, instead of pausing it for long."""


class ControlGroup:
    """A new group of version 1 or 2. Close it after its processes have ended.

    Attributes:
        launcher: A prefix for a command line, which starts the command in the group.
    """

    def __init__(self, controller: Literal["cpu", "memory"]) -> None:
        self._is_version_2 = (ROOT / "cgroup.controllers").exists()
        self._own_group = _find_own_group("" if self._is_version_2 else controller)
        parent = ROOT if self._is_version_2 else self._own_group
        try:
            self._path = Path(mkdtemp(prefix="concordat-bench-", dir=parent))
        except OSError as error:
            raise RuntimeError(f"this workload needs root and control groups: {error}") from None
        self.launcher = ("sh", "-c", 'echo $$ > "$0/cgroup.procs" && exec "$@"', str(self._path))

    @contextmanager
    def containing(self, process_id: int) -> Iterator[None]:
        """Move a running child process into the group, and back at the end."""
        (self._path / "cgroup.procs").write_text(str(process_id))
        try:
            yield
        finally:
            (self._own_group / "cgroup.procs").write_text(str(process_id))

    def limit_cpu(self, cores: float) -> None:
        """Limit the group to a number of cores, at least 0.1."""
        quota_us = round(cores * CPU_PERIOD_US)
        if self._is_version_2:
            (self._path / "cpu.max").write_text(f"{quota_us} {CPU_PERIOD_US}")
        else:
            (self._path / "cpu.cfs_period_us").write_text(str(CPU_PERIOD_US))
            (self._path / "cpu.cfs_quota_us").write_text(str(quota_us))

    def limit_memory(self, size_bytes: int) -> None:
        """Limit the group's memory, including the page cache."""
        name = "memory.max" if self._is_version_2 else "memory.limit_in_bytes"
        (self._path / name).write_text(str(size_bytes))

    def close(self) -> None:
        """Remove the group."""
        self._path.rmdir()


def _find_own_group(controller: str) -> Path:
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if controller in controllers.split(","):
            return ROOT / controller / path.lstrip("/")
    raise RuntimeError(f"the kernel has no control groups for {controller}")
