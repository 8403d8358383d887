"""`node.exchange.subject_tags`: how a consumer's node checks the proofs of tags."""

import asyncio
import threading
from typing import Any

import pytest

from contracts.subjects import subject_tag, tag_proof, verify_tag_proof
from ledger.vrf import VrfKey
from node.exchange import subject_tags
from node.exchange.subject_tags import TagVerifier

KEY, GRANT = VrfKey(bytes(32)), bytes(32)


def test_proofs_about_many_people_take_one_thread_at_a_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Else an app that names many people again and again holds up all exchanges of its node."""
    at_work: set[int] = set()
    together = []

    def watched(*proof: Any) -> bytes | None:
        at_work.add(threading.get_ident())
        together.append(len(at_work))
        try:
            return verify_tag_proof(*proof)
        finally:
            at_work.discard(threading.get_ident())

    async def asked(checked: TagVerifier, first: int) -> None:
        people = [f"SYN-{number}" for number in range(first, first + 10)]
        proofs = b"".join([tag_proof(KEY, GRANT, each) for each in people])
        tags = await checked.verify(KEY.public_key, GRANT, people, proofs)
        assert tags == [subject_tag(KEY, GRANT, each) for each in people]

    async def scene() -> None:
        checked = TagVerifier()
        await asyncio.gather(*(asked(checked, first) for first in range(0, 60, 10)))

    monkeypatch.setattr(subject_tags, "verify_tag_proof", watched)
    asyncio.run(scene())
    assert len(together) == 60 and max(together) == 1
