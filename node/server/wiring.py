"""Assembles a node's components, starts its background tasks, and shuts them down in order."""

import asyncio
import contextlib
import tempfile
from collections.abc import AsyncIterator
from functools import partial
from itertools import chain

from node.config import Config, load_hosted_config
from node.credentials.identity import Identity, load_identity
from node.credentials.record_signer import RecordSigner
from node.credentials.tokens import TokenStore
from node.errors import Unavailable
from node.exchange.auto_approval import AutoApprover
from node.exchange.bulk import VALID_MS as BULK_VALID_MS
from node.exchange.bulk import BulkImporter
from node.exchange.bulk_journal import BulkJournal
from node.exchange.consumer import Consumer
from node.exchange.export_jobs import ExportJobs
from node.exchange.idempotency import IdempotentExchanges
from node.exchange.idempotency_store import IdempotencyStore
from node.exchange.provider import Provider
from node.exchange.spool import ExportSpool, Spool
from node.exchange.subject_tags import TAG_KEY_METHOD, TagKeys
from node.exchange.vault import open_vault
from node.outgoing import Outgoing
from node.peers.rpc import RpcHandler, hosted_method_name
from node.privacy.access_log import DETAILS_METHOD, AccessLogService
from node.privacy.inquiries import INQUIRY_METHOD, REPLIES_METHOD, InquiryService
from node.privacy.issuer_keys import POLL_INTERVAL_S as ISSUER_POLL_INTERVAL_S
from node.privacy.issuer_keys import IssuerKeys, list_issuer_urls
from node.privacy.portal_grants import PortalGrantManager
from node.privacy.usage_index import INDEX_ENTRY_METHOD, OPEN_TAGS_METHOD, UsageIndexer
from node.runtime.node import SUCCESSOR_GENESIS_METHOD, Node
from node.server import drain
from node.server.audit_log import AuditLog
from node.sources.config import load_sources
from node.storage.leveldb import LedgerStore
from node.system.files import make_private_directory
from node.system.periodic import Worker, background_tasks, run_periodically
from node.tasks.announcer import announce
from node.tasks.block_sync import BLOCKS_METHOD, BlockFetcher
from node.tasks.department import DepartmentContext, SharedComponents
from node.tasks.health import HEALTH_METHOD, Health
from node.tasks.state_sync import SnapshotServer
from node.tasks.successor_ledger import create_genesis_handler, watch_for_successor
from node.tasks.usage_stats import UsageStats
from node.tasks.witness_client import WitnessClient

SHUTDOWN_TIMEOUT_S = 30.0
"""Maximum time that a stopping node waits for its last records to be certified."""


@contextlib.asynccontextmanager
async def run_node(
    config: Config, store: LedgerStore | None = None
) -> AsyncIterator[DepartmentContext]:
    """Run a node, including peer connections and data exchange, but without the HTTP server.

    Args:
        store: The node's store, if it is already open.

    Raises:
        NodeError: The node cannot start.
    """
    _check_temp_directory()
    node = Node(config, store)
    try:
        owner = _assemble(node, config)
        block_fetcher, snapshot_server = BlockFetcher(node), SnapshotServer(node)
    except BaseException:
        await node.stop()
        raise
    try:
        await node.start(
            _department_rpc_handlers(owner)
            | snapshot_server.handlers
            | {BLOCKS_METHOD: block_fetcher.serve},
            out_of_service_handlers={
                HEALTH_METHOD: owner.health.serve,
                SUCCESSOR_GENESIS_METHOD: create_genesis_handler(node),
                drain.MAINTENANCE_METHOD: partial(drain.handle_maintenance_request, owner),
            },
        )
        for department in owner.departments:
            department.provider.recover()
        async with background_tasks(_background_workers(owner, block_fetcher, snapshot_server)):
            yield owner
    finally:
        if not node.failed.done():
            shutdowns = [
                (
                    department.export_jobs.stop(),
                    department.provider.stop(),
                    department.consumer.stop(),
                )
                for department in owner.departments
            ]
            deadline = asyncio.get_running_loop().call_later(SHUTDOWN_TIMEOUT_S, node.events.stop)
            await asyncio.gather(*chain.from_iterable(shutdowns), return_exceptions=True)
            deadline.cancel()
        await node.stop()
        for department in owner.departments:
            await department.idempotent_exchanges.close()
            department.usage_indexer.close()
            department.vault.close()
            department.bulk_journal.close()
            department.sources.close()


def _background_workers(
    owner: DepartmentContext, block_fetcher: BlockFetcher, snapshot_server: SnapshotServer
) -> list[Worker]:
    """List the background tasks of the node and of each department that it serves."""
    node = owner.node

    async def refresh_issuer_keys() -> None:
        await owner.shared.issuer_keys.refresh_due(list_issuer_urls(node.config, node.view()))

    workers: list[Worker] = [
        partial(announce, node, owner.signer),
        block_fetcher.run,
        owner.witness_client.run,
        owner.health.run,
        partial(run_periodically, refresh_issuer_keys, interval_s=ISSUER_POLL_INTERVAL_S),
        snapshot_server.run,
        *(department.approver.run for department in owner.departments),
        *(AuditLog(department).run for department in owner.departments),
        *(department.usage_indexer.run for department in owner.departments),
        *(department.portals.run for department in owner.departments),
        partial(watch_for_successor, node),
    ]
    if owner.usage_stats is not None:
        workers.append(owner.usage_stats.run)
    return workers + _notification_workers(owner)


def _notification_workers(owner: DepartmentContext) -> list[Worker]:
    """Return an email notification task for each department that has a mail server configured."""
    departments = [department for department in owner.departments if department.config.mail.server]
    if not departments:
        return []
    from node.console.grant_cache import GrantCache
    from node.console.notifications import Notifier  # imported lazily to save memory

    grants = GrantCache()
    return [Notifier(department, grants).run for department in departments]


def _department_rpc_handlers(owner: DepartmentContext) -> dict[str, RpcHandler]:
    """Return the RPC handlers of the node's own department and of those that it hosts."""
    handlers: dict[str, RpcHandler] = {}
    for department in owner.departments:
        provider, department_name = department.provider, department.name
        for name, serve in (
            ("exchange", provider.serve),
            ("resume", provider.resume),
            ("close", provider.close),
            (TAG_KEY_METHOD, provider.tag_keys.serve),
            (OPEN_TAGS_METHOD, department.usage_indexer.serve_tags),
            (INDEX_ENTRY_METHOD, department.usage_indexer.serve_index_entry),
            (DETAILS_METHOD, department.access_log.serve),
            (INQUIRY_METHOD, department.inquiries.serve_inquiry),
            (REPLIES_METHOD, department.inquiries.serve_replies),
        ):
            handlers[
                hosted_method_name(name, department_name) if department.is_hosted else name
            ] = serve
    return handlers


def _check_temp_directory() -> None:
    """Raise Unavailable if there is no temporary directory. TLS and file sources need one."""
    try:
        tempfile.gettempdir()
    except OSError:
        raise Unavailable(
            "no writable temporary directory was found",
            remedy="Set PrivateTmp=yes in the systemd unit, or set TMPDIR to a writable directory.",
        ) from None


def _assemble(node: Node, config: Config) -> DepartmentContext:
    outgoing = Outgoing.from_config(config)
    issuer_keys = IssuerKeys(outgoing, config.jwks_mirrors)
    shared = SharedComponents(
        node=node,
        outgoing=outgoing,
        issuer_keys=issuer_keys,
        health=Health(node, issuer_keys),
        witness_client=WitnessClient(node, config.witnesses),
        usage_stats=UsageStats(node) if config.console.enabled else None,
    )
    owner = _assemble_department(shared, hosted_config=None)
    owner.hosted_departments = tuple(
        _assemble_department(shared, hosted_config=load_hosted_config(config, name))
        for name in config.hosted_departments
    )
    return owner


def _create_signers(
    node: Node, config: Config, identity: Identity
) -> tuple[RecordSigner, RecordSigner]:
    """Return a department's signer for ordinary records, and the one for bulk imports."""
    create_signer = partial(
        RecordSigner,
        ledger_id=node.ledger_id,
        department=config.node.department,
        identity=identity,
        clock=node.ledger_clock,
        store=node.store,
    )
    return create_signer(), create_signer(valid_ms=BULK_VALID_MS)


def _load_tokens(config: Config) -> TokenStore:
    tokens = TokenStore(config.base / config.node.tokens)
    tokens.all()  # fail early if the file is invalid
    return tokens


def _assemble_department(
    shared: SharedComponents, *, hosted_config: Config | None
) -> DepartmentContext:
    """Build the components of a hosted department, or of the node's own if there is no config."""
    node = shared.node
    config = hosted_config or node.config
    keys = config.path(config.node.keys)
    identity = node.identity if hosted_config is None else load_identity(keys)
    tokens = _load_tokens(config)
    sources = load_sources(config.sources, config.base, file=config.file, outgoing=shared.outgoing)
    spool_dir = config.path(config.node.spool)
    make_private_directory(spool_dir)
    vault = open_vault(spool_dir / "vault", identity, keys=keys, alarms=node.alarms)
    journal = BulkJournal(spool_dir / "bulk", node.alarms)
    create_spool = partial(Spool, spool_dir, bytes_max=config.limits.spool_bytes_max)
    export_spool = partial(ExportSpool, spool_dir, bytes_max=config.limits.export_spool_bytes_max)
    signer, bulk_signer = _create_signers(node, config, identity)
    create_importer = partial(BulkImporter, node=node, author=bulk_signer, journal=journal)
    consumer = Consumer(
        node=node, author=signer, vault=vault, spool=create_spool(), export_spool=export_spool()
    )
    idempotency_store = IdempotencyStore(
        spool_dir / "retained", identity, node.alarms, node.clock.now_ms
    )
    usage_indexer = UsageIndexer(
        node=node, author=signer, vault=vault, directory=spool_dir / "uses"
    )
    tag_keys = TagKeys(node=node, author=signer, vault=vault)
    access_log = AccessLogService(
        node=node,
        vault=vault,
        indexer=usage_indexer,
        tag_keys=tag_keys,
        issuer_keys=shared.issuer_keys,
    )
    provider = Provider(
        node=node,
        author=signer,
        sources=sources,
        vault=vault,
        spool=create_spool(),
        export_spool=export_spool(),
        tag_keys=tag_keys,
        access_log=access_log,
    )
    return DepartmentContext(
        shared=shared,
        hosted_config=hosted_config,
        signer=signer,
        tokens=tokens,
        sources=sources,
        vault=vault,
        provider=provider,
        consumer=consumer,
        idempotent_exchanges=IdempotentExchanges(node, consumer, idempotency_store),
        export_jobs=ExportJobs(node, consumer),
        bulk_journal=journal,
        bulk_receipts=create_importer(side="r", tag_keys=tag_keys),
        bulk_acknowledgements=create_importer(side="a"),
        approver=AutoApprover(node=node, author=signer),
        usage_indexer=usage_indexer,
        access_log=access_log,
        portals=PortalGrantManager(node=node, author=signer),
        inquiries=InquiryService(
            node=node,
            author=signer,
            vault=vault,
            access_log=access_log,
            issuer_keys=shared.issuer_keys,
        ),
    )
