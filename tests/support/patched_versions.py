"""Other versions of Concordat: a copy of its source in which some passages are changed."""

import shutil
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[2]
PACKAGES = ("ledger", "consensus", "contracts", "audit", "node", "cli")


def changed_version(folder: Path, *changes: tuple[str, str, str]) -> tuple[str, ...]:
    """Copy the source into a new folder. Returns the beginning of a command that runs the copy.

    changes: a file, its passage to replace, and the new one.
    """
    ignored = shutil.ignore_patterns("__pycache__")
    for package in PACKAGES:
        shutil.copytree(PROJECT / package, folder / package, ignore=ignored)
    for file, before, after in changes:
        path = folder / file
        text = path.read_text(encoding="utf-8")
        assert text.count(before) == 1, f"{file} has no such passage: {before}"
        path.write_text(text.replace(before, after), encoding="utf-8")
    return ("env", f"PYTHONPATH={folder}")
