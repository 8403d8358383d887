"""Checks of this machine. A test that needs more is skipped with the reason, or fails in CI."""

import importlib.util
import os
import shutil
import socket
from pathlib import Path
from typing import NoReturn

import pytest


def needs_tool(*names: str) -> None:
    """Skip the test if a program is missing. Under CI=true it fails."""
    missing = [name for name in names if shutil.which(name) is None]
    if missing:
        unable(f"not installed: {', '.join(missing)}")


def needs_package(name: str) -> None:
    """Skip the test if a Python package is missing. Under CI=true it fails."""
    if importlib.util.find_spec(name) is None:
        unable(f"not installed: {name}")


def needs_root() -> None:
    """Skip the test if the user is not root. Under CI=true it fails."""
    if os.geteuid() != 0:
        unable("this needs root: mounts, namespaces, devices, owners of files")


def needs_device(path: str) -> None:
    """Skip the test if the kernel lacks a device. Under CI=true it fails."""
    if not Path(path).exists():
        unable(f"this kernel has no {path}")


def needs_address(address: str) -> None:
    """Skip the test if this machine lacks an IPv4 address. Under CI=true it fails."""
    try:
        socket.create_server((address, 0)).close()
    except OSError:
        unable(f"this machine has no address {address}")


def needs_file(path: str) -> None:
    """Skip the test if a package's file is missing. Under CI=true it fails."""
    if not Path(path).exists():
        unable(f"not installed: {path}")


def unable(reason: str) -> NoReturn:
    """Skip a test that this machine cannot run. Under CI=true it fails."""
    if os.environ.get("CI") == "true":
        pytest.fail(reason)
    pytest.skip(reason)
