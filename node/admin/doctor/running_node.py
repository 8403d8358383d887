"""Queries the running node, or probes its peers if it does not respond."""

import asyncio
import contextlib
import os
import socket
import ssl
import tempfile
import time
from typing import NamedTuple

from contracts import consortium
from contracts.state import View
from ledger.errors import LedgerError
from ledger.genesis import GenesisFile
from ledger.types import NodeId
from node.admin.offline_state import read_stored_state
from node.admin.replace_identity import find_department_and_address
from node.config import Config, parse_address
from node.errors import NodeError
from node.replication.credentials.identity import is_hosted, load_genesis, load_identity
from node.replication.peers import DialFailure
from node.replication.peers.dialer import KEY_MISMATCH
from node.replication.peers.frames import abort
from node.replication.runtime.clock_guard import read_saved_clock
from node.replication.runtime.peer_monitor import PeerClocks
from node.replication.storage.fsync_monitor import (
    SLOW_FSYNCS_MIN,
    STALLED_S,
    SlowDisk,
    get_slow_threshold_s,
)
from node.replication.storage.leveldb import is_locked
from node.system.listener import resolve_host, to_dialable_host
from node.system.threads import in_thread, run_in_daemon_thread
from node.web.health.checks import (
    HealthCheck,
    PeerState,
    check_clocks,
    check_peers,
    check_trusted_time,
)
from node.web.health.latency_checks import check_disk_latency
from node.web.health.peer_probe import NO_RESPONSE, RESPONSE_TIMEOUT_S, PeerProbe
from node.web.health.runtime_checks import HEALTH_METHOD, HealthResponse

_START_REMEDY = (
    "Start it: `systemctl start concordat`, or `concordat-node run`. If it has just started, "
    "wait a minute. If it exits again, check the end of its log: `journalctl -u concordat`."
)
_RESTART_REMEDY = (
    "If it has just started, wait a minute. Otherwise save its log and restart it: `systemctl "
    "restart concordat`."
)

_OTHER_KEY_REMEDY = (
    "If this node's keys were replaced while it was running, restart it: `systemctl restart "
    "concordat`. Otherwise stop the other process or correct rpc.listen, and start the node."
)


NOT_RUNNING = HealthCheck("node", "failed", "it is not running", _START_REMEDY)


async def check_running_node(config: Config, *, probe_all: bool = True) -> list[HealthCheck]:
    """Return the checks of the running node, or why it does not respond.

    Args:
        probe_all: Also probe its HTTP port or, if it does not respond, its disk and peers.
    """
    if is_hosted(config):
        text = "not queried: this department is served by its host's node"
        return [HealthCheck("node", "warning", text, "Run this command for the host as well.")]
    try:
        identity = load_identity(config.path(config.node.keys))
        genesis = load_genesis(config.path(config.node.genesis))
    except NodeError, LedgerError, OSError:
        text = "it cannot be queried without its keys and the genesis"
        return [HealthCheck("node", "failed", text, "Fix the `keys` check first.")]
    probe = PeerProbe(identity, genesis)
    own_key = identity.description(rpc_address="").tls_key
    response = await probe.request(config.rpc.listen, own_key, HealthResponse, method=HEALTH_METHOD)
    if isinstance(response, HealthResponse):
        return [await _check_http(config), *response.checks] if probe_all else response.checks
    if response is NO_RESPONSE:
        node = HealthCheck("node", "failed", "it is running but does not respond", _RESTART_REMEDY)
    elif response is KEY_MISMATCH:
        text = f"a process with different keys is listening at {config.rpc.listen}"
        node = HealthCheck("node", "failed", text, _OTHER_KEY_REMEDY)
    elif is_locked(config.path(config.node.data)):
        text = f"its store is in use, but it cannot be queried at {config.rpc.listen}"
        remedy = "If it has just started, wait a minute. If rpc.listen has changed, restart it."
        node = HealthCheck("node", "failed", text, remedy)
    else:
        node = NOT_RUNNING
    if not probe_all:
        return [node]
    disk, peers = await asyncio.gather(
        _probe_disk(config), _check_peers(config, probe, identity.node_id)
    )
    return [*disk, node, *_check_peer_address(config), *peers]


async def _probe_disk(config: Config) -> list[HealthCheck]:
    """Time fsyncs on the ledger store's disk, because a stalled fsync can hang the node."""
    directory = config.path(config.node.data)

    def time_fsync() -> float:
        with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
            file.write(bytes(4_096))
            started_s = time.monotonic()
            os.fsync(file.fileno())
            return time.monotonic() - started_s

    durations_s = []
    try:
        for _ in range(SLOW_FSYNCS_MIN):
            durations_s.append(await asyncio.wait_for(run_in_daemon_thread(time_fsync), STALLED_S))
            if durations_s[-1] < get_slow_threshold_s(config.rpc.election_timeout_s):
                return []
    except TimeoutError:
        return check_disk_latency(config, {"ledger": SlowDisk(STALLED_S, is_stalled=True)})
    except OSError:  # the `disk` check reports a missing directory or a full disk
        return []
    return check_disk_latency(config, {"ledger": SlowDisk(min(durations_s))})


async def _check_http(config: Config) -> HealthCheck:
    """Check that the HTTP API responds at `http.listen`."""
    host, port = parse_address("http.listen", config.http.listen)
    context = None
    if config.http.tls_certificate:
        context = ssl.create_default_context()
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    url = f"http{'s' if context else ''}://{config.http.listen}"
    with contextlib.suppress(OSError, ValueError):  # ValueError: the status line is too long
        async with asyncio.timeout(RESPONSE_TIMEOUT_S):
            reader, writer = await asyncio.open_connection(
                to_dialable_host(host), port, ssl=context
            )
            try:
                writer.write(b"GET /healthz HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n")
                status_line = await reader.readline()
            finally:
                abort(writer)
        if status_line.startswith(b"HTTP/1.1 200"):
            return HealthCheck("node", "ok", f"it is running, and serves HTTP at {url}")
    remedy = (
        "If http.listen or http.tls_certificate has changed since the node started, restart it. "
        "Otherwise check the node's log."
    )
    return HealthCheck("node", "failed", f"it is running, but does not serve HTTP at {url}", remedy)


def _find_own_address(config: Config) -> str | None:
    """Return the host:port to which other nodes connect, or None if it is unknown."""
    address = None
    with contextlib.suppress(NodeError, LedgerError, OSError):
        node_id = load_identity(config.path(config.node.keys)).node_id
        genesis = load_genesis(config.path(config.node.genesis))
        _, address = find_department_and_address(config, genesis.genesis, node_id)
    return config.rpc.address or address


async def check_ip_version(config: Config) -> list[HealthCheck]:
    """Check that this node listens on an IP version with which its address can be reached."""
    host, port = parse_address("rpc.listen", config.rpc.listen)
    if host == "::" or is_hosted(config) or (address := _find_own_address(config)) is None:
        return []

    def list_families() -> list[set[int]]:
        endpoints = (parse_address("rpc.address", address), (host, port))
        return [{family for family, _ in resolve_host(*each)} for each in endpoints]

    try:
        async with asyncio.timeout(RESPONSE_TIMEOUT_S):
            dialled, served = await run_in_daemon_thread(list_families)
    except OSError:  # the name may be known only outside this network
        return []
    if dialled & served:
        return []
    version = "IPv6" if socket.AF_INET6 in dialled else "IPv4"
    text = f"{address} has only {version} addresses, but this node listens on {config.rpc.listen}"
    remedy = f'Set rpc.listen to "[::]:{port}" and restart the node, unless it is behind a proxy.'
    return [HealthCheck("address", "warning", text, remedy)]


def _check_peer_address(config: Config) -> list[HealthCheck]:
    """Check that the advertised peer port is the one on which this node listens."""
    address = _find_own_address(config)
    listen = config.rpc.listen
    if address is None or address.rpartition(":")[2] == listen.rpartition(":")[2]:
        return []
    text = f"other nodes connect to {address}, but this node listens on {listen}"
    remedy = (
        "Correct rpc.listen, unless that port is forwarded. If the node has moved, set "
        "rpc.address to its new address, and restart it."
    )
    return [HealthCheck("address", "warning", text, remedy)]


async def _check_peers(config: Config, probe: PeerProbe, own_id: NodeId) -> list[HealthCheck]:
    """Probe the other members to check connectivity and clock skew."""
    members = await in_thread(_load_members, config, probe.genesis)
    node_ids = {member.node_id for member in members}
    others = [  # skip the department's old node while its replacement awaits admission
        member
        for member in members
        if member.node_id != own_id
        and (own_id in node_ids or member.department != config.node.department)
    ]
    tolerance_ms = config.rpc.clock_tolerance_ms
    clocks = PeerClocks(tolerance_ms=tolerance_ms)

    async def probe_member(member: _Member) -> PeerState:
        sent_ms = time.time_ns() // 1_000_000
        response = await probe.request(
            member.address, member.tls_key, HealthResponse, method=HEALTH_METHOD
        )
        if isinstance(response, DialFailure):
            return PeerState(member.department, member.address, response)
        received_ms = time.time_ns() // 1_000_000
        peer_time_ms, node_id = response.time_ms, member.node_id
        clocks.record(node_id, sent_ms=sent_ms, peer_time_ms=peer_time_ms, received_ms=received_ms)
        skew_ms = clocks.skew_ms.get(node_id, 0)
        return PeerState(member.department, member.address, None, skew_ms)

    peers = await asyncio.gather(*map(probe_member, others))
    own_skew_ms = clocks.own_skew_ms(nodes=len(members))
    reading = read_saved_clock(config)
    own_clock = None if reading is None else check_trusted_time(reading)
    return [
        check_peers(peers),
        own_clock or check_clocks(peers, own_skew_ms=own_skew_ms, tolerance_ms=tolerance_ms),
    ]


class _Member(NamedTuple):
    node_id: NodeId
    department: str
    address: str
    tls_key: bytes


def _load_members(config: Config, genesis: GenesisFile) -> list[_Member]:
    """Return all active nodes according to the local ledger, falling back to the genesis."""

    def read(view: View) -> list[_Member]:
        nodes = (
            (item, consortium.get_node(view, item)) for item in consortium.get_active_nodes(view)
        )
        return [
            _Member(
                node_id,
                node_state.department,
                node_state.description.rpc_address,
                node_state.description.tls_key,
            )
            for node_id, node_state in nodes
            if node_state is not None
        ]

    members = None
    with contextlib.suppress(NodeError):
        members = read_stored_state(config, read)
    if members is None:
        members = [
            _Member(node.node_id, entry.department, node.rpc_address, node.tls_key)
            for entry in genesis.genesis.departments
            for node in entry.nodes
        ]
    peers = config.peers
    return [item._replace(address=peers.get(item.node_id.hex(), item.address)) for item in members]
