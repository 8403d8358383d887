"""The recovery key of a department: a private key that stands on paper alone.

`init` draws it, shows it once and keeps only its public halves. It opens the node's backups as an
X25519 key in the form of `age`. As an Ed25519 key, which is derived from it, it stands in the
department's enrolment and enrols a new record key (`contracts.keys`).
"""

import hmac
from hashlib import sha256

from pyrage import IdentityError, RecipientError, x25519

from ledger.signatures import Signer
from node.errors import ConfigInvalid

_PREFIX = "AGE-SECRET-KEY-1"
_GROUP = 6


class RecoveryKey:
    """The private recovery key, for as long as a command needs it."""

    def __init__(self, identity: x25519.Identity) -> None:
        self.identity = identity
        seed = hmac.digest(str(identity).encode(), b"concordat/recovery/v1", sha256)
        self.signer = Signer(seed)

    def __repr__(self) -> str:
        return f"RecoveryKey({self.recipient})"

    @classmethod
    def draw(cls) -> "RecoveryKey":
        """Draw a new one."""
        return cls(x25519.Identity.generate())

    @classmethod
    def read(cls, text: str) -> "RecoveryKey":
        """Read what a person typed from paper, or the file of `age-keygen`. Raises ConfigInvalid.

        Spaces, capitals and lines that begin with "#" do not count.
        """
        lines = [line for line in text.splitlines() if not line.startswith("#")]
        try:
            return cls(x25519.Identity.from_str("".join("".join(lines).split()).upper()))
        except (IdentityError, UnicodeError):
            raise ConfigInvalid(
                "this is no recovery key: its checksum does not fit",
                remedy="Compare it with the paper, group by group. It begins with AGE-SECRET-KEY-1 "
                "and has no letter B, I or O.",
            ) from None

    @property
    def recipient(self) -> str:
        """The public key for which backups are encrypted, `age1…`."""
        return str(self.identity.to_public())

    def for_paper(self) -> str:
        """Return the private key in groups of letters, to write down."""
        text = str(self.identity)
        start = len(_PREFIX)
        groups = (text[place : place + _GROUP] for place in range(start, len(text), _GROUP))
        return " ".join((text[:start], *groups))


def parse_recipient(text: str) -> x25519.Recipient:
    """Return the public key of `node.backups_for`. Raises ConfigInvalid."""
    try:
        return x25519.Recipient.from_str("".join(text.split()).lower())
    except RecipientError:
        raise ConfigInvalid(
            f"node.backups_for = {text!r} is no public key of the form age1…",
            remedy="Put the line `backups_for` that `concordat-node init` printed or wrote under "
            "[node], or the public key of `age-keygen`.",
        ) from None
