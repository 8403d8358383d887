"""Operational errors (configuration, keys, disks, ports), and translatable messages.

Every error has a `remedy` that tells the operator what to do.
"""

import difflib
import errno
from collections.abc import Sequence
from typing import Any

RETRY_AFTER_S_MAX = 3_600
"""The longest wait that a source or another node can ask of an application."""


ADMISSION_REMEDY = (
    "Send its enrolment file to another member, who proposes the node for a governance vote."
)
"""The final steps of any remedy that creates a new node."""


class NodeError(Exception):
    """Base class. The message states what is wrong, and `remedy` what to do about it."""

    remedy = "See the node's log."

    def __init__(self, message: str, *, remedy: str | None = None) -> None:
        super().__init__(message)
        if remedy is not None:
            self.remedy = remedy


class SignerError(NodeError):
    """A key cannot sign at the moment. This does not stop the replica."""


class StoreMissing(NodeError):
    """The node's store is not at the configured path. The node's key is still usable."""

    remedy = (
        "Check that the disk is mounted and node.data is correct, then restart the node. Only if "
        "the data directory is permanently lost, create a new node with `concordat-node "
        f"replace-identity --force`. {ADMISSION_REMEDY}"
    )


class IdentityStillUsable(NodeError):
    """The operator asked to replace a node identity that does not need replacing."""

    remedy = (
        "Restart the node. To renew the HTTP TLS certificate, just replace its files. To discard "
        "this identity anyway, add --force; the consortium then has to admit a new node."
    )


class StoreBehind(NodeError):
    """The store was rolled back: it is older than votes or signatures that the node has sent."""

    remedy = (
        "The store may have been restored from a backup. This node must not vote or sign with "
        "its key again. Create a new node with `concordat-node replace-identity`. "
        f"{ADMISSION_REMEDY}"
    )


class UnsupportedVersion(NodeError):
    """Another version of Concordat wrote a file or store (`ledger.errors.check_version`)."""


class StoreInUse(NodeError):
    """Another process has locked the data directory."""

    remedy = "If this node is running, stop it first. Each node needs its own data directory."


class Unavailable(NodeError):
    """An external resource, such as a disk, port or file, is missing or has failed."""


class VaultLocked(Unavailable):
    """A restored vault cannot be used until it has destroyed what expired after its backup."""

    remedy = "Try again when this node has caught up with the ledger."


class SigningUnavailable(Unavailable, SignerError):
    """The node cannot sign at the moment, usually because its PKCS#11 token has failed."""


class ClockUnconfirmed(SigningUnavailable):
    """The node signs nothing, because its clock is too far ahead of its trusted time."""


class StatsNotReady(NodeError):
    """Usage statistics were requested before the node finished computing them."""

    remedy = "Try again in a minute. If the problem persists, check the node's log."


class InternalError(NodeError):
    """An unexpected error, such as running out of memory, interrupted a replica iteration.

    The in-memory state may be inconsistent, so the node exits. The store contains only complete
    iterations.
    """

    remedy = (
        "Restart the node. If it stops again, check that the machine has enough memory, and "
        "report the problem with the node's log."
    )


class ConfigInvalid(NodeError):
    """The configuration is invalid."""

    remedy = "Correct the configuration, then validate it with `concordat-node check`."


class IdentityInvalid(NodeError):
    """The node's keys are unusable, or creating them would overwrite existing files."""


class KeysLost(IdentityInvalid):
    """The node's keys are missing or corrupt, and cannot be regenerated."""

    remedy = (
        "First check that node.keys is correct and its disk is mounted. Only if the keys are "
        "permanently lost, restore the vault's secret from a backup with `concordat-node "
        "restore-vault FILE`, then create a new node with `concordat-node replace-identity "
        f"--force`. {ADMISSION_REMEDY}"
    )


class BackupInvalid(NodeError):
    """A backup cannot be used. Subclasses describe why in `problem`."""

    problem = "cannot be used"

    def __init__(self, detail: str) -> None:
        super().__init__(f"the backup {self.problem}: {detail}")
        self.detail = detail


class BackupTruncated(BackupInvalid):
    """The end of the backup file is missing."""

    problem = "is truncated"
    remedy = "Copy the file again from its original location, or use an older backup."


class BackupDamaged(BackupInvalid):
    """The backup is damaged, or the file is not a backup."""

    problem = "is damaged"
    remedy = (
        "Check that this is the right file. Copy it again from its original location, or use an "
        "older backup."
    )


class BackupForged(BackupInvalid):
    """The backup decrypts, but its content is not what a node of the department wrote."""

    problem = "is not authentic"
    remedy = (
        "Do not use this file or anything in it. Use another backup, and find out who can write to "
        "the place where this one was stored."
    )


class BackupNewer(BackupInvalid):
    """The backup is encrypted in a later version of the age format."""

    problem = "is from a newer version"
    remedy = "Install the version of Concordat that created the backup, or a later one."


class WrongBackupKey(BackupInvalid):
    """The backup is encrypted for a different key."""

    problem = "is encrypted for another key"
    remedy = (
        "Check that this is your department's backup, and use the recovery key that was current "
        "when it was created."
    )


def describe_unavailable(error: Exception) -> tuple[str, str]:
    """Return the code and detail with which peers and clients learn of an `Unavailable`.

    The path and cause of a failure appear only in the local alarms.
    """
    if isinstance(error, VaultLocked | ClockUnconfirmed):
        return "busy", str(error)
    if isinstance(error, SigningUnavailable):
        return "signing-unavailable", (
            "the node cannot use its signing key; its operator can find the cause in the alarms"
        )
    return "disk-unavailable", (
        "the node cannot write to its disk; its operator can find the cause in the alarms"
    )


def did_you_mean(name: str, known: Sequence[str]) -> str:
    """Return an error message suffix that suggests the closest valid name, or lists them all."""
    matches = difflib.get_close_matches(name, known, n=1, cutoff=0.5)
    return f"; did you mean {matches[0]}?" if matches else f"; valid names are: {', '.join(known)}"


def listen_error(clients: str, setting: str, address: str, error: OSError) -> Unavailable:
    """Convert a failure to bind a socket into an error with a remedy.

    Args:
        clients: Who connects to this address, such as "peers".
        setting: Name of the setting that contains the address.
    """
    remedies = {
        errno.EADDRINUSE: (
            "Check whether this node is already running. If another process uses the port, stop "
            f"it or change {setting}."
        ),
        errno.EADDRNOTAVAIL: f"This machine has no such address: correct {setting}.",
        errno.EACCES: f"Only root may listen on a port below 1024: change {setting}.",
    }
    remedy = remedies.get(error.errno or 0, f"Check {setting}.")
    return Unavailable(f"cannot listen for {clients} on {address}: {error.strerror}", remedy=remedy)


class LocalizedText(str):
    """An English string that retains its format pattern and values for later translation.

        LocalizedText("the last backup was created on %(day)s", day="2027-01-31")

    `make messages` extracts the patterns, and `node.web.console.i18n` translates them. To all other
    code this is an ordinary string. A value may itself be a `LocalizedText`.
    """

    __slots__ = ("pattern", "values")

    pattern: str
    values: dict[str, Any]

    def __new__(cls, pattern: str, **values: Any) -> LocalizedText:
        """Substitute `values` for the `%(name)s` placeholders. Without values, `%` is literal."""
        text = super().__new__(cls, pattern % values if values else pattern)
        text.pattern, text.values = pattern, values
        return text

    def __deepcopy__(self, _: object) -> LocalizedText:
        return self  # immutable, like any string


def join_localized(texts: Sequence[str]) -> str:
    """Join strings with commas, keeping them translatable."""
    result = texts[0] if texts else ""
    for text in texts[1:]:
        result = LocalizedText("%(first)s, %(then)s", first=result, then=text)
    return result
