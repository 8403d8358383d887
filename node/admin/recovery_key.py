"""A department's recovery key: a private key that is kept only on paper.

`init` generates it, shows it once and does not store it. As an age X25519 identity, it decrypts the
node's backups. Two keys derive from it: one that authenticates backups (`node.admin.backup_key`),
and an Ed25519 key that is listed in the department's enrolment and can authorize a new record key
(`contracts.keys`).
"""

import hmac
from hashlib import sha256

from pyrage import IdentityError, x25519

from ledger.signatures import Signer
from node.errors import ConfigInvalid

_PREFIX = "AGE-SECRET-KEY-1"
_GROUP_LENGTH = 6


class RecoveryKey:
    """The private recovery key, held in memory for the duration of one command."""

    def __init__(self, identity: x25519.Identity) -> None:
        self.identity = identity
        seed = hmac.digest(str(identity).encode(), b"concordat/recovery/v1", sha256)
        self.signer = Signer(seed)

    def __repr__(self) -> str:
        return f"RecoveryKey({self.recipient})"

    @classmethod
    def generate(cls) -> RecoveryKey:
        """Generate a random recovery key."""
        return cls(x25519.Identity.generate())

    @classmethod
    def parse(cls, text: str) -> RecoveryKey:
        """Parse a key as typed from paper or written by `age-keygen`. Raises ConfigInvalid.

        Whitespace, letter case and lines that start with "#" are ignored.
        """
        lines = [line for line in text.splitlines() if not line.startswith("#")]
        try:
            return cls(x25519.Identity.from_str("".join("".join(lines).split()).upper()))
        except IdentityError, UnicodeError:
            raise ConfigInvalid(
                "this is not a recovery key: its checksum does not match",
                remedy=(
                    "Compare it with the paper copy, group by group. It starts with "
                    "AGE-SECRET-KEY-1, and the rest has no letter B, I or O."
                ),
            ) from None

    @property
    def recipient(self) -> str:
        """The public key for which backups are encrypted, `age1…`."""
        return str(self.identity.to_public())

    def format_for_paper(self) -> str:
        """Return the private key in short groups of characters that are easy to write down."""
        text = str(self.identity)
        start = len(_PREFIX)
        groups = (
            text[offset : offset + _GROUP_LENGTH]
            for offset in range(start, len(text), _GROUP_LENGTH)
        )
        return " ".join((text[:start], *groups))
