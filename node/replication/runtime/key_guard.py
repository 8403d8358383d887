"""Keeps a node from signing with keys that are retired, or whose store was rolled back."""

from contextlib import suppress
from pathlib import Path

from node.errors import StoreBehind
from node.replication.credentials.identity import (
    Identity,
    destroy_keys,
    load_identity,
    mark_keys_disabled,
    read_disabled_marker,
)
from node.replication.replica.rollback_guard import ReplicaStatus
from node.replication.storage.leveldb import LedgerStore, check_store
from node.replication.storage.watermark import WatermarkFile

DISABLING_STATUSES = tuple(status.value for status in ReplicaStatus if status.disables_key)


class KeyGuard:
    """Loads a node's keys and records, in a marker file beside them, when they are disabled.

    Attributes:
        reason: Why the keys are disabled, for operators. Empty while they are usable.
    """

    def __init__(self, directory: Path) -> None:
        self.reason = ""
        self._directory = directory

    def load_identity(self) -> Identity:
        """Load the keys.

        Raises:
            NodeError: The keys are missing or unreadable.
        """
        try:
            return load_identity(self._directory)
        finally:
            marker = read_disabled_marker(self._directory)
            if marker is not None and marker.status == ReplicaStatus.RETIRED.value:
                with suppress(OSError):  # the node may have been killed before destroying them
                    destroy_keys(self._directory)

    def disable_if_rolled_back(self, store: LedgerStore, watermark: WatermarkFile) -> str | None:
        """Disable the keys if the store is behind its watermark.

        Returns:
            The status in the marker file, or None if the keys are usable.
        """
        marker = read_disabled_marker(self._directory)
        if marker is not None:
            status, self.reason = marker
            return status
        try:
            check_store(watermark.read(), store)
        except StoreBehind as error:
            self.disable(ReplicaStatus.ROLLED_BACK.value, str(error))
            return ReplicaStatus.ROLLED_BACK.value
        return None

    def disable(self, status: str, reason: str) -> None:
        """Write the marker file, and destroy the keys if the node is retired."""
        self.reason = reason
        mark_keys_disabled(self._directory, status=status, detail=reason)
        if status == ReplicaStatus.RETIRED.value:
            destroy_keys(self._directory)


def replica_status(marker_status: str) -> ReplicaStatus:
    """Convert the status in a marker file. An unknown status counts as a rollback."""
    return (
        ReplicaStatus(marker_status)
        if marker_status in DISABLING_STATUSES
        else ReplicaStatus.ROLLED_BACK
    )
