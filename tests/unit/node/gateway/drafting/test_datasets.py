"""`datasets`: drafting a dataset from a source's columns."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from contracts.catalogue import Query, SourceField
from node.admin.server.source_monitor import find_source_errors
from node.gateway.drafting.datasets import DatasetDraft, infer_draft
from node.gateway.sources.config import load_sources
from node.gateway.sources.files import FileSource

TABLE = """
CREATE TABLE people (
    ID_NO TEXT PRIMARY KEY, "Full Name" TEXT, "full-name" TEXT, born DATE, income NUMERIC,
    insured BOOLEAN, children INTEGER, photo BLOB
)
"""


def draft_people_table(folder: Path, columns: dict[str, str]) -> DatasetDraft:
    with closing(sqlite3.connect(folder / "people.db")) as database, database:
        database.execute(TABLE)
        row = ("SYN-1", "Ada", "ada", "1990-01-31", 1200.5, 1, 2, b"\xff\xd8")
        database.execute(f"INSERT INTO people VALUES ({', '.join('?' * len(row))})", row)
    table = {"kind": "sql", "dataset": "people", "url": "sqlite:///people.db", "table": "people"}
    sources = load_sources({"people": table | {"columns": columns}}, folder)
    source = sources.for_dataset("people")
    assert source is not None
    try:
        found = infer_draft(source, "people", columns)
        fields = [SourceField(each["name"], each["type"]) for each in found.offer["fields"]]
        fit = tuple(each for each in fields if each.name not in found.columns)
        assert find_source_errors("people", source, fit) == []
        assert "born" in str(
            find_source_errors("people", source, (SourceField("born", "integer"),))[0]
        )
        return found
    finally:
        sources.close()


def test_draft_infers_fields_and_leaves_sharing_terms_unset(
    tmp_path: Path,
) -> None:
    found = draft_people_table(tmp_path, {"id_number": "ID_NO"})
    assert {each["name"]: each["type"] for each in found.offer["fields"]} == {
        "id_number": "text",
        "full_name": "text",
        "full_name_2": "text",
        "born": "date",
        "income": "decimal",
        "insured": "boolean",
        "children": "integer",
    }
    assert found.columns == {"full_name": "Full Name", "full_name_2": "full-name"}
    [photo] = found.left_out
    assert photo.startswith("photo (BLOB): ") and "row" in photo, "reason and location"
    undecided = ("classification", "sharing", "subject_field")
    assert all(found.offer[name] is None for name in undecided)


def test_unreadable_column_is_omitted_with_reason(tmp_path: Path) -> None:
    """The reason is also given for a column whose name is not a valid field name."""
    content = "street;fee;Fee in €\nA;1,250;1.250\nB;2,500;2.500\n"
    (tmp_path / "fees.csv").write_text(content, encoding="utf-8")
    table = {"kind": "csv", "dataset": "fees", "path": "fees.csv", "delimiter": ";"}
    sources = load_sources({"fees": table}, tmp_path)
    source = sources.for_dataset("fees")
    assert source is not None
    found = infer_draft(source, "fees", {})
    sources.close()
    assert [each["name"] for each in found.offer["fields"]] == ["street"]
    assert found.columns == {}
    asked = "ambiguous: is a comma its decimal sign?"
    assert len(found.left_out) == 2 and all(asked in each for each in found.left_out)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("header", "configured", "delivered", "left_out"),
    [
        ("ID,id,name", {"id_2": "id", "id": "ID"}, {"id": 1, "id_2": 2, "name": 3}, []),
        ("Id,iD,id", {"id_2": "iD", "id": "Id", "id_3": "id"}, {"id": 1, "id_2": 2, "id_3": 3}, []),
        ("id,name,name", {}, {"id": 1}, ["name"]),
        ("id,,", {}, {"id": 1}, ["no name"]),
        ("Person,ID,name", {"person": "ID"}, {"person_2": 1, "person": 2, "name": 3}, []),
        ("person,ID,name", {"person": "ID"}, {"person": 2, "name": 3}, ["person"]),
    ],
)
def test_each_draft_field_maps_to_its_own_column(
    tmp_path: Path,
    header: str,
    configured: dict[str, str],
    delivered: dict[str, int],
    left_out: list[str],
) -> None:
    (tmp_path / "table.csv").write_text(f"{header}\n1,2,3\n")

    def source(columns: dict[str, str]) -> FileSource:
        return FileSource("table", path=tmp_path / "table.csv", file_format="csv", columns=columns)

    found = infer_draft(source(configured), "table", configured)
    fields = [SourceField(each["name"], each["type"]) for each in found.offer["fields"]]
    rows = source(configured | found.columns).read(
        fields=fields, query=Query(), rows_max=1, bytes_max=100, timeout_s=30
    )
    assert dict(zip(rows.fields, map(str, rows.rows[0]), strict=True)) == {
        name: str(value) for name, value in delivered.items()
    }
    assert [each.partition(" (")[0] for each in found.left_out] == left_out
