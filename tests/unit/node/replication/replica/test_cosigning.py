"""`cosigning`: one voter's wrong clock cannot invalidate a certificate."""

from types import SimpleNamespace
from typing import Any

import pytest

from ledger.blocks import VoterSets
from ledger.checkpoints import Certificate, Checkpoint, Cosignature, SignedCheckpoint
from node.errors import SignerError
from node.replication.replica.cosigning import Cosigner, is_same_day

DAY_S = 86_400
VOTERS = tuple(bytes([number]) * 32 for number in range(1, 4))
BLOCK = Checkpoint(bytes(32), 1, 2, bytes(32))


def make_cosigner(buffer: Any) -> Cosigner:
    chain: Any = SimpleNamespace(
        byzantine_voters=0,
        voter_change_height=0,
        tip=SimpleNamespace(height=0),
        checkpoint_at=lambda height: None,
        changes_voters=lambda height: False,
    )
    outside: Any = SimpleNamespace(store=SimpleNamespace(scan=lambda *_, **__: iter(())))
    return Cosigner(
        ledger_id=bytes(32), node_id=VOTERS[0], chain=chain, buffer=buffer, environment=outside
    )


@pytest.mark.parametrize(("clock_s", "checked"), [(2**53 - 1, 2), (2**53, 0), (2**62, 0)])
def test_signature_with_timestamp_beyond_javascript_range_is_ignored(
    clock_s: int, checked: int
) -> None:
    cosigning = make_cosigner(SimpleNamespace(get=lambda key: None))
    sets = VoterSets(VOTERS)
    block = SimpleNamespace(header=SimpleNamespace(voters=sets))
    appended: Any = SimpleNamespace(checkpoint=BLOCK, voters_before=sets, block=block)
    cosigning.on_executed(appended, collect=True, sign=False)
    for voter, time_s in ((VOTERS[1], 5), (VOTERS[2], clock_s)):
        signed = SignedCheckpoint(1, BLOCK.tree_size, BLOCK.root, time_s, bytes(64))
        cosigning.receive_signatures(voter, [signed])
    assert len(cosigning.take_jobs()) == checked


@pytest.mark.parametrize("still_s", [0, 2**40])
def test_stopped_clock_does_not_merge_two_days(still_s: int) -> None:
    def certificate(*clocks_s: int) -> Certificate:
        signers = [Cosignature(*each, bytes(64)) for each in zip(VOTERS, clocks_s, strict=False)]
        return Certificate.of(BLOCK, signers)

    for others in (1, 2):
        one, other = (certificate(still_s, *[day * DAY_S] * others) for day in (5, 6))
        assert not is_same_day(one, other) and is_same_day(one, one)


def test_last_certificate_of_predecessor_ledger_is_retained() -> None:
    """It may be the only certificate of a voter change that the successor ledger does not track."""
    deleted: list[bytes] = []
    kept = {"get": lambda key: None, "put_lazily": lambda key, value: None}
    cosigning = make_cosigner(SimpleNamespace(**kept, delete_lazily=deleted.append))
    signers = [Cosignature(VOTERS[0], 5, bytes(64))]
    for ledger_id, height, count in ((bytes([1]) * 32, 1, 0), (bytes(32), 2, 0), (bytes(32), 3, 1)):
        cosigning._store_certificate(
            Certificate.of(Checkpoint(ledger_id, height, 2, bytes(32)), signers)
        )
        assert len(deleted) == count


def test_voter_change_that_could_not_be_signed_is_signed_before_later_blocks() -> None:
    """Signed heights only increase, so signing block 2 first would leave block 1 uncertified."""
    is_available = False

    def sign_checkpoint(_: bytes) -> bytes:
        if not is_available:
            raise SignerError("the token is missing")
        return bytes(64)

    cosigner: Any = make_cosigner(SimpleNamespace(get=lambda key: None, put=lambda *_: None))
    cosigner._environment.clock = SimpleNamespace(now_ms=lambda: 5_000)
    cosigner._environment.signer = SimpleNamespace(sign_checkpoint=sign_checkpoint)

    def execute(height: int, before: VoterSets) -> None:
        cosigner._chain.tip.height = height
        block = SimpleNamespace(header=SimpleNamespace(voters=VoterSets(VOTERS)))
        checkpoint = Checkpoint(bytes(32), height, height + 1, bytes(32))
        appended = SimpleNamespace(checkpoint=checkpoint, voters_before=before, block=block)
        cosigner.on_executed(appended, collect=True, sign=True)

    execute(1, VoterSets(VOTERS[:2]))
    assert not cosigner.sign_missed(idle=True) and cosigner.signed_height == 0
    is_available = True
    execute(2, VoterSets(VOTERS))
    execute(3, VoterSets(VOTERS))
    assert cosigner.sign_missed(idle=True) and not cosigner.sign_missed(idle=True)
    [message] = cosigner.take_unsent()
    assert [signed.height for signed in message.checkpoints] == [1, 3]
