"""`json_rows`: the proposed settings and fields of JSON files."""

import json
from pathlib import Path
from typing import Any

import pytest

from node.gateway.drafting.datasets import infer_draft
from node.gateway.drafting.file_settings import create_source, suggest_settings
from node.gateway.drafting.questions import AmbiguousSetting
from node.gateway.sources.base import SourceDataError


def suggest(path: Path, content: str, **given: Any) -> dict[str, Any]:
    path.write_text(content)
    return suggest_settings({"dataset": "d", "path": path.name, **given}, path.parent).settings


@pytest.mark.slow
@pytest.mark.parametrize(
    ("content", "rows"),
    [
        ('{"@odata.context": "x", "value": [{"a": [{"b": 1}]}]}', "$.value"),
        ('{"数据": {"the rows": [{"a": 1}]}, "errors": []}', '$["数据"]["the rows"]'),
        ('{"type": "FeatureCollection", "links": [{}], "features": [{"id": 1}]}', "$.features"),
        ('[{"page": 1}, [{"a": 1}]]', "$[1]"),
        ('{"a": [{"b": 1}]}\n{"a": [{"b": 2}]}\n', None),
        ('[{"a": [{"b": 1}]}]', None),
        ('{"a": 1}', None),
    ],
)
def test_only_candidate_is_proposed(tmp_path: Path, content: str, rows: str | None) -> None:
    assert suggest(tmp_path / "t.json", content).get("rows") == rows


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "content", "choices"),
    [
        ("t.json", '{"fields": [{"a": 1}], "features": [{"b": 1}]}', ["$.fields", "$.features"]),
        ("t.json", '{"fields": [{"id": "a"}], "records": [[1]]}', ["$.fields", "$.records"]),
        ("t.json", '{"fields": [{"id": "a"}], "records": []}', ["$.fields", "$"]),
        ("t.jsonl", '{"id": 1, "children": [{"id": 2}]}\n', ["$.children", "$"]),
    ],
)
def test_person_chooses_among_candidates(
    tmp_path: Path, name: str, content: str, choices: list[str]
) -> None:
    with pytest.raises(AmbiguousSetting) as caught:
        suggest(tmp_path / name, content)
    assert (caught.value.setting, list(caught.value.choices)) == ("rows", choices)
    assert suggest(tmp_path / name, content, rows=choices[1])["rows"] == choices[1]


def test_object_of_objects_is_not_proposed_as_one_row(tmp_path: Path) -> None:
    with pytest.raises(SourceDataError, match="without an array of rows"):
        suggest(tmp_path / "t.json", '{"1": {"a": 1}, "2": {"a": 2}}')


def test_strings_are_proposed_as_text_or_dates(tmp_path: Path) -> None:
    rows = [
        {"a": "12", "b": 1, "c": "true", "d": "2024-01-31", "e": 12, "f": 1.234, "g": True},
        {"b": "", "h": "2024-01-31T08:15:00Z"},
    ]
    source = create_source(suggest(tmp_path / "t.json", json.dumps(rows)), tmp_path)
    types = [field["type"] for field in infer_draft(source, "d", {}).offer["fields"]]
    assert types == ["text", "text", "text", "date", "integer", "decimal", "boolean", "timestamp"]


def test_array_in_place_of_a_published_object_is_not_served_as_null(tmp_path: Path) -> None:
    source = create_source(suggest(tmp_path / "t.json", '[{"a": {"c": "x"}}]'), tmp_path)
    (tmp_path / "t.json").write_text('[{"a": {"c": "x"}}, {"a": [{"c": "y"}]}]')
    with pytest.raises(SourceDataError, match="no column a.c"):
        source.check_access()
