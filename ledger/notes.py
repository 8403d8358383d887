"""C2SP signed notes: a short text followed by signature lines, to which anyone can append.

    <text, one or more lines, each ending in a line feed>
    <empty line>
    — <key name> <base64 of (key id ‖ signature)>

The key id is the first 4 bytes of SHA-256(key name ‖ 0x0A ‖ signature type ‖ public key). The types
used here are 0x01 (Ed25519 over the text) and 0x04 (a timestamped cosignature). A verifier ignores
lines of unknown keys, so each verifier chooses which keys to trust. Specification:
c2sp.org/signed-note.
"""

import base64
import binascii
from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import sha256

from ledger.errors import Malformed

ED25519_TYPE = 0x01
COSIGNATURE_TYPE = 0x04

NOTE_BYTES_MAX = 1024 * 1024
"""Maximum size of a note."""

SIGNATURES_MAX = 1_100
"""Maximum number of signature lines on one note."""

_DASH = "\u2014 "


@dataclass(frozen=True, slots=True)
class NoteSignature:
    """One signature line. `key_id` has 4 bytes. The length of `signature` depends on its type."""

    key_name: str
    key_id: bytes
    signature: bytes


@dataclass(frozen=True, slots=True)
class Note:
    """A signed note. `text` ends with a line feed, and the signatures cover exactly these bytes."""

    text: bytes
    signatures: tuple[NoteSignature, ...]

    def to_bytes(self) -> bytes:
        """Encode the note for storage and transmission."""
        lines = [
            f"{_DASH}{line.key_name} "
            f"{base64.b64encode(line.key_id + line.signature).decode('ascii')}\n"
            for line in self.signatures
        ]
        return self.text + b"\n" + "".join(lines).encode()


def key_id(key_name: str, signature_type: int, public_key: bytes) -> bytes:
    """Return the 4-byte id that identifies the key of a signature line."""
    data = key_name.encode() + b"\n" + bytes([signature_type]) + public_key
    return sha256(data).digest()[:4]


def verifier_key(key_name: str, signature_type: int, public_key: bytes) -> str:
    """Format a verifier key for note tools: name+hex key id+base64 of (type ‖ public key)."""
    encoded = base64.b64encode(bytes([signature_type]) + public_key).decode("ascii")
    return f"{key_name}+{key_id(key_name, signature_type, public_key).hex()}+{encoded}"


def parse_note(data: bytes) -> Note:
    """Parse a note without verifying its signatures. Raises Malformed."""
    if len(data) > NOTE_BYTES_MAX:
        raise Malformed("note", f"{len(data)} bytes, at most {NOTE_BYTES_MAX} allowed")
    try:
        text = data.decode("utf-8")
    except UnicodeDecodeError:
        raise Malformed("note", "it is not UTF-8") from None
    if any(character < " " and character != "\n" for character in text):
        raise Malformed("note", "it contains a control character")
    body, separator, tail = text.rpartition("\n\n")
    if not separator or not body or not tail.endswith("\n"):
        raise Malformed("note", "no empty line separates its text from its signatures")
    return Note((body + "\n").encode(), signature_lines(tail[:-1].split("\n")))


def signature_lines(lines: Sequence[str]) -> tuple[NoteSignature, ...]:
    """Parse signature lines, given without line feeds, without verifying them. Raises Malformed."""
    if len(lines) > SIGNATURES_MAX:
        raise Malformed("note", f"{len(lines)} signatures, at most {SIGNATURES_MAX} allowed")
    signatures = []
    for line in lines:
        name, space, encoded = line.removeprefix(_DASH).partition(" ")
        if not line.startswith(_DASH) or not space or not name or "+" in name:
            raise Malformed("note", f"unreadable signature line {line[:40]!r}")
        try:
            raw = base64.b64decode(encoded.encode("ascii"), validate=True)
        except binascii.Error, UnicodeEncodeError:
            raise Malformed("note", "a signature line is not base64") from None
        if len(raw) < 5 or base64.b64encode(raw).decode("ascii") != encoded:
            raise Malformed("note", "a signature line is too short or not canonically encoded")
        signatures.append(NoteSignature(name, raw[:4], raw[4:]))
    return tuple(signatures)
