"""The examination behind `concordat-node doctor`, of a node that runs, hangs or does not run.

A running node reports its own ledger, peers and clocks. If it does not answer, this module asks the
other members itself. Configuration, files and sources are always examined here. So a person can
also see whether a changed configuration is right before the node loads it.
"""

import asyncio
import contextlib
import ssl
import threading
import time
from collections.abc import Awaitable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from textwrap import TextWrapper
from typing import NamedTuple

from contracts import consortium
from contracts.catalogue import SourceField
from contracts.state import View
from ledger.errors import LedgerError
from ledger.genesis import GenesisFile
from ledger.types import NodeId
from node.admin.offline_state import from_store
from node.admin.replace_identity import described
from node.config import Config, check_address, load_config, load_guest
from node.credentials.identity import is_hosted, load_genesis, load_identity
from node.peers import DialFailure
from node.peers.dialer import OTHER_KEY
from node.peers.frames import abort
from node.replica.errors import NodeError
from node.runtime.peer_monitor import PeerClocks
from node.server.source_monitor import faults_of, offered_fields
from node.sources.base import Sources
from node.sources.config import load_sources
from node.tasks.health import HEALTH, HealthAnswer
from node.tasks.health_checks import (
    STATES,
    HealthCheck,
    PeerState,
    clocks_check,
    failure,
    listed,
    local_checks,
    peers_check,
    reported,
)
from node.tasks.mail import try_server
from node.tasks.peer_probe import _SILENT, ANSWER_S, PeerProbe

SOURCES_AT_ONCE = 8
"""Limit of the sources that are read at a time."""

SOURCE_S = 90.0
"""Longest wait for a source, in seconds. A large new file is read through meanwhile."""

_START = (
    "Start it: `systemctl start concordat`, or `concordat-node run`. If it has just been started, "
    "wait a minute. If it ends again, the last lines of its log say why: `journalctl -u concordat`."
)
_RESTART = (
    "If it has just been started, wait a minute. If not, keep its log and restart it: "
    "`systemctl restart concordat`."
)

_END_OTHER = (
    "If this node's keys were replaced while it ran, restart it: `systemctl restart concordat`. If "
    "not, end the other program, or correct rpc.listen, and start the node."
)


def examine(path: Path, *, live: bool = True) -> list[HealthCheck]:
    """Make all checks of the node with this configuration file. Takes some seconds if it hangs.

    live: False for configuration, files and sources alone, whether the node runs or not.
    """
    failed: list[HealthCheck] = []
    with reported("configuration", failed):
        config = load_config(path)
        guests = [load_guest(config, name) for name in config.guests]
    return failed or asyncio.run(_examine(config, guests, live=live))


_CAUSES = ("configuration", "keys", "disk", "certificate", "clocks")
"""Checks whose failure keeps the node from running, or other nodes from taking its records."""


def report(checks: Sequence[HealthCheck], *, width: int = 0) -> str:
    """Return the verdict and all checks as lines for a person.

    The worst are first, and causes before their effects: one works from the top.
    width: of the screen in characters, 0 to break no lines.
    """
    failed = sum(check.state == "failed" for check in checks)
    lines = [f"NOT HEALTHY: {failed} of {len(checks)} checks failed" if failed else "healthy", ""]

    def add(state: str, name: str, text: str) -> None:
        text = "".join(each if each.isprintable() else " " for each in text)  # others wrote some
        begin = f"{state:8} {name:14} "
        if width > 2 * len(begin):
            wrap = TextWrapper(width, break_long_words=False, break_on_hyphens=False)
            wrap.initial_indent, wrap.subsequent_indent = begin, " " * len(begin)
            lines.extend(wrap.wrap(text))
        else:
            lines.append(begin + text)

    def place(check: HealthCheck) -> tuple[int, bool]:
        return -STATES.index(check.state), check.name not in _CAUSES

    for check in sorted(checks, key=place):
        add(check.state.upper() if check.state == "failed" else check.state, check.name, check.text)
        if check.remedy:
            add("", "what to do:", check.remedy)
    return "\n".join(lines)


async def _examine(config: Config, guests: Sequence[Config], *, live: bool) -> list[HealthCheck]:
    now_ms = time.time_ns() // 1_000_000
    hosted = is_hosted(config)
    sources, mail, local, running = await asyncio.gather(
        _made("sources", asyncio.to_thread(_all_sources, config, guests)),
        _made("mail", asyncio.to_thread(_mail, [config, *guests])),
        asyncio.to_thread(local_checks, config, now_ms=now_ms),
        _made("node", _live(config) if live and not hosted else asyncio.sleep(0, [])),
    )
    if hosted:
        running = [HealthCheck("node", "ok", "none: the node of its host serves this department")]
    configuration = HealthCheck("configuration", "ok", str(config.file))
    return [*running, *sources, *mail, configuration, *local]


async def _made(name: str, coming: Awaitable[list[HealthCheck]]) -> list[HealthCheck]:
    """Return the checks, or a failed one with this name if they end in an error."""
    checks: list[HealthCheck] = []
    with reported(name, checks):
        checks += await coming
    return checks


def _mail(configs: Sequence[Config]) -> list[HealthCheck]:
    """Ask each department's mail server whether it takes mails to every address. Sends none."""
    checks = []
    for config in configs:
        if config.mail.server:
            try:
                try_server(config)
            except NodeError as error:
                checks.append(replace(failure("mail", error), state="warning"))
            else:
                text = f"{config.mail.server} takes mails to every address"
                checks.append(HealthCheck("mail", "ok", text))
    return checks


# The node, or in its place the other members.


async def _live(config: Config) -> list[HealthCheck]:
    try:
        identity = load_identity(config.path(config.node.keys))
        genesis = load_genesis(config.path(config.node.genesis))
    except (NodeError, LedgerError):
        text = "it cannot be asked without its keys and the genesis"
        return [HealthCheck("node", "failed", text, "First do what the line `keys` says.")]
    asking = PeerProbe(identity, genesis)
    own_key = identity.description(rpc_address="").tls_key
    answer = await asking.ask(config.rpc.listen, own_key, HealthAnswer, method=HEALTH)
    if isinstance(answer, HealthAnswer):
        return [await _apps(config), *answer.checks]
    address = _address(config, genesis, identity.node_id)
    if answer is _SILENT:
        node = HealthCheck("node", "failed", "it runs, but does not answer: it hangs", _RESTART)
    elif answer is OTHER_KEY:
        text = f"a program with other keys than this node's answers at {config.rpc.listen}"
        node = HealthCheck("node", "failed", text, _END_OTHER)
    else:
        node = HealthCheck("node", "failed", "it does not run", _START)
    return [node, *address, *await _others(config, asking, identity.node_id)]


async def _apps(config: Config) -> HealthCheck:
    """Check that apps get an answer at `http.listen`."""
    host, port = check_address("http.listen", config.http.listen)
    context = None
    if config.http.tls_certificate:
        context = ssl.create_default_context()
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    url = f"http{'s' if context else ''}://{config.http.listen}"
    with contextlib.suppress(OSError, ValueError):  # ValueError: a line without end
        async with asyncio.timeout(ANSWER_S):
            reader, writer = await asyncio.open_connection(host, port, ssl=context)
            try:
                writer.write(b"GET /healthz HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n")
                line = await reader.readline()
            finally:
                abort(writer)
        if line.startswith(b"HTTP/1.1 200"):
            return HealthCheck("node", "ok", f"it runs, and answers apps at {url}")
    remedy = (
        "If http.listen or http.tls_certificate has been set since the node started, start it "
        "again. If not, see the node's log."
    )
    return HealthCheck("node", "failed", f"it runs, but apps get no answer at {url}", remedy)


def _address(config: Config, genesis: GenesisFile, node_id: NodeId) -> list[HealthCheck]:
    """Check that the other members dial the port on which this node listens."""
    address = None
    with contextlib.suppress(NodeError, LedgerError):
        _, address = described(config, genesis.genesis, node_id)
    address = config.rpc.address or address
    listen = config.rpc.listen
    if address is None or address.rpartition(":")[2] == listen.rpartition(":")[2]:
        return []
    text = f"other nodes dial {address}, and this node listens on {listen}"
    remedy = (
        "Correct rpc.listen, unless something forwards that port. If the node has moved, set "
        "rpc.address to its new address, and restart it."
    )
    return [HealthCheck("address", "warning", text, remedy)]


async def _others(config: Config, asking: PeerProbe, own: NodeId) -> list[HealthCheck]:
    """Ask the other members for the time, and so check peers and clocks."""
    members = await asyncio.to_thread(_members, config, asking.genesis)
    nodes = {member.node_id for member in members}
    others = [  # the old node of a department whose new one waits for admission is not missing
        member
        for member in members
        if member.node_id != own and (own in nodes or member.department != config.node.department)
    ]
    tolerance_ms = config.rpc.clock_tolerance_ms
    clocks = PeerClocks(tolerance_ms=tolerance_ms)

    async def ask(member: _Member) -> PeerState:
        asked_ms = time.time_ns() // 1_000_000
        answer = await asking.ask(member.address, member.tls_key, HealthAnswer, method=HEALTH)
        if isinstance(answer, DialFailure):
            return PeerState(member.department, member.address, answer)
        heard_ms = time.time_ns() // 1_000_000
        told_ms, node_id = answer.time_ms, member.node_id
        clocks.heard(node_id, asked_ms=asked_ms, told_ms=told_ms, heard_ms=heard_ms)
        apart_ms = clocks.apart_ms.get(node_id, 0)
        return PeerState(member.department, member.address, None, apart_ms)

    peers = await asyncio.gather(*map(ask, others))
    own_apart_ms = clocks.own_apart_ms(nodes=len(members))
    return [
        peers_check(peers),
        clocks_check(peers, own_apart_ms=own_apart_ms, tolerance_ms=tolerance_ms),
    ]


class _Member(NamedTuple):
    node_id: NodeId
    department: str
    address: str
    tls_key: bytes


def _members(config: Config, genesis: GenesisFile) -> list[_Member]:
    """Return all nodes in force: as this node's ledger names them, or else the genesis."""

    def read(view: View) -> list[_Member]:
        found = ((each, consortium.node(view, each)) for each in consortium.nodes(view))
        return [
            _Member(
                node_id,
                known.department,
                known.description.rpc_address,
                known.description.tls_key,
            )
            for node_id, known in found
            if known is not None
        ]

    members = None
    with contextlib.suppress(NodeError):
        members = from_store(config, read)
    if members is None:
        members = [
            _Member(node.node_id, entry.department, node.rpc_address, node.tls_key)
            for entry in genesis.genesis.departments
            for node in entry.nodes
        ]
    peers = config.peers
    return [each._replace(address=peers.get(each.node_id.hex(), each.address)) for each in members]


# Sources.


def _all_sources(config: Config, guests: Sequence[Config]) -> list[HealthCheck]:
    """Check this department's sources, and those of the departments that its node hosts."""
    checks = _sources(config, config)
    for guest in guests:
        name = guest.node.department
        checks += [
            replace(check, text=f"{name}: {check.text}") for check in _sources(guest, config)
        ]
    return checks


def _faults(
    sources: Sources, published: Mapping[str, tuple[SourceField, ...]]
) -> Iterator[HealthCheck]:
    """Yield a failed check for each reason why a source cannot serve its dataset, as a silence."""
    waiting = iter(list(sources))
    found: dict[str, list[HealthCheck]] = {}

    def judge() -> None:
        for name, source in waiting:
            checks: list[HealthCheck] = []
            with reported("sources", checks):
                faults = faults_of(name, source, published.get(name, ()), names_rows=True)
                checks += [failure("sources", fault) for fault in faults]
            found[name] = checks

    # The command does not wait for threads whose source hangs, as those of an executor.
    threads = [threading.Thread(target=judge, daemon=True) for _ in range(SOURCES_AT_ONCE)]
    rounds = -(-len(sources.datasets) // SOURCES_AT_ONCE)
    until_s = time.monotonic() + SOURCE_S * rounds
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(max(0.0, until_s - time.monotonic()))
    for name in sources.datasets:
        if name in found:
            yield from found[name]
        else:
            text = f"the source of {name} does not answer within {SOURCE_S:.0f} s"
            remedy = "Does its system still answer other programs? If not, restart it."
            yield HealthCheck("sources", "failed", text, remedy)


def _sources(config: Config, node: Config) -> list[HealthCheck]:
    """Read a sample of each source, and compare it with the published fields of its dataset.

    node: the configuration of the node with the ledger.
    """
    try:
        sources = load_sources(config.sources, config.base, file=config.file)
    except NodeError as error:
        return [failure("sources", error)]
    names = sources.datasets
    if not names:
        return [HealthCheck("sources", "ok", "none is configured")]

    def read(view: View) -> Mapping[str, tuple[SourceField, ...]]:
        return {name: offered_fields(view, config.node.department, name) for name in names}

    try:
        published, more = from_store(node, read) or {}, "not published yet"
    except NodeError:
        published, more = {}, "only opened, because the ledger here cannot be read"
    if is_hosted(node):
        more = "only opened, because `concordat-node doctor` of its host has the ledger"
    faults = list(_faults(sources, published))
    sources.close()
    if faults:
        return faults
    fit = [name for name in names if published.get(name)]
    texts = [f"a sample fits {listed(fit)}"] if fit else []
    if others := [name for name in names if name not in fit]:
        texts.append(f"{more}: {listed(others)}")
    return [HealthCheck("sources", "ok", "; ".join(texts))]
