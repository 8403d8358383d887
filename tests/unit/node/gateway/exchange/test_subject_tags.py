"""`subject_tags`: verification of tag proofs on the consumer's node."""

import asyncio
import threading
from typing import Any

import pytest

from contracts.subjects import get_proven_tag, subject_tag, tag_proof
from ledger.vrf import VrfKey
from node.gateway.exchange import subject_tags
from node.gateway.exchange.subject_tags import TagVerifier

KEY, GRANT = VrfKey(bytes(32)), bytes(32)


def test_large_proof_batches_are_verified_in_one_thread_at_a_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise repeated queries about many subjects could stall every exchange of the node."""
    active_threads: set[int] = set()
    concurrency = []

    def watched(*proof: Any) -> bytes | None:
        active_threads.add(threading.get_ident())
        concurrency.append(len(active_threads))
        try:
            return get_proven_tag(*proof)
        finally:
            active_threads.discard(threading.get_ident())

    async def verify_batch(verifier: TagVerifier, first: int) -> None:
        people = [f"SYN-{number}" for number in range(first, first + 10)]
        proofs = b"".join([tag_proof(KEY, GRANT, each) for each in people])
        tags = await verifier.get_proven_tags(KEY.public_key, GRANT, people, proofs)
        assert tags == [subject_tag(KEY, GRANT, each) for each in people]

    async def scenario() -> None:
        verifier = TagVerifier()
        await asyncio.gather(*(verify_batch(verifier, first) for first in range(0, 60, 10)))

    monkeypatch.setattr(subject_tags, "get_proven_tag", watched)
    asyncio.run(scenario())
    assert len(concurrency) == 60 and max(concurrency) == 1
