"""Assembles a node from its features.

Each `set_up_…` function builds one feature, and registers its RPC handlers, background workers and
resources with the `Lifecycle`, which starts and stops them.
"""

import contextlib
from collections.abc import AsyncIterator
from functools import partial

from node.admin.server.audit_log import set_up_audit_log
from node.admin.server.drain import set_up_maintenance
from node.admin.server.inventory import set_up_inventory
from node.admin.server.token_replicator import set_up_token_replication
from node.config import Config, load_hosted_config
from node.gateway.exchange.admission import AdmissionController
from node.gateway.exchange.external.bulk import VALID_MS as BULK_VALID_MS
from node.gateway.exchange.provider.bulkhead import Bulkheads
from node.gateway.exchange.wiring import (
    set_up_bulk_imports,
    set_up_consumer,
    set_up_provider,
    set_up_tags,
    set_up_vault,
)
from node.gateway.policies.wiring import set_up_auto_approval
from node.gateway.sources.base import SourceRegistry
from node.gateway.sources.config import load_sources
from node.gateway.sources.drivers.sharing import Databases
from node.outbound.http import Outgoing
from node.privacy.access_logs.wiring import set_up_access_logs
from node.privacy.consent.wiring import set_up_consent
from node.privacy.oidc.wiring import set_up_issuer_keys
from node.privacy.retention.wiring import set_up_retention
from node.privacy.usage_index.wiring import set_up_usage_index
from node.replication.credentials.backup_key import find_sealing_secret
from node.replication.credentials.identity import Identity, load_identity
from node.replication.credentials.record_signer import RecordSigner
from node.replication.runtime.exchange_indexer import set_up_exchange_index
from node.replication.runtime.lifecycle import Lifecycle
from node.replication.runtime.node import Node
from node.replication.wiring import set_up_replication, set_up_witnesses
from node.web.handlers.context import DepartmentContext, SharedComponents
from node.web.handlers.service_files import set_up_service_files
from node.web.health.siblings import DIGESTS_METHOD, SiblingComparison
from node.web.health.wiring import set_up_health, set_up_key_monitor
from node.web.statistics.wiring import set_up_statistics
from node.web.tokens import TokenStore


@contextlib.asynccontextmanager
async def run_node(config: Config) -> AsyncIterator[DepartmentContext]:
    """Run a node, including peer connections and data exchange, but without the HTTP server.

    Raises:
        NodeError: The node cannot start.
    """
    async with contextlib.aclosing(Lifecycle(Node(config))) as lifecycle:
        owner = await _set_up_node(lifecycle, config)
        await lifecycle.start()
        yield owner


async def _set_up_node(lifecycle: Lifecycle, config: Config) -> DepartmentContext:
    """Set up the whole node, and return the department that runs it."""
    outgoing = Outgoing.from_config(config)
    issuer_keys = set_up_issuer_keys(lifecycle, outgoing)
    shared = SharedComponents(
        node=lifecycle.node,
        outgoing=outgoing,
        issuer_keys=issuer_keys,
        admission=AdmissionController(lifecycle.node.metrics),
        bulkheads=Bulkheads(lifecycle.node.metrics),
        health=set_up_health(lifecycle, issuer_keys, outgoing),
        witness_client=set_up_witnesses(lifecycle),
        usage_stats=set_up_statistics(lifecycle),
        exchange_index=set_up_exchange_index(lifecycle),
    )
    set_up_department = partial(_set_up_department, lifecycle, shared, Databases())
    owner = set_up_department(hosted_config=None)
    owner.hosted_departments = tuple(
        set_up_department(hosted_config=load_hosted_config(config, name))
        for name in config.hosted_departments
    )
    shared.health.list_hosted_configs = lambda: [each.config for each in owner.hosted_departments]
    set_up_replication(lifecycle, owner.signer)
    set_up_maintenance(lifecycle, owner)
    set_up_inventory(lifecycle, owner)
    _set_up_notifications(lifecycle, owner)
    await set_up_key_monitor(lifecycle, [each.signer.identity for each in owner.departments])
    return owner


def _set_up_department(
    lifecycle: Lifecycle,
    shared: SharedComponents,
    databases: Databases,
    *,
    hosted_config: Config | None,
) -> DepartmentContext:
    """Set up a hosted department, or the node's own if there is no `hosted_config`."""
    node, issuer_keys = shared.node, shared.issuer_keys
    config = hosted_config or node.config
    keys = config.path(config.node.keys)
    identity = node.identity if hosted_config is None else load_identity(keys)
    signer, bulk_signer = _create_signers(node, config, identity)

    sources = _set_up_sources(lifecycle, config, shared.outgoing, databases)
    vault = set_up_vault(lifecycle, config, identity)
    sources.remember_scans(vault.source_scans)
    load_secret = partial(find_sealing_secret, config)
    tag_keys, depositor = set_up_tags(lifecycle, config, signer, vault, load_secret)
    indexer = set_up_usage_index(lifecycle, config, signer, vault, tag_keys)
    access_logs = set_up_access_logs(lifecycle, signer, vault, indexer, tag_keys, issuer_keys)
    consent = set_up_consent(lifecycle, signer, vault, issuer_keys)
    tokens = TokenStore(config.base / config.node.tokens)
    spool = config.path(config.node.spool)
    comparison = SiblingComparison(node, signer.department, tokens, sources, spool)
    lifecycle.add_rpc_handlers({DIGESTS_METHOD: comparison.serve}, department=signer.department)
    provider = set_up_provider(
        lifecycle,
        config,
        signer,
        vault,
        sources,
        comparison.check_edition,
        tag_keys,
        depositor,
        access_logs.service,
        consent.lookup,
        shared.admission,
        shared.bulkheads,
    )
    consumer = set_up_consumer(lifecycle, config, signer, vault, shared.admission)
    bulk_imports = set_up_bulk_imports(lifecycle, config, bulk_signer, vault, provider)
    retention = set_up_retention(lifecycle, signer, vault, indexer, tag_keys, consumer.client)
    approver = set_up_auto_approval(lifecycle, signer)
    shared.health.add_department(
        signer.department, indexer, retention, consent.fetcher, consumer.client.balancer, comparison
    )

    department = DepartmentContext(
        shared=shared,
        hosted_config=hosted_config,
        signer=signer,
        tokens=tokens,
        sources=sources,
        vault=vault,
        provider=provider,
        consumer=consumer.client,
        writes=consumer.writes,
        export_jobs=consumer.export_jobs,
        bulk_imports=bulk_imports,
        approver=approver,
        usage_indexer=indexer,
        retention=retention,
        access_logs=access_logs,
        consent=consent,
    )
    set_up_service_files(lifecycle, department)
    set_up_audit_log(lifecycle, department)
    set_up_token_replication(lifecycle, department)
    return department


def _set_up_sources(
    lifecycle: Lifecycle, config: Config, outgoing: Outgoing, databases: Databases
) -> SourceRegistry:
    sources = load_sources(
        config.sources,
        config.base,
        file=config.file,
        outgoing=outgoing,
        databases=databases,
    )
    lifecycle.resources.callback(sources.close)
    return sources


def _set_up_notifications(lifecycle: Lifecycle, owner: DepartmentContext) -> None:
    """Send email notifications for each department that has a mail server configured."""
    departments = [department for department in owner.departments if department.config.mail.server]
    if not departments:
        return
    from node.web.console.grant_cache import GrantCache
    from node.web.console.notifications import Notifier  # imported lazily to save memory

    grants = GrantCache()
    for department in departments:
        lifecycle.add_worker(Notifier(department, grants).run)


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
