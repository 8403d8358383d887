"""Assembles a node's components, starts its background tasks, and shuts them down in order."""

import asyncio
import contextlib
import tempfile
from collections.abc import AsyncIterator
from functools import partial
from itertools import chain
from pathlib import Path

from node.config import Config, load_hosted_config
from node.credentials.identity import Identity, load_identity
from node.credentials.pkcs11 import Pkcs11Signer
from node.credentials.record_signer import RecordSigner
from node.credentials.tokens import TokenStore
from node.errors import Unavailable
from node.exchange.consumer.client import Consumer
from node.exchange.consumer.export_jobs import ExportJobs
from node.exchange.consumer.idempotency import IdempotentExchanges
from node.exchange.consumer.idempotency_store import IdempotencyStore
from node.exchange.consumer.write_sender import WriteSender
from node.exchange.messages import BODY_METHOD, CALL_METHOD
from node.exchange.provider.server import Provider
from node.exchange.reported.bulk import VALID_MS as BULK_VALID_MS
from node.exchange.reported.bulk import AcknowledgementImporter, ReportImporter
from node.exchange.reported.bulk_journal import BulkJournal
from node.exchange.spool import ExportSpool, Spool
from node.exchange.subject_tags import TAG_KEY_METHOD, TagKeys
from node.exchange.vault import Vault, open_vault
from node.handlers.context import DepartmentContext, SharedComponents
from node.handlers.service_files import SERVICE_FILE_METHOD, ServiceFileServer
from node.health.key_monitor import PROBE_INTERVAL_S, probe_keys
from node.health.lateness import ServedDepartment
from node.health.runtime_checks import HEALTH_METHOD, Health
from node.outbound.http import Outgoing
from node.peers.rpc import RpcHandler, hosted_method_name
from node.policies.auto_approval import AutoApprover
from node.privacy.access_history import AccessHistory
from node.privacy.access_log import DETAILS_METHOD, AccessLogService
from node.privacy.consent_lookup import ConsentLookup
from node.privacy.consent_portal import ConsentPortal
from node.privacy.consent_recovery import ConsentRecovery
from node.privacy.consent_store import ConsentStore
from node.privacy.consents import CONSENT_STORE_METHOD
from node.privacy.document_sync import run_document_syncs
from node.privacy.index_builder import INDEX_ENTRY_METHOD, OPEN_TAGS_METHOD
from node.privacy.issuer_keys import POLL_INTERVAL_S as ISSUER_POLL_INTERVAL_S
from node.privacy.issuer_keys import IssuerKeys, list_issuer_urls
from node.privacy.notice_outbox import OUTBOX_METHOD
from node.privacy.notice_sender import NoticeSender
from node.privacy.notices import (
    COLLECT_METHOD,
    CONFIRMATIONS_METHOD,
    CONFIRMED_METHOD,
    FIND_METHOD,
    NOTICE_METHOD,
    REPORT_METHOD,
    NoticeService,
)
from node.privacy.portal_grants import PortalGrantManager
from node.privacy.request_store import SYNC_METHOD, RequestStore
from node.privacy.retention import RetentionEnforcer
from node.privacy.subject_requests import SubjectRequestService
from node.privacy.usage_index import UsageIndexer
from node.runtime.node import SUCCESSOR_GENESIS_METHOD, Node
from node.server import drain
from node.server.audit_log import AuditLog
from node.sources.config import load_sources
from node.storage.leveldb import LedgerStore
from node.sync.announcer import announce
from node.sync.block_sync import BLOCKS_METHOD, BlockFetcher
from node.sync.state_sync import SnapshotServer
from node.sync.successor_ledger import create_genesis_handler, watch_for_successor
from node.sync.witness_client import WitnessClient
from node.system.files import make_private_directory
from node.system.periodic import Worker, background_tasks, run_periodically
from node.usage.updater import UsageStats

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
        await probe_keys(_list_token_signers(owner), node.alarms)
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

    async def start_after_hold(job: Worker) -> None:
        await node.clock_guard.wait_until_trusted()  # after a long shutdown, the time is outdated
        await job()

    workers: list[Worker] = [
        node.clock_guard.run,
        block_fetcher.run,
        owner.health.run,
        owner.health.watch_peer_disks,
        owner.health.lateness.run,
        snapshot_server.run,
        partial(watch_for_successor, node),
    ]
    jobs: list[Worker] = [
        partial(announce, node, owner.signer),
        owner.witness_client.run,
        partial(run_periodically, refresh_issuer_keys, interval_s=ISSUER_POLL_INTERVAL_S),
        *(department.approver.run for department in owner.departments),
        *(AuditLog(department).run for department in owner.departments),
        *(department.usage_indexer.run for department in owner.departments),
        *(department.usage_indexer.unindexed.run for department in owner.departments),
        *(department.retention.run for department in owner.departments),
        *(department.notices.run for department in owner.departments),
        *(department.notice_sender.run for department in owner.departments),
        *(department.portals.run for department in owner.departments),
        *(partial(run_document_syncs, each.document_syncs) for each in owner.departments),
    ]
    if owner.usage_stats is not None:
        workers.append(owner.usage_stats.run)
    if signers := _list_token_signers(owner):
        probe = partial(probe_keys, signers, node.alarms)
        workers.append(partial(run_periodically, probe, interval_s=PROBE_INTERVAL_S))
    jobs += _notification_workers(owner)
    return workers + [partial(start_after_hold, job) for job in jobs]


def _list_token_signers(owner: DepartmentContext) -> list[Pkcs11Signer]:
    return [key for each in owner.departments for key in each.signer.identity.token_signers]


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
            (CALL_METHOD, provider.serve_call),
            (BODY_METHOD, department.consumer.serve_body),
            ("resume", provider.resume),
            ("close", provider.close),
            (TAG_KEY_METHOD, provider.tag_keys.serve),
            (OPEN_TAGS_METHOD, department.usage_indexer.serve_tags),
            (INDEX_ENTRY_METHOD, department.usage_indexer.serve_index_entry),
            (CONSENT_STORE_METHOD, department.consent_store.serve_store),
            *((sync.method, sync.serve) for sync in department.document_syncs),
            (NOTICE_METHOD, department.notices.serve_notice),
            (CONFIRMED_METHOD, department.notices.serve_confirmed),
            (FIND_METHOD, department.notices.serve_find),
            (OUTBOX_METHOD, department.notice_sender.outboxes.serve_copy),
            (CONFIRMATIONS_METHOD, department.notice_sender.outboxes.serve_confirmations),
            (COLLECT_METHOD, department.notice_sender.serve_collect),
            (REPORT_METHOD, department.notice_sender.serve_report),
            (DETAILS_METHOD, department.access_log.serve),
            (SYNC_METHOD, department.subject_requests.store.serve),
            (SERVICE_FILE_METHOD, ServiceFileServer(department).serve),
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
    shared.health.lateness.departments = [
        ServedDepartment(each.name, each.usage_indexer, each.retention)
        for each in owner.departments
    ]
    shared.health.document_syncs = [
        sync for each in owner.departments for sync in each.document_syncs
    ]
    return owner


def _create_spools(config: Config) -> dict[str, Spool]:
    """Create the two spools of a consumer or a provider, as keyword arguments."""
    directory, limits = config.path(config.node.spool), config.limits
    return {
        "spool": Spool(directory, bytes_max=limits.spool_bytes_max),
        "export_spool": ExportSpool(directory, bytes_max=limits.export_spool_bytes_max),
    }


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
        check_clock=node.clock_guard.check,
        store=node.store,
    )
    return create_signer(), create_signer(valid_ms=BULK_VALID_MS)


def _load_tokens(config: Config) -> TokenStore:
    tokens = TokenStore(config.base / config.node.tokens)
    tokens.all()  # fail early if the file is invalid
    return tokens


def _open_vault(node: Node, config: Config, identity: Identity) -> Vault:
    spool_dir, keys = config.path(config.node.spool), config.path(config.node.keys)
    make_private_directory(spool_dir)
    measure = partial(node.syncs.measure, "vault")
    return open_vault(
        spool_dir / "vault", identity, keys=keys, alarms=node.alarms, measure_sync=measure
    )


def _open_idempotent_exchanges(
    node: Node, spool_dir: Path, identity: Identity, vault: Vault, consumer: Consumer
) -> IdempotentExchanges:
    directory = spool_dir / "retained"
    retained = IdempotencyStore(directory, identity, vault, node.alarms, node.clock.now_ms)
    return IdempotentExchanges(node, consumer, retained)


def _assemble_department(
    shared: SharedComponents, *, hosted_config: Config | None
) -> DepartmentContext:
    """Build the components of a hosted department, or of the node's own if there is no config."""
    node, issuer_keys = shared.node, shared.issuer_keys
    config = hosted_config or node.config
    keys, tokens = config.path(config.node.keys), _load_tokens(config)
    identity = node.identity if hosted_config is None else load_identity(keys)
    sources = load_sources(config.sources, config.base, file=config.file, outgoing=shared.outgoing)
    spool_dir, vault = config.path(config.node.spool), _open_vault(node, config, identity)
    journal = BulkJournal(spool_dir / "bulk", node.alarms)
    signer, bulk_signer = _create_signers(node, config, identity)
    consumer = Consumer(node=node, author=signer, vault=vault, **_create_spools(config))
    idempotent_exchanges = _open_idempotent_exchanges(node, spool_dir, identity, vault, consumer)
    indexer = UsageIndexer(node=node, author=signer, vault=vault, directory=spool_dir / "uses")
    tag_keys = TagKeys(node=node, author=signer, vault=vault)
    access_log = AccessLogService(
        node=node, vault=vault, indexer=indexer, tag_keys=tag_keys, issuer_keys=issuer_keys
    )
    history = AccessHistory(node, signer.department, vault, indexer.unindexed, access_log)
    consent_store = ConsentStore(node, signer.department, vault, issuer_keys)
    consent_sync = ConsentRecovery(node, signer, vault, consent_store).sync
    provider = Provider(
        node=node,
        author=signer,
        sources=sources,
        vault=vault,
        tag_keys=tag_keys,
        access_log=access_log,
        consents=ConsentLookup(node=node, store=consent_store, sync=consent_sync),
        **_create_spools(config),
    )
    preparer = provider.report_preparer
    clear_caches = (tag_keys.clear_cache, consumer.clear_tag_cache)
    request_store = RequestStore(node, signer.department, vault, issuer_keys)
    requests = SubjectRequestService(node, signer, request_store)
    return DepartmentContext(
        shared=shared,
        hosted_config=hosted_config,
        signer=signer,
        tokens=tokens,
        sources=sources,
        vault=vault,
        provider=provider,
        consumer=consumer,
        idempotent_exchanges=idempotent_exchanges,
        writes=WriteSender(node, consumer, idempotent_exchanges, vault),
        export_jobs=ExportJobs(node, consumer),
        bulk_journal=journal,
        bulk_receipts=ReportImporter(
            node=node, author=bulk_signer, journal=journal, vault=vault, preparer=preparer
        ),
        bulk_acknowledgements=AcknowledgementImporter(
            node=node, author=bulk_signer, journal=journal
        ),
        approver=AutoApprover(node=node, author=signer),
        usage_indexer=indexer,
        retention=RetentionEnforcer(
            node=node, author=signer, vault=vault, indexer=indexer, clear_caches=clear_caches
        ),
        consents=ConsentPortal(node=node, author=signer, store=consent_store, sync=consent_sync),
        consent_store=consent_store,
        consent_sync=consent_sync,
        access_log=access_log,
        access_history=history,
        portals=PortalGrantManager(node=node, author=signer),
        subject_requests=requests,
        notices=NoticeService(node=node, author=signer, vault=vault),
        notice_sender=NoticeSender(node, signer, vault, requests, history, indexer, issuer_keys),
    )
