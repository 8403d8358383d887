"""Selects the LevelDB binding. Other modules import it from here.

`plyvel` has wheels for CPython 3.11. `plyvel-next`, a fork with the same interface, has wheels for
3.12 and later. Each can take over the other's stores; see docs/internals/dependencies.md.
"""

import sys

if sys.version_info >= (3, 12):
    from plyvel_next import DB, CorruptionError, Error

    COMPRESSION = "snappy"
else:
    from plyvel import DB, CorruptionError, Error

    COMPRESSION = None
    """Compression is off because `plyvel` ships an unoptimised Snappy build (60 MB/s instead of
    690).

    This halves the CPU time of a bulk receipt, at the cost of 1.5 times the disk space.
    """

__all__ = ["COMPRESSION", "DB", "CorruptionError", "Error"]
