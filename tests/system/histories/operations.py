"""Client operations and the history file that records them."""

import json
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec


class Operation(msgspec.Struct, frozen=True):
    """One operation, timed from before the request until after the response or last timeout."""

    client: int
    op: str
    args: dict[str, Any]
    start_ns: int
    end_ns: int
    result: dict[str, Any]

    @property
    def is_ok(self) -> bool:
        """Whether the operation definitely took effect."""
        return "ok" in self.result

    @property
    def is_unknown(self) -> bool:
        """Whether the outcome is unknown. The operation may still take effect later."""
        return "unknown" in self.result


class Recorder:
    """Writes operations to a file as they complete. Thread-safe."""

    def __init__(self, path: Path) -> None:
        self._file = path.open("w", encoding="utf-8")
        self._lock = threading.Lock()
        self.count = 0

    def add(self, operation: Operation) -> None:
        line = json.dumps(msgspec.to_builtins(operation), ensure_ascii=False)
        with self._lock:
            self._file.write(line + "\n")
            self.count += 1

    def close(self) -> None:
        self._file.close()


def read_history(path: Path) -> Iterator[Operation]:
    """Yield the operations in a history file."""
    decoder = msgspec.json.Decoder(Operation)
    with path.open("rb") as file:
        for line in file:
            yield decoder.decode(line)
