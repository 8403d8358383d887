"""`node.server.source_monitor`: periodic checks of a running node's sources."""

import asyncio
import threading
from types import SimpleNamespace
from typing import Any, cast

import pytest

from contracts.catalogue import SourceField
from node.server import source_monitor
from node.sources.base import SourceRegistry, SourceUnavailable


class FailingSource:
    """A source that cannot be opened."""

    def __init__(self, error: Exception) -> None:
        self.error = error
        self.threads: list[str] = []

    def version(self) -> None:
        self.threads.append(threading.current_thread().name)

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
    asyncio.run(source_monitor.SourceMonitor(cast("Any", service))._check_due_sources())
    assert alarms == ["second"]
    for source in sources.values():  # the default executor is needed for vault writes
        assert [name.partition("_")[0] for name in source.threads] == ["sample", "sample"]
