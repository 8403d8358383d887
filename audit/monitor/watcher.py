"""The rounds of `concordat audit watch`: sync, compare, check, and publish the findings."""

import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

import httpx2
import msgspec
from prometheus_client.core import GaugeMetricFamily

from audit.mirror import Mirror, MirrorError, MirrorStatus, sync_mirror
from audit.mirror.reader import SourceNewer, confirm_mirror, read_mirror_genesis
from audit.monitor.checks import LedgerChecker
from audit.monitor.nodes import (
    TIMEOUT_S,
    Observation,
    WatchedNode,
    compare_with_mirror,
    observe_node,
    record_fork,
)
from audit.monitor.store import FindingStore, MonitorFinding, derive_id
from audit.sources.mirror_source import STATUS_FILE, MirrorDamaged, read_status
from audit.verify.trusted_checkpoint import TrustedCheckpointStore
from common.ca_bundle import describe_tls_failure
from common.paths import path_exists
from common.proxy import describe_proxy_failure
from ledger.anchors import Anchor
from ledger.errors import NewerVersion
from ledger.genesis import GenesisFile

UNAVAILABLE_MS = 900_000
"""Default time for which a node must be unavailable before that is a finding."""

DELIVERY_TIMEOUT_S = 10.0
"""Time after which a round leaves the remaining webhook calls to the next one."""


@dataclass(frozen=True, slots=True)
class Round:
    """The result of one round, with the open findings, newest first."""

    time_ms: int
    status: MirrorStatus
    observations: Sequence[Observation]
    findings: Sequence[MonitorFinding]


@dataclass(eq=False)
class Watcher:
    """Follows nodes into a mirror. It is also a Prometheus collector for its latest round.

    Attributes:
        genesis: Required until the mirror exists.
        undelivered: Number of open findings that the webhook has not accepted yet.
    """

    path: Path
    store: FindingStore
    nodes: Sequence[WatchedNode]
    genesis: GenesisFile | None = None
    unavailable_ms: int = UNAVAILABLE_MS
    undelivered: int = field(default=0, init=False)
    latest: Round | None = field(default=None, init=False)

    def __post_init__(self) -> None:
        self._checker = LedgerChecker(self.store)

    def run_round(self, now_ms: int) -> Round:
        """Run one round at a Unix time. Raises MirrorError if the mirror is unusable."""
        with ThreadPoolExecutor(len(self.nodes)) as pool:
            observations = list(pool.map(observe_node, self.nodes))
        anchor = self._load_anchor()
        self._sync(observations, anchor)
        if not path_exists(self.path / STATUS_FILE):
            errors = "; ".join(f"{each.node.url}: {each.error}" for each in observations)
            message = f"no node supplied the ledger: {errors}"
            if any(each.is_newer for each in observations):
                raise SourceNewer(message, NewerVersion.remedy)
            raise MirrorError(message, "Check URLs and tokens.")
        with Mirror.open(self.path) as mirror:
            confirm_mirror(self.path, mirror.status, anchor)
            for observation in observations:
                compare_with_mirror(observation, mirror)
                self._record_failure(observation, now_ms)
            record_fork(observations, mirror, self.store, now_ms, anchor)
            findings = [each for each in self._checker.audit(mirror) if each.note is None]
            self.latest = Round(now_ms, mirror.status, observations, findings)
        return self.latest

    def _load_anchor(self) -> Anchor | None:
        """Read the saved trust anchor, which a login or an audit may move between rounds."""
        genesis = self.genesis or read_mirror_genesis(self.path, read_status(self.path).ledger_id)
        return TrustedCheckpointStore().load_anchor(genesis.ledger_id)

    def _sync(self, observations: Sequence[Observation], anchor: Anchor | None) -> None:
        """Sync from the longest ledger, and from shorter ones if that fails."""
        tree_size = 0 if self.latest is None else self.latest.status.tree_size
        for observation in sorted(observations, key=lambda each: -each.tree_size):
            if observation.tree_size <= tree_size:
                return
            node = observation.node
            try:
                result = sync_mirror(
                    self.path, node.url, genesis=self.genesis, token=node.token, anchor=anchor
                )
            except MirrorDamaged:
                raise
            except MirrorError as error:
                observation.error, observation.is_newer = str(error), isinstance(error, SourceNewer)
                continue
            if result.findings:
                observation.state, observation.error = "invalid", result.findings[0].code
            if result.status is not None:
                tree_size = result.status.tree_size

    def _record_failure(self, observation: Observation, now_ms: int) -> None:
        url, state = observation.node.url, observation.state
        if state in ("consistent", "forked"):
            self.store.end_incident(url)
            return
        since_ms = self.store.begin_incident(url, now_ms)
        if state == "invalid":
            kind, remedy = "invalid-ledger", "Run `concordat audit verify` on the node."
            summary = f"{url} serves blocks that do not validly extend the mirror"
        elif observation.is_newer:
            kind, remedy = NewerVersion.code, NewerVersion.remedy
            summary = f"the monitor can no longer follow {url}"
        elif now_ms - since_ms >= self.unavailable_ms:
            kind, remedy = "node-unavailable", "Check the URL and the token, and ask the operator."
            summary = f"{url} could not be compared with the mirror"
        else:
            return
        summary = f"{summary}: {observation.error}."
        finding_id = derive_id(kind, url, since_ms)
        self.store.put(
            MonitorFinding(finding_id, kind, since_ms, (), summary, remedy, {"nodes": url})
        )

    def deliver(self, http: httpx2.Client, url: str, findings: Sequence[MonitorFinding]) -> str:
        """POST each finding that the webhook has not accepted yet. Return the last error, or "".

        A crash just after a call repeats it, with the same `Idempotency-Key`.
        """
        delivered = self.store.list_delivered()
        deadline_s = time.monotonic() + DELIVERY_TIMEOUT_S
        pending = [finding for finding in findings if finding.id not in delivered]
        pending.sort(key=lambda finding: finding.kind != "fork")
        self.undelivered, error = len(pending), ""
        for finding in pending:
            if time.monotonic() > deadline_s:
                break
            # `text` is the member that the webhooks of chat services display.
            body = msgspec.to_builtins(finding) | {"text": f"{finding.kind}: {finding.summary}"}
            headers = {"Idempotency-Key": finding.id}
            try:
                with http.stream(
                    "POST", url, json=body, headers=headers, timeout=TIMEOUT_S
                ) as response:
                    if not response.is_success:
                        error = f"status {response.status_code}"
                        continue
            except httpx2.HTTPError as failure:
                # The failure's message may contain the URL, which is a secret.
                reason = describe_tls_failure(failure) or describe_proxy_failure(url)
                return reason or type(failure).__name__
            self.store.mark_delivered(finding.id)
            self.undelivered -= 1
        return error

    def collect(self) -> Iterator[GaugeMetricFamily]:
        """Yield the metrics of the latest round. Safe in any thread."""
        if (latest := self.latest) is None:
            return
        status = latest.status
        for name, text, value in (
            ("round_timestamp_seconds", "Start of the latest round.", latest.time_ms / 1_000),
            ("verified_height", "Height of the mirror.", status.height),
            ("verified_timestamp_seconds", "Time of its last block.", status.time_ms / 1_000),
            ("open_findings", "Findings that are not acknowledged.", len(latest.findings)),
            ("undelivered_findings", "Findings that await the webhook.", self.undelivered),
        ):
            yield GaugeMetricFamily(f"concordat_audit_{name}", text, value)
        nodes = {each.node.url: each for each in latest.observations}
        kinds = Counter(finding.kind for finding in latest.findings)
        up = {url: each.state != "unavailable" for url, each in nodes.items()}
        forked = {url: each.state == "forked" for url, each in nodes.items()}
        lags = {
            url: status.height - each.certificate.height
            for url, each in nodes.items()
            if each.certificate is not None and each.state == "consistent"
        }
        for name, text, label, values in (
            ("open_findings_by_kind", "Findings that are not acknowledged.", "kind", kinds),
            ("node_up", "Whether the node could be compared with the mirror.", "node", up),
            ("node_conflicting", "Whether its history conflicts with the mirror.", "node", forked),
            ("node_lag_blocks", "Blocks of the mirror that it had not certified.", "node", lags),
        ):
            gauge = GaugeMetricFamily(f"concordat_audit_{name}", text, labels=[label])
            for key, number in values.items():
                gauge.add_metric([key], number)
            yield gauge
