"""Released versions: what each has written, and its programs. See `tests/golden/make.py`."""

import subprocess
import sys
import tarfile
from io import BytesIO
from pathlib import Path
from typing import IO

import pytest

from support.requirements import needs_tool, unable

ROOT = Path(__file__).resolve().parents[2]
GOLDEN = ROOT / "tests" / "golden"


def _number(version: str) -> list[int]:
    return [int(part) for part in version.split(".")]


VERSIONS = sorted((path.parent.name for path in GOLDEN.glob("*/COMMIT")), key=_number)
"""All versions with golden data, the newest last."""


def unpack_golden(version: str, folder: Path) -> None:
    """Unpack what a version has written."""
    with (GOLDEN / version / "data.tar.xz").open("rb") as file:
        _unpack(file, folder)


def install(version: str, folder: Path) -> str:
    """Install a version from its commit, with the packages that it names.

    Returns the Python that runs its programs. Skips the test if the commit or a package is missing.
    """
    needs_tool("git")
    commit = (GOLDEN / version / "COMMIT").read_text(encoding="ascii").strip()
    command = ["git", "archive", commit]
    archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        # A shallow clone is no missing tool, so this also skips under CI=true.
        pytest.skip(f"this checkout has no commit {commit}, which made version {version}")
    _unpack(BytesIO(archive.stdout), folder)
    environment = folder / ".venv"
    python = str(environment / "bin" / "python")
    subprocess.run([sys.executable, "-m", "venv", environment], check=True)
    locked = ("--require-hashes", "--only-binary", ":all:")
    for more in (
        (*locked, "-r", str(folder / "docker" / "requirements.lock")),
        (*locked, "-r", str(folder / "docker" / "build.lock")),
        ("--no-index", "--no-build-isolation", str(folder)),
    ):
        command = [python, "-m", "pip", "install", "--no-deps", *more]
        installed = subprocess.run(command, capture_output=True, text=True, check=False)
        if installed.returncode:
            unable(f"version {version} cannot be installed: {installed.stderr}")
    return python


def _unpack(file: IO[bytes], folder: Path) -> None:
    with tarfile.open(fileobj=file) as archive:
        archive.extraction_filter = lambda member, _: member  # our own files, with their modes
        archive.extractall(folder)
