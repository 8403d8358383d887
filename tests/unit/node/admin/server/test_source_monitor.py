"""`source_monitor`: periodic checks of a running node's sources."""

import asyncio
import sqlite3
import threading
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock, call

import pytest
from support.stored_tables import save

from contracts.catalogue import SourceField
from node.admin.server import source_monitor
from node.gateway.sources.base import SourceRegistry, SourceUnavailable
from node.gateway.sources.files import FileSource
from node.gateway.sources.sql import SqlSource


class FailingSource:
    """A source that cannot be opened."""

    def __init__(self, error: Exception) -> None:
        self.error = error
        self.threads: list[str] = []

    def version(self) -> None:
        self.threads.append(threading.current_thread().name)

    def is_refusing_connections(self) -> bool:
        return False

    def prepare(self, published: object) -> None:
        pass

    def check_access(self) -> None:
        self.threads.append(threading.current_thread().name)
        raise self.error


def test_crashing_or_hanging_source_check_blocks_nothing_else(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    alarms: list[str] = []
    sources = {
        "first": FailingSource(RuntimeError("driver error")),
        "second": FailingSource(SourceUnavailable("it is down")),
    }
    service = SimpleNamespace(
        node=SimpleNamespace(
            view=lambda: None,
            alarms=SimpleNamespace(activate=lambda _, about: alarms.append(about)),
        ),
        qualified_name=lambda name: name,
        name="registry",
        sources=SourceRegistry(cast("Any", sources)),
    )
    monkeypatch.setattr(
        source_monitor, "published_fields", lambda *_: (SourceField("age", "integer"),)
    )
    asyncio.run(source_monitor.SourceMonitor(cast("Any", service)).check_due_sources())
    assert alarms == ["second"]
    for source in sources.values():  # the default executor is needed for vault writes
        assert [name.partition("_")[0] for name in source.threads] == ["sample", "sample"]


def test_running_node_notices_a_dropped_column_until_its_field_is_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file, fields = (
        tmp_path / "permits.db",
        [SourceField("zone", "text"), SourceField("fax", "text")],
    )
    monkeypatch.setattr(source_monitor, "published_fields", lambda *_: tuple(fields))
    monkeypatch.setattr(source_monitor, "PROBE_INTERVAL_S", 0.0)
    with closing(sqlite3.connect(file)) as database:
        database.executescript(
            "CREATE TABLE permits (zone text, telefax text); INSERT INTO permits VALUES ('A', '1')"
        )
        url, columns = f"sqlite:///{file}", {"fax": "telefax"}
        with closing(SqlSource("permits", url=url, table="permits", columns=columns)) as source:
            department = Mock(sources=SourceRegistry({"permits": source}))
            department.node.view().get.return_value = None
            monitor, alarms = source_monitor.SourceMonitor(department), department.node.alarms
            asyncio.run(monitor.check_due_sources())
            database.execute("ALTER TABLE permits DROP COLUMN telefax")
            for _ in range(2):  # the probe sees the change, and the next poll compares the fields
                asyncio.run(monitor.check_due_sources())
            assert "dataset remove-field permits fax`" in alarms.activate.call_args.args[0].detail
            fields.pop()
            asyncio.run(monitor.check_due_sources())
            assert alarms.method_calls[-1][0] == "clear"


def test_source_is_checked_as_soon_as_it_refuses_connections_or_recovers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    source = Mock()
    department = Mock(sources=SourceRegistry({"people": source}))
    monkeypatch.setattr(source_monitor, "published_fields", lambda *_: ())
    monitor = source_monitor.SourceMonitor(department)
    for error in (None, SourceUnavailable("too many connections"), None):
        source.is_refusing_connections.return_value = error is not None
        source.check_access.side_effect = error
        asyncio.run(monitor.check_due_sources())
    calls = [name for name, *_ in department.node.alarms.method_calls]
    assert calls == ["clear", "activate", "clear"]


def test_scan_that_hangs_delays_no_other_and_is_not_repeated(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    sources, unlocked = {"locked": Mock(), "other": Mock()}, threading.Event()
    scan = Mock(side_effect=lambda source, _: source is sources["other"] or unlocked.wait(30))
    monkeypatch.setattr(source_monitor, "scan_subject_fields", lambda *given: scan(*given) and {})
    monkeypatch.setattr(source_monitor, "published_fields", lambda *_: ())
    monkeypatch.setattr(source_monitor, "POLL_INTERVAL_S", 0.01)
    monkeypatch.setattr("contracts.catalogue.get_dataset", Mock())
    monitor = source_monitor.SourceMonitor(Mock(sources=SourceRegistry(sources)))

    def count_scans(name: str) -> int:
        return scan.call_args_list.count(call(sources[name], ()))

    async def scenario() -> None:
        async with asyncio.timeout(20):
            while count_scans("other") < 2 or not count_scans("locked"):
                for source in sources.values():
                    source.version.return_value = object()
                await monitor.check_due_sources()
                await monitor.scan_due_sources()

    asyncio.run(scenario())
    unlocked.set()
    assert count_scans("locked") == 1


def test_file_in_a_closed_directory_is_not_called_missing(tmp_path: Path) -> None:
    source = FileSource("people", path=tmp_path / "people.csv", file_format="csv")
    [missing] = source_monitor.find_source_errors("people", source, ())
    assert "Restore the file" in missing.remedy
    with pytest.MonkeyPatch.context() as patch:  # the tests may run as root
        patch.setattr(Path, "stat", Mock(side_effect=PermissionError(13, "Permission denied")))
        [closed] = source_monitor.find_source_errors("people", source, ())
    assert "Permission denied" in str(closed)
    assert "node's user" in closed.remedy


def test_identifiers_are_scanned_at_intervals_and_when_the_file_changes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "people.csv"
    source = FileSource("people", path=file, file_format="csv")
    department = Mock(sources=SourceRegistry({"people": source}))
    department.node.view().read_description().accepted_malformed = 1
    fields = (SourceField("id", "text", "resident", ("[0-9]{4}",)),)
    monkeypatch.setattr(source_monitor, "published_fields", lambda *_: fields)
    monkeypatch.setattr(source_monitor, "get_patterns", lambda _: ())
    monkeypatch.setattr("contracts.catalogue.get_dataset", Mock())
    monitor, alarms = source_monitor.SourceMonitor(department), department.node.alarms

    async def poll(seconds: int) -> list[str]:
        monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: seconds)
        await monitor.check_due_sources()
        alarms.reset_mock()
        await monitor.scan_due_sources()
        return [name for name, *_ in alarms.method_calls]

    save(file, "id\n1001\n1002\nsecret\n")
    assert [asyncio.run(poll(seconds)) for seconds in (0, 23, 35)] == [["clear"], [], ["clear"]]
    save(file, "id\n1001\n1002\nsecret\nsecret\n")
    assert asyncio.run(poll(35)) == ["activate"]
    [alarm] = alarms.activate.call_args.args
    assert "list-malformed people id" in alarm.detail and "secret" not in alarm.detail
    save(file, "id\n1\n2\n")
    assert asyncio.run(poll(35)) == ["activate"]
    assert "most cells" in alarms.activate.call_args.args[0].detail
    asyncio.run(monitor.check_due_sources())
    [alarm] = alarms.activate.call_args.args
    assert alarm.code == "source-incompatible" and "people cannot be served" in alarm.detail
    save(file, "id\n1001\n")
    assert asyncio.run(poll(35)) == ["clear"]
    asyncio.run(monitor.check_due_sources())
    alarms.clear.assert_called_with("source-incompatible", about=department.qualified_name())
