"""Access to the golden data. See `tests/golden/make.py`."""

import tarfile
from pathlib import Path

from support.paths import PROJECT

GOLDEN = PROJECT / "tests/golden"


def unpack_golden(name: str, directory: Path) -> None:
    """Extract the data in `tests/golden/NAME` into a directory."""
    with tarfile.open(GOLDEN / name / "data.tar.xz") as archive:
        archive.extraction_filter = lambda member, _: member  # trusted archive; keep file modes
        archive.extractall(directory)
