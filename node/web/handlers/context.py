"""The components that HTTP routes, the console and admin commands work with."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from anyio import CapacityLimiter

from common.exchange_index import ExchangeIndex
from common.statistics.anomalies import Alert
from node.config import Config
from node.gateway.exchange.admission import AdmissionController
from node.gateway.exchange.consumer.client import Consumer
from node.gateway.exchange.consumer.export_jobs import ExportJobs
from node.gateway.exchange.consumer.write_sender import WriteSender
from node.gateway.exchange.provider.bulkhead import Bulkheads
from node.gateway.exchange.provider.server import Provider
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.wiring import BulkImportComponents
from node.gateway.policies.auto_approval import AutoApprover
from node.gateway.sources.base import SourceRegistry
from node.outbound.http import Outgoing
from node.privacy.access_logs.wiring import AccessLogComponents
from node.privacy.consent.wiring import ConsentComponents
from node.privacy.oidc.issuer_keys import IssuerKeys
from node.privacy.retention.enforcer import RetentionEnforcer
from node.privacy.usage_index.indexer import UsageIndexer
from node.replication.credentials.record_signer import RecordSigner
from node.replication.runtime.node import Node
from node.replication.witness_client import WitnessClient
from node.system.throttled_cache import ThrottledCache
from node.web.handlers.grant_directory import GrantDirectory
from node.web.health.checks import HealthCheck
from node.web.health.runtime_checks import Health
from node.web.statistics.updater import UsageStats
from node.web.tokens import TokenStore


@dataclass(slots=True, kw_only=True)
class SharedComponents:
    """The components that all departments on one node share.

    Attributes:
        usage_stats: None if the console is disabled.
        audit_proof_limiter: Lets one of the large proofs that only auditors get be built at a time.
        reload_lock: Held while the node reloads its configuration.
        reload_sources: Reloads a department's `[sources]`. None while no server is running.
    """

    node: Node
    outgoing: Outgoing
    issuer_keys: IssuerKeys
    admission: AdmissionController
    bulkheads: Bulkheads
    health: Health
    witness_client: WitnessClient
    usage_stats: UsageStats | None
    exchange_index: ExchangeIndex
    audit_proof_limiter: CapacityLimiter = field(default_factory=lambda: CapacityLimiter(1))
    reload_lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    reload_sources: Callable[[DepartmentContext], Awaitable[None]] | None = None


@dataclass(slots=True, kw_only=True)
class DepartmentContext:
    """The components that serve one department, assembled in `node.admin.server.wiring`.

    Attributes:
        shared: The components of the whole node.
        hosted_config: A hosted department's configuration as last loaded. None for the department
            that runs the node.
        hosted_departments: Empty for a department that is itself hosted.
        pending_sign_ins: Console sign-ins as (pseudonym, role) that are not yet logged on the
            ledger.
        alerts: Cache of the anomalies. Some come from this department's vault, so it is not shared.
    """

    shared: SharedComponents
    hosted_config: Config | None
    signer: RecordSigner
    tokens: TokenStore
    sources: SourceRegistry
    vault: Vault
    provider: Provider
    consumer: Consumer
    writes: WriteSender
    export_jobs: ExportJobs
    bulk_imports: BulkImportComponents
    approver: AutoApprover
    usage_indexer: UsageIndexer
    retention: RetentionEnforcer
    access_logs: AccessLogComponents
    consent: ConsentComponents
    hosted_departments: tuple[DepartmentContext, ...] = ()
    pending_sign_ins: set[tuple[str, str]] = field(default_factory=set)
    alerts: ThrottledCache[list[Alert]] = field(default_factory=ThrottledCache)
    grant_directory: GrantDirectory = field(default_factory=GrantDirectory)

    @property
    def name(self) -> str:
        """The department's short name, such as `housing-bureau`."""
        return self.signer.department

    @property
    def node(self) -> Node:
        """The node that serves this department."""
        return self.shared.node

    @property
    def health(self) -> Health:
        """The node's health checks."""
        return self.shared.health

    @property
    def health_checks(self) -> list[HealthCheck]:
        """The checks that this department may see. Read them only on the event loop.

        A hosted department sees only its own. The others describe its host and its host's clients.
        """
        checks = self.health.checks
        return [each for each in checks if not self.is_hosted or each.department == self.name]

    @property
    def witness_client(self) -> WitnessClient:
        """The node's client for external witnesses."""
        return self.shared.witness_client

    @property
    def usage_stats(self) -> UsageStats | None:
        """The node's usage statistics, or None if the console is disabled."""
        return self.shared.usage_stats

    @property
    def departments(self) -> tuple[DepartmentContext, ...]:
        """This department, followed by those that it hosts."""
        return (self, *self.hosted_departments)

    @property
    def config(self) -> Config:
        """The department's current configuration."""
        return self.hosted_config or self.node.config

    @property
    def is_hosted(self) -> bool:
        """True if another department runs the node."""
        return self.hosted_config is not None

    @property
    def in_flight(self) -> int:
        """The number of exchanges in progress for this department and those that it hosts."""
        return sum(
            department.provider.in_flight + department.consumer.in_flight
            for department in self.departments
        )

    def qualified_name(self, name: str) -> str:
        """Qualify a token or source name with a hosted department's name, to keep it unique."""
        return f"{self.name}/{name}" if self.is_hosted else name

    async def sources_after_reload(self) -> SourceRegistry:
        """Wait for any reload in progress and return the sources, including the latest edits."""
        async with self.shared.reload_lock:
            return self.sources
