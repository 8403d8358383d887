"""Health checks that need a running node: ledger, latency, peers, clocks, version and alarms.

`concordat-node doctor` queries them over the peer port. It authenticates with the node's own TLS
key, so it needs no token. Other members receive the rest of a `HealthResponse`, but no checks.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from functools import partial
from importlib.metadata import PackageNotFoundError, version
from typing import Annotated, NamedTuple, get_args

import msgspec
import structlog
from msgspec import Meta

from contracts import consortium
from contracts.consortium import RULES_SUPPORTED, get_next_rules, get_supported_rules
from ledger.checkpoints import signatures_needed
from ledger.timestamps import LATEST_MS
from ledger.types import NodeId
from node.alarms import ALARMS
from node.config import Config
from node.errors import LocalizedText, NodeError, join_localized
from node.gateway.exchange.consumer.balancer import LoadBalancer
from node.gateway.exchange.provider.readiness import find_clock_skew_reason
from node.privacy.consent.fetcher import ConsentFetcher
from node.privacy.oidc.issuer_keys import IssuerKeys, list_issuer_urls, list_portal_issuers
from node.privacy.retention.enforcer import RetentionEnforcer
from node.privacy.usage_index.indexer import UsageIndexer
from node.replication.peers import DialFailure, PeerUnavailable, RpcError
from node.replication.peers.dialer import KEY_MISMATCH
from node.replication.peers.rpc import read_response
from node.replication.replica.rollback_guard import ReplicaStatus
from node.replication.runtime.clock_guard import HOLD_REMEDY
from node.replication.runtime.node import Node
from node.replication.storage.fsync_monitor import Store
from node.system.periodic import Step, run_periodically
from node.system.threads import in_thread, run_in_daemon_thread
from node.web.health.checks import (
    HealthCheck,
    LocalStats,
    PeerState,
    State,
    check_clock_jump,
    check_clocks,
    check_issuers,
    check_peers,
    check_portal_issuer,
    check_trusted_time,
    format_names,
    is_healthy,
    read_local_stats,
    run_local_checks,
    sample_free_space,
    to_plain_words,
)
from node.web.health.exchange_checks import SourceLoadMonitor, check_ejections
from node.web.health.latency_checks import check_disk_latency, check_elections, check_peer_disks
from node.web.health.lateness import LatenessMonitor, ServedDepartment
from node.web.health.missing_consents import check_missing_consents
from node.web.health.siblings import SiblingComparison
from node.web.health.voters import (
    VOTER_FAULTS,
    VoterFault,
    VoterReport,
    build_voter_report,
    count_spare_voters,
    find_voter_fault,
    is_overdue,
)
from node.web.health.warning_tracker import WarningTracker

HEALTH_METHOD = "health"
"""The RPC method. It returns a `HealthResponse` as JSON."""

NODE_HEADER = "Concordat-Node"
"""The header of `/healthz` by which `doctor` recognizes a node: "<ledger id>/<department>"."""

FILE_CHECK_INTERVAL_S = 10.0
"""Seconds between two runs of the checks that read files."""

PEER_POLL_INTERVAL_S = 5.0
"""Seconds between two queries of the siblings' digests and the voters' health."""

PEER_TIMEOUT_S = 2.0
"""Timeout of such a query. `doctor` waits for it, within its own timeout."""

REFRESH_TIMEOUT_S = PEER_TIMEOUT_S + 1
"""How long `doctor` waits for fresh results, which may need such a query."""

PEER_RESPONSE_BYTES_MAX = 4_096

FSYNC_MS_MAX = 86_400_000
"""The longest fsync that a node reports to others."""

_REPORTED_BY_OTHER_CHECKS = frozenset(
    {"peer-unreachable", "clock-skew", "clock-wrong", "ledger-ahead", "source-incompatible"}
    | {"anchor-mismatch", "clock-unconfirmed", "email-failed", "signing-unavailable"}
    | {status.value for status in ReplicaStatus}
)
"""Alarm codes that a dedicated check reports."""

VERSION = version("concordat-ledger")
"""The running version. Another one may be installed while the process runs."""

log = structlog.get_logger("concordat")


_CONNECTING = DialFailure(
    LocalizedText("a connection attempt is in progress"), LocalizedText("Wait a few seconds.")
)

_SILENT = DialFailure(
    LocalizedText("it has stopped responding"),
    LocalizedText(
        "The node is stopped or frozen, its machine is down, or the network drops the packets. "
        "Ask its operator to run `concordat-node doctor`."
    ),
)


class HealthResponse(msgspec.Struct, frozen=True, omit_defaults=True):
    """A node's Unix time and, only for its own operator, its health checks.

    Attributes:
        slow_sync_ms: Duration of the ledger store's fsyncs if its disk is slow, and otherwise 0.
        voter: Whether the node could sign the next block.
        record_key: The public key with which it signs its department's records.
    """

    time_ms: Annotated[int, Meta(ge=0, le=LATEST_MS)]
    checks: list[HealthCheck]
    slow_sync_ms: Annotated[int, Meta(ge=0, le=FSYNC_MS_MAX)] = 0
    voter: VoterReport | None = None
    record_key: bytes = b""


class NotReadyReason(NamedTuple):
    """Why the node cannot get records certified, with a remedy in full sentences."""

    text: str
    remedy: str


class Health:
    """The health of a running node. Use it only on the event loop.

    Attributes:
        local_stats: The values behind the file-based checks, refreshed every
            `FILE_CHECK_INTERVAL_S`.
        inventory_checks: The latest results of `node.admin.server.inventory`.
        public_url_checks: The latest results of `node.web.health.public_url`.
        list_hosted_configs: Returns the current configurations of the hosted departments.
        warning_tracker: Selects the warnings that are logged and sent by email.
        refreshers: They update cached results for `doctor`, which gets the old ones on a timeout.
    """

    def __init__(self, node: Node, issuer_keys: IssuerKeys) -> None:
        self._node = node
        self._issuer_keys = issuer_keys
        self._local_checks: Sequence[HealthCheck] = ()
        self.refreshers: list[Step] = [self._refresh_local_checks]
        self.inventory_checks: Sequence[HealthCheck] = ()
        self.public_url_checks: Sequence[HealthCheck] = ()
        self.list_hosted_configs: Callable[[], list[Config]] = list
        self.warning_tracker = WarningTracker()
        self.local_stats = LocalStats(None, {}, None, ())
        self.lateness = LatenessMonitor(node)
        self.refreshers.append(self.lateness.poll)
        self.source_load = SourceLoadMonitor(node.metrics)
        self._consent_fetchers: list[ConsentFetcher] = []
        self._balancers: list[LoadBalancer] = []
        self._comparisons: list[SiblingComparison] = []
        self._installed = VERSION
        self._peer_fsyncs_ms: dict[str, int] = {}
        self._voter_faults: dict[NodeId, VoterFault | None] = {}
        self._is_healthy = False
        self._cache_expires_s = 0.0

    def add_department(
        self,
        name: str,
        indexer: UsageIndexer,
        retention: RetentionEnforcer,
        consents: ConsentFetcher,
        balancer: LoadBalancer,
        comparison: SiblingComparison,
    ) -> None:
        """Include the background work of a department that this node serves in the checks."""
        self.lateness.departments.append(ServedDepartment(name, indexer, retention))
        self._consent_fetchers.append(consents)
        self._balancers.append(balancer)
        self._comparisons.append(comparison)

    @property
    def checks(self) -> list[HealthCheck]:
        """All checks. Those that read files are cached for `FILE_CHECK_INTERVAL_S`."""
        return [
            *self.live_checks(),
            *self._check_sources(),
            *self._check_mail(),
            *self.inventory_checks,
            *self._local_checks,
            *self.public_url_checks,
        ]

    @property
    def is_healthy(self) -> bool:
        """True if the node is ready and no check has failed. The checks are cached for a second."""
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._cache_expires_s:
            self._is_healthy = is_healthy(self.checks)
            self._cache_expires_s = now_s + 1
        return self._is_healthy and self.not_ready_reason() is None

    async def run(self) -> None:
        """Run the file-based checks and log all warnings periodically, until cancelled."""
        await run_periodically(self._check_files, interval_s=FILE_CHECK_INTERVAL_S)

    async def _refresh_local_checks(self) -> None:
        config, now_ms = self._node.config, self._node.clock.now_ms()
        run = partial(run_local_checks, config, self.list_hosted_configs(), now_ms=now_ms)
        self._local_checks = await run_in_daemon_thread(run)  # the disk may have stalled

    async def _check_files(self) -> None:
        config = self._node.config
        now_ms = self._node.clock.now_ms()
        await self._refresh_local_checks()
        self.warning_tracker.log(self.checks, now_ms=now_ms)
        self.local_stats = await in_thread(read_local_stats, config, now_ms)
        self._installed = await in_thread(_installed_version)
        try:
            await in_thread(sample_free_space, config, now_ms=now_ms)
        except NodeError as error:
            log.warning("free disk space could not be recorded", error=str(error))

    async def serve(self, sender: bytes, _: bytes) -> AsyncGenerator[bytes]:
        """Handle the `HEALTH_METHOD` RPC."""
        node = self._node
        checks = []
        if sender == node.identity.node_id:
            refreshes = [asyncio.wait_for(step(), REFRESH_TIMEOUT_S) for step in self.refreshers]
            await asyncio.gather(self._query_voters(), *refreshes, return_exceptions=True)
            checks = self.checks
        disk = node.fsyncs.get_slow_disk("ledger")
        fsync_ms = 0 if disk is None else min(round(disk.duration_s * 1000), FSYNC_MS_MAX)
        response = HealthResponse(
            time_ms=node.clock.read().system_ms,
            checks=checks,
            slow_sync_ms=fsync_ms,
            voter=build_voter_report(node),
            record_key=node.identity.record_key,
        )
        yield msgspec.json.encode(response, enc_hook=str)

    async def watch_peers(self) -> None:
        """Poll the voters until cancelled."""
        await run_periodically(self._query_voters, interval_s=PEER_POLL_INTERVAL_S)

    async def watch_siblings(self) -> None:
        """Compare each department's files with those of its other nodes until cancelled."""
        await self._node.wait_until_caught_up()  # or it may not know its siblings
        await asyncio.gather(
            *(
                run_periodically(each.compare, interval_s=PEER_POLL_INTERVAL_S)
                for each in self._comparisons
            )
        )

    async def query_peer(self, peer: NodeId) -> HealthResponse | None:
        """Return another node's health, or None unless it responds within `PEER_TIMEOUT_S`."""
        network = self._node.network
        if network is None or not network.is_responsive(peer):
            return None
        try:
            async with asyncio.timeout(PEER_TIMEOUT_S):
                chunks = network.call(peer, HEALTH_METHOD, b"", timeout_s=PEER_TIMEOUT_S)
                data = await read_response(chunks, PEER_RESPONSE_BYTES_MAX)
            return msgspec.json.decode(data, type=HealthResponse)
        except PeerUnavailable, TimeoutError, RpcError, msgspec.DecodeError, RecursionError:
            return None

    async def _query_voters(self) -> None:
        """Ask the voters whether they are working, and whether their disks are slow."""
        node = self._node
        height = node.events.certified_height
        voters = sorted(set().union(*node.tip().voters.sets()))
        peers = [voter for voter in voters if voter != node.identity.node_id]
        results = zip(peers, await asyncio.gather(*map(self.query_peer, peers)), strict=True)
        responses = {peer: response for peer, response in results if response is not None}
        self._peer_fsyncs_ms = {
            self.describe_node(peer): response.slow_sync_ms
            for peer, response in responses.items()
            if response.slow_sync_ms
        }
        reports = {peer: response.voter for peer, response in responses.items()}
        reports[node.identity.node_id] = build_voter_report(node)
        self._voter_faults = {
            voter: find_voter_fault(node, reports.get(voter), certified_height=height)
            for voter in voters
        }

    async def find_stop_refusal(self) -> str | None:
        """Ask the voters, and return why the ledger needs this node, or None if it does not."""
        await self._query_voters()
        faults = dict(self._voter_faults)
        if self._node.identity.node_id not in faults:
            return None
        del faults[self._node.identity.node_id]
        if not faults:
            return "it is the only voter"
        if self._count_spare_voters(faults) >= 0:
            return None
        if not any(faults.values()):
            return "the other voters are too few for a quorum"
        return f"too few other voters are working ({self._describe_faults(faults)})"

    def _count_spare_voters(self, faults: Mapping[NodeId, VoterFault | None]) -> int:
        return count_spare_voters(
            self._node.tip().voters,
            working=[voter for voter, fault in faults.items() if fault is None],
            byzantine_voters=self._node.genesis.genesis.byzantine_voters,
        )

    def _describe_faults(self, faults: Mapping[NodeId, VoterFault | None]) -> str:
        return format_names(
            [
                LocalizedText(
                    "%(node)s: %(why)s", node=self.describe_node(voter), why=VOTER_FAULTS[fault]
                )
                for voter, fault in faults.items()
                if fault is not None
            ]
        )

    def _check_voters(self) -> list[HealthCheck]:
        """Say how many more voters may fail, as of the latest query."""
        node, faults = self._node, self._voter_faults
        if not faults or not node.follows_ledger:  # it may not know the current voters
            return []
        working, spare = list(faults.values()).count(None), self._count_spare_voters(faults)
        counts = {"count": working, "all": len(faults)}
        if spare < 0:
            text = LocalizedText("%(count)s of %(all)s working, which is too few", **counts)
        else:
            text = LocalizedText(
                "%(count)s of %(all)s working; %(spare)s more may fail", spare=spare, **counts
            )
        if working == len(faults):
            return [HealthCheck("voters", "ok", text)]
        text = LocalizedText(
            "%(summary)s. Not working: %(names)s", summary=text, names=self._describe_faults(faults)
        )
        is_stalled = is_overdue(node, node.events.certified_height, target=node.events.height)
        state: State = "failed" if spare < 0 and is_stalled else "warning"
        remedy = LocalizedText("Ask their operators to run `concordat-node doctor`.")
        return [HealthCheck("voters", state, text, remedy)]

    def live_checks(self) -> list[HealthCheck]:
        """Check the latency, ledger, peers, clocks, version, issuers, alarms and late work."""
        peers = self.peers
        config, view = self._node.config, self._node.view()
        issuers = list_issuer_urls(config, view)
        ejections = [each for balancer in self._balancers for each in balancer.list_ejections()]
        return [
            *self._check_latency(),
            self._check_ledger(),
            *self._check_voters(),
            check_peers(peers),
            *(
                check
                for each in self._comparisons
                for check in each.iter_checks(self.describe_node)
            ),
            *check_ejections(ejections, self.describe_node),
            check_trusted_time(self._node.clock.read()) or self._check_clocks(peers),
            self._check_version(),
            *check_issuers([self._issuer_keys.get_status(url) for url in issuers]),
            *check_portal_issuer(config, list_portal_issuers(config, view)),
            *self._check_hsm(),
            *self._check_maintenance(),
            *self.source_load.iter_checks(),
            *self._check_alarms(),
            *self.lateness.latest.checks,
            *check_missing_consents(self._consent_fetchers),
        ]

    def _check_latency(self) -> list[HealthCheck]:
        node = self._node
        disks = {}
        for name in get_args(Store):
            disk = node.fsyncs.get_slow_disk(name)
            if disk:
                disks[name] = disk
        return [
            *check_disk_latency(node.config, disks),
            *check_peer_disks(node.config.rpc, self._peer_fsyncs_ms),
            self._check_elections(has_slow_disk="ledger" in disks or bool(self._peer_fsyncs_ms)),
        ]

    def _check_elections(self, *, has_slow_disk: bool) -> HealthCheck:
        node = self._node
        missing = self._missing_voters()
        if missing is not None:
            return HealthCheck("elections", "warning", *missing)
        is_electing = self._find_not_ready_reason() is None
        return check_elections(
            node.config.rpc,
            elections=node.elections.recent_elections,
            leaderless_s=node.elections.leaderless_s if is_electing else 0.0,
            lag_s=node.elections.longest_lag_s,
            has_slow_disk=has_slow_disk,
            unreachable_voters=[self.describe_node(voter) for voter in self._unreachable_voters()],
        )

    def _check_ledger(self) -> HealthCheck:
        node = self._node
        reason = self.not_ready_reason()
        if reason is not None:
            return HealthCheck("ledger", "failed", *reason)
        key = node.identity.record_key
        if consortium.department_of_key(node.executed_view(), key) is None:
            text = LocalizedText("this node's records are refused: its record key is revoked")
            remedy = LocalizedText(
                "If the ledger already lists the next key, stop the node, run `concordat-node "
                "record-key use`, and restart it. Otherwise generate a key with `concordat-node "
                "record-key new --recover`, and ask another member to submit it."
            )
            return HealthCheck("ledger", "failed", text, remedy)
        height = node.events.certified_height
        text = LocalizedText(
            "records are being certified; the latest block is %(height)s", height=height
        )
        return HealthCheck("ledger", "ok", text)

    @property
    def peers(self) -> list[PeerState]:
        """The other active nodes, ordered by id.

        A node that is not admitted yet omits its own department's nodes, which it may be replacing.
        """
        node = self._node
        is_member = node.identity.node_id in node.replica.members
        peers = []
        for peer in consortium.get_active_nodes(node.executed_view()):
            member = consortium.get_node(node.executed_view(), peer)
            if peer == node.identity.node_id or member is None:
                continue
            if is_member or member.department != node.config.node.department:
                address = node.config.peers.get(peer.hex(), member.description.rpc_address)
                skew_ms = node.peer_monitor.skew_ms.get(peer, 0)
                peers.append(PeerState(member.department, address, self._diagnose(peer), skew_ms))
        return peers

    def _diagnose(self, peer: NodeId) -> DialFailure | None:
        """Return why a peer does not respond, or None if it does."""
        if self._is_responsive(peer):
            return None
        monitor = self._node.peer_monitor
        return monitor.unreachable.get(peer, _SILENT if monitor.has_seen(peer) else _CONNECTING)

    def _is_responsive(self, peer: NodeId) -> bool:
        # Being connected is not enough: a dead node's connection stays open for a while.
        node = self._node
        return peer == node.identity.node_id or (
            node.network is not None and node.network.is_responsive(peer)
        )

    def _unreachable_voters(self) -> list[NodeId]:
        return [voter for voter in self._node.tip().voters.voters if not self._is_responsive(voter)]

    def _check_clocks(self, peers: Sequence[PeerState]) -> HealthCheck:
        node = self._node
        check = check_clocks(
            peers,
            own_skew_ms=node.peer_monitor.own_skew_ms,
            tolerance_ms=node.config.rpc.clock_tolerance_ms,
        )
        connected = [] if node.network is None else sorted(node.network.connected)
        on_hold = [peer for peer in connected if node.peer_monitor.is_on_hold(peer)]
        if on_hold and check.state == "ok":
            return HealthCheck("clocks", "warning", *self._describe_peers_on_hold(on_hold))
        ahead = node.alarms.get_details("ledger-ahead")
        if ahead and check.state == "ok":
            return HealthCheck("clocks", "warning", ahead[-1], ALARMS["ledger-ahead"].remedy)
        if check.state == "ok":
            return check_clock_jump(node.clock.read()) or check
        return check

    def _check_version(self) -> HealthCheck:
        """Compare the supported rules version with the scheduled one and with other nodes'."""
        node = self._node
        view = self._node.executed_view()
        text = LocalizedText(
            "%(version)s, supports rules version %(number)s",
            version=VERSION,
            number=RULES_SUPPORTED,
        )
        remedy = LocalizedText("Install a newer version of Concordat, and restart the node.")
        next_rules = get_next_rules(view)
        if next_rules is not None and next_rules.number > RULES_SUPPORTED:
            text = LocalizedText(
                "%(summary)s; rules version %(number)s has been approved, and this node will stop "
                "when it takes effect",
                summary=text,
                number=next_rules.number,
            )
            return HealthCheck("version", "failed", text, remedy)
        if self._installed != VERSION:
            text = LocalizedText(
                "version %(running)s is running, but %(installed)s is installed",
                running=VERSION,
                installed=self._installed,
            )
            return HealthCheck("version", "warning", text, "`systemctl restart concordat`")
        if sync_error := node.replica.block_sync_error:
            text = LocalizedText(
                "%(summary)s; this node is behind and cannot apply the blocks that it receives: "
                "%(why)s",
                summary=text,
                why=to_plain_words(sync_error),
            )
            return HealthCheck("version", "warning", text, remedy)
        newest = max(
            (get_supported_rules(view, node_id) for node_id in node.replica.members), default=0
        )
        if newest > RULES_SUPPORTED:
            text = LocalizedText(
                "%(summary)s; other nodes support rules version %(number)s",
                summary=text,
                number=newest,
            )
            return HealthCheck("version", "warning", text, remedy)
        return HealthCheck("version", "ok", text)

    def _check_hsm(self) -> list[HealthCheck]:
        """Report the latest results of `node.web.health.key_monitor`."""
        if failures := self._node.alarms.get_details("signing-unavailable"):
            return [HealthCheck("hsm", "failed", failures[0], ALARMS["signing-unavailable"].remedy)]
        text = LocalizedText("the PKCS#11 token signs with this node's keys")
        return [HealthCheck("hsm", "ok", text)] if self._node.identity.token_signers else []

    def _check_maintenance(self) -> list[HealthCheck]:
        if not self._node.in_maintenance:
            return []
        text = LocalizedText(
            "applications are directed to other nodes, and this node gives up leadership"
        )
        return [HealthCheck("maintenance", "warning", text, "`concordat-node maintenance off`")]

    def _check_alarms(self) -> list[HealthCheck]:
        """Return one check for each alarm code that no other check reports."""
        alarms = self._node.alarms
        return [
            _check_alarm(code, department, details)
            for code in alarms.codes
            if code not in _REPORTED_BY_OTHER_CHECKS
            for department, details in alarms.group_by_department(code).items()
        ]

    def _check_sources(self) -> list[HealthCheck]:
        """Report the latest results of `node.admin.server.source_monitor`."""
        text = LocalizedText("%(count)s healthy", count=len(self._node.config.sources))
        failed = self._report_alarms("source-incompatible", name="sources", state="failed")
        return failed or [HealthCheck("sources", "ok", text)]

    def _check_mail(self) -> list[HealthCheck]:
        """Report whether the latest emails were accepted. `doctor` probes the server itself."""
        if failed := self._report_alarms("email-failed", name="mail", state="warning"):
            return failed
        server = self._node.config.mail.server
        text = LocalizedText("%(server)s accepts email", server=server)
        return [HealthCheck("mail", "ok", text)] if server else []

    def _report_alarms(self, code: str, *, name: str, state: State) -> list[HealthCheck]:
        return [
            HealthCheck(name, state, detail, ALARMS[code].remedy, department=department)
            for department, details in self._node.alarms.group_by_department(code).items()
            for detail in details
        ]

    # Readiness.

    def not_ready_reason(self) -> NotReadyReason | None:
        """Return why the node cannot get records certified, or None if it is ready."""
        if obstacle := self._find_not_ready_reason():
            return obstacle
        cut_off = self._node.cut_off_reason
        has_leader = self._node.replica.raft.leader is not None
        # The voters that this node does not reach may well have a leader.
        if cut_off is not None and (has_leader or self._unreachable_voters()):
            return NotReadyReason(cut_off, _CUT_OFF_REMEDY)
        return None if has_leader else _ELECTING

    def _find_not_ready_reason(self) -> NotReadyReason | None:
        """Return what keeps this node from being ready, whatever the outcome of an election."""
        node = self._node
        if outage := node.out_of_service:
            return NotReadyReason(outage, _out_of_service_remedy(node.status))
        if mismatch := node.alarms.get_details("anchor-mismatch"):
            return NotReadyReason(mismatch[-1], ALARMS["anchor-mismatch"].remedy)
        if not node.has_caught_up and node.catch_up.blocks_behind:
            return NotReadyReason(node.catch_up.describe_progress(), _CUT_OFF_REMEDY)
        if node.identity.node_id not in node.replica.members:
            remedy = LocalizedText(
                "Ask another member to propose its enrolment with `concordat consortium propose`."
            )
            if any(peer.dial_failure == KEY_MISMATCH for peer in self.peers):
                remedy = LocalizedText(
                    "%(first)s %(then)s", first=remedy, then=_ALL_REPLACED_REMEDY
                )
            text = LocalizedText(
                "this node has not been admitted to the consortium, or has not learned of it yet"
            )
            return NotReadyReason(text, remedy)
        if wrong_clock := find_clock_skew_reason(node, node.config.node.department):
            return NotReadyReason(wrong_clock, ALARMS["clock-wrong"].remedy)
        if on_hold := self._voters_on_hold():
            return on_hold
        if node.replica.raft.leader is not None:
            return self._missing_voters()
        reason = self._missing_voters() or self._missing_inbound_connections()
        if reason is not None:
            return reason
        if node.status is ReplicaStatus.CHECKING:
            return NotReadyReason(
                LocalizedText(
                    "waiting for the voters to confirm that this node has not lost any state"
                ),
                _WAIT_REMEDY,
            )
        return None

    def _voters_on_hold(self) -> NotReadyReason | None:
        """Report the voters that are on hold, if the others are too few for a certificate."""
        node = self._node
        reached = {node.identity.node_id}
        if node.network is not None:
            reached |= node.network.connected
        byzantine_voters = node.genesis.genesis.byzantine_voters
        for voters in node.tip().voters.sets():
            running = [voter for voter in voters if voter in reached]
            on_hold = [voter for voter in running if node.peer_monitor.is_on_hold(voter)]
            needed = signatures_needed(len(voters), byzantine_voters=byzantine_voters)
            if on_hold and len(running) - len(on_hold) < needed:
                return self._describe_peers_on_hold(on_hold)
        return None

    def _describe_peers_on_hold(self, peers: Sequence[NodeId]) -> NotReadyReason:
        text = LocalizedText(
            "other nodes are on hold because of their clocks: %(names)s",
            names=join_localized([self.describe_node(peer) for peer in peers]),
        )
        remedy = LocalizedText(
            "Ask their operators to correct the clock or, if it is right, to run `concordat-node "
            "confirm-time`."
        )
        return NotReadyReason(text, remedy)

    def _missing_inbound_connections(self) -> NotReadyReason | None:
        node = self._node
        assert node.network is not None, "the node has been started"
        if node.network.connected and not node.network.inbound_peers:
            return NotReadyReason(
                LocalizedText(
                    "this node reaches others, but none reaches it: the ledger lists %(node)s, "
                    "and it listens on %(address)s",
                    node=self.describe_node(node.identity.node_id),
                    address=node.config.rpc.listen,
                ),
                LocalizedText(
                    "If a new node has replaced this one, stop this one. Otherwise check "
                    "rpc.listen, the firewall and any port forwarding."
                ),
            )
        return None

    def _missing_voters(self) -> NotReadyReason | None:
        """Name the unreachable voters, if no block can be certified without some of them."""
        node = self._node
        if node.identity.node_id not in node.replica.members:
            return None  # the voters ignore this node, so their silence means nothing
        connected = frozenset() if node.network is None else node.network.connected
        for voters in node.tip().voters.sets():
            byzantine_voters = node.genesis.genesis.byzantine_voters
            needed = signatures_needed(len(voters), byzantine_voters=byzantine_voters)
            unreachable = [voter for voter in voters if not self._is_responsive(voter)]
            if len(voters) - len(unreachable) >= needed:
                continue
            # A leader has a majority, even if this node does not reach one.
            leader = node.replica.raft.leader
            is_majority_enough = needed == signatures_needed(len(voters), byzantine_voters=0)
            if leader is not None and self._is_responsive(leader) and is_majority_enough:
                continue
            text = LocalizedText(
                "%(needed)s of %(all)s voters must sign; unreachable: %(names)s",
                needed=needed,
                all=len(voters),
                names=join_localized([self.describe_node(voter) for voter in unreachable]),
            )
            remedy = _LOST_QUORUM_REMEDY
            if not connected and node.events.height > 0:
                remedy = LocalizedText(
                    "%(first)s %(then)s", first=remedy, then=_ALL_REPLACED_REMEDY
                )
            return NotReadyReason(text, remedy)
        return None

    def describe_node(self, node_id: NodeId) -> str:
        """Describe a member node by its department and address."""
        member = consortium.get_node(self._node.executed_view(), node_id)
        assert member is not None, "a member's node is in the state"
        address = self._node.config.peers.get(node_id.hex(), member.description.rpc_address)
        return LocalizedText("%(who)s at %(address)s", who=member.department, address=address)


def _check_alarm(code: str, department: str, details: Sequence[str]) -> HealthCheck:
    state: State = "failed" if code in ("disk-unavailable", "reload-failed") else "warning"
    last = details[-1]
    if len(details) > 1:
        last = LocalizedText("%(last)s (and %(more)s more)", last=last, more=len(details) - 1)
    text = LocalizedText("%(code)s: %(detail)s", code=code, detail=last)
    return HealthCheck("alarm", state, text, ALARMS[code].remedy, department=department)


def _installed_version() -> str:
    """Return the installed version, which the next start will run."""
    try:
        return version("concordat-ledger") or VERSION
    except PackageNotFoundError, ValueError:  # an installation is in progress
        return VERSION


_LOST_QUORUM_REMEDY = LocalizedText(
    "Ask their operators to start them, or to run `concordat-node doctor`. If they are lost "
    "permanently, the remaining departments start a successor ledger with `concordat-node "
    "recover-ledger`."
)

_ALL_REPLACED_REMEDY = LocalizedText(
    "If the consortium has replaced all nodes that this one knows, add a current one to [peers] "
    "in node.toml and reload. `concordat consortium status --format json` on another member "
    "shows its `node_id` and `rpc_address`."
)

_WAIT_REMEDY = LocalizedText("Wait a few seconds. If the problem persists, check the node's log.")

_CUT_OFF_REMEDY = LocalizedText(
    "If this does not improve, check the network link to the voters, and this node's disk."
)

_ELECTING = NotReadyReason(
    LocalizedText("a leader election is in progress"),
    LocalizedText(
        "Wait a few seconds. If the problem persists, `concordat-node doctor` names the cause in "
        "its `elections` check."
    ),
)


def _out_of_service_remedy(status: ReplicaStatus) -> str:
    """Return the remedy for a node that is out of service with this status."""
    if not status.is_final:
        return HOLD_REMEDY
    if status is ReplicaStatus.OUTDATED:
        return LocalizedText("Install a newer version of Concordat, and restart the node.")
    if status is ReplicaStatus.SUPERSEDED:
        return LocalizedText(
            "Stop the node, and run `concordat-node recover-ledger successor.json`."
        )
    if status is ReplicaStatus.RETIRED:
        return LocalizedText(
            "Enrol a new node with `concordat-node init` and `--join` in a new directory."
        )
    return LocalizedText("Enrol a new node identity with `concordat-node replace-identity`.")
