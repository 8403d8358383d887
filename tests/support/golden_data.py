"""Access to the golden data. See `tests/conformance/golden/make.py`."""

import tarfile
from pathlib import Path

from support.paths import PROJECT

GOLDEN = PROJECT / "tests/conformance/golden"


def unpack_golden(name: str, directory: Path) -> None:
    """Extract the data in `tests/conformance/golden/NAME` into a directory."""
    with tarfile.open(GOLDEN / name / "data.tar.xz") as archive:
        archive.extraction_filter = lambda member, _: member  # trusted archive; keep file modes
        archive.extractall(directory)
