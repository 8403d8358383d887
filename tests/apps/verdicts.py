"""What each of the two verifiers says of the same bytes, and changes to proofs that try both.

The auditor's verifier is `audit.proofs`; the client's shares no code with it. `Comparison` asks
both and counts: each verdict has to be the same, and what a proof shows too.
"""

import base64
import json
import random
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from copy import deepcopy
from typing import Any

from concordat_client import proofs, trust
from concordat_client.errors import InvalidProof as ClientRefuses

from audit.proofs.check import VerifiedProof, check_proof
from audit.proofs.format import InvalidProof
from ledger.genesis import GenesisFile


class Comparison:
    """Both verifiers under one genesis. counts: proofs by `accepted` and `refused`."""

    def __init__(self, genesis: GenesisFile, voters: bytes | None = None) -> None:
        self._genesis, self._voters = genesis, voters
        self._trust = trust.TrustRoot(genesis.to_json(), voters)
        self.counts: Counter[str] = Counter()

    def judge(self, proof: bytes) -> bool:
        """Whether both accept the proof. Fails if they do not agree."""
        one: VerifiedProof | None = None
        other: proofs.VerifiedProof | None = None
        with suppress(InvalidProof):
            one = check_proof(proof, self._genesis, self._voters)
        with suppress(ClientRefuses):
            other = proofs.check_proof(proof, self._trust)
        assert (one is None) == (other is None), f"one accepts, one refuses: {proof!r}"
        if one is not None and other is not None:
            assert (one.kind, one.time_ms, one.signers, one.voters) == (
                *(other.kind, other.time_ms, other.signers, other.voters),
            )
            assert one.checkpoint.root == other.checkpoint.root
            assert is_same(one.facts, other.facts), (one.facts, other.facts)
        self.counts["refused" if one is None else "accepted"] += 1
        return one is not None


def is_same(one: Any, other: Any) -> bool:
    """Whether two statements say the same, though one may have left out names of fields."""
    if isinstance(one, dict) and isinstance(other, dict):
        return one.keys() == other.keys() and all(is_same(one[k], other[k]) for k in one)
    if isinstance(other, dict):
        other = list(other.values())
    if isinstance(one, list | tuple) and isinstance(other, list):
        return len(one) == len(other) and all(map(is_same, one, other))
    return bool(one == other)


def flipped(proof: bytes, chance: random.Random, step: int = 1) -> Iterator[bytes]:
    """The file with one bit changed, at each place or at one of every `step`."""
    for place in range(chance.randrange(step), len(proof), step):
        changed = bytearray(proof)
        changed[place] ^= 1 << chance.randrange(8)
        yield bytes(changed)


def rewritten(proof: bytes, chance: random.Random, step: int = 1) -> Iterator[bytes]:
    """The file with one value changed and spelled as it has to be, so that no reader stops early.

    Bits within base64 and hexadecimal change, numbers become their neighbours, members and items
    go, come twice or change places.
    """
    content = json.loads(proof)
    paths = [path for path in _paths(content) if chance.randrange(step) == 0]
    for path in paths:
        for change in _changes(_at(content, path), chance):
            again = deepcopy(content)
            _at(again, path[:-1])[path[-1]] = change
            yield json.dumps(again, indent=1, ensure_ascii=False).encode() + b"\n"


def _paths(value: Any, before: tuple[Any, ...] = ()) -> Iterator[tuple[Any, ...]]:
    if before:
        yield before
    if isinstance(value, dict | list):
        for key, each in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _paths(each, (*before, key))


def _at(value: Any, path: tuple[Any, ...]) -> Any:
    for key in path:
        value = value[key]
    return value


def _changes(value: Any, chance: random.Random) -> Iterator[Any]:
    match value:
        case bool() | None:
            yield ""
        case int():
            yield from (value + 1, value - 1, value + 2**63, float(value))
        case str() if value:
            yield value[:-1]
            raw = bytearray(_raw(value))
            if raw:
                place = chance.randrange(len(raw))
                raw[place] ^= 1 << chance.randrange(8)
                same = raw.hex() if len(value) == 64 else base64.b64encode(raw).decode()
                yield from (same, base64.b64encode(raw[:-32]).decode())
            yield None
        case list() if value:
            yield from (value[1:], value[:-1], value[::-1], [*value, value[0]], [])
        case dict():
            items = list(value.items())
            yield from (dict(items[1:]), dict(items[::-1]), value | {"more": 1}, None)


def _raw(value: str) -> bytes:
    try:
        return bytes.fromhex(value) if len(value) == 64 else base64.b64decode(value, validate=True)
    except ValueError:
        return b""
