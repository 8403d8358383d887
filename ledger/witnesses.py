"""The client side of the C2SP witness protocol: requests to witnesses, and their cosignatures.

    old <size of the previous checkpoint>     POST <witness>/add-checkpoint (c2sp.org/tlog-witness)
    <hash, base64>                            zero to 63 lines: consistency proof (RFC 9162 §2.1.4)

    <checkpoint as a signed note>             (c2sp.org/tlog-checkpoint)

A witness responds with signature lines (c2sp.org/tlog-cosignature). An Ed25519 cosignature covers
"cosignature/v1", a line "time <Unix seconds>" and the note's text. This module performs no I/O.
"""

import base64
import binascii
from dataclasses import dataclass

from ledger.errors import Malformed
from ledger.notes import (
    COSIGNATURE_TYPE,
    ED25519_TYPE,
    Note,
    NoteSignature,
    key_id,
    signature_lines,
    verifier_key,
)
from ledger.signatures import is_valid_signature

PUBLIC_KEY_BYTES = {ED25519_TYPE: 32, COSIGNATURE_TYPE: 32}
"""Length of a public key, by signature type."""

TIMESTAMP_BYTES = 8
"""Length of the big-endian timestamp that precedes the signature in a cosignature."""

NAME_BYTES_MAX = 255
"""Maximum length of a key name, in bytes of UTF-8."""


@dataclass(frozen=True, slots=True)
class VerifierKey:
    """A log's or witness's public key in the format of note tools (c2sp.org/signed-note)."""

    name: str
    signature_type: int
    public_key: bytes

    def __str__(self) -> str:
        return verifier_key(self.name, self.signature_type, self.public_key)

    @property
    def key_id(self) -> bytes:
        """The 4 bytes that this key's signature lines carry."""
        return key_id(self.name, self.signature_type, self.public_key)

    def matches(self, line: NoteSignature) -> bool:
        """Return True if a signature line refers to this key. Does not verify the signature."""
        return (line.key_name, line.key_id) == (self.name, self.key_id)


@dataclass(frozen=True, slots=True)
class AddCheckpoint:
    """A request to a witness. `old_size` is the tree size at which the consistency proof starts."""

    old_size: int
    proof: tuple[bytes, ...]
    note: Note

    def to_bytes(self) -> bytes:
        """Return the request's body."""
        hashes = "".join(f"{base64.b64encode(digest).decode('ascii')}\n" for digest in self.proof)
        return f"old {self.old_size}\n{hashes}\n".encode("ascii") + self.note.to_bytes()


def parse_verifier_key(text: str) -> VerifierKey:
    """Parse a verifier key: name+key id+base64 of (type ‖ public key). Raises Malformed."""
    name, _, rest = text.partition("+")
    identifier, _, encoded = rest.partition("+")
    try:
        raw = base64.b64decode(encoded.encode("ascii"), validate=True)
    except binascii.Error, UnicodeEncodeError:
        raise Malformed("verifier key", f"{text[:60]!r} has no base64 at its end") from None
    if not name or len(name.encode()) > NAME_BYTES_MAX or not raw:
        raise Malformed("verifier key", f"{text[:60]!r} is not name+key id+base64")
    if len(raw) - 1 != PUBLIC_KEY_BYTES.get(raw[0]):
        raise Malformed("verifier key", f"{name}: a key of type {raw[0]} is not of this length")
    key = VerifierKey(name, raw[0], raw[1:])
    if key.key_id.hex() != identifier:
        raise Malformed("verifier key", f"{name}: its key id does not match its name and key")
    return key


def parse_cosignatures(body: bytes) -> tuple[NoteSignature, ...]:
    """Parse a witness's response: one or more signature lines. Raises Malformed."""
    try:
        text = body.decode("utf-8")
    except UnicodeDecodeError:
        raise Malformed("response", "it is not UTF-8") from None
    if not text.endswith("\n"):
        raise Malformed("response", "its last line does not end")
    return signature_lines(text[:-1].split("\n"))


def is_valid_cosignature(line: NoteSignature, text: bytes, key: VerifierKey) -> bool:
    """Return True if a signature line is the key's cosignature on a note's text.

    The format is `cosignature/v1` of c2sp.org/tlog-cosignature: a timestamp in Unix seconds, below
    2**63, followed by an Ed25519 signature of 64 bytes.
    """
    if not key.matches(line) or len(line.signature) != TIMESTAMP_BYTES + 64:
        return False
    timestamp_s = int.from_bytes(line.signature[:TIMESTAMP_BYTES], "big")
    message = f"cosignature/v1\ntime {timestamp_s}\n".encode("ascii") + text
    return timestamp_s < 2**63 and is_valid_signature(
        key.public_key, message, line.signature[TIMESTAMP_BYTES:]
    )
