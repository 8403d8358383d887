"""Forces synchronous writes for systems that never call fsync."""

import subprocess
from pathlib import Path

import click


def create_sync_directory(path: Path) -> Path:
    """Create a directory in which every write returns only after reaching the disk.

    Files and subdirectories inherit the attribute (chattr(1): S), so files behave as if opened with
    O_SYNC. ext4, XFS and Btrfs support it. Writes through mmap still need msync(2).
    """
    path.mkdir()
    result = subprocess.run(
        ["chattr", "+S", str(path)], capture_output=True, text=True, check=False
    )
    if result.returncode != 0:
        raise click.ClickException(f"this file system does not sync each write: {result.stderr}")
    return path
