"""Reads ledger state directly from a store's files, even while the running node holds its lock."""

from collections.abc import Callable

from audit.sources.directory import DirectorySource
from audit.verify.verifier import SourceUnreadable
from common.paths import path_exists
from contracts.state import View
from ledger import store_keys
from node.config import Config
from node.errors import Unavailable

ATTEMPTS_MAX = 5
"""Maximum attempts to read the store while the running node modifies its files."""


class _StoredState:
    """A contract `View` backed by a store's files."""

    def __init__(self, source: DirectorySource) -> None:
        self._source = source

    def get(self, key: bytes) -> bytes | None:
        """Return the state value at `key`, or None."""
        return self._source.get(store_keys.state_key(key))


def read_stored_state[T](config: Config, read: Callable[[View], T]) -> T | None:
    """Call `read` on the stored state and return its result, or None if there is no ledger yet.

    Raises:
        Unavailable: The store cannot be read.
    """
    data = config.path(config.node.data)
    if not path_exists(data / "CURRENT"):
        return None
    for attempts_left in reversed(range(ATTEMPTS_MAX)):
        try:
            with DirectorySource(data, check=False, copy_to=data.parent) as source:
                if source.get(store_keys.TIP_MARK) is None:
                    return None
                return read(_StoredState(source))
        except (SourceUnreadable, OSError) as error:
            if not attempts_left:
                raise Unavailable(
                    f"{data} cannot be read: {error}",
                    remedy="Run this as root or as the node's user, or stop the node first.",
                ) from None
    raise AssertionError("the last attempt returns or raises")
