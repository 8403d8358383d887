"""What a client is told when its first attempt is still pending or its node stops."""

import asyncio
from pathlib import Path

import pytest
from support import event_loop
from support.minimal_consortium import DRAFT, STEWARD, create_configs, single_node

from node.admin.server.wiring import run_node
from node.config import load_config
from node.replication.credentials.record_signer import RecordSigner
from node.replication.replica import ports
from node.replication.runtime.node import OutcomeUnknown
from node.web.handlers.context import DepartmentContext
from node.web.handlers.schemas.sharing import WriteResult
from node.web.handlers.submit import WriteOptions, write

pytestmark = pytest.mark.slow


def signer_before_restart(department: DepartmentContext) -> RecordSigner:
    node = department.node
    return RecordSigner(
        ledger_id=node.ledger_id,
        department=node.department,
        identity=node.identity,
        clock=node.clock,
        store=node.store,
    )


async def retry(department: DepartmentContext, key: str) -> WriteResult:
    options = WriteOptions(wait="certified", dry_run=False, key=key)
    written = await write(
        department, STEWARD, options, kind=DRAFT.kind, body=DRAFT.body, document=DRAFT.document
    )
    assert isinstance(written, WriteResult)
    return written


async def _retry_while_pending(folder: Path) -> None:
    async with single_node(folder) as department:
        first = signer_before_restart(department).build(DRAFT, idempotency=(STEWARD.name, "k"))
        outcome, written = await asyncio.gather(
            department.node.submit(first.to_bytes(), wait="certified", timeout_s=20),
            retry(department, "k"),
        )
        assert isinstance(outcome, ports.Accepted)
        assert written.record_id == first.record_id.hex() and written.certified
        assert await retry(department, "k") == written


def test_retry_joins_pending_attempt_from_before_restart(tmp_path: Path) -> None:
    event_loop.run(_retry_while_pending(tmp_path))


async def _stop_without_quorum(folder: Path) -> None:
    configuration, _ = create_configs(folder, "housing", "tourism")
    async with run_node(load_config(configuration)) as department:
        record = department.signer.build(DRAFT)
        waiting = asyncio.gather(
            department.node.submit(record.to_bytes(), wait="certified", timeout_s=None),
            department.node.read_barrier(timeout_s=60),
        )
        await asyncio.sleep(0)
        department.node.events.stop()
        late = department.node.submit(record.to_bytes(), wait="certified", timeout_s=60)
        async with asyncio.timeout(20):
            assert await waiting == [OutcomeUnknown(record.record_id), None]
            assert await late == OutcomeUnknown(record.record_id)


def test_client_of_stopping_node_gets_unknown_outcome(tmp_path: Path) -> None:
    event_loop.run(_stop_without_quorum(tmp_path))
