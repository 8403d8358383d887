"""Generates the departments' source data: seeded synthetic people, and real airports."""

import csv
import os
import random
import shutil
import sqlite3
import subprocess
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from datetime import date, timedelta
from pathlib import Path

from demo.cluster import DemoFailed

PEOPLE_COUNT = 2_000
SEED = 20_261_123

_GIVEN_NAMES = (
    "Ada",
    "Bo",
    "Chen",
    "Dai",
    "Eva",
    "Fang",
    "Guo",
    "Hana",
    "Ivo",
    "Jun",
    "Kai",
    "Lin",
)
_FAMILY_NAMES = (
    "Abbas",
    "Bai",
    "Cui",
    "Diaz",
    "Etxe",
    "Feng",
    "Gao",
    "Huber",
    "Ito",
    "Jiang",
    "Kova",
)
_VACCINES = ("measles", "polio", "tetanus", "influenza")


@dataclass(frozen=True, slots=True)
class Person:
    """A synthetic resident."""

    id_number: str
    name: str
    born: str
    address: str
    registered: bool


def generate_people() -> list[Person]:
    """Generate the residents deterministically."""
    rng = random.Random(SEED)  # noqa: S311 - synthetic data, the same for everyone
    return [
        Person(
            id_number=f"SYN-{number:06d}",
            name=f"{rng.choice(_GIVEN_NAMES)} {rng.choice(_FAMILY_NAMES)}",
            born=(date(1930, 1, 1) + timedelta(days=rng.randrange(33_000))).isoformat(),
            address=f"{rng.randrange(1, 200)} Example Street",
            registered=rng.random() < 0.95,
        )
        for number in range(PEOPLE_COUNT)
    ]


def write_residents(path: Path) -> None:
    """Write the register of residents as an SQLite database."""
    with closing(sqlite3.connect(path)) as database, database:
        database.execute(
            "CREATE TABLE residents (id_number TEXT PRIMARY KEY, name TEXT, born TEXT,"
            " address TEXT, registered INTEGER)"
        )
        database.executemany(
            "INSERT INTO residents VALUES (?, ?, ?, ?, ?)",
            [
                (p.id_number, p.name, p.born, p.address, int(p.registered))
                for p in generate_people()
            ],
        )


def generate_vaccinations() -> Iterator[tuple[str, str, str]]:
    """Yield the vaccination records as (ID number, vaccine, date)."""
    rng = random.Random(SEED + 1)  # noqa: S311 - synthetic data, the same for everyone
    for person in generate_people():
        for vaccine in rng.sample(_VACCINES, rng.randrange(4)):
            day = date(2015, 1, 1) + timedelta(days=rng.randrange(4_000))
            yield person.id_number, vaccine, day.isoformat()


def vaccinations_script() -> str:
    """Return SQL that loads the vaccinations into PostgreSQL and creates a read-only role."""
    rows = "\n".join("\t".join(row) for row in generate_vaccinations())
    return (
        "CREATE TABLE vaccinations (id_number text, vaccine text, given_on date);\n"
        f"COPY vaccinations FROM stdin;\n{rows}\n\\.\n"
        "CREATE ROLE gateway LOGIN;\n"
        "GRANT SELECT (id_number, vaccine, given_on) ON vaccinations TO gateway;\n"
    )


def write_vaccinations(path: Path) -> None:
    """Write the vaccinations as an SQLite database, the fallback without PostgreSQL."""
    with closing(sqlite3.connect(path)) as database, database:
        database.execute("CREATE TABLE vaccinations (id_number TEXT, vaccine TEXT, given_on TEXT)")
        database.executemany("INSERT INTO vaccinations VALUES (?, ?, ?)", generate_vaccinations())


def write_tenancies(path: Path) -> None:
    """Write the tenancies as a typical legacy export: semicolon-separated CSV in ISO 8859-15."""
    rng = random.Random(SEED + 2)  # noqa: S311 - synthetic data, the same for everyone
    with path.open("w", encoding="iso-8859-15", newline="") as file:
        writer = csv.writer(file, delimiter=";")
        writer.writerow(["ID_NO", "FLAT", "SINCE"])
        for person in generate_people()[::7]:
            since = date(2000, 1, 1) + timedelta(days=rng.randrange(9_000))
            writer.writerow([person.id_number, f"Wohnung {rng.randrange(1, 900)}", since])


def write_airports(path: Path) -> int:
    """Write the airports from the `airportsdata` package as Parquet, and return their number."""
    import airportsdata
    import duckdb

    airports = airportsdata.load("IATA")
    rows = [
        (code, entry["name"], entry["city"], entry["country"])
        for code, entry in sorted(airports.items())
    ]
    with duckdb.connect(":memory:") as database:
        database.execute("CREATE TABLE airports (iata TEXT, name TEXT, city TEXT, country TEXT)")
        # Insert all rows in one statement, because row-by-row inserts take seconds.
        database.execute(
            "INSERT INTO airports SELECT unnest(?), unnest(?), unnest(?), unnest(?)",
            [list(column) for column in zip(*rows, strict=True)],
        )
        database.execute(f"COPY airports TO '{path}' (FORMAT parquet)")
    return len(rows)


class Postgres:
    """A temporary PostgreSQL server with its own data directory."""

    def __init__(self, folder: Path, port: int, script: str) -> None:
        """Initialize and start the server, then run `script`, which must create the role `gateway`.

        Raises:
            DemoFailed: A PostgreSQL command failed.
        """
        self._folder = folder
        self._bin = _find_postgres_bin()
        assert self._bin is not None, "ask `is_postgres_available` first"
        self._port = port
        folder.mkdir(parents=True)
        if os.geteuid() == 0:
            shutil.chown(folder, "postgres")
        data = folder / "pg"
        settings = ("-U", "owner", "-A", "trust", "-E", "UTF8", "--no-locale")
        self._run("initdb", "-D", str(data), *settings)
        options = (
            f"-p {port} -c listen_addresses=127.0.0.1 -c unix_socket_directories= -c fsync=off"
        )
        self._run(
            "pg_ctl", "-D", str(data), "-w", "-l", str(folder / "log"), "-o", options, "start"
        )
        self._sql(script)

    @property
    def url(self) -> str:
        """The connection URL for the node."""
        return f"postgresql://gateway@127.0.0.1:{self._port}/postgres"

    @property
    def pid(self) -> int:
        """The server's process ID, read from `postmaster.pid`."""
        content = (self._folder / "pg" / "postmaster.pid").read_text(encoding="ascii")
        return int(content.split("\n")[0])

    def stop(self) -> None:
        """Stop the server."""
        self._run("pg_ctl", "-D", str(self._folder / "pg"), "-m", "immediate", "stop")

    def _sql(self, script: str) -> None:
        self._run(
            "psql",
            *("-h", "127.0.0.1", "-p", str(self._port), "-U", "owner", "-q", "postgres"),
            text=script,
        )

    def _run(self, program: str, *arguments: str, text: str = "") -> None:
        assert self._bin is not None
        command = [str(self._bin / program), *arguments]
        if os.geteuid() == 0:
            command = [
                "setpriv",
                "--reuid=postgres",
                "--regid=postgres",
                "--clear-groups",
                *command,
            ]
        result = subprocess.run(  # noqa: S603 - our own arguments
            command, input=text, text=True, capture_output=True, cwd=self._folder, check=False
        )
        if result.returncode != 0:
            raise DemoFailed(f"{program} failed: {result.stderr.strip()[-500:]}")


def is_postgres_available(folder: Path) -> bool:
    """Return whether PostgreSQL is installed and its system user can access `folder`."""
    is_accessible = os.geteuid() != 0 or all(
        parent.stat().st_mode & 0o001 for parent in (folder, *folder.parents)
    )
    return is_accessible and _find_postgres_bin() is not None


def _find_postgres_bin() -> Path | None:
    if os.geteuid() == 0 and shutil.which("setpriv") is None:
        return None
    candidates = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    if candidates:
        return candidates[-1].parent
    on_path = shutil.which("initdb")
    return None if on_path is None else Path(on_path).resolve().parent
