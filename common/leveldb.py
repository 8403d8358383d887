"""The LevelDB binding. Other modules import it from here.

`plyvel-next` is a fork of `plyvel` with the same interface and wheels for current Python versions.
"""

from plyvel_next import DB, CorruptionError, Error

__all__ = ["DB", "CorruptionError", "Error"]
