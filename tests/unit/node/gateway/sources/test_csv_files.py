"""`csv_files`: files that Estonian public bodies have published."""

import csv
from pathlib import Path
from typing import Any

import pytest

from contracts.catalogue import Query, SourceField
from node.gateway.sources.config import load_sources


def without_header(columns: int) -> dict[str, Any]:
    return {"column_names": ["code", *(f"column_{index}" for index in range(1, columns))]}


@pytest.mark.parametrize(
    ("name", "settings", "lines_above"),
    [
        (
            "apteegid150220.csv",
            {"encoding": "cp1257", "header_lines": 2, "columns": {"code": "Tegutsemiskoha kood"}},
            3,
        ),
        ("lisakoodidadditionalcodes.csv", without_header(3), 0),
        ("meetmeliigidmeasuretypes.csv", without_header(3), 0),
        ("meetmedmeasures.csv", without_header(20), 0),
    ],
)
def test_every_row_is_read(
    name: str, settings: dict[str, Any], lines_above: int, external_data: Path
) -> None:
    downloads = external_data / "data/estonia-opendata/downloads"
    with (downloads / name).open(encoding=settings.get("encoding", "utf-8"), newline="") as file:
        rows = list(csv.reader(file, delimiter=";"))[lines_above:]
    table = {"kind": "csv", "dataset": "d", "path": name, "delimiter": ";", **settings}
    [(_, source)] = load_sources({"t": table}, downloads)
    found = source.read(
        fields=[SourceField("code", "text")],
        query=Query(),
        rows_max=10**6,
        bytes_max=10**8,
        timeout_s=30,
    )
    assert found.rows == tuple((row[0] or None,) for row in rows if any(row))
