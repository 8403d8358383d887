"""Simulates other versions of Concordat by patching a copy of the source."""

import shutil
from pathlib import Path

from support.paths import PROJECT

PACKAGES = ("ledger", "consensus", "contracts", "common", "audit", "node", "cli")


def make_patched_version(directory: Path, *changes: tuple[str, str, str]) -> tuple[str, ...]:
    """Copy and patch the source, and return a command prefix that runs the copy.

    Args:
        changes: Triples of a file, the text to replace (which must occur once), and its
            replacement.
    """
    ignored = shutil.ignore_patterns("__pycache__")
    for package in PACKAGES:
        shutil.copytree(PROJECT / package, directory / package, ignore=ignored)
    for file, before, after in changes:
        path = directory / file
        text = path.read_text(encoding="utf-8")
        assert text.count(before) == 1, f"{file} must contain exactly once: {before}"
        path.write_text(text.replace(before, after), encoding="utf-8")
    return ("env", f"PYTHONPATH={directory}")
