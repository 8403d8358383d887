"""A fixture that provides each supported database, in which tests create small tables."""

import re
from collections.abc import Iterator
from contextlib import closing, nullcontext
from itertools import count
from typing import Any

import pytest
from sqlalchemy import NullPool, create_engine

from node.gateway.sources.base import Notations
from node.gateway.sources.sql import SqlSource
from support.databases import mariadb, mysql, postgres

POSTGRESQL_TYPES = """
CREATE SCHEMA extensions; CREATE EXTENSION citext SCHEMA extensions;
CREATE COLLATION blind (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
CREATE DOMAIN email AS extensions.citext CHECK (length(VALUE) > 5);
CREATE DOMAIN code AS text COLLATE blind;
CREATE DOMAIN guid AS uuid;
"""


class Database:
    def __init__(self, kind: str, url: str) -> None:
        self.kind, self.url = kind, url
        self._numbers = count()
        url = re.sub("^(mariadb|mysql):", r"\1+pymysql:", url)
        self._engine = create_engine(url, poolclass=NullPool)

    def execute(self, *statements: str) -> None:
        with self._engine.begin() as connection:
            for statement in statements:
                connection.exec_driver_sql(statement)

    def select_ids(self, table: str, literal: str) -> list[int]:
        """Return the rows in which the database itself finds a string."""
        with self._engine.connect() as connection:
            rows = connection.exec_driver_sql(f"SELECT id FROM {table} WHERE v = '{literal}'")
            return list(rows.scalars())

    def create_table(self, declared: str, *literals: str) -> str:
        """Create a table with the columns `id` and `v`, and a view whose name adds `_view`."""
        name = f"t{next(self._numbers)}"
        self.execute(
            f"CREATE TABLE {name} (id integer, v {declared})",
            f"CREATE VIEW {name}_view AS SELECT * FROM {name}",
            *(f"INSERT INTO {name} VALUES ({n}, {each})" for n, each in enumerate(literals)),
        )
        return name

    def open(self, table: str, *null_values: str) -> closing[SqlSource]:
        notations = Notations(null_values={"v": frozenset(null_values)} if null_values else {})
        return closing(SqlSource("people", url=self.url, table=table, notations=notations))


@pytest.fixture(
    scope="module",
    params=[
        "sqlite",
        pytest.param("postgresql", marks=pytest.mark.slow),
        pytest.param("mariadb", marks=pytest.mark.slow),
        pytest.param("mysql", marks=pytest.mark.interop),
    ],
)
def database(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Database]:
    file = tmp_path_factory.mktemp("sqlite") / "people.db"
    servers: dict[str, Any] = {
        "sqlite": lambda: nullcontext(f"sqlite:///{file}"),
        "postgresql": postgres,
        "mariadb": mariadb,
        "mysql": mysql,
    }
    with servers[request.param]() as url:
        database = Database(request.param, url)
        if database.kind == "postgresql":
            database.execute(POSTGRESQL_TYPES)
        yield database
