"""The forms in which a source can hand a whole table to `export`, without Python code per row."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from node.gateway.sources.locale_formats import Notation


@dataclass(frozen=True, slots=True)
class SnapshotColumn:
    """The column that supplies a field.

    Attributes:
        sql: Its name or expression in a `FileSnapshot`. A `CsvSnapshot` goes by position.
        type: Its DuckDB type, such as `VARCHAR`, `DECIMAL(12,2)` or `TIMESTAMP WITH TIME ZONE`.
        notation: For a `VARCHAR` column, the argument that a lookup passes to `to_value`.
        null_values: The strings that stand for null.
        spelling: See `Notations`.
        zeros_max: See `NumberFormat`.
        code_width: The field's entry in `Notations.code_widths`, or 0.
    """

    sql: str = ""
    type: str = "VARCHAR"
    notation: Notation | None = None
    null_values: frozenset[str] = frozenset()
    spelling: str = ""
    zeros_max: int | None = None
    code_width: int = 0


@dataclass(frozen=True, slots=True)
class FileSnapshot:
    """A file that DuckDB reads by itself, possibly more than once.

    Attributes:
        path: The only file that `relation` may open.
        relation: The SQL that follows FROM, without parameters.
        columns: By field name.
        may_be_rounded: See `Notations`.
    """

    path: str
    relation: str
    columns: Mapping[str, SnapshotColumn]
    may_be_rounded: bool = False


@dataclass(frozen=True, slots=True)
class CsvSnapshot:
    """The output of a database's bulk interface. It may include rows that fail the conditions.

    Attributes:
        chunks: UTF-8 CSV (RFC 4180) without a header, cut anywhere, with line feeds. Null is an
            empty cell without quotation marks. Values of types other than `VARCHAR` are written
            as PostgreSQL writes them with `DateStyle = ISO`. Iterated on the caller's thread.
        columns: By field name, in the order of the cells.
    """

    chunks: Iterable[bytes]
    columns: Mapping[str, SnapshotColumn]


Snapshot = FileSnapshot | CsvSnapshot
