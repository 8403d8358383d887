"""Generates seeded synthetic residents, and writes them to the departments' data sources."""

import csv
import random
import sqlite3
from collections.abc import Iterable
from contextlib import closing
from dataclasses import dataclass
from datetime import date, timedelta
from pathlib import Path

from city.i18n import Translator

_GIVEN_NAMES = (
    "Ada Bo Chen Dai Eva Fang Guo Hana Ivo Jun Kai Lin Mei Noor Olga Ping Rui Sara Tao Yun"
)
_FAMILY_NAMES = "Beispiel Ejemplo Esempio Example Exemple Exemplo Muster Sample Specimen Voorbeeld"
_STREETS = "Example Street,Sample Lane,Specimen Square,Model Road"
_SCHOOLS = "Example College,Sample University,Specimen School of Arts"


@dataclass(frozen=True)
class Person:
    """A synthetic resident. A field is None if the department has no entry for the person."""

    id_number: str
    name: str
    born: date
    address: str
    registered: bool
    rent: int | None
    income: int | None
    school: str | None
    infected: bool
    exposed: bool

    @property
    def age(self) -> int:
        """The approximate age in years."""
        return (date.today() - self.born).days // 366  # noqa: DTZ011 - a local birthday


def generate_people(count: int, language: str = "en") -> list[Person]:
    """Generate `count` residents. Only names and addresses depend on the language."""
    _ = Translator(language)
    rng, today = random.Random(25), date.today()  # noqa: S311, DTZ011 - made-up data, local days
    given_names, family_names = _(_GIVEN_NAMES).split(), _(_FAMILY_NAMES).split()
    streets, schools = _(_STREETS).split(","), _(_SCHOOLS).split(",")
    residents = []
    for number in range(1, count + 1):
        age = rng.randrange(18, 95)
        residents.append(
            Person(
                id_number=f"SYN-{number:06}",
                name=_(
                    "{given} {family}",
                    given=rng.choice(given_names),
                    family=rng.choice(family_names),
                ),
                born=today - timedelta(days=age * 366 - rng.randrange(365)),
                address=_(
                    "{house} {street}", house=rng.randrange(1, 200), street=rng.choice(streets)
                ),
                registered=rng.random() < 0.97,
                rent=rng.randrange(300, 1_500) if rng.random() < 0.6 else None,
                income=rng.randrange(8, 80) * 1_000 if rng.random() < 0.98 else None,
                school=rng.choice(schools) if age < 27 and rng.random() < 0.7 else None,
                infected=rng.random() < 0.01,
                exposed=rng.random() < 0.03,
            )
        )
    return residents


def get_plate(id_number: str) -> str:
    """Return the number plate of a resident's car."""
    return f"EX {int(id_number[-6:]):04}"


def days_ago(days: int) -> date:
    """Return the date `days` days ago."""
    return date.today() - timedelta(days=days)  # noqa: DTZ011 - local days


def write_sqlite(
    path: Path, name: str, columns: str, rows: Iterable[tuple[object, ...]], keys: Iterable[str]
) -> None:
    """Write an SQLite database with one table, indexed on the columns that lookups use."""
    placeholders = ", ".join("?" for _ in columns.split(","))
    with closing(sqlite3.connect(path)) as database, database:
        database.execute(f"CREATE TABLE {name} ({columns})")
        database.executemany(f"INSERT INTO {name} VALUES ({placeholders})", rows)  # noqa: S608 - ours
        for key in keys:
            database.execute(f"CREATE INDEX by_{key} ON {name} ({key})")


def infection_tests_script(residents: list[Person]) -> str:
    """Return SQL that loads the infection tests into PostgreSQL and creates a read-only role."""
    rows = "\n".join(
        f"{person.id_number}\t{days_ago(1)}\t{person.infected}" for person in residents
    )
    return (
        "CREATE TABLE tests (id_number text PRIMARY KEY, tested_on date, infected boolean);\n"
        f"COPY tests FROM stdin;\n{rows}\n\\.\n"
        "CREATE ROLE gateway LOGIN;\nGRANT SELECT ON tests TO gateway;\n"
    )


def write_csv(path: Path, header: list[str], rows: Iterable[tuple[object, ...]]) -> None:
    """Write a CSV file."""
    with path.open("w", encoding="utf-8", newline="") as file:
        csv.writer(file).writerows([header, *rows])
