"""Errors in a node's surroundings, each with a remedy, and texts that a page can translate.

The surroundings are configuration, keys, disks and ports.
"""

import difflib
import errno
from collections.abc import Sequence
from typing import Any

from node.replica.errors import ADMISSION, NodeError


class StoreMissing(NodeError):
    """A store that is not where this node has written one. The node's key is still good."""

    remedy = (
        "Is its disk mounted, and node.data right? Correct that and start the node again. Only if "
        "the ledger's folder is lost for good: `concordat-node replace-identity --force` makes a "
        f"new node. {ADMISSION}"
    )


class StillGood(NodeError):
    """A request to replace a node's identity although nothing says that it must be replaced."""

    remedy = (
        "Start the node again. A new TLS certificate for apps needs none of this: put its files in "
        "place. To give this identity up nevertheless, add --force: the consortium then has to "
        "admit a new node."
    )


class StoreBehind(NodeError):
    """A store that is older than the promises that this node has made to others."""

    remedy = (
        "Was a backup restored? This node must not vote or sign again under its key: "
        f"`concordat-node replace-identity` makes a new node. {ADMISSION}"
    )


class StoreInUse(NodeError):
    """A data directory that another process has open."""

    remedy = "If this node runs, stop it first. Two nodes need two data directories."


class Unavailable(NodeError):
    """A missing or broken thing outside the node: a disk, a port, a file."""


class StatsNotReady(NodeError):
    """A question about who reads data, before the node has counted that."""

    remedy = "Try again in a minute. If it stays so, see the node's log."


class InternalFault(NodeError):
    """An unexpected fault in the middle of a turn; lack of memory is one.

    The node's memory may hold half a turn, so the node ends. The store has only whole turns.
    """

    remedy = (
        "Start it again. If it stops again, report it with the node's log, and see whether the "
        "machine has enough memory."
    )


class ConfigInvalid(NodeError):
    """A configuration that cannot be used."""

    remedy = "Correct the file named here; `concordat-node doctor` looks at all of it."


class IdentityInvalid(NodeError):
    """Keys that cannot be used, or that would overwrite others."""


class KeysLost(IdentityInvalid):
    """Keys that are missing or damaged. Nobody can make the same ones again."""

    remedy = (
        "Is node.keys right, and its disk mounted? Correct that first. Only if the keys are lost "
        "for good: `concordat-node restore-vault FILE` takes the vault's secret from a backup. "
        f"After that, `concordat-node replace-identity --force` makes a new node. {ADMISSION}"
    )


class BackupRefused(NodeError):
    """A backup that cannot be used. fault: what is wrong with it."""

    fault = "cannot be used"

    def __init__(self, detail: str) -> None:
        super().__init__(f"the backup {self.fault}: {detail}")


class BackupTruncated(BackupRefused):
    """A backup whose end is missing."""

    fault = "is cut off"
    remedy = "Copy the file again from where it was made, or take an older backup."


class BackupDamaged(BackupRefused):
    """A backup that is damaged, or a file that is not a backup."""

    fault = "is damaged"
    remedy = "Is it the right file? Copy it again from where it was made, or take an older backup."


class BackupNewer(BackupRefused):
    """A backup of a later version of Concordat."""

    fault = "is of a newer version"
    remedy = "Install the version of Concordat that made the backup, or a later one."


class WrongBackupKey(BackupRefused):
    """A backup that another key opens."""

    fault = "is for another key"
    remedy = (
        "Is it this department's backup? Then take the paper with the recovery key that the node "
        "had when it made this backup."
    )


def did_you_mean(name: str, known: Sequence[str]) -> str:
    """Return the end of a sentence: the known name most like a mistyped one, or else all."""
    near = difflib.get_close_matches(name, known, n=1, cutoff=0.5)
    return f"; did you mean {near[0]}?" if near else f"; known are: {', '.join(known)}"


def cannot_listen(whom: str, setting: str, address: str, error: OSError) -> Unavailable:
    """Return the error for an address at which the node cannot listen.

    whom: the expected clients. setting: the address's name.
    """
    remedies = {
        errno.EADDRINUSE: "Does this node run already? If another program listens there, end it, "
        f"or change {setting}.",
        errno.EADDRNOTAVAIL: f"This machine has no such address: correct {setting}.",
        errno.EACCES: f"Only root may listen on a port below 1024: change {setting}.",
    }
    remedy = remedies.get(error.errno or 0, f"Is {setting} right?")
    return Unavailable(f"cannot listen for {whom} on {address}: {error.strerror}", remedy=remedy)


# Texts for people.


class LocalizedText(str):
    """An English text that remembers its pattern and the values in it.

        Text("the last one was made on %(day)s", day="2027-01-31")

    It is an ordinary string for everybody else. `node.console.i18n` collects the patterns, and
    translates them with their values. A value can be a Text itself.
    """

    __slots__ = ("pattern", "values")

    pattern: str
    values: dict[str, Any]

    def __new__(cls, pattern: str, **values: Any) -> "LocalizedText":
        """Put the values in place of each `%(name)s`. Without values, `%` is an ordinary sign."""
        made = super().__new__(cls, pattern % values if values else pattern)
        made.pattern, made.values = pattern, values
        return made

    def __deepcopy__(self, _: object) -> "LocalizedText":
        return self  # like every string


def joined(texts: Sequence[str]) -> str:
    """Join texts with commas."""
    made = texts[0] if texts else ""
    for text in texts[1:]:
        made = LocalizedText("%(first)s, %(then)s", first=made, then=text)
    return made
