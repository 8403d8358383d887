"""Asks a database whether a lookup uses an index, and writes the SQL that creates one.

The node never runs that SQL itself, and results never depend on an index.
"""

import re
from dataclasses import dataclass
from itertools import count
from typing import Any

import sqlalchemy

from node.gateway.sources.drivers.base import Select

INDEXED_ROWS_MIN = 5_000
"""Size from which a table should have an index. A smaller one is read in about 10 ms."""

MYSQL_PREFIX_CHARACTERS = 191
"""Length of the longest string that every InnoDB row format can index."""

EXPLAIN = {
    "postgresql": "EXPLAIN (FORMAT YAML)",
    "mysql": "EXPLAIN FORMAT=TRADITIONAL",
    "sqlite": "EXPLAIN QUERY PLAN",
}
"""The command that shows a query's plan, for each database whose plans `uses_index` can read."""

_MYSQL_TABLE = "table_name = :name AND table_schema = coalesce(:schema, database())"


@dataclass(frozen=True, slots=True)
class IndexAdvisor:
    """Reads what a database's catalogue says about indexing one table or view.

    All methods may raise SQLAlchemyError.
    """

    connection: sqlalchemy.Connection
    dialect: str
    name: str
    schema: str | None

    def uses_index(self, lookup: Select) -> bool:
        """Return whether a lookup's plan finds the identifier in an index.

        Neither reading a whole index counts, nor using one only to join the tables of a view.
        """
        explain = f"{EXPLAIN[self.dialect]} {lookup.text}"
        plan = self.connection.exec_driver_sql(explain, lookup.parameters).all()
        if self.dialect == "mysql":
            return plan[0].type not in ("ALL", "index")
        text = "\n".join(row[-1] for row in plan)
        if self.dialect == "sqlite":
            return re.findall("^(SCAN|SEARCH) ", text, re.MULTILINE)[:1] != ["SCAN"]
        return re.search(r"Index Cond: .* = (ANY \()?['0-9]", text) is not None

    def describe_remedy(self, column: str) -> str:
        """Say how to give a column an index. The text ends with the SQL."""
        if self.dialect == "mysql":
            return self._describe_mysql_remedy(column)
        indexed = self._quote(column)
        if self.dialect == "sqlite":
            types = dict(self._query("SELECT lower(name), type FROM sqlite_master"))
            names = (f"{self.name}_{column}_{number}".lower() for number in count(1))
            name = self._quote(next(each for each in names if each not in types))
            statement = f"CREATE INDEX {name} ON {self._quote(self.name)} ({indexed});"
            return self._introduce(statement, is_table=types.get(self.name.lower()) != "view")
        [(kind, has_children)] = self._query(
            "SELECT relkind, relhassubclass"
            " FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace"
            " WHERE relname = :name AND nspname = :schema"
        )
        is_partitioned = kind == "p"
        command = "CREATE INDEX" if is_partitioned else "CREATE INDEX CONCURRENTLY"
        return self._introduce(
            f"{command} ON {self._quote(self.schema, self.name)} ({indexed});",
            is_table=is_partitioned or (kind in ("r", "m") and not has_children),
        )

    def _describe_mysql_remedy(self, column: str) -> str:
        [(schema, kind)] = self._query(
            "SELECT table_schema, table_type"  # noqa: S608
            f" FROM information_schema.tables WHERE {_MYSQL_TABLE} LIMIT 1"
        )
        lengths = dict(
            self._query(
                "SELECT column_name, character_maximum_length"  # noqa: S608
                f" FROM information_schema.columns WHERE {_MYSQL_TABLE} LIMIT 65535"
            )
        )
        indexed = self._quote(column)
        if (lengths[column] or 0) > MYSQL_PREFIX_CHARACTERS:
            indexed += f"({MYSQL_PREFIX_CHARACTERS})"
        statement = f"ALTER TABLE {self._quote(schema, self.name)} ADD INDEX ({indexed});"
        return self._introduce(statement, is_table=kind != "VIEW")

    def _introduce(self, sql: str, *, is_table: bool) -> str:
        if is_table:
            return f"Have the database's administrator run: {sql}"
        return (
            f"{self.name} takes its rows from other tables. If it passes the identifier on "
            f"unchanged, index each of them, with its own table and column name in: {sql}"
        )

    def _query(self, text: str) -> list[Any]:
        names = {"name": self.name, "schema": self.schema}
        return list(self.connection.execute(sqlalchemy.text(text), names))

    def _quote(self, *names: str | None) -> str:
        """Quote a qualified name. Unlike SQLAlchemy, this does not escape `%` for the driver."""
        mark = "`" if self.dialect == "mysql" else '"'
        return ".".join(mark + name.replace(mark, 2 * mark) + mark for name in names if name)
