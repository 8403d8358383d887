"""Search for ids by their beginning. Tables show only 16 characters, and people copy these."""

from itertools import islice

from audit.evidence.forks import KeyValueReader
from contracts.state import grant_key, proposal_key, record_key_key
from ledger import store_keys

SHORT_MIN = 8
"""Least number of characters to search for."""

KEYS = {
    "grant": store_keys.state_key(grant_key(b"")),
    "proposal": store_keys.state_key(proposal_key(b"")),
    "record key": store_keys.state_key(record_key_key(b"")),
    "record": store_keys.record_key(b""),
}
"""The store's key prefix of each kind of id."""


def ids_of(source: KeyValueReader, text: str, *, what: str) -> list[str]:
    """Return at most two ids of this kind that begin with `text`, lower-case hexadecimal."""
    prefix, half = KEYS[what], len(text) % 2
    first, last = (prefix + bytes.fromhex(text + half * digit) for digit in "0f")
    found = source.scan(first, last + b"\xff" * 32)
    return [key[len(prefix) :].hex() for key, _ in islice(found, 2)]
