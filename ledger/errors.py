"""Errors for invalid external input, each with a remedy.

Programming errors raise TypeError or ValueError instead, and a broken invariant raises
AssertionError.
"""

from collections.abc import Callable
from typing import Any


class LedgerError(Exception):
    """Base class of all errors raised by the ledger's formats and proofs.

    Attributes:
        what: Human-readable name of the invalid object.
        why: What is wrong with it.
    """

    remedy = "Ask the sender for the original."

    def __init__(self, what: str, why: str) -> None:
        why = " ".join(why.splitlines())  # quoted input must not inject line breaks
        super().__init__(f"{what}: {why}")
        self.what = what
        self.why = why


class Malformed(LedgerError):
    """Bytes that are not the canonical encoding of their format."""

    remedy = "It was corrupted in transit or created by other software: fetch it again."


class InvalidText(Malformed):
    """A string that violates the string rules (`ledger.codec`)."""

    remedy = "Remove the character. If you cannot see it, type the text instead of pasting it."


class NewerVersion(LedgerError):
    """Data that only a later version of this software can verify. It may be valid or forged."""

    code = "newer-version"
    remedy = "Install a newer version of Concordat."


class NewerFormatVersion(NewerVersion, Malformed):
    """Bytes that only a later version of this software can read.

    Args:
        unknown: What this version does not know, such as "version 2".

    Attributes:
        known: The value without the unknown parts (`ledger.unknown_fields`), or None.
    """

    def __init__(self, what: str, unknown: str, *, known: Any = None) -> None:
        super().__init__(what, f"this version does not know its {unknown}")
        self.known = known


class OlderFormatVersion(Malformed):
    """A file in a format that only an earlier version of this software can read."""

    remedy = "There is no migration. Use the version that wrote it, or create a new ledger."

    def __init__(self, what: str, declared: object) -> None:
        super().__init__(what, f"it is from an older version of Concordat (format {declared})")


def check_version(what: str, found: int, supported: int, error: Callable[..., Exception]) -> None:
    """Refuse a local file or store unless it has the supported version of its format.

    Args:
        found: 0 if it has no version, because it was written before 0.5.0.
        error: Builds the exception from a message and `remedy`. Its class must not be one that
            callers treat as damage, which they repair or move away.
    """
    if found != supported:
        is_newer = found > supported
        raise error(
            f"{what} is from {'a newer' if is_newer else 'an older'} version of Concordat: its "
            f"format is {found}, and this version reads {supported}",
            remedy=(NewerFormatVersion if is_newer else OlderFormatVersion).remedy,
        )


class WrongFileKind(Malformed):
    """A valid Concordat file of an unexpected kind. `kind` is the actual one, e.g. `genesis`."""

    remedy = "Pass a different file: the command's --help says which kind it expects."

    def __init__(self, what: str, kind: str) -> None:
        super().__init__(what, f"this is a file of the kind `{kind}`")


class BadKey(LedgerError):
    """An invalid public key: of low order, not canonically encoded, or not on the curve."""

    remedy = "Generate a new key with `concordat-node init` or `concordat-node record-key new`."


class BadSignature(LedgerError):
    """A signature that is missing, or is not the specified key's signature over these bytes."""

    remedy = "Compare fingerprints with the signer by telephone and ask for the file again."


class SignatureMissing(BadSignature):
    """A genesis that not all founders have signed."""

    remedy = "Use the file in which `concordat consortium merge` has combined all signatures."


class ConflictingGenesis(LedgerError):
    """A genesis that a department must not sign, because it has signed a conflicting one."""

    remedy = "Sign that one. Remove it and try again only if everyone agrees that it is unused."


class ProofMismatch(LedgerError):
    """A proof that does not lead to the expected root."""

    remedy = "Do not rely on it; ask another node for a proof under the same checkpoint."


class CertificateRefused(LedgerError):
    """A certificate that is not valid for this ledger."""

    remedy = "Do not rely on it; ask another node for its newest certificate."


class SignatureRuleViolated(LedgerError):
    """The installed cryptographic library failed the signature self-test."""

    remedy = "Do not run a node here: install the library versions of requirements.lock."


class RulesNotInForce(ValueError):
    """A programming error: the node tried to send a value that its peers cannot read yet."""

    def __init__(self, what: str, *, required: int, rules: int) -> None:
        super().__init__(
            f"{what} was not sent: it needs rules version {required}, but {rules} is in force. "
            "The sender must check `Node.rules` first; report this as a bug in Concordat."
        )
