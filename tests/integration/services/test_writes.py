"""Writes between two consumer nodes and two provider nodes, any of which may crash.

A crash makes the node fail, so that it neither flushes its vault nor submits another record. Its
write stays suspended at the current step. `tests/system/faults/test_writes.py` uses a real SIGKILL.
"""

import asyncio
import json
import re
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from support import event_loop, services, write_cluster
from support.console_client import console_session
from support.forensics import list_exchanges
from support.services import Received, Reply
from support.write_cluster import CONSUMERS, NOTICES, PROVIDERS, VOTER

from contracts.grants import Grant, GrantDecision, get_grant
from contracts.limits import Limits
from contracts.writes import WriteState, derive_write_id, get_write
from node.admin.dev import _submit
from node.admin.server.wiring import run_node
from node.config import load_config
from node.errors import InternalError, SigningUnavailable
from node.gateway.exchange.consumer import balancer, release_fetcher, write_sender
from node.gateway.exchange.consumer.client import derive_owner
from node.gateway.exchange.consumer.kinds import ExchangeKind
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.provider import write_executor
from node.gateway.exchange.provider.receipt_certifier import ReceiptCertifier
from node.gateway.exchange.provider.response_builder import ResponseBuilder
from node.gateway.exchange.provider.write_executor import WriteExecutor
from node.gateway.exchange.vault.entries import ProviderEntry
from node.gateway.sources.base import SourceNotReached
from node.gateway.sources.service import ServiceSource
from node.replication.credentials.identity import Identity
from node.replication.runtime.node import Node
from node.web.handlers.context import DepartmentContext

pytestmark = pytest.mark.slow

STEPS = {
    "persons tagged": "completed",
    "receipt certified": "completed",
    "marked as unsent": "completed",
    "request certified": "completed",
    "marked as sent": "unknown",
    "service called": "unknown",
    "response spooled": "unknown",
    "outcome marked": "completed",
    "outcome certified": "completed",
}
"""The steps of a write, each with the final outcome if the executing node crashes after it."""

Action = Callable[[], Awaitable[None]]


class CrashableCluster:
    """The running nodes, and a service that counts its calls by key.

    Attributes:
        uncertified: The keys with which the service was called without a certified request.
    """

    def __init__(self, folder: Path, service: services.RegistryService) -> None:
        self.cluster = write_cluster.create_write_cluster(folder, service)
        self.service = service
        self.nodes: dict[str, DepartmentContext] = {}
        self.stacks: dict[str, AsyncExitStack] = {}
        self.grant_id = b""
        self.reply: Reply | None = Reply({"id": "SYN-0007"}, 201)
        self.uncertified: list[str] = []
        self.steps: list[Action | None] = []
        self.running_steps = 0
        self.suspended: list[asyncio.Task[Any]] = []
        self.loop = asyncio.get_running_loop()
        service.respond = self._respond

    async def start(self, name: str) -> None:
        stack = self.stacks[name] = AsyncExitStack()
        config = load_config(self.cluster[name].folder / "node.toml")
        self.nodes[name] = await stack.enter_async_context(run_node(config))

    async def crash(self, name: str) -> None:
        crashed = self.nodes.pop(name)
        crashed.node.failed.set_result(InternalError("crashed by the test"))
        for task in crashed.provider._tasks._tasks:  # they would end with the process
            task.cancel()
        await self.stacks.pop(name).aclose()

    async def suspend(self) -> None:
        """Suspend the current task until the end of the test."""
        task = asyncio.current_task()
        assert task is not None
        self.suspended.append(task)
        await asyncio.Event().wait()

    async def grant(self, **terms: Any) -> None:
        parties = self.nodes["registry"], self.nodes["desk"]
        self.grant_id = await services.grant_service(*parties, write_cluster.NAMES, **terms)
        await self.catch_up()

    async def catch_up(self) -> None:
        for each in self.nodes.values():
            while await each.node.read_barrier(timeout_s=0.2) is None:
                await asyncio.sleep(0.01)
        node_ids = [each.node.identity.node_id for each in self.nodes.values()]
        for each in self.nodes.values():
            while not all(map(each.consumer.balancer.is_responsive, node_ids)):
                await asyncio.sleep(0.01)

    async def at_step(self, step: str, action: Action) -> None:
        """Run an action once the next write has completed a step."""
        while self.running_steps:  # a provider can be the last to see that an outcome is certified
            await asyncio.sleep(0.01)
        self.steps = [*[None] * list(STEPS).index(step), action]

    async def complete_step(self) -> None:
        if self.steps and (action := self.steps.pop(0)) is not None:
            await action()

    def _respond(self, request: Received) -> Reply | None:
        asyncio.run_coroutine_threadsafe(self._observe(request), self.loop).result()
        return self.reply

    async def _observe(self, request: Received) -> None:
        key = json.loads(request.body)["key"]
        if not any(
            (write := self.get_write(key, name)) is not None
            and write.result is None
            and write.request.exchange_id.hex() == request.headers["concordat-exchange"]
            and write.requested.height <= each.node.events.certified_height
            for name, each in self.nodes.items()
        ):
            self.uncertified.append(key)
        await self.complete_step()

    def get_write(self, key: str, name: str = VOTER) -> WriteState | None:
        sender = next(self.nodes[each].writes for each in CONSUMERS if each in self.nodes)
        blinding = sender.derive_blinding(derive_owner(services.APPLICATION, ""), key)
        return get_write(self.nodes[name].node.view(), "desk", derive_write_id(blinding))

    def get_grant(self) -> Grant:
        grant = get_grant(self.nodes[VOTER].node.view(), self.grant_id)
        assert grant is not None
        return grant

    def count_calls(self, key: str) -> int:
        return sum(json.loads(each.body)["key"] == key for each in self.service.received)

    async def send(self, key: str, name: str = "desk", path: str = NOTICES) -> int | str:
        """Send a write through a node. Return the service's status or the gateway's error code."""
        consumer, body = self.nodes[name], json.dumps({"key": key}).encode()
        try:
            request = services.build_call(consumer, self.grant_id, path, body)
            response = await consumer.writes.send(request, key)
        except ExchangeRefused as error:
            return error.code
        assert response.content.head is not None and self.reply is not None
        assert json.loads(services.read_body(response)) == self.reply.content
        return response.content.head.status

    async def wait_until(self, condition: Callable[[], bool]) -> None:
        async for _ in self.nodes[VOTER].node.events.heights(-1, certified=True):
            if condition():
                return

    def count_tags(self) -> list[int]:
        """Return the number of persons in each receipt under the grant, sorted."""
        return sorted(
            sum(len(group.tags) for group in entry.subjects)
            for name in PROVIDERS
            for _, entry in list_exchanges(self.nodes[name].vault)
            if isinstance(entry, ProviderEntry) and entry.grant_id == self.grant_id
        )


def run_scenarios(folder: Path, *scenarios: Callable[[CrashableCluster], Awaitable[None]]) -> None:
    """Run the scenarios on one cluster, and check that no call preceded its certificate."""

    def count_as_step(
        patch: pytest.MonkeyPatch, harness: CrashableCluster, owner: type, name: str
    ) -> None:
        original = getattr(owner, name)

        async def run_step(*arguments: Any) -> Any:
            harness.running_steps += 1
            try:
                result = await original(*arguments)
            finally:
                harness.running_steps -= 1
            await harness.complete_step()
            return result

        patch.setattr(owner, name, run_step)

    async def main(service: services.RegistryService, patch: pytest.MonkeyPatch) -> None:
        harness = CrashableCluster(folder, service)
        patch.setattr(write_executor, "RETRY_S", 0.02)
        patch.setattr(release_fetcher, "RESUMPTIONS_MAX", 1)
        # The provider's first node gets every write while it is up.
        patch.setattr(ExchangeKind, "choose_routing_key", lambda _: None)
        patch.setattr(balancer, "EJECTION_S", 0)
        count_as_step(patch, harness, ResponseBuilder, "prepare")
        count_as_step(patch, harness, ReceiptCertifier, "certify")
        count_as_step(patch, harness, WriteExecutor, "_write_marker")
        count_as_step(patch, harness, WriteExecutor, "_certify")
        try:
            for name in reversed(harness.cluster.departments):
                await harness.start(name)
            await services.publish_service(harness.nodes["registry"], write_cluster.DESCRIPTION)
            for scenario in scenarios:
                await harness.grant()
                await scenario(harness)
                assert not harness.uncertified
        finally:
            for name in list(harness.nodes):
                await harness.crash(name)
            patch.setattr(WriteExecutor, "_write_marker", Mock(side_effect=asyncio.CancelledError))
            for task in harness.suspended:
                task.cancel()
            await asyncio.gather(*harness.suspended, return_exceptions=True)

    with services.registry_service() as service, pytest.MonkeyPatch.context() as patch:
        event_loop.run(asyncio.wait_for(main(service, patch), 150))


async def _crash_and_retry(
    harness: CrashableCluster, victim: str, step: str, *, is_executor: bool
) -> None:
    key, crashed = f"{victim} {step}", asyncio.Event()

    async def crash() -> None:
        await harness.crash(victim)
        crashed.set()
        if is_executor and step != "service called":
            await harness.suspend()

    await harness.at_step(step, crash)
    first = asyncio.create_task(harness.send(key))
    await crashed.wait()
    if victim == "desk":
        first.cancel()
        await asyncio.gather(first, return_exceptions=True)  # its stores are closed
    else:
        await first
    for name in set(CONSUMERS) - {victim}:
        await harness.send(key, name)
    await harness.start(victim)
    await harness.catch_up()
    await harness.wait_until(lambda: getattr(harness.get_write(key), "result", None) is not None)
    results = {await harness.send(key, name) for name in CONSUMERS}
    expected = STEPS[step] if is_executor else "completed"
    assert results <= (
        {201, "write-completed"} if expected == "completed" else {"write-unknown"}
    ), key
    assert harness.count_calls(key) == (0 if is_executor and step == "marked as sent" else 1), key


@pytest.mark.timeout(180)
def test_service_is_called_at_most_once_if_any_node_crashes_at_any_step(tmp_path: Path) -> None:
    async def crash_each(harness: CrashableCluster) -> None:
        assert await harness.send("first") == 201
        write = harness.get_write("first")
        assert write is not None
        for victim in (*PROVIDERS, *CONSUMERS):
            is_executor = harness.nodes[victim].node.identity.node_id == write.request.node_id
            for step in STEPS:
                await _crash_and_retry(harness, victim, step, is_executor=is_executor)

    run_scenarios(tmp_path, crash_each)


async def _retry_gets_response_or_outcome(harness: CrashableCluster) -> None:
    assert [await harness.send("a"), await harness.send("a")] == [201, 201]
    assert await harness.send("a", "desk-2") == "write-completed"
    for name in CONSUMERS:
        assert await harness.send("a", name, "/persons/SYN-0008/notices") == "write-key-reused"
    assert (harness.count_calls("a"), harness.count_tags()) == (1, [1])
    await harness.wait_until(lambda: harness.get_grant().acknowledged == 1)
    assert (harness.get_grant().exchanges, harness.get_grant().voided) == (1, 0)


async def _concurrent_retries_call_once(harness: CrashableCluster) -> None:
    await asyncio.gather(*(harness.send("b", name) for name in CONSUMERS))
    assert harness.count_calls("b") == 1
    results = []

    async def retry() -> None:
        results.extend([await harness.send("c", name) for name in CONSUMERS])
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(write_sender, "OVERDUE_MS", -60_000)
            results.append(await harness.send("c", "desk-2"))

    await harness.at_step("service called", retry)
    assert await harness.send("c") == 201
    assert results == ["write-in-progress", "write-in-progress", "write-unknown"]


async def _unknown_is_repeated_only_if_idempotent(harness: CrashableCluster) -> None:
    reply, harness.reply = harness.reply, None
    name_path = "/persons/SYN-0007/name"
    assert {await harness.send("d"), await harness.send("e", path=name_path)} == {"write-unknown"}
    harness.reply = reply
    assert [await harness.send("d"), await harness.send("e", path=name_path)] == [
        "write-unknown",
        201,
    ]
    assert (harness.count_calls("d"), harness.count_calls("e")) == (1, 2)


async def _unsent_write_is_repeated(harness: CrashableCluster) -> None:
    def refuse_connection(*_: Any, **__: Any) -> None:
        raise SourceNotReached("connection refused")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ServiceSource, "call", refuse_connection)
        assert await harness.send("f") == "source-unavailable"
    assert (await harness.send("f", "desk-2"), harness.count_calls("f")) == (201, 1)


async def _outcome_waits_for_the_record_key(harness: CrashableCluster) -> None:
    with pytest.MonkeyPatch.context() as patch:

        async def remove_token() -> None:
            patch.setattr(Identity, "sign_record", Mock(side_effect=SigningUnavailable("removed")))

        await harness.at_step("service called", remove_token)
        assert await harness.send("no key") == "write-in-progress"
    await harness.wait_until(
        lambda: getattr(harness.get_write("no key"), "result", None) is not None
    )
    assert (await harness.send("no key"), harness.count_calls("no key")) == ("write-completed", 1)


async def _lagging_node_does_not_deny_an_execution(harness: CrashableCluster) -> None:
    assert await harness.send("executed") == 201
    lagging = harness.nodes["desk-2"]
    shed = ExchangeRefused("source-overloaded", "this attempt was not executed")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(lagging.writes, "_get_local", lambda _: None)
        patch.setattr(lagging.node, "read_barrier", AsyncMock(return_value=None))
        patch.setattr(lagging.consumer, "call", AsyncMock(side_effect=shed))
        assert await harness.send("executed", "desk-2") == "no-leader"


async def _rejection_passes_through(harness: CrashableCluster) -> None:
    reply, harness.reply = harness.reply, Reply({"title": "fully booked"}, 409)
    assert [await harness.send("g"), await harness.send("g", "desk-2")] == [409, "write-rejected"]
    harness.reply = reply


async def _limits_apply_before_the_call(harness: CrashableCluster) -> None:
    for code, limits in {
        "exchanges-exhausted": Limits(exchanges_max=1),
        "rows-exhausted": Limits(rows_max=1),
    }.items():
        await harness.grant(limits=limits)
        reply, harness.reply = harness.reply, None
        assert await harness.send(f"first {code}") == "write-unknown"
        harness.reply = reply
        assert await harness.send(code, path="/persons/SYN-0008/notices") == code
        assert harness.count_calls(code) == 0


async def _revocation_stops_call_or_response(harness: CrashableCluster) -> None:
    async def revoke() -> None:
        decision = GrantDecision(harness.grant_id, "misuse")
        await _submit(harness.nodes["registry"], "grant.revoke", decision, None)
        await harness.catch_up()

    for step, code, calls in (
        ("request certified", "grant-revoked", 0),
        ("service called", "write-completed", 1),
    ):
        await harness.grant()
        await harness.at_step(step, revoke)
        assert (await harness.send(step), harness.count_calls(step)) == (code, calls)
        assert (harness.get_grant().exchanges, harness.count_tags()) == (1, [1])


async def _further_person_gets_no_entry(harness: CrashableCluster) -> None:
    births = "/persons/SYN-0007/births"
    assert (await harness.send("h", path=births), harness.count_tags()) == (201, [1])
    harness.reply = Reply({"id": "SYN-0008"}, 201)
    assert (await harness.send("i", path=births), harness.count_tags()) == (201, [1, 1])
    await harness.wait_until(lambda: harness.get_grant().acknowledged == 2)


def test_retries_limits_and_revocations_of_writes(tmp_path: Path) -> None:
    run_scenarios(
        tmp_path,
        _retry_gets_response_or_outcome,
        _concurrent_retries_call_once,
        _unknown_is_repeated_only_if_idempotent,
        _unsent_write_is_repeated,
        _outcome_waits_for_the_record_key,
        _lagging_node_does_not_deny_an_execution,
        _rejection_passes_through,
        _limits_apply_before_the_call,
        _revocation_stops_call_or_response,
        _further_person_gets_no_entry,
    )


async def _draining_node_serves_only_if_alone(harness: CrashableCluster) -> None:
    draining, sibling = (harness.nodes[name] for name in PROVIDERS)
    draining.node.in_maintenance = True
    served = draining.provider.served
    assert [await harness.send(f"drained {number}") for number in range(4)] == [201] * 4
    assert (draining.provider.served, draining.provider.denied) == (served, 0)
    assert not draining.provider._denials._pending
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sibling.provider._readiness, "find_not_ready_reason", lambda: "it is down")
        patch.setattr(draining.node.network, "is_responsive", lambda _: False)
        assert await harness.send("alone") == 201
    draining.node.in_maintenance = False


async def _write_moves_if_its_node_is_cut_off_before_the_receipt(harness: CrashableCluster) -> None:
    assert await harness.send("creates the tag key") == 201
    providers = [harness.nodes[name].node for name in PROVIDERS]
    submit, cut_off, is_repaired = Node.submit, [], asyncio.Event()

    async def cut_off_first_submitter(node: Node, *record: Any, **how: Any) -> Any:
        if node in providers and cut_off in ([], [node]):
            cut_off[:] = [node]
            await is_repaired.wait()
        return await submit(node, *record, **how)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Node, "submit", cut_off_first_submitter)
        reason = property(lambda node: "no quorum" if node in cut_off else None)
        patch.setattr(Node, "cut_off_reason", reason)
        assert await harness.send("moved") == 201
    is_repaired.set()
    await harness.wait_until(lambda: harness.get_grant().voided == 1)
    assert harness.count_calls("moved") == 1


def test_node_that_is_not_ready_leaves_writes_to_its_sibling(tmp_path: Path) -> None:
    run_scenarios(
        tmp_path,
        _write_moves_if_its_node_is_cut_off_before_the_receipt,
        _draining_node_serves_only_if_alone,
    )


def test_console_lists_each_write_with_its_outcome(tmp_path: Path) -> None:
    async def scenario(harness: CrashableCluster) -> None:
        for status in (201, 409, 500):
            harness.reply = Reply({"id": "SYN-0007"}, status)
            await harness.send(f"key {status}")
        url = f"/console/exchanges?grant={harness.grant_id.hex()}&outcome=receipts"
        async with console_session(harness.nodes["registry"], "auditor") as visit:
            await harness.catch_up()
            table = (await visit(url)).text.rpartition("</table>")[0]
            tags = re.findall('<span class="tag[^>]*>([^<]*)', table)
        assert tags == ["Effect of the write unknown", "Write rejected", "Write completed"]

    run_scenarios(tmp_path, scenario)
