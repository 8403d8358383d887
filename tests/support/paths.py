"""Locations in this checkout, so that no test depends on how deep its own file is."""

from pathlib import Path

PROJECT = Path(__file__).resolve().parents[2]
VECTORS = PROJECT / "tests/conformance/vectors"
