"""Simulates other versions of Concordat by patching a copy of the source."""

import shutil
from pathlib import Path

from support.paths import PROJECT

PACKAGES = ("ledger", "consensus", "contracts", "common", "audit", "node", "cli")

TEMPORARY_BYTECODE = shutil.ignore_patterns("*.pyc.*")
"""Files that another process is writing, and may rename before they are copied."""


def make_patched_version(directory: Path, *changes: tuple[str, str, str]) -> tuple[str, ...]:
    """Copy and patch the source, and return a command prefix that runs the copy.

    Args:
        changes: Triples of a file, the text to replace (which must occur once), and its
            replacement.
    """
    for package in PACKAGES:
        # The bytecode is copied too, so that only the patched files are compiled again.
        shutil.copytree(PROJECT / package, directory / package, ignore=TEMPORARY_BYTECODE)
    for file, before, after in changes:
        path = directory / file
        text = path.read_text(encoding="utf-8")
        assert text.count(before) == 1, f"{file} must contain exactly once: {before}"
        path.write_text(text.replace(before, after), encoding="utf-8")
    return ("env", f"PYTHONPATH={directory}")
