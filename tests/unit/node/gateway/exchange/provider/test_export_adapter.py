"""An incremental export warns of nulls in the change column. `test_drivers` covers databases."""

import json
from contextlib import closing
from pathlib import Path

import duckdb
import pytest
import xlsxwriter
from support.incremental_exports import export_warning
from support.json_api import Reply, json_api

from contracts.catalogue import Condition, SourceField
from node.gateway.sources.config import load_sources

FIRST_ROW_ONLY = Condition(SourceField("id", "integer"), "<", 2)
DATED = {"id": 1, "changed": "2024-01-31"}


def write_file(path: Path, second_value: str | None) -> None:
    if path.suffix == ".csv":
        path.write_text(f"id,changed\n1,2024-01-31\n,\n2,{second_value or ''}\n")
    elif path.suffix == ".json":
        path.write_text(json.dumps([DATED, {"id": 2, "changed": second_value}]))
    elif path.suffix == ".parquet":
        rows = "FROM (VALUES (1, '2024-01-31'), (2, ?)) AS t(id, changed)"
        duckdb.execute(f"COPY ({rows}) TO '{path}'", [second_value])
    else:
        with xlsxwriter.Workbook(path) as workbook:
            sheet = workbook.add_worksheet()
            sheet.write_column("A1", ["id", 1, None, 2])
            sheet.write_column("B1", ["changed", "2024-01-31", None, second_value])


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["csv", "json", "parquet", "xlsx"])
@pytest.mark.parametrize("value", [None, " \u3000", "1900-01-01", "2023-01-01"])
def test_file_warns_only_of_nulls_within_the_row_filter(
    tmp_path: Path, kind: str, value: str | None
) -> None:
    write_file(tmp_path / f"d.{kind}", value)
    settings = {"kind": kind, "dataset": "d", "path": f"d.{kind}", "null_values": ["1900-01-01"]}
    [(_, source)] = load_sources({"d": settings}, tmp_path)
    with closing(source):
        if value == "2023-01-01":
            assert export_warning(source, "date") == ""
        else:
            assert "(changed) is null are missing" in export_warning(source, "date")
            assert export_warning(source, "date", FIRST_ROW_ONLY) == ""


def test_api_is_checked_without_its_filter_on_the_change_column() -> None:
    with json_api() as api:
        api.respond = lambda call: [] if call.query else [DATED, {"id": 2, "changed": None}]
        source = api.create_source(filters={"changed": ["=", ">="]}, filter_syntax="postgrest")
        assert "are missing" in export_warning(source, "date")
        assert export_warning(source, "date", FIRST_ROW_ONLY) == ""


@pytest.mark.parametrize(
    "reply",
    [
        Reply([DATED], headers={"Link": '</more>; rel="next"'}),
        Reply([{"id": 1, "changed": "yesterday"}]),
        Reply([], 500),
    ],
    ids=["several-pages", "invalid-value", "error"],
)
def test_export_succeeds_and_says_may_if_the_check_fails(reply: Reply) -> None:
    with json_api() as api:
        api.reply_with([DATED], reply, [DATED | {"id": 2}])
        assert "may be missing" in export_warning(api.create_source(pagination="link"), "date")
