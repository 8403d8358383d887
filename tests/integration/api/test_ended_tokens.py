"""A revoked or rotated token works at no node of its department, whichever file that node has."""

import asyncio
import json
import re
from collections.abc import Callable
from pathlib import Path

import httpx2
import pytest
from click.testing import CliRunner, Result
from fastapi.routing import iter_route_contexts
from support import sibling_cluster
from support.api_caller import Caller
from support.in_process_cluster import get_recovery_key
from support.node_pair import pass_proposal
from support.sibling_cluster import DESK, FIRST, SECOND, Siblings

from contracts.admin_events import AdminEvent
from contracts.membership import ReplaceNode
from node.admin.backup import create_backup, restore
from node.admin.commands import main
from node.admin.commands import tokens as commands
from node.admin.dev import _submit
from node.admin.server import token_replicator
from node.admin.server.token_replicator import ACT, ENDINGS_METHOD
from node.admin.server.wiring import run_node
from node.config import load_config
from node.replication.peers import RpcError
from node.replication.runtime.department_rpc import call_node
from node.web.console.app import PAGES
from node.web.console.login_throttle import LoginThrottle
from node.web.console.page_context import PUBLIC
from node.web.handlers.context import DepartmentContext
from node.web.http.admission import ANONYMOUS_PATHS, HEALTH_PATHS
from node.web.http.app import create_api
from node.web.token_endings import endings_path, hash_name
from node.web.tokens import TokenStore

pytestmark = pytest.mark.slow

NAME = "demo-auditor"


@pytest.fixture(autouse=True)
def poll_often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(token_replicator, "INTERVAL_S", 0.05)
    # A process cannot see its own lock on the vault.
    monkeypatch.setattr("node.replication.storage.leveldb.is_locked", lambda _: True)


async def until(condition: Callable[[], object]) -> None:
    while not condition():
        await asyncio.sleep(0.02)


async def run_command(nodes: Siblings, node: str, *arguments: str) -> Result:
    config = str(nodes.cluster[node].folder / "node.toml")
    return await asyncio.to_thread(
        CliRunner().invoke, main, ["token", *arguments, "--config", config]
    )


async def get_status(department: DepartmentContext, secret: str) -> int:
    headers = {"Authorization": f"Bearer {secret}"}
    response = await Caller(department, "operator").send("GET", "/v1/datasets", headers=headers)
    return response.status_code


def list_recorded(department: DepartmentContext) -> list[str]:
    """Return the name hash of each ending on the ledger."""
    view = department.node.view()
    records = view.iter_records(range(view.count_leaves()), kinds=["node.admin-event"])
    return [record.body.about[0] for record in records if record.body.act == ACT]


def fill_path(path: str) -> str:
    return re.sub(r"\{[\w:]+\}", "1" * 64, path)


async def list_api_routes_that_accept(
    department: DepartmentContext, client: httpx2.AsyncClient, headers: dict[str, str]
) -> set[str]:
    accepted = set()
    for route in iter_route_contexts(create_api(department.node).routes):
        for method in route.methods or ():
            response = await client.request(method, fill_path(route.path_format), headers=headers)
            if response.status_code != 401:
                accepted.add(route.path_format)
    return accepted


async def list_pages_that_accept(client: httpx2.AsyncClient, secret: str) -> set[str]:
    """Try each page with the client's session, and with the token in the sign-in form."""
    accepted = set()
    for page in (page for page in PAGES if page.roles != PUBLIC):
        for method, form in (("GET", None), ("POST", {"a": "b"}), ("POST", {"secret": secret})):
            response = await client.request(method, fill_path(page.path), data=form)
            if 'name="secret"' not in response.text or "set-cookie" in response.headers:
                accepted.add(page.path)
    return accepted


@pytest.mark.parametrize("ending", ["revocation", "overlap that has run out"])
def test_no_route_or_page_of_a_sibling_accepts_an_ended_token(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ending: str
) -> None:
    monkeypatch.setattr(LoginThrottle, "DELAY_S_MAX", 0)

    async def scenario(nodes: Siblings) -> None:
        await nodes.start(SECOND)
        sibling, secret = nodes[SECOND], nodes.cluster[FIRST].tokens["auditor"]
        caller, token = Caller(sibling, "operator"), sibling.tokens.find(secret)
        assert token is not None
        async with caller.connect() as client:
            client.headers["Sec-Fetch-Site"] = "same-origin"
            await client.post("/console", data={"secret": secret})
            assert "sign-out" in (await client.get("/console/consortium")).text
            if ending == "revocation":
                assert (await run_command(nodes, FIRST, "revoke", NAME)).exit_code == 0
            else:
                nodes[FIRST].tokens.rotate(NAME, expires_at_ms=2**50, overlap_ms=200)
            clock = sibling.node.clock
            await until(lambda: not sibling.tokens.is_still_valid(token, clock.now_ms()))

            bearer = {"Authorization": f"Bearer {secret}"}
            assert await list_api_routes_that_accept(sibling, client, bearer) == {*HEALTH_PATHS}
            with_session = await list_api_routes_that_accept(sibling, client, {})
            assert all(ANONYMOUS_PATHS.fullmatch(x) for x in with_session - {*HEALTH_PATHS})
            assert await list_pages_that_accept(client, secret) == set()

    sibling_cluster.run(tmp_path, scenario)


def test_event_stream_at_a_sibling_ends(tmp_path: Path) -> None:
    async def scenario(nodes: Siblings) -> None:
        await nodes.start(SECOND)
        caller, secret = Caller(nodes[SECOND], "operator"), nodes.cluster[FIRST].tokens["auditor"]
        headers = {"Authorization": f"Bearer {secret}"}
        stream = asyncio.create_task(caller.send("GET", "/v1/events", headers=headers))
        await until(lambda: True in nodes[SECOND].node.events._height_events or stream.done())
        assert (await run_command(nodes, FIRST, "revoke", NAME)).exit_code == 0
        await until(lambda: nodes[SECOND].tokens.find(secret) is None)
        await _submit(nodes[FIRST], "node.admin-event", AdminEvent("later", (), ""), None)
        response = await stream
        assert response.status_code == 200 and "later" not in response.text

    sibling_cluster.run(tmp_path, scenario)


def test_restored_node_never_serves_an_ended_token(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(token_replicator, "BATCH_LEAVES", 2)

    async def scenario(nodes: Siblings) -> None:
        old, secrets = nodes[FIRST], nodes.cluster[FIRST].tokens
        await asyncio.to_thread(create_backup, old.config.file, tmp_path / "backup")
        for command in (("revoke", NAME), ("rotate", "demo-steward", "--overlap-hours", "0")):
            assert (await run_command(nodes, FIRST, *command)).exit_code == 0
        with (tmp_path / "backup").open("rb") as file:
            key, directory = get_recovery_key(FIRST), tmp_path / "restored"
            new = await asyncio.to_thread(
                restore, file, key, directory, rpc_address=None, outside=False
            )
        assert new.enrolment is not None
        action = ReplaceNode(old.node.identity.node_id, new.enrolment.signed(), votes=False)
        await pass_proposal(nodes.pair(FIRST), action)
        await nodes.stop(FIRST)
        monkeypatch.setattr(token_replicator, "INTERVAL_S", 3_600)  # polling must not matter
        async with run_node(load_config(new.config.file)) as restored:
            await restored.node.wait_until_caught_up()
            assert restored.tokens.find(secrets["auditor"]) is None
            statuses = [await get_status(restored, secrets[x]) for x in ("steward", "dpo")]
            assert statuses == [401, 200]

    sibling_cluster.run(tmp_path, scenario)


def test_restarted_sibling_never_serves_a_token_that_ended_meanwhile(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(nodes: Siblings) -> None:
        await nodes.start(SECOND)
        config, secret = nodes[SECOND].config, nodes.cluster[FIRST].tokens["auditor"]
        await nodes.stop(SECOND)
        assert (await run_command(nodes, FIRST, "revoke", NAME)).exit_code == 0
        # A slow machine must not make the node conclude that there is no leader.
        monkeypatch.setattr(token_replicator, "STARTUP_GRACE_S", 3_600)
        async with run_node(config) as restarted:
            while (status := await get_status(restarted, secret)) == 503:
                pass
            assert status == 401

    sibling_cluster.run(tmp_path, scenario)


def test_revocation_at_a_stopped_node_is_recorded_although_the_old_file_returns(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.replication.storage.leveldb.is_locked", lambda _: False)
    monkeypatch.setattr(commands, "STOPPED_WAIT_S", 0)

    async def scenario(nodes: Siblings) -> None:
        path, secret = nodes[FIRST].tokens.path, nodes.cluster[FIRST].tokens["auditor"]
        old_file = path.read_bytes()
        await nodes.stop(FIRST)
        result = await run_command(nodes, FIRST, "revoke", NAME)
        assert result.exit_code == 1 and "the node is not running" in result.stderr
        path.write_bytes(old_file)
        await nodes.start(FIRST)
        assert await get_status(nodes[FIRST], secret) == 401
        await until(lambda: list_recorded(nodes[DESK]) == [hash_name(NAME)])

    sibling_cluster.run(tmp_path, scenario)


def test_revocation_without_a_quorum_reaches_the_sibling_and_is_recorded_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(nodes: Siblings) -> None:
        await nodes.start(SECOND)
        await nodes.stop(DESK)
        with monkeypatch.context() as patch:
            patch.setattr(commands, "RECORD_WAIT_S", 0.2)
            result = await run_command(nodes, FIRST, "revoke", NAME)
        assert result.exit_code == 1 and "has not certified" in result.stderr
        secret = nodes.cluster[FIRST].tokens["auditor"]
        await until(lambda: nodes[SECOND].tokens.find(secret) is None)
        await nodes.stop(FIRST)
        await nodes.start(DESK)
        await until(lambda: hash_name(NAME) in list_recorded(nodes[DESK]))

    sibling_cluster.run(tmp_path, scenario)


def test_ending_that_only_a_previous_ledger_has_is_recorded_again(tmp_path: Path) -> None:
    async def scenario(nodes: Siblings) -> None:
        path = nodes[FIRST].tokens.path
        await nodes.stop(FIRST)
        TokenStore(path).revoke(NAME)
        endings = json.loads(endings_path(path).read_text())["unrecorded"]
        progress = {"ledger_id": "0" * 64, "leaves_read": 10**6, "recorded": endings}
        endings_path(path).write_text(json.dumps({"version": 1, "progress": progress}))
        await nodes.start(FIRST)
        await until(lambda: list_recorded(nodes[DESK]) == [hash_name(NAME)])

    sibling_cluster.run(tmp_path, scenario)


def test_other_departments_and_malformed_events_end_no_token(tmp_path: Path) -> None:
    async def scenario(nodes: Siblings) -> None:
        first, ending = nodes[FIRST], (hash_name(NAME), 2**50, 0)
        body = json.dumps([ending]).encode()
        response = await call_node(
            nodes[DESK].node, first.node.identity.node_id, FIRST, ENDINGS_METHOD, body
        )
        assert isinstance(response, RpcError) and response.code == "not-the-provider"
        for author, about in ((nodes[DESK], ending), (first, (ending[0], "soon"))):
            event = AdminEvent(ACT, tuple(map(str, about)), "")
            await _submit(author, "node.admin-event", event, None)
        # The command returns only after the node has read everything before its own event.
        assert (await run_command(nodes, FIRST, "revoke", "demo-dpo")).exit_code == 0
        assert await get_status(first, nodes.cluster[FIRST].tokens["auditor"]) == 200

    sibling_cluster.run(tmp_path, scenario)
