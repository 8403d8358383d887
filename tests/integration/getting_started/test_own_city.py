"""`concordat-node dev` with a developer's own departments and resident number."""

import socket
import subprocess
from contextlib import ExitStack

import pytest
from concordat_client import Client
from support.cluster import Cluster, build_command
from support.dev_consortium import run_city
from support.in_process_cluster import bootstrap_cluster

from node.config import load_config
from node.replication.credentials.identity import load_genesis
from node.web.tokens import TokenStore

pytestmark = pytest.mark.slow

NAMES = ("tax", "portal", "health", "housing")
OPTIONS = (*(f"--department={name}" for name in NAMES), "--number-pattern=[0-9]{9}")


def refuse(directory, *options):
    command = build_command(
        "concordat-node", "dev", str(directory), "--http-listen=127.0.0.1:0", *options
    )
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
    assert done.returncode and "Traceback" not in done.stderr, done.stderr
    return done.stderr


def list_datasets(city, name, token):
    with Client(city["urls"][name], token) as client:
        return list(client.list_datasets())


def test_city_restarts_although_its_former_ports_are_taken(tmp_path):
    with run_city(tmp_path, *OPTIONS) as city:
        assert sorted(city["urls"]) == sorted(NAMES)
        assert list_datasets(city, "tax", city["tokens"]["tax"]["steward"]) == []
        assert "already running" in refuse(tmp_path)
        assert city["urls"]["tax"].endswith(load_config(tmp_path / "tax/node.toml").http.listen)
        store = TokenStore(tmp_path / "portal" / "tokens.json")
        token = store.add(name="heating", role="app", expires_at_ms=4_000_000_000_000)
    number = load_genesis(tmp_path / "tax" / "genesis.json").genesis.resident_number
    assert number.patterns == ("[0-9]{9}",)
    assert "health, housing, portal, tax" in refuse(tmp_path, "--department=tax")
    assert "[0-9]{9}" in refuse(tmp_path, "--number-pattern=[0-9]{8}")

    with ExitStack() as stack:
        for config in (load_config(tmp_path / name / "node.toml") for name in NAMES):
            for address in (config.rpc.listen, config.http.listen):
                port = int(address.rpartition(":")[2])
                stack.enter_context(socket.create_server(("127.0.0.1", port)))
        city = stack.enter_context(run_city(tmp_path))
        assert list_datasets(city, "portal", token) == []
        for name in NAMES:
            assert list_datasets(city, name, city["tokens"][name]["steward"]) == []


def test_samples_run_on_free_ports_with_a_further_pattern(tmp_path):
    with run_city(tmp_path, "--number-pattern=[0-9]{9}") as city:
        desk = city["urls"]["service-desk"], city["tokens"]["service-desk"]["app"]
        with Client(*desk) as client:
            query = {"where": {"id_number": "SYN-0001"}}
            [row] = client.exchange("registry/residents", case="A-1", query=query)
            assert row["name"] == "Ada Example"
            query = {"where": {"id_number": "123456789"}}
            assert list(client.exchange("registry/residents", case="A-1", query=query)) == []
            assert client.call("registry/residence", "/residents/SYN-0001").is_success


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("--department=Tax Office", "not a valid department name"),
        ("--department=../tax", "not a valid department name"),
        ("--number-pattern=.*", "cannot be declared"),
        ("--http-listen=8400", "is not host:port"),
    ],
)
def test_invalid_option_creates_nothing(tmp_path, option, message):
    assert message in refuse(tmp_path / "city", "--department=portal", option)
    assert not (tmp_path / "city").exists() and not (tmp_path / "tax").exists()


def test_real_nodes_never_get_the_public_tokens(tmp_path):
    cluster = Cluster(tmp_path, {"health": "Health", "housing": "Housing"})
    bootstrap_cluster(cluster)
    tokens = (tmp_path / "health" / "tokens.json").read_bytes()
    assert "does not contain a development consortium" in refuse(tmp_path)
    assert (tmp_path / "health" / "tokens.json").read_bytes() == tokens
