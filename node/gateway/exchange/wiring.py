"""Sets up a department's vault, both sides of its exchanges, and its bulk imports."""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from node.config import Config
from node.gateway.exchange.admission import AdmissionController
from node.gateway.exchange.consumer.client import Consumer
from node.gateway.exchange.consumer.export_jobs import ExportJobs
from node.gateway.exchange.consumer.idempotency_store import IdempotencyStore
from node.gateway.exchange.consumer.write_sender import WriteSender
from node.gateway.exchange.external.bulk import AcknowledgementImporter, ReceiptImporter
from node.gateway.exchange.external.bulk_journal import BulkJournal
from node.gateway.exchange.messages import BODY_METHOD, CALL_METHOD
from node.gateway.exchange.provider.bulkhead import Bulkheads
from node.gateway.exchange.provider.response_builder import AccessLogSource, ConsentSource
from node.gateway.exchange.provider.server import Provider
from node.gateway.exchange.provider.shared_usage import USAGE_METHOD
from node.gateway.exchange.provider.subject_census import COUNTED_TAGS_METHOD
from node.gateway.exchange.sealed_copies.depositor import CopyDepositor
from node.gateway.exchange.sealed_copies.fetcher import CopyFetcher
from node.gateway.exchange.sealed_copies.holder import CopyHolder
from node.gateway.exchange.sealed_copies.protocol import DEPOSIT_METHOD, FETCH_METHOD
from node.gateway.exchange.sealed_copies.sealer import Sealer
from node.gateway.exchange.spool import ExportSpool, Spool
from node.gateway.exchange.subject_tags import TAG_KEY_METHOD, TagKeys
from node.gateway.exchange.vault import Vault, open_vault
from node.gateway.sources.base import SourceRegistry
from node.replication.credentials.identity import Identity
from node.replication.credentials.record_signer import RecordSigner
from node.replication.runtime.lifecycle import Lifecycle
from node.system.files import make_private_directory
from node.system.periodic import run_periodically
from node.system.threads import in_thread


class ConsumerComponents(NamedTuple):
    """The components through which a department's applications request data."""

    client: Consumer
    writes: WriteSender
    export_jobs: ExportJobs


class BulkImportComponents(NamedTuple):
    """The components that record exchanges which took place outside the nodes."""

    journal: BulkJournal
    receipts: ReceiptImporter
    acknowledgements: AcknowledgementImporter


def set_up_vault(lifecycle: Lifecycle, config: Config, identity: Identity) -> Vault:
    """Open a department's vault."""
    node, spool_dir = lifecycle.node, config.path(config.node.spool)
    make_private_directory(spool_dir)
    vault = open_vault(
        spool_dir / "vault",
        identity,
        keys=config.path(config.node.keys),
        alarms=node.alarms,
        measure_fsync=partial(node.fsyncs.measure, "vault"),
    )
    lifecycle.resources.callback(vault.close)
    vault.alarms.refresh(now_ms=node.clock.now_ms())

    async def refresh_alarms() -> None:
        await in_thread(partial(vault.alarms.refresh, now_ms=node.clock.now_ms()))

    lifecycle.add_worker(partial(run_periodically, refresh_alarms, interval_s=60.0))
    return vault


def set_up_tags(
    lifecycle: Lifecycle,
    config: Config,
    signer: RecordSigner,
    vault: Vault,
    load_secret: Callable[[], bytes | None],
) -> tuple[TagKeys, CopyDepositor]:
    """Share the keys for subject tags among a department's nodes, and exchange sealed copies.

    Args:
        load_secret: See `Sealer`.
    """
    node, department = lifecycle.node, signer.department
    sealer = Sealer(node, vault, load_secret)
    fetcher = CopyFetcher(node, vault, sealer)
    depositor = CopyDepositor(node, department, vault, sealer, fetcher)
    holder = CopyHolder(node, department, vault, config.path(config.node.spool))
    tag_keys = TagKeys(node=node, author=signer, vault=vault, copies=fetcher, depositor=depositor)
    handlers = {
        TAG_KEY_METHOD: tag_keys.serve,
        DEPOSIT_METHOD: holder.serve_deposit,
        FETCH_METHOD: holder.serve_fetch,
    }
    lifecycle.add_rpc_handlers(handlers, department=department)
    lifecycle.add_worker(depositor.run)
    return tag_keys, depositor


def set_up_provider(
    lifecycle: Lifecycle,
    config: Config,
    signer: RecordSigner,
    vault: Vault,
    sources: SourceRegistry,
    check_edition: Callable[[str], None],
    tag_keys: TagKeys,
    depositor: CopyDepositor,
    access_log: AccessLogSource,
    consents: ConsentSource,
    admission: AdmissionController,
    bulkheads: Bulkheads,
) -> Provider:
    """Serve a department's datasets to other departments."""
    provider = Provider(
        node=lifecycle.node,
        author=signer,
        sources=sources,
        check_edition=check_edition,
        vault=vault,
        tag_keys=tag_keys,
        depositor=depositor,
        access_log=access_log,
        consents=consents,
        admission=admission,
        bulkheads=bulkheads,
        **_create_spools(config),
    )
    lifecycle.add_rpc_handlers(
        {"exchange": provider.serve, CALL_METHOD: provider.serve_call},
        department=signer.department,
        even_out_of_service=True,  # only they know whether they can promise `not-ready`
    )
    lifecycle.add_rpc_handlers(
        {"resume": provider.resume, "close": provider.close}, department=signer.department
    )
    lifecycle.add_rpc_handlers(
        {USAGE_METHOD: provider.usage.serve, COUNTED_TAGS_METHOD: provider.usage.census.serve},
        department=signer.department,
    )
    lifecycle.add_worker(provider.usage.run)
    lifecycle.on_startup(provider.recover)
    lifecycle.on_shutdown(provider.stop)
    return provider


def set_up_consumer(
    lifecycle: Lifecycle,
    config: Config,
    signer: RecordSigner,
    vault: Vault,
    admission: AdmissionController,
) -> ConsumerComponents:
    """Let a department's applications query, call and export other departments' datasets."""
    node = lifecycle.node
    consumer = Consumer(
        node=node, author=signer, vault=vault, admission=admission, **_create_spools(config)
    )
    directory = config.path(config.node.spool) / "retained"
    store = IdempotencyStore(directory, vault.scopes, node.alarms, node.clock.now_ms)
    lifecycle.resources.push_async_callback(store.close)
    writes = WriteSender(node, consumer, store, vault)
    export_jobs = ExportJobs(node, consumer)
    lifecycle.add_rpc_handlers({BODY_METHOD: consumer.serve_body}, department=signer.department)
    lifecycle.add_worker(consumer.acknowledger.recover)
    lifecycle.on_shutdown(export_jobs.stop)
    lifecycle.on_shutdown(consumer.stop)
    return ConsumerComponents(consumer, writes, export_jobs)


def set_up_bulk_imports(
    lifecycle: Lifecycle, config: Config, signer: RecordSigner, vault: Vault, provider: Provider
) -> BulkImportComponents:
    """Accept streams of external exchanges and of their acknowledgements.

    Args:
        signer: Signs records that are valid for `node.gateway.exchange.external.bulk.VALID_MS`.
    """
    node = lifecycle.node
    journal = BulkJournal(config.path(config.node.spool) / "bulk", node.alarms)
    lifecycle.resources.callback(journal.close)
    receipts = ReceiptImporter(
        node=node,
        author=signer,
        journal=journal,
        vault=vault,
        preparer=provider.external_preparer,
        record_usage=provider.usage.record,
    )
    acknowledgements = AcknowledgementImporter(node=node, author=signer, journal=journal)
    return BulkImportComponents(journal, receipts, acknowledgements)


def _create_spools(config: Config) -> dict[str, Spool]:
    """Create the two spools of a consumer or a provider, as keyword arguments."""
    directory, limits = config.path(config.node.spool), config.limits
    return {
        "spool": Spool(directory, bytes_max=limits.spool_bytes_max),
        "export_spool": ExportSpool(directory, bytes_max=limits.export_spool_bytes_max),
    }
