"""Reads PostgreSQL databases with psycopg: by cursor for queries, and by COPY for exports.

A lookup takes three round trips, and leaves nothing in the session, which PgBouncer may share:

1. BEGIN and the settings. They also show that the pooled connection still works.
2. The locks, the cursor and its first page, in pipeline mode.
3. ROLLBACK, which closes the cursor, and the end of the pipeline.

Values without an exact Python equivalent (`infinity`, enum, inet, json, arrays ...) are loaded in
PostgreSQL's own text representation.
"""

import logging
import re
import selectors
import time
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import chain, takewhile
from operator import itemgetter
from typing import Any

import psycopg
import sqlalchemy
from psycopg import pq
from psycopg.conninfo import conninfo_attempts, conninfo_to_dict
from psycopg.types.string import TextLoader

from node.gateway.sources.base import SourceDataError, fetch_pages
from node.gateway.sources.drivers.base import (
    LOCK_TIMEOUT_RATIO,
    PING_TIMEOUT_S,
    RESPONSE_TIMEOUT_S,
    TIMEOUT_MS_MAX,
    Driver,
    Password,
    RawRows,
    Select,
    get_connect_timeout_s,
    get_native,
)
from node.gateway.sources.drivers.limiter import CANCEL_POLL_S
from node.gateway.sources.drivers.pool import SLOW_FAILURE_S

COPY_CHUNK_BYTES = 256 * 1024
"""Size at which the buffered output of COPY is yielded."""

KEEPALIVE_IDLE_S = 20
"""TCP keepalives hold a firewall open while an export waits for its first row."""

SILENT_HOST_S = 600.0
"""How long an address that did not respond is tried only after the others."""

_SETTINGS = {
    "client_min_messages": "warning",
    "DateStyle": "ISO",
    "IntervalStyle": "postgres",
    "extra_float_digits": "3",
    "bytea_output": "hex",
    "standard_conforming_strings": "on",
    "gin_fuzzy_search_limit": "0",
    "cursor_tuple_fraction": "1",  # otherwise a cursor may prefer a scan to an index
}
"""Overrides for the settings that change a result or a plan.

`TimeZone` and `search_path` stay, because views and their functions may depend on them. Statements
select timestamps in UTC and qualify the table with its schema.
"""

_NATIVE_TYPES = frozenset(
    ["bool", "bytea", "float4", "float8", "int2", "int4", "int8", "numeric", "oid", "uuid"]
)
"""PostgreSQL types with exact Python equivalents. All others are loaded as strings."""

_NO_TRANSACTION = "25P01"
"""The warning of a standby to which Pgpool-II has sent only the ROLLBACK."""

_INVALID_HOSTS = "write the URL's hosts as in postgresql://user@db1:5432,[2001:db8::2]:5432/name"

_TEXT_OIDS = [
    *(info.oid for info in psycopg.adapters.types if info.name not in _NATIVE_TYPES),
    *(info.array_oid for info in psycopg.adapters.types if info.array_oid),
]

# After an error in a pipeline, psycopg warns about each statement that the server has skipped.
logging.getLogger("psycopg").addFilter(lambda record: "pipeline" not in record.getMessage().lower())


class PostgresqlDriver(Driver):
    """A PostgreSQL database."""

    default_schema = "public"
    can_copy = True

    def __init__(self, url: sqlalchemy.URL, password: Password = None) -> None:
        """Create the engine."""
        url = url.set(drivername="postgresql+psycopg")
        options = {
            "connect_timeout": get_connect_timeout_s(url),
            "keepalives_idle": url.query.get("keepalives_idle", KEEPALIVE_IDLE_S),
            "autocommit": True,  # otherwise BEGIN would take a round trip of its own
            "client_encoding": "utf8",
            "prepare_threshold": None,  # prepared statements would outlive the transaction
        }
        hosts = ",".join(url.normalized_query.get("host", ())).split(",")
        timeout_s = len(hosts) * get_connect_timeout_s(url)
        super().__init__(
            url,
            password,
            connect_timeout_s=timeout_s,
            connect_args=options,
            use_native_hstore=False,
        )
        sqlalchemy.event.listen(self.engine, "do_connect", self._open_connection)
        sqlalchemy.event.listen(self.engine, "connect", _register_text_loaders)
        self._silent_until_s: dict[str, float] = {}

    @contextmanager
    def connect(
        self, timeout_s: float = RESPONSE_TIMEOUT_S, *, allow_row_security: bool = False
    ) -> Iterator[sqlalchemy.Connection]:
        """Provide a connection in a read-only transaction, with a timeout for each statement."""
        timeout_ms = min(max(1, int(timeout_s * 1000)), TIMEOUT_MS_MAX)
        settings = {**_SETTINGS, "statement_timeout": timeout_ms}
        settings["row_security"] = "on" if allow_row_security else "off"
        settings["lock_timeout"] = int(LOCK_TIMEOUT_RATIO * timeout_ms)
        begin = "BEGIN ISOLATION LEVEL READ COMMITTED, READ ONLY"
        begin += "".join(f"; SET LOCAL {name} = {value}" for name, value in settings.items())

        def begin_as_ping(connection: sqlalchemy.Connection) -> None:
            native = get_native(connection)
            native.response_timeout_s = PING_TIMEOUT_S
            native.execute(begin)

        with self.pool.connect(timeout_s, ping=begin_as_ping) as connection:
            native = get_native(connection)
            native.response_timeout_s = timeout_s + 1.0
            try:
                if native.info.transaction_status == pq.TransactionStatus.IDLE:  # it got no ping
                    native.execute(begin)
                yield connection
            finally:
                native.response_timeout_s = TimeoutConnection.response_timeout_s
                is_busy = native.info.transaction_status == pq.TransactionStatus.ACTIVE
                if native.closed or is_busy or native.info.pipeline_status != pq.PipelineStatus.OFF:
                    connection.invalidate()

    @contextmanager
    def execute(self, select: Select) -> Iterator[RawRows]:
        """See `Driver.execute`. Raises SourceDataError if the server warns about the result."""
        # Pages are fetched before the pipeline's Sync is queued. Otherwise psycopg would wait for
        # its result too, and discard the error with which the server has ended the session.
        with self._reject_warnings(select) as native, _pipeline(native):
            commands = native.cursor()  # shared by the statements whose results are not read
            _take_locks(commands, select)
            commands.execute(f"DECLARE rows CURSOR FOR {select.text}", select.parameters)
            pages = fetch_pages(lambda count: native.execute(f"FETCH {count} FROM rows").fetchall())
            yield chain.from_iterable(pages)
            commands.execute("ROLLBACK")

    def copy(self, select: Select) -> Generator[bytes]:
        """See `Driver.copy`."""
        # Pgpool-II would send COPY alone to a standby, which lacks the transaction's settings. It
        # sends several statements to the primary, and CLOSE fails anywhere else.
        statement = f"COPY ({select.text}) TO STDOUT (FORMAT csv); CLOSE locks"
        deadline_s = time.monotonic() + select.timeout_s + 1.0
        with self._reject_warnings(select) as native, psycopg.ClientCursor(native) as cursor:
            _take_locks(native.cursor(), select)
            with cursor.copy(cursor.mogrify(statement, select.parameters)):
                native.response_timeout_s = RESPONSE_TIMEOUT_S  # for aborting the statement
                yield from _read_copy(native.pgconn, deadline_s)

    @contextmanager
    def _reject_warnings(self, select: Select) -> Iterator[Any]:
        """Provide psycopg's connection, and raise SourceDataError afterwards if it was warned."""
        warning_codes: set[str] = set()

        def on_notice(notice: psycopg.errors.Diagnostic) -> None:
            if notice.severity_nonlocalized == "WARNING" and notice.sqlstate != _NO_TRANSACTION:
                warning_codes.add(str(notice.sqlstate))

        with self._connect(select) as connection:
            native = get_native(connection)
            native.add_notice_handler(on_notice)
            try:
                yield native
            finally:
                native.remove_notice_handler(on_notice)
        if warning_codes:  # the message is omitted, because it may quote data
            raise SourceDataError(
                f"{select.source}: the database gave warning {min(warning_codes)}, so the result "
                "may be incomplete or altered; find the cause in the database's log"
            )

    def _open_connection(self, _: object, __: object, arguments: Any, options: Any) -> Any:
        """Try each address of each host in libpq's order, but those that were silent last."""
        now_s = time.monotonic()
        silent = {key: end_s for key, end_s in self._silent_until_s.copy().items() if end_s > now_s}
        self._silent_until_s = silent
        attempts: list[Any] = conninfo_attempts(options)
        errors = []
        for attempt in sorted(attempts, key=lambda each: silent.get(_format_address(each), 0)):
            address, started_s = _format_address(attempt), time.monotonic()
            try:
                return TimeoutConnection.connect(*arguments, **attempt)
            except psycopg.OperationalError as error:
                errors.append(f"{address}: {str(error).splitlines()[0]}")
                if time.monotonic() - started_s >= SLOW_FAILURE_S:
                    self._silent_until_s[address] = started_s + SILENT_HOST_S
        raise psycopg.OperationalError("; ".join(errors))

    def _set_response_timeout(self, native: Any, timeout_s: float) -> None:
        native.response_timeout_s = timeout_s

    def _interrupt(self, native: Any) -> None:
        native.cancel_safe(timeout=RESPONSE_TIMEOUT_S)


@contextmanager
def _pipeline(native: Any) -> Iterator[None]:
    """Send statements together. If leaving pipeline mode fails too, raise the original error."""
    try:
        with native.pipeline():
            yield
    except psycopg.OperationalError as error:
        if isinstance(error.__context__, psycopg.OperationalError) and "pipeline" in str(error):
            raise error.__context__ from None
        raise


def _take_locks(cursor: Any, select: Select) -> None:
    """Take the locks that a statement needs by planning it, which skips unneeded partitions.

    COPY and cursors take their snapshot before they wait for locks. A table that is reloaded with
    TRUNCATE meanwhile would appear empty.
    """
    parameters = () if select.locking_text else select.parameters
    cursor.execute(f"DECLARE locks CURSOR FOR {select.locking_text or select.text}", parameters)


def _read_copy(connection: pq.abc.PGconn, deadline_s: float) -> Iterator[bytes]:
    """Yield the output of a running COPY, and raise an error unless the server completed it.

    libpq returns one row per call, and psycopg's iterator adds several Python calls to each. Here,
    iterators that are implemented in C collect all rows that have arrived.
    """
    is_finished = False

    def finish() -> Iterator[tuple[int, Any]]:
        nonlocal is_finished
        is_finished = True
        yield 0, b""

    # libpq returns (size, row), with size 0 if no row has arrived and -1 after the last one.
    rows = chain(iter(partial(connection.get_copy_data, 1), (-1, b"")), finish())
    chunk = bytearray()
    with selectors.DefaultSelector() as selector:
        selector.register(connection.socket, selectors.EVENT_READ)

        def receive() -> bool:
            if time.monotonic() > deadline_s:
                raise psycopg.OperationalError("the database stopped responding")
            has_arrived = bool(selector.select(CANCEL_POLL_S))
            connection.consume_input()
            return has_arrived

        while True:
            chunk += b"".join(map(itemgetter(1), takewhile(itemgetter(0), rows)))
            if is_finished:
                break
            if not receive() or len(chunk) >= COPY_CHUNK_BYTES:
                yield bytes(chunk)
                chunk.clear()
        results = []
        while True:
            while connection.is_busy():
                receive()
            if (result := connection.get_result()) is None:
                break
            results.append(result)
    for result in results:
        _check_result(result)
    yield bytes(chunk)


def _check_result(result: pq.abc.PGresult) -> None:
    """Raise the error of a failed COPY without its message, which may quote data."""
    if result.status != pq.ExecStatus.COMMAND_OK:
        sqlstate = (result.error_field(pq.DiagnosticField.SQLSTATE) or b"08006").decode()
        error = psycopg.DatabaseError(f"COPY failed with SQLSTATE {sqlstate}")
        error.sqlstate = sqlstate
        raise error


class TimeoutConnection(psycopg.Connection[Any]):
    """A connection that waits at most `response_timeout_s` for each response.

    The server's statement timeout does not help if its machine hangs or packets are dropped.
    """

    response_timeout_s = RESPONSE_TIMEOUT_S + 1.0

    def wait(self, gen: Any, *arguments: Any, **options: Any) -> Any:
        """Run one of psycopg's operations, and close the connection if it times out."""
        return super().wait(self._with_timeout(gen), *arguments, **options)

    def _with_timeout(self, steps: Any) -> Any:
        until_s = time.monotonic() + self.response_timeout_s
        try:
            wait_for = next(steps)
            while True:
                ready = yield wait_for
                if not ready and time.monotonic() > until_s:
                    self.pgconn.finish()
                    raise psycopg.OperationalError("the database stopped responding")
                wait_for = steps.send(ready)
        except StopIteration as end:
            return end.value


def parse_url(text: str) -> sqlalchemy.URL:
    """Parse a URL that may list several hosts, as libpq allows. Raises ValueError."""
    match = re.fullmatch(r"[\w+]+://([^:/?]*(?::[^@]*)?@)?([^/?]*)(.*)", text, re.DOTALL)
    assert match is not None
    login, hosts, rest = match.groups("")
    # Otherwise a part of the password could be sent to DNS as a host name, and be logged.
    if "@" in rest or re.search(r"/.*\?.*=", login):
        raise ValueError("the URL has an @ that does not end the user or password; write it as %40")
    url = sqlalchemy.make_url(f"postgresql://{login}{rest}")
    if not all(re.fullmatch(r"(\[[^]]+]|[^][:@]*)(:\d*)?", each) for each in hosts.split(",")):
        raise ValueError(_INVALID_HOSTS)
    try:
        parsed: dict[str, Any] = conninfo_to_dict(f"postgresql://{hosts}")
    except psycopg.ProgrammingError:  # its message may quote a part of the password
        raise ValueError(_INVALID_HOSTS) from None
    if "," not in hosts:
        url = url.set(host=parsed.pop("host", None), port=parsed.pop("port", None))
    query = {**parsed, **url.query}
    if str(query.get("port")).isdecimal():  # SQLAlchemy requires a port for each host
        query["port"] = ",".join(query["port"] for _ in str(query.get("host")).split(","))
    return url.set(query=query)


def _format_address(attempt: dict[str, Any]) -> str:
    host = attempt.get("hostaddr") or attempt.get("host") or "localhost"
    return f"{host} port {attempt.get('port') or 5432}"


def _register_text_loaders(native: Any, _: object) -> None:
    for oid in _TEXT_OIDS:
        native.adapters.register_loader(oid, TextLoader)
