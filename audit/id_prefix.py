"""Resolves abbreviated ids. Tables show only the first 16 characters, which users copy."""

from itertools import islice

from audit.evidence.forks import KeyValueReader
from contracts.state import grant_key, proposal_key, record_key_key
from ledger import store_keys

PREFIX_LENGTH_MIN = 8
"""Minimum length of an id prefix, in hexadecimal digits."""

KEY_PREFIXES = {
    "grant": store_keys.state_key(grant_key(b"")),
    "proposal": store_keys.state_key(proposal_key(b"")),
    "record key": store_keys.state_key(record_key_key(b"")),
    "record": store_keys.record_key(b""),
}
"""The store key prefix for each kind of id."""


def find_ids(source: KeyValueReader, hex_prefix: str, *, kind: str) -> list[str]:
    """Return up to two ids that start with a lower-case hexadecimal prefix.

    Two are enough to show that the prefix is ambiguous. `kind` is a key of `KEY_PREFIXES`.
    """
    prefix, padding = KEY_PREFIXES[kind], len(hex_prefix) % 2
    first, last = (prefix + bytes.fromhex(hex_prefix + padding * digit) for digit in "0f")
    entries = source.scan(first, last + b"\xff" * 32)
    return [key[len(prefix) :].hex() for key, _ in islice(entries, 2)]
