"""The parts of a node, as the HTTP interface and the command line use them."""

import asyncio
from dataclasses import dataclass, field

from audit.reports.anomalies import Alert
from node.config import Config
from node.credentials.record_signer import RecordSigner
from node.credentials.tokens import Tokens
from node.exchange.auto_approval import Approver
from node.exchange.bulk import Bulk
from node.exchange.bulk_journal import Journal
from node.exchange.consumer import Consumer
from node.exchange.idempotency import IdempotentExchanges
from node.exchange.provider import Provider
from node.exchange.vault import Vault
from node.privacy.access_log import AccessLogService
from node.privacy.inquiries import Inquiries
from node.privacy.portal_grants import Portals
from node.privacy.usage_index import UsageIndexer
from node.runtime.node import Node
from node.sources.base import Sources
from node.tasks.health import Health
from node.tasks.usage_stats import ThrottledCache, UsageStats
from node.tasks.witness_client import WitnessClient


@dataclass(slots=True, kw_only=True)
class SharedServices:
    """The components that all departments on one node share.

    Attributes:
        tallies: Usage statistics, or None if the console is disabled.
        reloading: Held while the node reloads its configuration.
        alerts: Cache of the anomalies found in the usage statistics.
    """

    node: Node
    health: Health
    witnessed: WitnessClient
    tallies: UsageStats | None
    reloading: asyncio.Lock = field(default_factory=asyncio.Lock)
    alerts: ThrottledCache[list[Alert]] = field(default_factory=ThrottledCache)


@dataclass(slots=True, kw_only=True)
class Department:
    """The components that serve one department, assembled in `node.server`.

    Attributes:
        shared: The components of the whole node.
        folder: A hosted department's configuration as last loaded. None for the department that
            runs the node.
        guests: The hosted departments. Empty for a department that is itself hosted.
        signed_in: Console sign-ins as (pseudonym, role), until they are logged on the ledger.
    """

    shared: SharedServices
    folder: Config | None
    author: RecordSigner
    tokens: Tokens
    sources: Sources
    vault: Vault
    provider: Provider
    consumer: Consumer
    retries: IdempotentExchanges
    journal: Journal
    bulk_receipts: Bulk
    bulk_acknowledgements: Bulk
    approver: Approver
    indexing: UsageIndexer
    access_log: AccessLogService
    portals: Portals
    asking: Inquiries
    guests: tuple["Department", ...] = ()
    signed_in: set[tuple[str, str]] = field(default_factory=set)

    @property
    def node(self) -> Node:
        """The node that serves this department."""
        return self.shared.node

    @property
    def health(self) -> Health:
        """The node's health checks."""
        return self.shared.health

    @property
    def witnessed(self) -> WitnessClient:
        """The node's client for external witnesses."""
        return self.shared.witnessed

    @property
    def tallies(self) -> UsageStats | None:
        """The node's usage statistics, or None if the console is disabled."""
        return self.shared.tallies

    @property
    def departments(self) -> tuple["Department", ...]:
        """The parts for each department that the node serves, its own first."""
        return (self, *self.guests)

    @property
    def config(self) -> Config:
        """The configuration of the department's folder as it is in use."""
        return self.folder or self.node.config

    @property
    def is_guest(self) -> bool:
        """True if another department runs the node."""
        return self.folder is not None

    @property
    def in_flight(self) -> int:
        """The number of exchanges under way for this department, and for those that it hosts."""
        return sum(each.provider.in_flight + each.consumer.in_flight for each in self.departments)

    def unique(self, name: str) -> str:
        """Return the name of a token or source, with its department if that is a guest.

        So two departments' things of one name stay apart.
        """
        return f"{self.author.department}/{name}" if self.is_guest else name

    async def reloaded_sources(self) -> Sources:
        """Return the sources once a reload under way has ended: a steward has just edited them."""
        async with self.shared.reloading:
            return self.sources
