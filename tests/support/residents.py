"""The sample register's residents: the identifiers of some, and a way to add more."""

import sqlite3
from contextlib import closing
from pathlib import Path

ADA = "SYN-0001"
BEN = "SYN-0104"
CLEO = "SYN-0003"
EVE = "SYN-0002"


def insert_residents(folder: Path, *, rows: int, name_bytes: int = 200) -> None:
    """Insert residents into the registry's database, all with the same date of birth."""
    with closing(sqlite3.connect(folder / "registry" / "residents.db")) as db, db:
        db.executemany(
            "INSERT INTO residents VALUES (?, ?, '2000-01-01', 1)",
            ((f"SYN-{number:06d}", f"{number}".zfill(name_bytes)) for number in range(rows)),
        )
