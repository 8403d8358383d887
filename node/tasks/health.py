"""Health checks that only a running node can make: ledger, peers, clocks, version, alarms.

The node answers its operator's `concordat-node doctor` through the peers' port. There the operator
proves to hold the node's own TLS key, so no token is needed. Other members hear only the time.
"""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from importlib.metadata import PackageNotFoundError, version
from typing import Annotated, NamedTuple

import msgspec
import structlog
from msgspec import Meta

from contracts import consortium
from contracts.consortium import RULES_SUPPORTED, get_next_rules, get_supported_rules
from ledger.checkpoints import signatures_needed
from ledger.types import NodeId
from node.errors import LocalizedText, join_localized
from node.peers import DialFailure
from node.peers.dialer import OTHER_KEY
from node.replica.alarms import ALARMS
from node.replica.errors import NodeError
from node.replica.rollback_guard import ReplicaStatus
from node.runtime.node import Node
from node.runtime.peer_monitor import LATEST_S
from node.system.periodic import run_periodically
from node.tasks.health_checks import (
    HealthCheck,
    LocalFacts,
    PeerState,
    State,
    clocks_check,
    is_healthy,
    local_checks,
    local_facts,
    note_free,
    peers_check,
)

HEALTH = "health"
"""The RPC method. Its answer is a `HealthAnswer` as JSON."""

LOOK_S = 10.0
"""Seconds between two rounds of the checks that read files."""

_ELSEWHERE = frozenset(
    {"peer-unreachable", "clock-skew", "clock-wrong", "ledger-ahead", "source-incompatible"}
    | {"email-failed"}
    | {standing.value for standing in ReplicaStatus}
)
"""Alarms that other checks report."""

VERSION = version("concordat-ledger")
"""The version that this process runs, even if another one is installed meanwhile."""

log = structlog.get_logger("concordat")


_DIALLED = DialFailure(LocalizedText("it is being dialled"), LocalizedText("Wait some seconds."))


class HealthAnswer(msgspec.Struct, frozen=True):
    """A node's answer. time_ms: its Unix time. checks: only for its own operator."""

    time_ms: Annotated[int, Meta(ge=0, le=LATEST_S * 1000)]
    checks: list[HealthCheck]


class NotReadyReason(NamedTuple):
    """An obstacle to having records certified. remedy: whole sentences."""

    text: str
    remedy: str


class Health:
    """The health of one running node. For the event loop alone.

    facts: the times and sizes behind the checks of files, at most `LOOK_S` old.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self._local: Sequence[HealthCheck] = ()
        self.facts = LocalFacts(None, {}, None, ())
        self._installed = VERSION
        self._is_healthy = False
        self._again_s = 0.0

    @property
    def checks(self) -> list[HealthCheck]:
        """All checks. Those that read files are at most `LOOK_S` old."""
        return [*self.live(), self._sources(), *self._mail(), *self._local]

    @property
    def is_healthy(self) -> bool:
        """The verdict: True if no check has failed. It is at most a second old."""
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._again_s:
            self._is_healthy, self._again_s = is_healthy(self.checks), now_s + 1
        return self._is_healthy and self.obstacle() is None

    async def run(self) -> None:
        """Repeat the checks that read files, until cancelled."""
        await run_periodically(self._check_files, interval_s=LOOK_S)

    async def _check_files(self) -> None:
        config, now_ms = self._node.config, self._node.clock.now_ms()
        self._local = await asyncio.to_thread(local_checks, config, now_ms=now_ms)
        self.facts = await asyncio.to_thread(local_facts, config)
        self._installed = await asyncio.to_thread(_installed_version)
        try:
            await asyncio.to_thread(note_free, config, now_ms=now_ms)
        except NodeError as error:
            log.warning("free disk space could not be recorded", error=str(error))

    async def serve(self, sender: bytes, _: bytes) -> AsyncGenerator[bytes, None]:
        """Answer `HEALTH`."""
        is_own = sender == self._node.identity.node_id
        answer = HealthAnswer(self._node.clock.now_ms(), self.live() if is_own else [])
        yield msgspec.json.encode(answer, enc_hook=str)

    def live(self) -> list[HealthCheck]:
        """Check ledger, peers, clocks, version and alarms."""
        peers = self.peers
        return [
            self._ledger(),
            peers_check(peers),
            self._clocks(peers),
            self._version(),
            *self._maintenance(),
            *self._alarms(),
        ]

    def _ledger(self) -> HealthCheck:
        node, obstacle = self._node, self.obstacle()
        if obstacle is not None:
            return HealthCheck("ledger", "failed", *obstacle)
        key = node.identity.record_key
        if consortium.department_of_key(node.executed_view(), key) is None:
            text = LocalizedText("this node's records are refused: its record key is revoked")
            remedy = LocalizedText(
                "If its next key counts already, stop the node, run `concordat-node record-key "
                "use`, and start it. If not, `concordat-node record-key new --recover` draws one, "
                "which another member hands in."
            )
            return HealthCheck("ledger", "failed", text, remedy)
        height = node.events.certified_height
        text = LocalizedText("records are certified, up to block %(height)s so far", height=height)
        return HealthCheck("ledger", "ok", text)

    @property
    def peers(self) -> list[PeerState]:
        """The other members' nodes in force, in the order of their ids.

        A node that still has to be admitted leaves out its own department's: it may replace that.
        """
        node = self._node
        is_member = node.identity.node_id in node.replica.members
        connected = frozenset() if node.network is None else node.network.connected
        found = []
        for peer in consortium.get_active_nodes(node.executed_view()):
            known = consortium.get_node(node.executed_view(), peer)
            if peer == node.identity.node_id or known is None:
                continue
            if is_member or known.department != node.config.node.department:
                missing = None if peer in connected else node.watch.unreached.get(peer, _DIALLED)
                address = node.config.peers.get(peer.hex(), known.description.rpc_address)
                apart_ms = node.watch.apart_ms.get(peer, 0)
                found.append(PeerState(known.department, address, missing, apart_ms))
        return found

    def _clocks(self, peers: Sequence[PeerState]) -> HealthCheck:
        node = self._node
        check = clocks_check(
            peers,
            own_apart_ms=node.watch.own_apart_ms,
            tolerance_ms=node.config.rpc.clock_tolerance_ms,
        )
        ahead = node.alarms.of("ledger-ahead")
        if ahead and check.state == "ok":
            return HealthCheck("clocks", "warning", ahead[-1], ALARMS["ledger-ahead"].remedy)
        return check

    def _version(self) -> HealthCheck:
        """Compare the rules that this version knows with those decided, and with other nodes."""
        node, view = self._node, self._node.executed_view()
        text = LocalizedText(
            "%(version)s, which knows rules %(number)s",
            version=VERSION,
            number=RULES_SUPPORTED,
        )
        remedy = LocalizedText("Install a newer version of Concordat, and start the node again.")
        decided = get_next_rules(view)
        if decided is not None and decided.number > RULES_SUPPORTED:
            text = LocalizedText(
                "%(known)s; rules %(number)s are decided, and this node stops once they begin",
                known=text,
                number=decided.number,
            )
            return HealthCheck("version", "failed", text, remedy)
        if self._installed != VERSION:
            text = LocalizedText(
                "it runs version %(running)s, and %(installed)s is installed",
                running=VERSION,
                installed=self._installed,
            )
            return HealthCheck("version", "warning", text, "`systemctl restart concordat`")
        if why := node.replica.block_sync_error:
            text = LocalizedText(
                "%(known)s; this node is behind, and cannot use the blocks that it gets: %(why)s",
                known=text,
                why=why,
            )
            return HealthCheck("version", "warning", text, remedy)
        newest = max((get_supported_rules(view, each) for each in node.replica.members), default=0)
        if newest > RULES_SUPPORTED:
            text = LocalizedText(
                "%(known)s; other nodes know %(number)s", known=text, number=newest
            )
            return HealthCheck("version", "warning", text, remedy)
        return HealthCheck("version", "ok", text)

    def _maintenance(self) -> list[HealthCheck]:
        if not self._node.in_maintenance:
            return []
        text = LocalizedText("apps are sent to other nodes, and this node does not lead")
        return [HealthCheck("maintenance", "warning", text, "`concordat-node maintenance off`")]

    def _alarms(self) -> list[HealthCheck]:
        """Return a check for each kind of alarm that no other check reports."""
        alarms = self._node.alarms
        found = []
        for code in alarms.codes:
            if code not in _ELSEWHERE:
                details = alarms.of(code)
                state: State = "failed" if code == "disk-unavailable" else "warning"
                last: str = details[-1]
                if len(details) > 1:
                    last = LocalizedText(
                        "%(last)s (and %(more)s more)", last=last, more=len(details) - 1
                    )
                text = LocalizedText("%(code)s: %(detail)s", code=code, detail=last)
                found.append(HealthCheck("alarm", state, text, ALARMS[code].remedy))
        return found

    def _sources(self) -> HealthCheck:
        """Report the sources as `node.server.source_monitor` has found them last."""
        unfit = self._node.alarms.of("source-incompatible")
        if unfit:
            return HealthCheck(
                "sources", "failed", " ".join(unfit), ALARMS["source-incompatible"].remedy
            )
        text = LocalizedText("%(count)s in order", count=len(self._node.config.sources))
        return HealthCheck("sources", "ok", text)

    def _mail(self) -> list[HealthCheck]:
        """Report whether the mail server took the last mails. `doctor` tries it itself."""
        unsent = self._node.alarms.of("email-failed")
        if unsent:
            text = " ".join(unsent)
            return [HealthCheck("mail", "warning", text, ALARMS["email-failed"].remedy)]
        server = self._node.config.mail.server
        text = LocalizedText("%(server)s takes mails", server=server)
        return [HealthCheck("mail", "ok", text)] if server else []

    # Readiness.

    def obstacle(self) -> NotReadyReason | None:
        """Return the obstacle to having a record certified, or None if there is none."""
        node = self._node
        if node.out_of_service is not None:
            return NotReadyReason(node.out_of_service, _way_back(node.standing))
        if node.identity.node_id not in node.replica.members:
            remedy = LocalizedText(
                "Another member proposes its enrolment: `concordat consortium propose`."
            )
            if any(peer.missing == OTHER_KEY for peer in self.peers):
                remedy = LocalizedText("%(first)s %(then)s", first=remedy, then=_REPLACED)
            text = LocalizedText(
                "this node has to be admitted by the consortium, and to hear of it"
            )
            return NotReadyReason(text, remedy)
        if node.replica.raft.leader is not None:
            return self._missing_signers()
        return self._missing_peers() or (
            NotReadyReason(
                LocalizedText("voters have to answer what this node has promised"), _WAIT
            )
            if node.standing is ReplicaStatus.CHECKING
            else NotReadyReason(LocalizedText("an election is under way"), _WAIT)
        )

    def _missing_peers(self) -> NotReadyReason | None:
        """Return the connections that an election lacks, in either direction, or None."""
        node = self._node
        assert node.network is not None, "the node has been started"
        connected = len(node.network.connected)
        needed = len(node.tip().voters.voters) // 2
        if connected < needed:
            remedy = LocalizedText(
                "Do they run? The check `peers` of `concordat-node doctor` says more."
            )
            if connected == 0 < node.events.height:
                remedy = LocalizedText("%(first)s %(then)s", first=remedy, then=_REPLACED)
            text = LocalizedText(
                "to elect a leader this node has to reach %(needed)s of the other nodes, and "
                "reaches %(count)s",
                needed=needed,
                count=connected,
            )
            return NotReadyReason(text, remedy)
        if needed and not node.network.reached_by:
            return NotReadyReason(
                LocalizedText(
                    "this node reaches others, and none reaches it: the ledger names %(node)s, and "
                    "it listens on %(address)s",
                    node=self.named(node.identity.node_id),
                    address=node.config.rpc.listen,
                ),
                LocalizedText(
                    "If the department has a new node in this one's place, stop this one. If not, "
                    "correct rpc.listen, or let the firewall and anything that forwards that port "
                    "lead here."
                ),
            )
        return None

    def _missing_signers(self) -> NotReadyReason | None:
        """Name the voters that certificates wait for while there is a leader, or return None.

        A leader has a majority of the voters. Genesis may require more signatures than that.
        """
        node = self._node
        reached = {node.identity.node_id}
        if node.network is not None:
            reached |= node.network.connected
        for voters in node.tip().voters.sets():
            byzantine_voters = node.genesis.genesis.byzantine_voters
            needed = signatures_needed(len(voters), byzantine_voters=byzantine_voters)
            away = [voter for voter in voters if voter not in reached]
            if (
                len(voters) - len(away)
                < needed
                != signatures_needed(len(voters), byzantine_voters=0)
            ):
                text = LocalizedText(
                    "%(needed)s of %(all)s voters have to sign; not reached: %(names)s",
                    needed=needed,
                    all=len(voters),
                    names=join_localized([self.named(voter) for voter in away]),
                )
                remedy = LocalizedText("Do they run? Their departments' operators see their logs.")
                return NotReadyReason(text, remedy)
        return None

    def named(self, node_id: NodeId) -> str:
        """Name a member's node by its department and address."""
        known = consortium.get_node(self._node.executed_view(), node_id)
        assert known is not None, "a member's node is in the state"
        address = self._node.config.peers.get(node_id.hex(), known.description.rpc_address)
        return LocalizedText("%(who)s at %(address)s", who=known.department, address=address)


def _installed_version() -> str:
    """Return the version that the next start runs."""
    try:
        return version("concordat-ledger") or VERSION
    except (PackageNotFoundError, ValueError):  # it is being installed
        return VERSION


_REPLACED = LocalizedText(
    "If the consortium has replaced all nodes that this one knows, name a present one under "
    "[peers] in node.toml, and reload it: `concordat consortium status --json` at another member "
    "has its `node_id` and `rpc_address`."
)

_WAIT = LocalizedText("Wait some seconds. If it stays, see the node's log.")


def _way_back(standing: ReplicaStatus) -> str:
    """Return the way back into service. A retired node's folder has nothing to renew."""
    if standing is ReplicaStatus.OUTDATED:
        return LocalizedText("Install a newer version of Concordat, and start the node again.")
    if standing is ReplicaStatus.SUPERSEDED:
        return LocalizedText(
            "Stop the node, and run `concordat-node recover-ledger successor.json`."
        )
    if standing is ReplicaStatus.RETIRED:
        return LocalizedText(
            "Enrol a new one with `concordat-node init` and `--join` in a new folder."
        )
    return LocalizedText("Enrol a new one with `concordat-node replace-identity`.")
