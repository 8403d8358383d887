"""`time_zones`: the system's zone has a name that the command line can parse."""

import time
from collections.abc import Iterator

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
