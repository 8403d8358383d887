"""Checks that the footer of a Parquet file can be parsed within the limits.

DuckDB's memory limit does not cover the footer, and it allocates 730 bytes for each item that a
list there merely declares. A large footer is therefore tried in a process of its own.
"""

import os
import subprocess
import sys

from common.bounded_files import format_size
from node.gateway.sources.editions import EditionPending
from node.gateway.sources.file_limits import (
    FOOTER_BYTES_MAX,
    FOOTER_MEMORY_BYTES_MAX,
    LimitExceeded,
)
from node.gateway.sources.file_tables import FileHandle

HARMLESS_FOOTER_BYTES = 256 * 1024
"""DuckDB refuses a list with more items than the footer has bytes, so this takes under 256 MiB."""

TRIAL_TIMEOUT_S = 60.0
"""A trial that takes longer is killed. The next read of the file starts another."""

_REFUSED = 3
"""The trial's exit status if the footer is at fault. Any other failure may be the machine's."""

_REMEDY = "write it again, with fewer and larger row groups"

_TRIAL = f"""
import resource, sys, duckdb
database = duckdb.connect(config=dict(threads=1, async_threads=0))
if sys.platform == "linux":
    resource.setrlimit(resource.RLIMIT_DATA, ({FOOTER_MEMORY_BYTES_MAX},) * 2)
try:
    database.execute("SELECT num_rows FROM parquet_file_metadata('/dev/fd/0')").fetchall()
except (duckdb.Error, MemoryError, UnicodeError):
    sys.exit({_REFUSED})
"""  # noqa: S608


def check_footer(handle: FileHandle) -> None:
    """Raise LimitExceeded if the footer is too large. A file without one is left to DuckDB.

    Raises:
        EditionPending: The trial has no result, for example because it was killed.
    """
    end = os.pread(handle.descriptor, 8, max(0, os.fstat(handle.descriptor).st_size - 8))
    size_bytes = int.from_bytes(end[:4], "little") if end[4:] in (b"PAR1", b"PARE") else 0
    if size_bytes > FOOTER_BYTES_MAX:
        limit = format_size(FOOTER_BYTES_MAX)
        raise LimitExceeded(f"its footer is larger than {limit}; {_REMEDY}")
    if size_bytes > HARMLESS_FOOTER_BYTES:
        command = [sys.executable, "-P", "-c", _TRIAL]
        try:
            subprocess.run(  # noqa: S603
                command,
                stdin=handle.descriptor,
                capture_output=True,
                check=True,
                timeout=TRIAL_TIMEOUT_S,
            )
        except (OSError, subprocess.SubprocessError) as error:
            if not isinstance(error, subprocess.CalledProcessError) or error.returncode != _REFUSED:
                raise EditionPending(
                    "could not be checked, because the process that reads its footer failed or "
                    "timed out"
                ) from None
            limit = format_size(FOOTER_MEMORY_BYTES_MAX)
            problem = f"its footer is damaged, or takes more than {limit}"
            raise LimitExceeded(f"{problem}; {_REMEDY}") from None
