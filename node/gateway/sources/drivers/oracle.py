"""Sets the timeouts of python-oracledb and cx_Oracle. No test runs against an Oracle server."""

import math
from contextlib import suppress
from typing import Any

from node.gateway.sources.drivers.base import TIMEOUT_MS_MAX, Driver


class OracleDriver(Driver):
    """An Oracle database."""

    def _set_response_timeout(self, native: Any, timeout_s: float) -> None:
        # Client libraries before version 18 have no timeout, and refuse the attribute.
        with suppress(AttributeError, self.engine.dialect.loaded_dbapi.Error):
            native.call_timeout = min(max(1, math.ceil(1000 * timeout_s)), TIMEOUT_MS_MAX)

    def _interrupt(self, native: Any) -> None:
        native.cancel()
