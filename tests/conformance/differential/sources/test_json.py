"""JSON files with their proposed settings, compared with what Python's `json` module reads."""

import json
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from support.source_values import (
    INTEGERS,
    ODD_TEXTS,
    TEXTS,
    Row,
    check_values,
    decimals,
    make_fields,
    tables,
    trim,
    with_codes,
)

from node.gateway.drafting.file_settings import create_source, suggest_settings
from node.gateway.sources.base import Source

WRAPPERS = (
    "[ %s ]",
    '{"@odata.count":1,"value":[%s]}',
    '\n{ "result" :\r\n{"records": [\n%s]} }\n',
)


@contextmanager
def open_json(content: bytes, **columns: str) -> Iterator[Source]:
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "register").write_bytes(content)
        settings = suggest_settings({"dataset": "d", "path": "register"}, Path(folder)).settings
        with closing(create_source({**settings, "columns": columns}, Path(folder))) as source:
            yield source


@pytest.mark.interop
@given(
    rows=tables(TEXTS, INTEGERS, decimals(30, 12), st.booleans()),
    wrapper=st.sampled_from(WRAPPERS),
    encoding=st.sampled_from(["utf-8", "utf-8-sig", "utf-16"]),
    escapes=st.booleans(),
)
@example(with_codes((text, 1, None, True) for text in ODD_TEXTS), WRAPPERS[2], "utf-8-sig", False)
def test_values_arrive(rows: list[Row], wrapper: str, encoding: str, escapes: bool) -> None:
    def spell(value: Any) -> str:
        return str(value) if isinstance(value, Decimal) else json.dumps(value, ensure_ascii=escapes)

    template = '{"id": %s, "inner": {"a": %s, "b": %s}, "c": %s, "d": %s}'
    objects = [template % tuple(map(spell, row)) for row in rows]
    parsed = [json.loads(text, parse_float=Decimal) for text in objects]
    truth = [
        (each["id"], *map(trim, each["inner"].values()), each["c"], each["d"]) for each in parsed
    ]
    fields = make_fields(id="text", a="text", b="integer", c="decimal", d="boolean")
    content = (wrapper % " ,\n".join(objects)).encode(encoding)
    with open_json(content, a="inner.a", b="inner.b") as source:
        check_values(source, fields, truth, searched_rows=1)


@pytest.mark.slow
def test_geojson_has_id_properties_and_geometry() -> None:
    point = '{"type":"Point","coordinates":[2.35222190000000000001,48.850]}'
    content = (
        f'{{"type": "FeatureCollection", "features": [{{"id": "01", "geometry": {point}, '
        '"properties": {"tags": ["王", 1]}}, {"id": "02", "geometry": null, "properties": null}]}'
    )
    with open_json(content.encode("utf-8-sig"), tags="properties.tags") as source:
        assert [each.name for each in source.describe()] == ["id", "geometry", "properties.tags"]
        fields = make_fields(id="text", geometry="text", tags="text")
        check_values(source, fields, [("01", point, '["王",1]'), ("02", None, None)])


@pytest.mark.slow
def test_key_that_first_appears_after_thousands_of_lines() -> None:
    rows = [*({"id": str(number)} for number in range(10_001)), {"id": "x", "v": "007"}]
    with open_json("\n".join(map(json.dumps, rows)).encode()) as source:
        truth = [(row["id"], row.get("v")) for row in rows]
        check_values(source, make_fields(id="text", v="text"), truth)
