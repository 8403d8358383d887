"""Parses the `[sources]` section of a node's configuration and creates the sources.

    [sources.residents]
    kind = "sql"                  # or "http", "service", or a file format such as "csv"
    dataset = "residents"         # the dataset it feeds
    url = "sqlite:///residents.db"
    table = "residents"
    columns = { id_number = "ID_NO" }
    concurrency_max = 4           # the default depends on the kind

Secrets are stored in separate files. SQLAlchemy is imported only if there is a SQL source, because
it accounts for an eighth of a node's start-up time.
"""

from collections.abc import Mapping
from contextlib import ExitStack, closing
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import Annotated, Any, Literal, cast
from urllib.parse import quote

from msgspec import Meta

from node.config import parse_table, parse_value
from node.errors import ConfigInvalid
from node.gateway.sources.base import CONCURRENCY_MAX, Notations, Source, SourceRegistry
from node.gateway.sources.drivers.sharing import CONNECTIONS_MIN, Databases
from node.gateway.sources.file_tables import FileKind
from node.gateway.sources.files import FileSource
from node.gateway.sources.http import HttpDeclaration, HttpSource
from node.gateway.sources.locale_formats import Notation
from node.gateway.sources.service import ServiceDeclaration, ServiceSource
from node.outbound.http import Outgoing
from node.outbound.upstream import create_secret_reader

DELIMITER_BYTES_MAX = 4
"""Maximum size of a CSV delimiter."""

CODE_WIDTH_MAX = 1_000
"""The largest count in DuckDB's regular expressions."""

_Concurrency = Annotated[int, Meta(ge=1, le=CONCURRENCY_MAX)]


@dataclass(frozen=True, kw_only=True)
class SourceSettings:
    """Settings common to all kinds of source."""

    kind: Literal["sql", "http", "csv", "parquet", "json", "xlsx", "xls", "ods", "service"]
    dataset: str
    concurrency_max: _Concurrency | None = None
    columns: dict[str, str] | None = None
    decimal_sign: Literal[",", "."] | None = None
    dates: Literal["year-first", "day-first", "month-first"] | None = None
    null_values: tuple[str, ...] | dict[str, tuple[str, ...]] = ()
    spelling: str = ""

    @property
    def notations(self) -> Notations:
        """The configured formats of numbers, dates and resident numbers, and null values."""
        numbers: Mapping[str | None, Notation] = {",": "comma", ".": "point"}
        declared = self.null_values
        null_values = (
            {name: frozenset(map(str.strip, texts)) for name, texts in declared.items()}
            if isinstance(declared, dict)
            else frozenset(map(str.strip, declared))
        )
        return Notations(
            numbers.get(self.decimal_sign), self.dates, null_values, spelling=self.spelling
        )


@dataclass(frozen=True, kw_only=True)
class StoredSettings(SourceSettings):
    """Settings of a file or a database's table."""

    may_be_empty: bool = False


@dataclass(frozen=True, kw_only=True)
class SqlSettings(StoredSettings):
    """Settings of a database table or view."""

    url: str
    table: str
    schema: str | None = None
    password_file: str | None = None
    allow_row_security: bool = False
    connections_max: Annotated[int, Meta(ge=CONNECTIONS_MIN)] | None = None


@dataclass(frozen=True, kw_only=True)
class HttpSettings(SourceSettings, HttpDeclaration):
    """Settings of an HTTP API that returns rows as JSON."""


@dataclass(frozen=True, kw_only=True)
class ServiceSettings(ServiceDeclaration):
    """Settings of a REST or SOAP service."""

    kind: Literal["service"]
    dataset: str
    concurrency_max: _Concurrency | None = None


@dataclass(frozen=True, kw_only=True)
class FileSettings(StoredSettings):
    """Settings of a file of any format."""

    path: str
    filled_fields: tuple[str, ...] | None = None
    code_widths: dict[str, Annotated[int, Meta(ge=1, le=CODE_WIDTH_MAX)]] | None = None


@dataclass(frozen=True, kw_only=True)
class JsonSettings(FileSettings):
    """Settings of a JSON file."""

    rows: str | None = None
    keys: tuple[str, ...] | None = None


@dataclass(frozen=True, kw_only=True)
class LayoutSettings(FileSettings):
    """Settings that locate the table in a CSV file or a spreadsheet."""

    header_lines: Annotated[int, Meta(ge=0)] = 0
    footer_lines: Annotated[int, Meta(ge=0)] = 0
    column_names: tuple[str, ...] | None = None
    skipped_labels: tuple[str, ...] = ()
    totals: Literal["keep", "skip"] | None = None
    headings: tuple[tuple[str, ...], ...] | None = None


@dataclass(frozen=True, kw_only=True)
class CsvSettings(LayoutSettings):
    """Settings of a CSV file."""

    delimiter: str = ","
    encoding: str = "utf-8"
    final_line_break: bool | None = None


@dataclass(frozen=True, kw_only=True)
class SpreadsheetSettings(LayoutSettings):
    """Settings of an XLSX, XLS or ODS file."""

    sheet: str | None = None
    other_sheets: tuple[str, ...] | None = None


_SCHEMAS: dict[str, type[SourceSettings | ServiceSettings]] = {
    "sql": SqlSettings,
    "http": HttpSettings,
    "service": ServiceSettings,
    "csv": CsvSettings,
    "parquet": FileSettings,
    "json": JsonSettings,
    "xlsx": SpreadsheetSettings,
    "xls": SpreadsheetSettings,
    "ods": SpreadsheetSettings,
}


def load_sources(
    tables: Mapping[str, Any],
    base: Path,
    *,
    file: Path | None = None,
    outgoing: Outgoing | None = None,
    databases: Databases | None = None,
    unchanged: Mapping[str, Source] | None = None,
) -> SourceRegistry:
    """Create the sources that a configuration declares.

    Args:
        tables: The `[sources]` section, by source name.
        base: Directory against which relative paths are resolved.
        file: The configuration file, for error messages.
        outgoing: Proxy and certificate authorities of HTTP sources. By default there are none.
        databases: The node's connection pools. By default, only these sources share theirs.
        unchanged: Sources to use instead of creating them again, by source name.

    Raises:
        ConfigInvalid: A setting is invalid, or two sources feed the same dataset.
    """
    by_dataset: dict[str, Source] = {}
    databases = databases or Databases()
    try:
        with ExitStack() as created:  # a failed reload must leave nothing in the node's pools
            for name, table in tables.items():
                settings = _parse_settings(f"sources.{name}", table)
                if settings.dataset in by_dataset:
                    raise ConfigInvalid(
                        f"sources.{name}: the dataset {settings.dataset} already has a source"
                    )
                if unchanged and name in unchanged:
                    by_dataset[settings.dataset] = unchanged[name]
                    continue
                source = _create_source(name, settings, base, outgoing, databases)
                by_dataset[settings.dataset] = created.enter_context(closing(source))
                source.concurrency_max = settings.concurrency_max or source.concurrency_max
                source.may_be_empty = isinstance(settings, StoredSettings) and settings.may_be_empty
            created.pop_all()
    except ConfigInvalid as error:
        if file is None:
            raise
        raise ConfigInvalid(f"{file}: {error}", remedy=error.remedy) from None
    return SourceRegistry(by_dataset, databases)


def _parse_settings(name: str, value: object) -> SourceSettings | ServiceSettings:
    table = parse_value(name, value, dict)
    kind = table.get("kind")
    if isinstance(kind, str) and kind in _SCHEMAS:
        return parse_table(name, table, _SCHEMAS[kind])
    # Report the invalid, misspelled or missing `kind`, not the settings that depend on it.
    specific = {entry.name for schema in _SCHEMAS.values() for entry in fields(schema)}
    specific -= {entry.name for entry in fields(SourceSettings)}
    return parse_table(name, {k: v for k, v in table.items() if k not in specific}, SourceSettings)


def _create_source(
    name: str,
    settings: SourceSettings | ServiceSettings,
    base: Path,
    outgoing: Outgoing | None,
    databases: Databases,
) -> Source:
    try:
        if isinstance(settings, ServiceSettings):
            return ServiceSource(name, settings, base=base, outgoing=outgoing)
        if isinstance(settings, SqlSettings):
            return _sql_source(name, settings, base, databases)
        if isinstance(settings, HttpSettings):
            return HttpSource(
                name,
                settings,
                columns=settings.columns,
                notations=settings.notations,
                base=base,
                outgoing=outgoing,
            )
        assert isinstance(settings, FileSettings)
        return _file_source(name, settings, base)
    except (ValueError, LookupError) as error:
        raise ConfigInvalid(f"sources.{name}: {error}") from None


def _file_source(name: str, settings: FileSettings, base: Path) -> Source:
    if isinstance(settings, LayoutSettings) and settings.column_names == ():
        raise ConfigInvalid(f"sources.{name}.column_names: Expected a name for each column")
    if isinstance(settings, CsvSettings):
        delimiter = settings.delimiter
        if not 1 <= len(delimiter.encode()) <= DELIMITER_BYTES_MAX or set(delimiter) & set('"\r\n'):
            raise ConfigInvalid(
                f"sources.{name}.delimiter = {delimiter!r}: Expected 1 to {DELIMITER_BYTES_MAX} "
                "bytes without quotation marks or line breaks"
            )
        "".encode(settings.encoding)  # raises LookupError for an unknown encoding
    common = {entry.name for entry in fields(FileSettings)}
    return FileSource(
        name,
        path=base / settings.path,
        file_format=cast("FileKind", settings.kind),
        columns=settings.columns,
        filled_fields=settings.filled_fields,
        notations=replace(settings.notations, code_widths=settings.code_widths or {}),
        **{key: value for key, value in vars(settings).items() if key not in common},
    )


def _sql_source(name: str, settings: SqlSettings, base: Path, databases: Databases) -> Source:
    from sqlalchemy.exc import ArgumentError, NoSuchModuleError

    from node.gateway.sources.sql import SqlSource

    try:
        return SqlSource(
            name,
            url=_resolve_sqlite_url(settings.url, base),
            table=settings.table,
            schema=settings.schema,
            columns=settings.columns,
            password=create_secret_reader(f"sources.{name}", settings.password_file, base),
            allow_row_security=settings.allow_row_security,
            notations=settings.notations,
            databases=databases,
            concurrency_max=settings.concurrency_max,
            connections_max=settings.connections_max,
        )
    except (ArgumentError, NoSuchModuleError) as error:
        raise ConfigInvalid(f"sources.{name}: {error}") from None
    except ImportError as error:
        raise ConfigInvalid(
            f"sources.{name}: the database's driver is not installed: {error.name}",
            remedy=f"Install it into the node's environment: pip install {error.name}",
        ) from None


def _resolve_sqlite_url(url: str, base: Path) -> str:
    """Resolve the path of a SQLite file relative to the configuration."""
    prefix = "sqlite:///"
    if not url.startswith(prefix):
        return url
    return prefix + str(Path(quote(str(base))) / url.removeprefix(prefix))
