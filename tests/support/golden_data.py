"""Access to the golden data (`tests/conformance/golden/make.py`), and a pytest plugin.

The plugin adds advice to each failure in a file that reads golden data or test vectors.
"""

import json
import tarfile
from pathlib import Path
from typing import Any

import pytest

from support.paths import PROJECT

GOLDEN = PROJECT / "tests/conformance/golden"

RELEASES = sorted(
    {"0.5.0", *(path.parent.name for path in GOLDEN.glob("[0-9]*/interfaces.json"))},
    key=lambda version: tuple(map(int, version.split("."))),
)
"""The releases whose data every later version must read, oldest first."""

RECORDED_DATA_ADVICE = (
    "This file's tests read data that a release wrote, which never changes. If your change broke "
    "it, existing ledgers, stores or proofs would break too. Instead, keep reading and writing the "
    "released format, and add yours beside it. See 'Golden data' in docs/internals/testing.md."
)

_READERS = {"GOLDEN", "RELEASES", "VECTORS", "read_golden", "unpack_golden"}


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> None:
    """Add the advice to an exception before pytest reports it."""
    names = vars(item.module) if isinstance(item, pytest.Function) else {}
    if call.excinfo is None or call.excinfo.errisinstance(pytest.skip.Exception):
        return
    if not _READERS.isdisjoint(names):
        call.excinfo.value.add_note(RECORDED_DATA_ADVICE)


def read_golden(release: str, name: str) -> Any:
    """Read a release's JSON file."""
    return json.loads((GOLDEN / release / name).read_bytes())


def unpack_golden(name: str, directory: Path) -> None:
    """Extract the data in `tests/conformance/golden/NAME` into a directory."""
    with tarfile.open(GOLDEN / name / "data.tar.xz") as archive:
        archive.extraction_filter = lambda member, _: member  # trusted archive; keep file modes
        archive.extractall(directory)
