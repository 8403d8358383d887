"""Policy-based automatic approval of grant requests between real nodes."""

from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import pytest
from support import node_pair
from support.console_client import console_session
from support.ledger_checks import replay_decisions

from contracts.grants import GrantAmend, GrantApprove, GrantDecision, GrantRequest, get_grant
from contracts.limits import Limits
from contracts.policies import PolicyPublish
from integration.grants.helpers import wait_for_decision
from node.admin.dev import YEAR_MS, _submit
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.policies import auto_approval
from node.replication.replica.ports import Accepted, Rejected
from node.replication.runtime.node import Node, OutcomeUnknown
from node.web.handlers.context import DepartmentContext

pytestmark = pytest.mark.slow

POLICY = """
@id("a-few-rows")
permit(principal == Department::"service-desk", action, resource)
when { context.rows_max > 0 && context.rows_max <= 10 };
@id("never-onward")
forbid(principal, action, resource) when { context.onward };
"""


def run(
    folder: Path, scenario: Callable[[DepartmentContext, DepartmentContext, bytes], Awaitable[None]]
) -> None:
    node_pair.run(folder, lambda pair: scenario(pair.provider, pair.consumer, pair.grant_id))


async def request_more(consumer: DepartmentContext, first: bytes) -> list[bytes]:
    """Renew a grant and request it again. Returns the requests that need a steward's decision."""
    known = get_grant(consumer.node.view(), first)
    assert known is not None
    await _submit(consumer, "grant.amend", GrantAmend(first, known.request), "renewal")
    return [first, await _submit(consumer, "grant.request", known.request, "second")]


def reject_once(node: Node, kind: bytes, monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """Make the node reject its first record of this kind, as if its mempool were full.

    Returns a list that receives the rejected record.
    """
    refused: list[bytes] = []
    submit = node.submit

    async def submit_later(raw: bytes, **how: Any) -> Accepted | Rejected | OutcomeUnknown:
        if kind in raw and not refused:
            refused.append(raw)
            return Rejected("busy", "too many records are under way", retry_after_ms=1_000)
        return await submit(raw, **how)

    monkeypatch.setattr(node, "submit", submit_later)
    return refused


def test_policy_decides_request_after_full_mempool_and_passes_audit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(auto_approval, "RETRY_S", 0.0)

    async def scenario(
        provider: DepartmentContext, consumer: DepartmentContext, plain: bytes
    ) -> None:
        refused = reject_once(provider.node, b"grant.permit", monkeypatch)
        known = get_grant(provider.node.view(), plain)
        assert known is not None
        published = PolicyPublish("residents")
        document = POLICY.encode()
        await _submit(provider, "policy.publish", published, "policy", document=document)
        cases = {
            "small": ({"limits": Limits(rows_max=10)}, "approved"),
            "onward": ({"limits": Limits(rows_max=10), "onward": True}, "refused"),
        }
        for name, (changes, status) in cases.items():
            wanted = msgspec.structs.replace(known.request, **changes)
            grant_id = await _submit(consumer, "grant.request", wanted, name)
            decided = await wait_for_decision(consumer, grant_id)
            assert decided.status == status
            assert decided.decided.actor == "policy engine"
            if status == "approved":
                ask = DataRequest(
                    grant_id,
                    wanted.purpose,
                    "case",
                    {"where": {"id_number": "SYN-0001"}},
                    None,
                    "tester",
                )
                received = await consumer.consumer.exchange(ask, timeout_s=20.0)
                with closing(received):
                    assert len(received.read_chunk().rows) == 1
                more = await request_more(consumer, grant_id)
        for each in more:
            left = get_grant(provider.node.view(), each)
            assert left is not None and left.pending is not None
        large = msgspec.structs.replace(
            known.request, valid_until_ms=wanted.valid_from_ms + YEAR_MS
        )
        waits = await _submit(consumer, "grant.request", large, "large")
        await _submit(provider, "policy.publish", published, "again", document=document)
        left = get_grant(provider.node.view(), waits)
        assert left is not None and left.status == "requested"
        found = replay_decisions(provider.node.store)
        assert [(each.recorded.verdict, each.supported) for each in found] == [
            ("permit", True),
            ("forbid", True),
        ]
        assert refused

    run(tmp_path, scenario)


def test_policy_replaced_during_decision_is_superseded_by_new_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(
        provider: DepartmentContext, consumer: DepartmentContext, plain: bytes
    ) -> None:
        async def publish(text: str) -> None:
            body = PolicyPublish("residents")
            await _submit(provider, "policy.publish", body, None, document=text.encode())

        submit, replaced = provider.node.submit, []

        async def too_late(raw: bytes, **how: Any) -> Accepted | Rejected | OutcomeUnknown:
            if b"grant.forbid" in raw and not replaced:
                replaced.append(raw)
                await publish("permit(principal, action, resource);")
            return await submit(raw, **how)

        await publish("forbid(principal, action, resource);")
        monkeypatch.setattr(provider.node, "submit", too_late)
        known = get_grant(provider.node.view(), plain)
        assert known is not None
        decided = await wait_for_decision(
            provider, await _submit(consumer, "grant.request", known.request, None)
        )
        assert replaced and decided.status == "approved"

    run(tmp_path, scenario)


async def publish_permissive_policy(provider: DepartmentContext) -> None:
    """Publish a policy that refuses onward sharing and approves everything else."""
    text = b"""permit(principal, action, resource);
    forbid(principal, action, resource) when { context.onward };"""
    await _submit(provider, "policy.publish", PolicyPublish("residents"), None, document=text)


def get_request(department: DepartmentContext, grant_id: bytes) -> GrantRequest:
    grant = get_grant(department.node.view(), grant_id)
    assert grant is not None
    return grant.request


def test_new_policy_decides_waiting_request_without_restart(tmp_path: Path) -> None:
    async def scenario(
        provider: DepartmentContext, consumer: DepartmentContext, plain: bytes
    ) -> None:
        waiting = await _submit(consumer, "grant.request", get_request(provider, plain), None)
        await publish_permissive_policy(provider)
        assert (await wait_for_decision(provider, waiting)).status == "approved"

    run(tmp_path, scenario)


def test_steward_decides_after_revocation_and_then_policy_again(tmp_path: Path) -> None:
    async def scenario(
        provider: DepartmentContext, consumer: DepartmentContext, plain: bytes
    ) -> None:
        request = get_request(provider, plain)
        await publish_permissive_policy(provider)
        await _submit(provider, "grant.revoke", GrantDecision(plain, "misuse"), None)
        again = await _submit(consumer, "grant.request", request, None)
        await publish_permissive_policy(provider)  # scans the waiting requests, like a restart

        # Requests are evaluated in order, so this refusal follows any decision on `again`.
        onward = msgspec.structs.replace(request, onward=True)
        await wait_for_decision(provider, await _submit(consumer, "grant.request", onward, None))
        waiting = get_grant(provider.node.view(), again)
        assert waiting is not None and waiting.status == "requested"
        async with console_session(provider, "steward") as visit:
            page = (await visit(f"/console/requests/{again.hex()}")).text
            assert "The policy therefore cannot approve this request." in page

        await _submit(provider, "grant.approve", GrantApprove(again, 1), None)
        later = await _submit(consumer, "grant.request", request, None)
        decided = await wait_for_decision(provider, later)
        assert (decided.status, decided.decided.actor) == ("approved", "policy engine")

    run(tmp_path, scenario)
