"""Sets the timeouts of pyodbc, mssql-python and pymssql. No test runs against SQL Server."""

import math
from typing import Any

import sqlalchemy

from node.gateway.sources.drivers.base import TIMEOUT_MS_MAX, Driver, Password


class SqlServerDriver(Driver):
    """A SQL Server database."""

    def __init__(self, url: sqlalchemy.URL, password: Password = None) -> None:
        """Create the engine."""
        super().__init__(url, password)
        self.has_uppercase_uuids = self.engine.driver == "pyodbc"

    def _set_response_timeout(self, native: Any, timeout_s: float) -> None:
        """Set the timeout of cursors that are opened later. Zero would mean none."""
        whole_s = min(max(1, math.ceil(timeout_s)), TIMEOUT_MS_MAX // 1000)
        if self.engine.driver == "pymssql":
            native._conn.query_timeout = whole_s  # it has no public way to change it
        elif self.engine.driver in ("pyodbc", "mssqlpython"):
            native.timeout = whole_s
