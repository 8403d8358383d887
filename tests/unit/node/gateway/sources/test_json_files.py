"""`json_files`: JSON and JSON Lines files."""

import json
import threading
from pathlib import Path
from typing import Any

import pytest

from contracts.catalogue import Query, SourceField
from node.gateway.sources.base import Row, SourceDataError
from node.gateway.sources.config import load_sources
from node.gateway.sources.export import write_export
from node.gateway.sources.files import FileSource


def read(folder: Path, content: str, types: dict[str, Any], **settings: Any) -> tuple[Row, ...]:
    (folder / "t.json").write_text(content)
    table = {"kind": "json", "dataset": "d", "path": "t.json", **settings}
    [(_, source)] = load_sources({"t": table}, folder)
    fields = [SourceField(name, kind) for name, kind in types.items()]
    return source.read(fields=fields, query=Query(), rows_max=99, bytes_max=9999, timeout_s=30).rows


@pytest.mark.parametrize("form", ["\n[{},\n{}]", "{}\r\n\r\n{}\r\n"])
def test_numbers_are_exact_and_missing_keys_are_null(tmp_path: Path, form: str) -> None:
    text = 'a "1.5", -2 \\'
    first = f'{{"a": 0.12345678901234567891, "b": 9223372036854775807, "c": {json.dumps(text)}}}'
    content = form.format(first, '{"d": true, "a": -1.50, "c": 123456789012345678901234567890}')
    assert read(
        tmp_path, content, {"a": "decimal", "b": "integer", "c": "text", "d": "boolean"}
    ) == (
        ("0.12345678901234567891", 2**63 - 1, text, None),
        ("-1.50", None, "123456789012345678901234567890", True),
    )


def test_notation_applies_only_to_strings(tmp_path: Path) -> None:
    content = '[{"a": 1.234}, {"a": "1.234"}]'
    assert read(tmp_path, content, {"a": "decimal"}, decimal_sign=",") == (("1.234",), ("1234",))


@pytest.mark.slow
@pytest.mark.parametrize("key", ["姓名", "a/b~0", "it's", "$.a", "*", "0", 'a"b', "A"])
def test_any_key_can_be_mapped_to_a_field(tmp_path: Path, key: str) -> None:
    content = json.dumps([{"a": "other", key: "x"}])
    assert read(tmp_path, content, {"name": "text"}, columns={"name": key}) == (("x",),)


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        ('[{"a": "Mueller"}, {"a": "x"}', "expected an array of objects"),
        ('{"a": "Mueller"}\n{"a": ', "expected an array of objects"),
        ('[{"a": "Mueller"}][{"a": "x"}]', "expected an array of objects"),
        ('[{"a": "Mueller"}, null]', "row 2 is not an object"),
        ('[{"a": "Mueller", "a": "x"}]', "repeats a key"),
        ('[{"a.b": "Mueller", "a": {"b": "x"}}]', "repeats a key"),
        ('{"a": [{"a": "Mueller"}], "a": []}', "repeats a key"),
        ('{"a": "Mueller", "items": [{"a": "x"}]}', "a single object; set rows"),
        ('{"a": "Mueller", "items": []}', "a single object; set rows"),
        ('[["a"], ["Mueller"]]', "row 1 is not an object"),
        ('[{"a": NaN}]', "malformed at byte 7"),
        ('[{"a": "\\ud800 Mueller"}]', "malformed"),
        ("", "no rows"),
    ],
)
def test_invalid_file_is_refused_as_a_whole(tmp_path: Path, content: str, reason: str) -> None:
    with pytest.raises(SourceDataError, match=reason) as caught:
        read(tmp_path, content, {"a": "text"})
    assert "Mueller" not in str(caught.value)


def test_export_has_exact_numbers(tmp_path: Path) -> None:
    (tmp_path / "t.json").write_text('[{"a": 1.234}, {"a": 12345678901234567.89}]')
    pieces: list[bytes] = []
    write_export(
        FileSource("t", path=tmp_path / "t.json", file_format="json"),
        fields=[SourceField("a", "decimal")],
        query=Query(),
        file_format="csv",
        write=pieces.append,
        cancelled=threading.Event(),
        timeout_s=30,
    )
    assert b"".join(pieces).split() == [b"a", b"1.234", b"12345678901234567.89"]


def test_any_path_can_be_mapped_to_a_field(tmp_path: Path) -> None:
    content = '[{"names": [{"given": "Anna"}], "home": {"x": 1.50}}, {"names": [], "home": null}]'
    columns = {"a": "names.0.given", "b": "home", "c": "home.x"}
    rows = read(tmp_path, content, dict.fromkeys(columns, "text"), columns=columns)
    assert rows == (("Anna", '{"x":1.50}', "1.50"), (None, None, None))


@pytest.mark.parametrize(
    "values", [[{"b": 1}, 2], [{}, {}], [{str(key): 0 for key in range(1001)}]]
)
def test_object_that_does_not_divide_is_json_text(tmp_path: Path, values: list[Any]) -> None:
    rows = read(tmp_path, json.dumps([{"a": value} for value in values]), {"a": "text"})
    assert [json.loads(str(text)) for (text,) in rows] == values


@pytest.mark.parametrize("rows", ["$.missing", "$.count", "$.items[1]"])
def test_path_without_an_array_is_refused(tmp_path: Path, rows: str) -> None:
    with pytest.raises(SourceDataError, match="the setting rows"):
        read(tmp_path, '{"count": 1, "items": [{"a": 1}]}', {"a": "text"}, rows=rows)


@pytest.mark.parametrize(("start", "end"), [("[", "]"), ('{"a":', "}"), ('[{"a":', "}]")])
def test_row_may_have_100_levels_of_any_kind(tmp_path: Path, start: str, end: str) -> None:
    def nest(levels: int) -> str:
        count, rest = divmod(levels - 1, len(end))
        return f'[{{"id": "a", "v": {start * count}{"[1]" if rest else "1"}{end * count}}}]'

    assert read(tmp_path, nest(100), {"id": "text"}) == (("a",),)
    for levels in (101, 5_000, 500_000):
        with pytest.raises(SourceDataError, match="row 1 is nested more than 100 levels"):
            read(tmp_path, nest(levels), {"id": "text"})


def test_too_many_keys_have_a_remedy_that_fits(tmp_path: Path) -> None:
    content = json.dumps([{f"k{n}": 1} for n in range(1_025)])
    with pytest.raises(SourceDataError, match=r"1024 different keys; delete some$"):
        read(tmp_path, content, {"k0": "text"})
