"""Runs docs/guides/hardware-security-modules.md against SoftHSM, with real node processes."""

import asyncio
import fcntl
import multiprocessing
import os
import shlex
import shutil
import sqlite3
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import httpx2
import pytest
from support.cluster import Cluster, Department, build_command
from support.in_process_cluster import bootstrap_cluster, get_recovery_key
from support.requirements import needs_file, needs_package, needs_tool
from support.runbook_commands import page_section
from support.write_load import has_converged, offer, verify, wait_for

from ledger.genesis import parse_genesis_file
from ledger.signatures import Signer
from node.errors import SigningUnavailable
from node.replication.credentials.identity import (
    activate_record_key,
    create_identity,
    destroy_keys,
    find_pkcs11_token,
    generate_record_key,
    load_identity,
)
from node.replication.credentials.pkcs11 import Pkcs11Signer, Pkcs11Uri

pytestmark = pytest.mark.slow

MODULE = "/usr/lib/softhsm/libsofthsm2.so"
PIN = "pin-of-the-test"
TITLES = {"health": "Health Commission", "housing": "Housing Bureau", "tourism": "Tourism Bureau"}
PURPOSE = "dpv:RequestedServiceProvision"


class SoftToken:
    """A SoftHSM token, which is a directory."""

    def __init__(self, folder: Path, label: str) -> None:
        before = set((folder / "tokens").iterdir())
        command = ["softhsm2-util", "--init-token", "--free", "--label", label]
        subprocess.run([*command, "--pin", PIN, "--so-pin", PIN], check=True, capture_output=True)
        [self.directory] = set((folder / "tokens").iterdir()) - before
        self.pin_file = folder / f"{label}.pin"
        self.pin_file.touch(0o600)
        self.pin_file.write_text(PIN)
        self.uri = Pkcs11Uri(label, MODULE, str(self.pin_file))

    @contextmanager
    def removed(self) -> Iterator[None]:
        moved = self.directory.rename(self.pin_file.with_suffix(".removed"))
        try:
            yield
        finally:
            moved.rename(self.directory)

    @contextmanager
    def hanging(self) -> Iterator[None]:
        """Hold the locks that SoftHSM waits for before it reads an object."""
        with ExitStack() as files:
            for path in self.directory.glob("*.object"):
                fcntl.lockf(files.enter_context(path.open("r+b")), fcntl.LOCK_EX)
            yield

    def evaluate(self, expression: str) -> str:
        """Evaluate an expression with a `session` of another process, and return the result."""
        script = (
            "from pkcs11 import *\n"
            f"token = lib({MODULE!r}).get_token(token_label={self.uri.token!r})"
            f"\nwith token.open(rw=True, user_pin={PIN!r}) as session: print({expression})"
        )
        return subprocess.check_output([sys.executable, "-c", script], text=True).strip()


@pytest.fixture(scope="module")
def tokens(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, SoftToken]]:
    needs_tool("softhsm2-util")
    needs_file(MODULE)
    needs_package("pkcs11")
    folder = tmp_path_factory.mktemp("softhsm")
    (folder / "tokens").mkdir()
    (folder / "conf").write_text(f"directories.tokendir = {folder / 'tokens'}\n")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SOFTHSM2_CONF", str(folder / "conf"))
        labels = ("health", "housing", "commands", "rotation", "wrong pin", "brief removal")
        yield {label: SoftToken(folder, label) for label in labels}


@pytest.fixture(scope="module")
def cluster(
    tokens: dict[str, SoftToken], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Cluster]:
    """Three voters. Health provides a dataset to housing, and both have tokens."""
    cluster = Cluster(tmp_path_factory.mktemp("cluster"), TITLES)
    try:
        bootstrap_cluster(
            cluster, pkcs11={name: tokens[name].uri for name in ("health", "housing")}
        )
        with closing(sqlite3.connect(cluster["health"].folder / "p.db")) as database, database:
            database.execute("CREATE TABLE p (id_number)")
            database.execute("INSERT INTO p VALUES ('P-0001')")
        source = {"kind": "sql", "dataset": "patients", "url": "sqlite:///p.db", "table": "p"}
        cluster.add_source("health", source)
        cluster.start()
        yield cluster
        wait_for(lambda: has_converged(cluster), "all nodes to agree")
        for department in cluster.departments.values():
            department.stop()
            log = (department.folder / "node.log").read_text(encoding="utf-8")
            assert not [word for word in ("Traceback", "SignedTwice", PIN) if word in log], log
        verify(cluster.genesis, cluster["health"].folder / "data")
    finally:
        cluster.close()


@pytest.fixture(scope="module")
def exchange(cluster: Cluster) -> dict[str, Any]:
    """The body of a request that housing is allowed to send."""
    now_ms = time.time_ns() // 1_000_000
    succeed(cluster["health"], "/v1/datasets", offer("patients"))
    request = {
        "provider": "health",
        "dataset": "patients",
        "fields": ["id_number"],
        "purpose": PURPOSE,
        "description": "a test",
        "legal_basis": "dpv:LegalObligation",
        "applications": ["demo-app"],
        "modes": ["export", "lookup", "search"],
        "valid_from_ms": now_ms - 60_000,
        "valid_until_ms": now_ms + 86_400_000,
    }
    grant_id = succeed(cluster["housing"], "/v1/grants", request)["record_id"]
    succeed(cluster["health"], f"/v1/grants/{grant_id}/approve?version=1", None)
    wait_for(lambda: has_converged(cluster), "the grant")
    return {"grant_id": grant_id, "purpose": PURPOSE, "case": "A-17", "query": {"all": True}}


def post(node: Department, path: str, body: Any) -> httpx2.Response:
    role = "app" if path == "/v1/exchanges" else "steward"
    headers = {"Authorization": f"Bearer {node.tokens[role]}"}
    return httpx2.post(node.url + path, json=body, headers=headers, trust_env=False, timeout=60)


def succeed(node: Department, path: str, body: Any) -> Any:
    """Post until the status is not 503, since a loaded machine can make a token time out."""
    responses = []

    def is_served() -> bool:
        responses.append(post(node, path, body))
        return responses[-1].status_code != 503

    wait_for(is_served, path)
    assert responses[-1].is_success, responses[-1].text
    return responses[-1].json()


def assert_refused(response: httpx2.Response, code: str = "signing-unavailable") -> None:
    assert response.status_code == 503 and "Retry-After" in response.headers, response.text
    assert response.json()["type"].endswith(code)
    assert "P-0001" not in response.text


def get_status(node: Department) -> Any:
    return node.client("operator").get("/v1/status")


def wait_for_check(node: Department, state: str, text: str = "") -> None:
    def has_state() -> bool:
        status = get_status(node)
        [check] = [check for check in status["checks"] if check["name"] == "hsm"]
        has_alarm = any(alarm.startswith("signing-unavailable") for alarm in status["alarms"])
        return check["state"] == state and text in str(check) and has_alarm == (state == "failed")

    wait_for(has_state, f"the check hsm to be {state}: {text}")


def run(folder: Path, command: str, token: SoftToken, *, status: int = 0) -> str:
    name, *arguments = shlex.split(command.replace("$TOKEN", str(token.uri)))
    done = subprocess.run(
        build_command(name, *arguments),
        cwd=folder,
        input=get_recovery_key("housing").format_for_paper(),
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == status, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout + done.stderr


def test_node_survives_the_removal_of_its_token(
    cluster: Cluster, tokens: dict[str, SoftToken], exchange: dict[str, Any]
) -> None:
    health, housing, tourism = cluster.departments.values()
    assert len(succeed(housing, "/v1/exchanges", exchange)["rows"]) == 1
    with tokens["health"].removed():
        assert_refused(post(health, "/v1/datasets", offer("refused")))
        wait_for_check(health, "failed", "was not found")
        # A provider that knows of the failure leaves the request to its other nodes.
        response = post(housing, "/v1/exchanges", exchange)
        assert_refused(response, "not-ready")
        assert "cannot use its signing key" in response.json()["detail"]
        assert "was not found" in run(
            health.folder, "concordat-node doctor", tokens["health"], status=1
        )
        succeed(tourism, "/v1/datasets", offer("hotels"))
        wait_for(lambda: has_converged(cluster), "health to replicate")
        assert health.client("steward").get("/v1/datasets/tourism/hotels")["name"] == "hotels"

        tourism.stop()  # from now on, the quorum needs health
        record = succeed(housing, "/v1/datasets?wait=committed", offer("flats"))
        health.kill()
        health.start()
        cluster.wait_ready(health)
        wait_for_check(health, "failed", "was not found")
        assert get_status(housing)["certified_height"] < record["height"]
    wait_for_check(health, "ok")
    wait_for(lambda: get_status(housing)["certified_height"] >= record["height"], "the certificate")
    assert len(succeed(housing, "/v1/exchanges", exchange)["rows"]) == 1
    cluster.start()


def test_node_keeps_serving_while_its_token_hangs(
    cluster: Cluster, tokens: dict[str, SoftToken], exchange: dict[str, Any]
) -> None:
    housing = cluster["housing"]
    with tokens["housing"].hanging():
        assert_refused(post(housing, "/v1/exchanges", exchange))
        wait_for_check(housing, "failed", "did not respond in time")
        succeed(cluster["tourism"], "/v1/datasets", offer("museums"))
        wait_for(lambda: has_converged(cluster), "housing to replicate")
    wait_for_check(housing, "ok")
    assert len(succeed(housing, "/v1/exchanges", exchange)["rows"]) == 1


@contextmanager
def removed_during_exchange(
    cluster: Cluster, token: SoftToken, exchange: dict[str, Any]
) -> Iterator[httpx2.Response]:
    """Remove a token while the provider waits for its database, and yield the response."""
    health = cluster["health"]
    headers = {"Authorization": f"Bearer {health.tokens['operator']}"}

    def count_is(count: float) -> bool:
        metrics = httpx2.get(
            f"{health.url}/v1/metrics", headers=headers, trust_env=False, timeout=60
        )
        return f"\nconcordat_exchanges_in_flight {count}\n" in metrics.text

    wait_for(lambda: count_is(0.0), "earlier exchanges to end")
    with (
        ThreadPoolExecutor(1) as pool,
        closing(sqlite3.connect(health.folder / "p.db")) as database,
    ):
        database.execute("BEGIN EXCLUSIVE")
        response = pool.submit(post, cluster["housing"], "/v1/exchanges", exchange)
        wait_for(lambda: count_is(1.0) or response.done(), "the request to reach the provider")
        with token.removed():
            database.rollback()
            yield response.result()


def test_exchanges_in_flight_lose_nothing(
    cluster: Cluster, tokens: dict[str, SoftToken], exchange: dict[str, Any]
) -> None:
    health, housing, _ = cluster.departments.values()

    def count_unacknowledged() -> int:
        grant = health.client("steward").get(f"/v1/grants/{exchange['grant_id']}")
        return int(grant["exchanges"] - grant["acknowledged"])

    wait_for(lambda: count_unacknowledged() == 0, "earlier acknowledgements")
    with removed_during_exchange(cluster, tokens["housing"], exchange) as response:
        assert len(response.json()["rows"]) == 1
        wait_for_check(housing, "failed")
        assert count_unacknowledged() == 1
    wait_for(lambda: count_unacknowledged() == 0, "the acknowledgement")
    wait_for_check(housing, "ok")

    with removed_during_exchange(cluster, tokens["health"], exchange) as response:
        assert_refused(response)
    wait_for_check(health, "ok")
    assert count_unacknowledged() == 0


def test_commands_keep_keys_in_the_token(tokens: dict[str, SoftToken], tmp_path: Path) -> None:
    token, folder = tokens["commands"], tmp_path / "housing"
    [init] = page_section("Create a node", guide="hardware-security-modules.md")
    run(tmp_path, init, token)
    assemble = "assemble housing/housing.enrolment.json --title City -o genesis.json"
    run(tmp_path, f"concordat consortium {assemble}", token)
    fingerprint = parse_genesis_file((tmp_path / "genesis.json").read_bytes()).fingerprint
    sign = (
        f"sign genesis.json --keys housing/keys --department housing --fingerprint '{fingerprint}'"
    )
    run(tmp_path, f"concordat consortium {sign}", token)
    shutil.copy(tmp_path / "housing.genesis.json", folder / "genesis.json")
    private_keys = "session.get_objects({Attribute.CLASS: ObjectClass.PRIVATE_KEY})"
    attributes = "key[Attribute.ALWAYS_SENSITIVE], key[Attribute.NEVER_EXTRACTABLE]"
    assert token.evaluate(f"[({attributes}) for key in {private_keys}]") == str([(True, True)] * 2)

    old = tmp_path / "with-key-files"
    bootstrap_cluster(Cluster(old, {"housing": "Housing Bureau"}))
    old /= "housing"
    [rotate] = page_section("Move only the record key", guide="hardware-security-modules.md")
    run(old, rotate, token)
    assert (old / "keys" / "record.next.key").read_text().startswith("pkcs11:token=commands;")
    [move] = page_section("Move an existing node", guide="hardware-security-modules.md")
    run(old, move, token)
    assert len(load_identity(old / "keys").token_signers) == 2

    assert "keys of the token commands" in run(
        old, "concordat-node backup ../housing.backup", token
    )
    error = run(old.parent, "concordat-node restore housing.backup restored", token, status=1)
    assert "whose module-path you trust" in error and not (old.parent / "restored").exists()
    [restore] = page_section("Back up and restore", guide="hardware-security-modules.md")
    with token.removed():
        assert "was not found" in run(old.parent, restore, token, status=1)
    run(old.parent, restore, tokens["housing"])
    assert find_pkcs11_token(old.parent / "restored" / "keys") == tokens["housing"].uri


def test_module_that_another_user_can_replace_is_not_loaded(
    tokens: dict[str, SoftToken], tmp_path: Path
) -> None:
    module = Path(shutil.copy(MODULE, tmp_path))
    module.chmod(0o666)
    uri = Pkcs11Uri("rotation", str(module), str(tokens["rotation"].pin_file))
    with pytest.raises(SigningUnavailable, match=f"another user can change {module}"):
        Pkcs11Signer.generate(uri, kind="record")
    assert str(module) not in Path("/proc/self/maps").read_text()


def test_old_keys_are_deleted_from_the_token(tokens: dict[str, SoftToken], tmp_path: Path) -> None:
    token = tokens["rotation"]
    create_identity(tmp_path, token=token.uri)
    generate_record_key(
        tmp_path, ledger_id=bytes(32), department="housing", holder="the node", token=token.uri
    )
    activate_record_key(tmp_path, is_accepted=lambda key: True)
    _, record = load_identity(tmp_path).token_signers
    destroy_keys(tmp_path)
    labels = token.evaluate("{key.label for key in session.get_objects()}")
    assert labels == str({record.uri.label})


def probe_after_brief_removal(token: SoftToken, folder: Path) -> list[str]:
    """Use one of two keys while their token is removed. Return the failures after its return."""
    signers = create_identity(folder, token=token.uri).token_signers
    for signer in signers:
        signer.sign(b"message")
    with token.removed(), pytest.raises(SigningUnavailable):
        signers[1].sign(b"message")
    for signer in signers:
        signer.probe()
    return [str(signer.failure) for signer in signers if signer.failure is not None]


def test_signing_resumes_if_only_one_key_noticed_the_removal(
    tokens: dict[str, SoftToken], tmp_path: Path
) -> None:
    # Like a node, the new process has no sessions with the tokens of the other tests.
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        failures = pool.submit(probe_after_brief_removal, tokens["brief removal"], tmp_path)
        assert failures.result() == []


def test_other_key_with_the_same_label_is_detected(tokens: dict[str, SoftToken]) -> None:
    other = Pkcs11Signer.generate(tokens["housing"].uri, kind="record")
    signer = Pkcs11Signer(other.uri, Signer(os.urandom(32)).public_key, kind="record")
    with pytest.raises(SigningUnavailable, match="is not the key"):
        signer.sign(b"message")


def test_rejected_pin_is_not_tried_again(tokens: dict[str, SoftToken]) -> None:
    token = tokens["wrong pin"]
    token.pin_file.write_text("another-pin")
    with pytest.raises(SigningUnavailable, match="PIN of the token wrong pin is wrong"):
        Pkcs11Signer.generate(token.uri, kind="record")
    token.evaluate(f"session.set_pin({PIN!r}, 'another-pin')")  # a second attempt would succeed
    with pytest.raises(SigningUnavailable, match="is wrong"):
        Pkcs11Signer.generate(token.uri, kind="record")


def test_signing_without_pause_causes_backpressure(
    tokens: dict[str, SoftToken], tmp_path: Path
) -> None:
    identity = create_identity(tmp_path, token=tokens["housing"].uri)
    checkpoint, record = identity.token_signers

    async def sign() -> None:
        with pytest.raises(SigningUnavailable, match="too slow"):
            for _ in range(100_000):
                identity.sign_checkpoint(b"message")
        assert checkpoint.failure is None
        while not record.delay_s:
            identity.sign_record(b"message")
        await identity.wait_for_record_key()
        assert not record.delay_s

    asyncio.run(sign())
