"""The example portal without a consortium."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from system.example_city.fake_portal import FakePortal, run_fake_portal


@pytest.fixture
def portal(tmp_path: Path) -> Iterator[FakePortal]:
    with run_fake_portal(tmp_path) as running:
        yield running
