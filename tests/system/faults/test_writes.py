"""Writes through the HTTP API of five node processes, with a SIGKILL, and their proof of filing."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import AsyncExitStack
from pathlib import Path

import httpx2
import pytest
from concordat_client import Client
from support import event_loop, services, write_cluster
from support.browser_verifier import verify_in_browser
from support.cluster import Cluster, build_command
from support.paths import PROJECT
from support.services import Received, RegistryService
from support.write_cluster import NOTICES, PROVIDERS, VOTER

from audit.proofs.format import InvalidProof
from audit.proofs.verify import check_proof
from ledger.genesis import parse_genesis_file
from node.admin.server.wiring import run_node
from node.config import load_config

pytestmark = [pytest.mark.faults, pytest.mark.timeout(120)]

BODY = b'{"text": "moved house"}'


@pytest.fixture(scope="module")
def service() -> Iterator[RegistryService]:
    with services.registry_service() as running:
        yield running


@pytest.fixture(scope="module")
def cluster(
    tmp_path_factory: pytest.TempPathFactory, service: RegistryService
) -> Iterator[Cluster]:
    made = write_cluster.create_write_cluster(tmp_path_factory.mktemp("writes"), service)

    async def publish_and_grant() -> None:
        async with AsyncExitStack() as stack:
            _, provider, consumer = [
                await stack.enter_async_context(
                    run_node(load_config(made[name].folder / "node.toml"))
                )
                for name in (VOTER, "registry", "desk")
            ]
            await services.publish_service(provider, write_cluster.DESCRIPTION)
            await services.grant_service(
                provider, consumer, write_cluster.NAMES, applications=("demo-app",)
            )

    try:
        event_loop.run(publish_and_grant())
        made.start()
        for department in made.departments.values():
            department.client("steward").get("/v1/grants", consistent="true")
        yield made
    finally:
        made.close()


def post(cluster: Cluster, name: str, key: str | None, body: bytes = BODY) -> httpx2.Response:
    headers = {"Authorization": f"Bearer {cluster[name].tokens['app']}"}
    headers |= {"Content-Type": "application/json"} | ({"Idempotency-Key": key} if key else {})
    url = f"{cluster[name].url}/v1/services/registry/persons{NOTICES}"
    return httpx2.post(url, content=body, headers=headers, timeout=60, trust_env=False)


def test_proof_of_filing_is_tied_to_the_request(
    cluster: Cluster, service: RegistryService, tmp_path: Path
) -> None:
    key, other = "notices/7 a", cluster["desk-2"]
    assert [post(cluster, "desk", key).json() for _ in range(2)] == [{"filed": True}] * 2
    retried = post(cluster, "desk-2", key)
    assert (retried.status_code, retried.headers["Concordat-Error"]) == (410, "write-completed")
    assert retried.json()["service_status"] == 201
    assert post(cluster, "desk-2", key, b"{}").status_code == 422
    assert len(service.received) == 1
    keys = {post(cluster, "desk", None).headers["Idempotency-Key"] for _ in range(2)}
    assert (len(keys), len(service.received)) == (2, 3)

    with Client(other.url, other.tokens["app"], genesis=cluster.genesis) as client:
        assert {client.get_write(each)["state"] for each in (key, *keys)} == {"completed"}
        data = client.prove_filing(key)
    genesis = parse_genesis_file(cluster.genesis.read_bytes())
    facts = check_proof(data, genesis).facts
    assert (facts["dataset"], facts["write"]["status"]) == ("persons", 201)
    assert json.loads(facts["query"])["path"] == NOTICES
    with pytest.raises(InvalidProof, match="does not belong"):
        check_proof(data.replace(b"SYN-0007", b"SYN-0008"), genesis)
    script = PROJECT / "client" / "concordat_client" / "browser" / "bundle.js"
    [shown] = verify_in_browser(
        script, [{"proof": data.decode(), "genesis": cluster.genesis.read_text()}]
    )
    assert shown["facts"] == facts
    with Client(cluster["desk"].url, cluster["desk"].tokens["app"]) as client:
        client.save_bundle(post(cluster, "desk", key), tmp_path / "bundle.json")
    assert (
        check_proof((tmp_path / "bundle.json").read_bytes(), genesis).facts["content"] == "matches"
    )

    def run_cli(*arguments: str) -> subprocess.CompletedProcess[str]:
        command = build_command("concordat", *arguments)
        return subprocess.run(command, capture_output=True, text=True, check=False)

    node, file = ("--url", other.url, "--token", other.tokens["app"]), str(tmp_path / "filing.json")
    assert "completed" in run_cli("write", "status", key, *node).stdout
    assert run_cli("write", "prove", key, "-o", file, *node).returncode == 0
    body, voters = tmp_path / "body.json", tmp_path / "voters.json"
    with Client(other.url, other.tokens["app"]) as client:
        voters.write_bytes(client.get_voter_chain())
    trust = (f"--genesis={cluster.genesis}", f"--voters={voters}")
    for content, exit_code in ((BODY, 0), (b"{}", 1)):
        body.write_bytes(content)
        done = run_cli("audit", "check", file, *trust, f"--body={body}")
        assert (done.returncode, "another body" in done.stderr) == (exit_code, bool(exit_code))


def test_write_is_not_repeated_after_its_node_is_killed(
    cluster: Cluster, service: RegistryService
) -> None:
    def kill_providers(_: Received) -> None:
        for name in PROVIDERS:
            cluster[name].kill()

    service.received.clear()
    service.respond = kill_providers
    assert post(cluster, "desk", "killed").status_code == 409
    service.respond = services.respond_normally
    cluster.start()
    while (retried := post(cluster, "desk-2", "killed")).status_code == 409:
        pass
    assert (retried.headers["Concordat-Error"], len(service.received)) == ("write-unknown", 1)
