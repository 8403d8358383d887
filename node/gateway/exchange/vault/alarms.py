"""Alarms about past exchanges, which nothing would raise again after a restart."""

import threading
from contextlib import suppress

import msgspec

from contracts.calendars import DAY_MS
from ledger.timestamps import format_date
from node.alarms import Alarm
from node.errors import Unavailable
from node.replication.storage.kv_store import KeyValueStore
from node.system.active_alarms import Alarms

ACTIVE_DAYS = 14
"""How long an alarm stays active after the day of its last occurrence."""

STORED_MAX = 100
"""Maximum number of different alarms. The one that occurred least recently is dropped."""

_KEY = b"n"


class AlarmStore:
    """Keeps alarms active for `ACTIVE_DAYS`, across restarts. Blocking and thread-safe.

    Only the day of an alarm's last occurrence is kept, so a fault that recurs with every exchange
    costs one write a day. Details are stored as plaintext, and must not have personal data.
    """

    def __init__(self, store: KeyValueStore, alarms: Alarms) -> None:
        self._store = store
        self._alarms = alarms
        self._lock = threading.Lock()
        self._last_days: dict[Alarm, int] = {}
        self._is_saved = True
        if stored := store.get(_KEY):
            self._last_days.update(msgspec.msgpack.decode(stored, type=list[tuple[Alarm, int]]))

    def record(self, alarm: Alarm, *, now_ms: int) -> None:
        """Raise an alarm, or renew it."""
        today = now_ms // DAY_MS
        with self._lock:
            if self._last_days.get(alarm) != today:
                self._last_days.pop(alarm, None)
                self._last_days[alarm] = today
                self._is_saved = False
                self._update(today)

    def refresh(self, *, now_ms: int) -> None:
        """Activate the stored alarms, clear the expired ones, and repeat a write that failed."""
        with self._lock:
            self._update(now_ms // DAY_MS)

    def _update(self, today: int) -> None:
        for alarm, day in list(self._last_days.items()):
            about = f"{alarm.department} {alarm.detail}"
            if len(self._last_days) > STORED_MAX or today - day > ACTIVE_DAYS:
                del self._last_days[alarm]
                self._alarms.clear(alarm.code, about=about)
            else:
                detail = f"{alarm.detail}, last on {format_date(day * DAY_MS)}"
                self._alarms.activate(Alarm(alarm.code, detail, alarm.department), about=about)
        if not self._is_saved:
            with suppress(Unavailable):  # It has its own alarm, and must not fail the exchange.
                self._store.write({_KEY: msgspec.msgpack.encode(list(self._last_days.items()))})
                self._is_saved = True
