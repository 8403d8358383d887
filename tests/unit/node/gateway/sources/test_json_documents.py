"""`json_documents`: the window of text changes no result, and does not grow with the file."""

import io
import json
from typing import Any

import pytest

from node.gateway.sources import json_documents
from node.gateway.sources.file_tables import InvalidFile
from node.gateway.sources.json_documents import JsonCursor, Location, iter_rows

ROWS = [{"a": -1.5e30, "b": '深圳 "]}\\', "c": [True, None, {}]}, 12345, "😀", []]
PAGE = json.dumps({"skipped": ROWS, "n": 1e-7, "data": [0, ROWS, {}], "after": {"x": ROWS}})


def read(file: io.StringIO, location: Location | None) -> list[Any]:
    cursor = JsonCursor(file)
    return [cursor.read(json.JSONDecoder()) for _ in iter_rows(cursor, location)]


@pytest.mark.parametrize(
    ("content", "location", "expected"),
    [
        (json.dumps(ROWS, indent=1, ensure_ascii=False), None, ROWS),
        ("\r\n".join(map(json.dumps, ROWS)), None, ROWS),
        (PAGE, ("data", 1), ROWS),
        (f"{PAGE} {PAGE}", ("data", -2), ROWS * 2),
    ],
    ids=["array", "lines", "wrapped", "pages"],
)
def test_window_may_end_anywhere(
    monkeypatch: pytest.MonkeyPatch, content: str, location: Location | None, expected: list[Any]
) -> None:
    for size in range(1, 80):
        monkeypatch.setattr(json_documents, "WINDOW_CHARACTERS", size)
        assert read(io.StringIO(content), location) == expected


def test_every_truncation_is_refused() -> None:
    for end in range(1, len(PAGE)):
        with pytest.raises(InvalidFile, match="malformed"):
            read(io.StringIO(PAGE[:end]), ("data", 1))


def test_error_gives_its_offset_in_the_file(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(json_documents, "WINDOW_CHARACTERS", 16)
    start = "[" + '{"a": "深圳"},' * 20 + '{"a": '
    with pytest.raises(InvalidFile, match=f"malformed at byte {len(start.encode())};"):
        read(io.StringIO(start + "NaN}]"), None)


def test_long_array_is_read_and_skipped_a_window_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(json_documents, "WINDOW_CHARACTERS", 256)
    sizes = []

    class File(io.StringIO):
        def read(self, size: int | None = -1, /) -> str:
            sizes.append(size)
            return super().read(size)

    content = json.dumps({"other": {"rows": ROWS * 200}, "rows": ROWS * 200})
    assert read(File(content), ("rows",)) == ROWS * 200
    assert set(sizes) == {256}
    assert len(sizes) <= len(content) / 256 + 3
