"""Test prerequisites. A missing one skips the test, or fails it if `CI=true` is set."""

import importlib.util
import os
import shutil
import socket
import stat
from pathlib import Path
from typing import NoReturn

import pytest


def needs_tool(*names: str) -> None:
    """Require these programs on the PATH."""
    missing = [name for name in names if shutil.which(name) is None]
    if missing:
        skip_or_fail(f"not installed: {', '.join(missing)}")


def needs_package(name: str) -> None:
    """Require a Python package."""
    if importlib.util.find_spec(name) is None:
        skip_or_fail(f"not installed: {name}")


def needs_root() -> None:
    """Require the test to run as root."""
    if os.geteuid() != 0:
        skip_or_fail("requires root for mounts, namespaces, devices or file ownership")


def needs_world_readable_checkout() -> None:
    """Require that other users can read this checkout and Python, as a node's user must."""
    for file in (__file__, os.__file__):
        for folder in Path(file).resolve().parents:
            if not folder.stat().st_mode & stat.S_IXOTH:
                skip_or_fail(f"runs code as another user, who cannot enter {folder}")


def needs_device(path: str) -> None:
    """Require a device or another path provided by the kernel."""
    if not Path(path).exists():
        skip_or_fail(f"this kernel has no {path}")


def needs_address(address: str) -> None:
    """Require that an IPv4 address can be bound."""
    try:
        socket.create_server((address, 0)).close()
    except OSError:
        skip_or_fail(f"this machine has no address {address}")


def needs_file(path: str) -> None:
    """Require a file installed by a system package."""
    if not Path(path).exists():
        skip_or_fail(f"not installed: {path}")


def skip_or_fail(reason: str) -> NoReturn:
    """Skip the test, or fail it if `CI=true` is set."""
    if os.environ.get("CI") == "true":
        pytest.fail(reason)
    pytest.skip(reason)
