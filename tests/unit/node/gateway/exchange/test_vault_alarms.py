"""Stored alarms expire, are bounded, and cost one write a day."""

from typing import Any

from contracts.calendars import DAY_MS
from node.alarms import Alarm
from node.errors import Unavailable
from node.gateway.exchange.vault.alarms import ACTIVE_DAYS, STORED_MAX, AlarmStore
from node.system.active_alarms import Alarms

ALARM = Alarm("report-refused", "grant-revoked", "registry")


class Disk(dict[bytes, bytes]):
    is_full = False
    writes = 0

    def write(self, puts: dict[bytes, bytes]) -> None:
        if self.is_full:
            raise Unavailable("the disk is full")
        self.writes += 1
        self.update(puts)


def start(disk: Any, *, day: int = 0) -> tuple[AlarmStore, Alarms]:
    alarms = Alarms()
    store = AlarmStore(disk, alarms)
    store.refresh(now_ms=day * DAY_MS)
    return store, alarms


def test_alarm_ends_after_its_last_occurrence() -> None:
    disk = Disk()
    store, alarms = start(disk)
    for now_ms in (0, 1, DAY_MS, DAY_MS + 1):
        store.record(ALARM, now_ms=now_ms)
    assert disk.writes == 2
    store.refresh(now_ms=(1 + ACTIVE_DAYS) * DAY_MS)
    assert alarms.messages == ["report-refused: grant-revoked, last on 1970-01-02"]
    store.refresh(now_ms=(2 + ACTIVE_DAYS) * DAY_MS)
    assert alarms.messages == start(disk, day=2 + ACTIVE_DAYS)[1].messages == []


def test_oldest_alarm_is_dropped() -> None:
    store, alarms = start(Disk())
    for number in range(STORED_MAX + 1):
        store.record(Alarm("report-refused", f"grant {number}"), now_ms=0)
    assert len(alarms.messages) == STORED_MAX and "grant 1," in alarms.messages[0]


def test_alarm_is_raised_on_a_full_disk_and_stored_later() -> None:
    disk = Disk()
    store, alarms = start(disk)
    disk.is_full = True
    store.record(ALARM, now_ms=0)
    disk.is_full = False
    store.refresh(now_ms=0)
    assert alarms.codes == start(disk)[1].codes == ["report-refused"]
