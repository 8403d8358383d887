"""The register of residents that the workloads read: in PostgreSQL, in SQLite or behind an API."""

import asyncio
import json
import multiprocessing
import socket
import sqlite3
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import click
import psycopg
import pytest
from support.databases import postgres

RESIDENTS = 200_000
FIRST_NUMBER = 11010519490000000
FIELDS = ["address", "id_number", "name"]

DATASET = {
    "name": "residents",
    "title": "Residents",
    "fields": [{"name": name, "type": "text", "meaning": name} for name in FIELDS],
    "subject_field": "id_number",
    "subject_kinds": {"id_number": "resident"},
    "classification": "personal",
    "sharing": "conditional",
}

_CREATE_TABLE = "CREATE TABLE residents (address text, id_number text, name text)"
_CREATE_INDEX = "CREATE INDEX residents_id_number ON residents (id_number)"
_SQL_SOURCE = {"kind": "sql", "dataset": "residents", "table": "residents"}


class Register(NamedTuple):
    """A register's name in reports, and its settings for `Cluster.add_source`."""

    name: str
    source: dict[str, Any]


def build_row(resident: int) -> list[str]:
    """Return the `FIELDS` of a resident, 0 <= resident < RESIDENTS."""
    return [f"人民路{resident}号", f"{FIRST_NUMBER + resident}X", "王芳"]


@contextmanager
def run_database(directory: Path) -> Iterator[Register]:
    """Run PostgreSQL with the register. Without it or without root, say so and use SQLite."""
    with ExitStack() as stack:
        try:
            url = stack.enter_context(postgres())
        except (pytest.skip.Exception, pytest.fail.Exception) as error:
            click.echo(f"using SQLite, because PostgreSQL cannot be started ({error})")
            register = create_sqlite_register(directory)
        else:
            register = _create_postgresql_register(url)
        yield register


def create_sqlite_register(directory: Path, residents: int = RESIDENTS) -> Register:
    """Write the register to a file, with the index that the node recommends."""
    directory.mkdir(parents=True, exist_ok=True)
    path = directory / "residents.db"
    with closing(sqlite3.connect(path)) as database, database:
        database.execute(_CREATE_TABLE)
        rows = map(build_row, range(residents))
        database.executemany("INSERT INTO residents VALUES (?, ?, ?)", rows)
        database.execute(_CREATE_INDEX)
    return Register("SQLite", _SQL_SOURCE | {"url": f"sqlite:///{path}"})


def _create_postgresql_register(url: str) -> Register:
    with psycopg.connect(url, autocommit=True) as database, database.cursor() as cursor:
        cursor.execute(_CREATE_TABLE)
        with cursor.copy("COPY residents FROM STDIN") as copy:
            for resident in range(RESIDENTS):
                copy.write_row(build_row(resident))
        cursor.execute(_CREATE_INDEX)
        cursor.execute("VACUUM ANALYZE residents")
    return Register("PostgreSQL", _SQL_SOURCE | {"url": url})


@contextmanager
def run_api(directory: Path) -> Iterator[Register]:
    """Run a JSON API that computes each record, so that it takes little CPU time from the nodes."""
    directory.mkdir(parents=True, exist_ok=True)
    token_file = directory / "api-token"
    token_file.touch(mode=0o600)
    token_file.write_text("a-token-for-benchmarks", encoding="ascii")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        source = {
            "kind": "http",
            "dataset": "residents",
            "url": f"http://127.0.0.1:{listener.getsockname()[1]}/{{id_number}}",
            "token_file": str(token_file),
            "single": True,
            "no_rows_statuses": [404],
            "sample": {"id_number": build_row(0)[1]},
        }
        server = multiprocessing.get_context("fork").Process(
            target=lambda: asyncio.run(_serve(listener)), daemon=True
        )
        server.start()
    try:
        yield Register("HTTP table", source)
    finally:
        server.kill()
        server.join()


async def _serve(listener: socket.socket) -> None:
    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):
            while True:
                request = await reader.readuntil(b"\r\n\r\n")
                writer.write(_build_response(request.split()[1].decode()))

    server = await asyncio.start_server(handle, sock=listener)
    await server.serve_forever()


def _build_response(path: str) -> bytes:
    digits = path.removeprefix("/").removesuffix("X")
    resident = int(digits) - FIRST_NUMBER if digits.isdecimal() else -1
    status, body = "404 Not Found", "{}"
    if 0 <= resident < RESIDENTS:
        status, body = "200 OK", json.dumps(dict(zip(FIELDS, build_row(resident), strict=True)))
    headers = f"Content-Type: application/json\r\nContent-Length: {len(body)}"
    return f"HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}".encode()
