"""Acknowledged writes survive a simultaneous power loss of all nodes.

All data is on a loop-mounted ext4 image. Shutting the file system down without flushing its journal
(EXT4_IOC_SHUTDOWN) discards unsynced writes, like a power loss.
"""

import fcntl
import os
import shutil
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest
from support.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster
from support.requirements import needs_root, needs_tool
from support.write_load import WriteLoad, assert_consistent

pytestmark = pytest.mark.faults

IMAGE_BYTES = 1 << 30
SHUTDOWN = 0x8004587D
WITHOUT_FLUSH = 2
TITLES = {"housing": "Housing Bureau", "tourism": "Tourism Bureau", "transport": "Transport Bureau"}


class Disk:
    """A loop-mounted file system that can simulate a power loss."""

    def __init__(self, folder: Path) -> None:
        self._image = folder / "disk.img"
        self.path = folder / "disk"
        self.path.mkdir()
        with self._image.open("wb") as file:
            file.truncate(IMAGE_BYTES)
        _run("mkfs.ext4", "-q", "-F", str(self._image))
        self.mount()

    def mount(self) -> None:
        _run("mount", "-o", "loop", str(self._image), str(self.path))

    def lose_power(self) -> None:
        """Stop all further writes from reaching the disk."""
        handle = os.open(self.path, os.O_RDONLY)
        try:
            fcntl.ioctl(handle, SHUTDOWN, struct.pack("I", WITHOUT_FLUSH))
        finally:
            os.close(handle)

    def unmount(self) -> None:
        _run("umount", str(self.path))

    def change_image(self) -> None:
        """Switch to a copy of the disk image.

        A process in another mount namespace may still hold the shut-down file system open. Mounting
        the same image again would return that dead instance.
        """
        copy = self._image.with_name("copy.img")
        _run("cp", "--sparse=always", str(self._image), str(copy))
        copy.replace(self._image)


def _run(*command: str) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}: {done.stderr}"


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Disk]:
    needs_tool("mkfs.ext4", "mount", "umount")
    needs_root()
    made = Disk(tmp_path)
    try:
        yield made
    finally:
        made.unmount()


@pytest.mark.timeout(900)
@pytest.mark.parametrize("losses", [3, pytest.param(10, marks=pytest.mark.extended)])
def test_power_losses_lose_no_acknowledged_writes(disk: Disk, losses: int) -> None:
    dice = Random(20261124)
    cluster = Cluster(disk.path / "cluster", TITLES)
    load = WriteLoad(cluster, clients=6)
    try:
        cluster.folder.mkdir()
        bootstrap_cluster(cluster)
        os.sync()
        for _ in range(losses):
            cluster.start()
            load.start()
            load.wait_for_more(dice.randrange(20, 80))
            disk.lose_power()
            for department in cluster.departments.values():
                department.kill()
            load.stop()
            disk.unmount()
            disk.change_image()
            disk.mount()
        cluster.start()
        genesis = disk.path.parent / "genesis.json"
        shutil.copyfile(cluster.genesis, genesis)
        assert_consistent(cluster, load.acknowledged)
    finally:
        load.close()
        cluster.close()
    print(f"{losses} power losses, {len(load.acknowledged)} acknowledged records, none lost")
