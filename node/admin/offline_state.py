"""The ledger's state in a node's store, read as files: also while the node runs and locks it."""

from collections.abc import Callable
from typing import TypeVar

from audit.sources.directory import DirectorySource
from audit.verify.verifier import Unreadable
from contracts.state import View
from ledger import store_keys
from node.config import Config
from node.errors import Unavailable

TRIES_MAX = 5
"""Limit of attempts to read the store while the running node changes its files."""

Found = TypeVar("Found")


class _StoredState:
    """The contracts' view of a store that is read as files."""

    def __init__(self, source: DirectorySource) -> None:
        self._source = source

    def get(self, key: bytes) -> bytes | None:
        """Return the state value at `key`, or None."""
        return self._source.get(store_keys.state_key(key))


def from_store(config: Config, read: Callable[[View], Found]) -> Found | None:
    """Return what `read` finds in the state. Returns None if this node has no ledger yet.

    Raises Unavailable if the store cannot be read.
    """
    data = config.path(config.node.data)
    if not (data / "CURRENT").exists():
        return None
    for tries_left in reversed(range(TRIES_MAX)):
        try:
            with DirectorySource(data, check=False, copy_to=data.parent) as source:
                if source.get(store_keys.TIP_MARK) is None:
                    return None
                return read(_StoredState(source))
        except (Unreadable, OSError) as error:
            if not tries_left:
                raise Unavailable(
                    f"{data} cannot be read: {error}",
                    remedy="Run this as root or as the node's user, or stop the node first.",
                ) from None
    raise AssertionError("the last try returns or raises")
