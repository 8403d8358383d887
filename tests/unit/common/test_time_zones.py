"""`time_zones`: the system's zone has a name that the command line can parse."""

import time
from collections.abc import Iterator
from importlib.resources import files
from pathlib import Path

import pytest

from common.time_zones import get_system_time_zone, parse_time_zone


@pytest.fixture
def environment() -> Iterator[pytest.MonkeyPatch]:
    with pytest.MonkeyPatch.context() as patch:
        yield patch
    time.tzset()


@pytest.mark.parametrize(
    ("variable", "name"),
    [
        ("Europe/Berlin", "Europe/Berlin"),
        (":Asia/Shanghai", "Asia/Shanghai"),
        ("Etc/UTC", "UTC"),
        ("CST-8", "UTC+08:00"),
        ("UTC+08:00", "UTC-08:00"),
    ],
)
def test_system_zone_is_named(environment: pytest.MonkeyPatch, variable: str, name: str) -> None:
    environment.setenv("TZ", variable)
    time.tzset()
    zone = get_system_time_zone.__wrapped__()
    assert str(zone) == name and parse_time_zone(name) == zone


def test_named_zone_needs_no_system_database(
    environment: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    environment.setenv("TZDIR", str(tmp_path))
    environment.setenv("TZ", "Asia/Tokyo")
    time.tzset()
    assert str(get_system_time_zone.__wrapped__()) == "Asia/Tokyo"


@pytest.mark.parametrize(
    ("file", "name"),
    [("Asia/Shanghai", "Asia/Shanghai"), ("Etc/UTC", "UTC+08:00"), ("Asia/Tokyo", "UTC+08:00")],
)
def test_zone_file_is_named_only_if_its_content_matches(
    environment: pytest.MonkeyPatch, tmp_path: Path, file: str, name: str
) -> None:
    """Mounting the host's /etc/localtime into a container replaces the target of that link."""
    target = tmp_path / "zoneinfo" / file
    target.parent.mkdir(parents=True)
    target.write_bytes(files("tzdata").joinpath("zoneinfo/Asia/Shanghai").read_bytes())
    (tmp_path / "localtime").symlink_to(target)
    environment.setenv("TZ", f":{tmp_path}/localtime")
    time.tzset()
    assert str(get_system_time_zone.__wrapped__()) == name
