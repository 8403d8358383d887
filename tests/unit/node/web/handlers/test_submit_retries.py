"""`submit`: a write whose record expired is retried with a new record."""

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from support.factories import START_MS

from contracts.grants import GrantReply
from ledger.records import Record
from node.replication.credentials.identity import create_identity
from node.replication.credentials.record_signer import VALID_MS, RecordSigner
from node.replication.replica.ports import Accepted, Rejected
from node.web.handlers.schemas.sharing import WriteResult
from node.web.handlers.submit import WriteOptions, write
from node.web.tokens import Token

STEWARD = Token("desk", "steward", "", 2**62)


class _Ledger:
    """A ledger whose next block arrives only after the first record has expired."""

    def __init__(self) -> None:
        self.time_ms = START_MS
        self.config = SimpleNamespace(http=SimpleNamespace(wait_timeout_ms=1_000))
        self.events = SimpleNamespace(certified_height=1)
        self.refused: list[Record] = []

    def now_ms(self) -> int:
        return self.time_ms

    def view(self) -> _Ledger:
        return self

    def get(self, _: bytes) -> None:
        return None

    async def submit_all(self, records: list[Record], **_: Any) -> list[Accepted | Rejected]:
        [record] = records
        self.time_ms = START_MS + VALID_MS
        if self.time_ms < record.header.valid_until_ms:
            return [Accepted(1, 0)]  # type: ignore[arg-type]
        self.refused.append(record)
        return [Rejected("expired", "0 ms ago")]


def test_expired_record_is_rebuilt(tmp_path: Path) -> None:
    identity = create_identity(tmp_path / "keys")
    for key in (None, "k"):
        ledger: Any = _Ledger()
        author = RecordSigner(
            ledger_id=bytes(32), department="housing", identity=identity, clock=ledger, store=ledger
        )
        service: Any = SimpleNamespace(name="housing", signer=author, node=ledger)
        options = WriteOptions(wait="certified", dry_run=False, key=key)
        body = GrantReply(bytes(32), "no legal basis", 1)
        written = asyncio.run(write(service, STEWARD, options, kind="grant.refuse", body=body))
        assert isinstance(written, WriteResult) and len(ledger.refused) == 1
        assert written.record_id != ledger.refused[0].record_id.hex()
