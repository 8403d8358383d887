"""Differential testing of the two proof verifiers, with proof mutators.

The auditor's verifier (`audit.proofs`) and the client's share no code. They must reach the same
verdict on every input and report the same facts for every valid proof.
"""

import base64
import json
import random
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from copy import deepcopy
from typing import Any

from concordat_client import errors, proofs, trust
from concordat_client.errors import InvalidProof as ClientRefuses
from support.browser_verifier import is_same

from audit.proofs.format import InvalidProof
from audit.proofs.verify import VerifiedProof, check_proof
from ledger.errors import NewerVersion
from ledger.genesis import GenesisFile


class VerifierComparison:
    """Runs both verifiers against one genesis file.

    Attributes:
        counts: Number of proofs per verdict, `accepted` or `refused`.
    """

    def __init__(self, genesis: GenesisFile, voters: bytes | None = None) -> None:
        self._genesis, self._voters = genesis, voters
        self._trust = trust.TrustRoot(genesis.to_json(), voters)
        self.counts: Counter[str] = Counter()

    def compare_verdicts(self, proof: bytes) -> bool:
        """Assert that both verifiers agree, and return whether they accept the proof."""
        by_auditor: VerifiedProof | None = None
        by_client: proofs.VerifiedProof | None = None
        with suppress(InvalidProof, NewerVersion):
            by_auditor = check_proof(proof, self._genesis, self._voters)
        with suppress(ClientRefuses, errors.NewerVersion):
            by_client = proofs.check_proof(proof, self._trust)
        assert (by_auditor is None) == (by_client is None), f"one accepts, one refuses: {proof!r}"
        if by_auditor is not None and by_client is not None:
            assert (by_auditor.kind, by_auditor.time_ms, by_auditor.signers, by_auditor.voters) == (
                *(by_client.kind, by_client.time_ms, by_client.signers, by_client.voters),
            )
            assert by_auditor.checkpoint.root == by_client.checkpoint.root
            assert is_same(by_auditor.facts, by_client.facts), (by_auditor.facts, by_client.facts)
        self.counts["refused" if by_auditor is None else "accepted"] += 1
        return by_auditor is not None


def flip_bits(proof: bytes, rng: random.Random, step: int = 1) -> Iterator[bytes]:
    """Yield copies of the file with one bit flipped, for every `step`-th byte."""
    for offset in range(rng.randrange(step), len(proof), step):
        changed = bytearray(proof)
        changed[offset] ^= 1 << rng.randrange(8)
        yield bytes(changed)


def mutate_json(proof: bytes, rng: random.Random, step: int = 1) -> Iterator[bytes]:
    """Yield copies of the file with one value changed, still in canonical form.

    Canonical output gets past the parser, so the deeper checks run. Mutations flip bits in base64
    and hex strings, change numbers by one, and drop, duplicate or reorder members and items.
    """
    content = json.loads(proof)
    paths = [path for path in _paths(content) if rng.randrange(step) == 0]
    for path in paths:
        for change in _mutations(_get_at(content, path), rng):
            mutated = deepcopy(content)
            _get_at(mutated, path[:-1])[path[-1]] = change
            yield json.dumps(mutated, indent=1, ensure_ascii=False).encode() + b"\n"


def _paths(value: Any, prefix: tuple[Any, ...] = ()) -> Iterator[tuple[Any, ...]]:
    if prefix:
        yield prefix
    if isinstance(value, dict | list):
        for key, each in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _paths(each, (*prefix, key))


def _get_at(value: Any, path: tuple[Any, ...]) -> Any:
    for key in path:
        value = value[key]
    return value


def _mutations(value: Any, rng: random.Random) -> Iterator[Any]:
    match value:
        case bool() | None:
            yield ""
        case int():
            yield from (value + 1, value - 1, value + 2**63, float(value))
        case str() if value:
            yield value[:-1]
            raw = bytearray(_decode(value))
            if raw:
                offset = rng.randrange(len(raw))
                raw[offset] ^= 1 << rng.randrange(8)
                encoded = raw.hex() if len(value) == 64 else base64.b64encode(raw).decode()
                yield from (encoded, base64.b64encode(raw[:-32]).decode())
            yield None
        case list() if value:
            yield from (value[1:], value[:-1], value[::-1], [*value, value[0]], [])
        case dict():
            items = list(value.items())
            yield from (dict(items[1:]), dict(items[::-1]), value | {"more": 1}, None)


def _decode(value: str) -> bytes:
    try:
        return bytes.fromhex(value) if len(value) == 64 else base64.b64decode(value, validate=True)
    except ValueError:
        return b""
