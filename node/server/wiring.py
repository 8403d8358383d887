"""Assembles a node's components, starts its background tasks, and shuts them down in order."""

import asyncio
import contextlib
import tempfile
from collections.abc import AsyncIterator
from functools import partial
from itertools import chain

from node.config import Config, load_guest
from node.credentials.identity import load_identity
from node.credentials.record_signer import RecordSigner
from node.credentials.tokens import Tokens
from node.errors import Unavailable
from node.exchange.auto_approval import Approver
from node.exchange.bulk import VALID_MS as BULK_VALID_MS
from node.exchange.bulk import Bulk
from node.exchange.bulk_journal import Journal
from node.exchange.consumer import Consumer
from node.exchange.idempotency import IdempotentExchanges
from node.exchange.idempotency_store import IdempotencyStore
from node.exchange.provider import Provider
from node.exchange.spool import Spool
from node.exchange.subject_tags import TAG_KEY, TagKeys
from node.exchange.vault import open_vault
from node.peers.rpc import RpcHandler, method_of
from node.privacy.access_log import TOLD, AccessLogService
from node.privacy.inquiries import ANSWERS, ASK, Inquiries
from node.privacy.portal_grants import Portals
from node.privacy.usage_index import LISTED, OPENED, UsageIndexer
from node.runtime.node import CONTINUATION, Node
from node.server import drain
from node.server.admin_log import AdminLog
from node.sources.config import load_sources
from node.storage.leveldb import LevelStore
from node.system.files import private_folder
from node.system.periodic import Worker, background_tasks
from node.tasks.announcer import announce
from node.tasks.block_sync import BLOCKS, BlockFetcher
from node.tasks.department import Department, SharedServices
from node.tasks.health import HEALTH, Health
from node.tasks.state_sync import SnapshotServer
from node.tasks.successor_ledger import serve_continuation, watch_continuation
from node.tasks.usage_stats import UsageStats
from node.tasks.witness_client import WitnessClient

STOP_S = 30.0
"""Limit of the seconds for which a node that stops waits for its last records."""


@contextlib.asynccontextmanager
async def running(config: Config, store: LevelStore | None = None) -> AsyncIterator[Department]:
    """Run a node with its peers and its gateway, but without HTTP. Raises NodeError.

    store: the node's, if it is open already.
    """
    _check_temporary_folder()
    node = Node(config, store)
    try:
        service = _assemble(node, config)
        fetching, states = BlockFetcher(node), SnapshotServer(node)
    except BaseException:
        await node.stop()
        raise
    try:
        await node.start(
            _exchanges(service) | states.handlers | {BLOCKS: fetching.serve},
            always={
                HEALTH: service.health.serve,
                CONTINUATION: serve_continuation(node),
                drain.MAINTENANCE: partial(drain.serve, service),
            },
        )
        for each in service.departments:
            each.provider.recover()
        async with background_tasks(_workers(service, fetching, states)):
            yield service
    finally:
        if not node.failed.done():
            sides = [(each.provider.stop(), each.consumer.stop()) for each in service.departments]
            giving_up = asyncio.get_running_loop().call_later(STOP_S, node.events.stop)
            await asyncio.gather(*chain.from_iterable(sides), return_exceptions=True)
            giving_up.cancel()
        await node.stop()
        for each in service.departments:
            await each.retries.close()
            each.indexing.close()
            each.vault.close()
            each.journal.close()
            each.sources.close()


def _workers(service: Department, fetching: BlockFetcher, states: SnapshotServer) -> list[Worker]:
    """List the background tasks of the node and of each department that it serves."""
    node = service.node
    workers: list[Worker] = [
        partial(announce, node, service.author),
        fetching.run,
        service.witnessed.run,
        service.health.run,
        states.run,
        *(each.approver.run for each in service.departments),
        *(AdminLog(each).run for each in service.departments),
        *(each.indexing.run for each in service.departments),
        *(each.portals.run for each in service.departments),
        partial(watch_continuation, node),
    ]
    if service.tallies is not None:
        workers.append(service.tallies.run)
    return workers + _notices(service)


def _notices(service: Department) -> list[Worker]:
    """Return the work that sends mails, for each department that wants some."""
    wanted = [each for each in service.departments if each.config.mail.server]
    if not wanted:
        return []
    from node.console.grant_cache import OpenGrants
    from node.console.notifications import Notices  # other nodes save the memory

    grants = OpenGrants()
    return [Notices(each, grants).run for each in wanted]


def _exchanges(service: Department) -> dict[str, RpcHandler]:
    """Return the RPCs by which the node serves its department, and those that it hosts."""
    handlers: dict[str, RpcHandler] = {}
    for each in service.departments:
        provider, department = each.provider, each.author.department
        for name, serve in (
            ("exchange", provider.serve),
            ("resume", provider.resume),
            (TAG_KEY, provider.tag_keys.serve),
            (OPENED, each.indexing.serve_tags),
            (LISTED, each.indexing.serve_uses),
            (TOLD, each.access_log.serve),
            (ASK, each.asking.serve_question),
            (ANSWERS, each.asking.serve_answers),
        ):
            handlers[method_of(name, department) if each.is_guest else name] = serve
    return handlers


def _check_temporary_folder() -> None:
    """Check that there is a temporary folder, for TLS and file sources. Raises Unavailable."""
    try:
        tempfile.gettempdir()
    except OSError:
        raise Unavailable(
            "there is no folder for temporary files that this node may write to",
            remedy="Set PrivateTmp=yes in the systemd unit, or TMPDIR to a folder of the node's.",
        ) from None


def _assemble(node: Node, config: Config) -> Department:
    shared = SharedServices(
        node=node,
        health=Health(node),
        witnessed=WitnessClient(node, config.witnesses),
        tallies=UsageStats(node) if config.console.enabled else None,
    )
    service = _assemble_department(shared, guest_config=None)
    service.guests = tuple(
        _assemble_department(shared, guest_config=load_guest(config, name))
        for name in config.guests
    )
    return service


def _assemble_department(shared: SharedServices, *, guest_config: Config | None) -> Department:
    """Build the components of a hosted department, or of the node's own if there is no config."""
    node = shared.node
    config = guest_config or node.config
    keys = config.path(config.node.keys)
    identity = node.identity if guest_config is None else load_identity(keys)
    tokens = Tokens(config.base / config.node.tokens)
    tokens.all()  # reports a faulty file now
    sources = load_sources(config.sources, config.base, file=config.file)
    folder = config.path(config.node.spool)
    private_folder(folder)
    vault = open_vault(folder / "vault", identity, keys=keys, alarms=node.alarms)
    journal = Journal(folder / "bulk", node.alarms)

    def spool() -> Spool:
        return Spool(folder, bytes_max=config.limits.spool_bytes_max)

    made = partial(
        RecordSigner,
        ledger_id=node.ledger_id,
        department=config.node.department,
        identity=identity,
        clock=node.ledger_clock,
        store=node.store,
    )
    author, bulk_author = made(), made(valid_ms=BULK_VALID_MS)
    consumer = Consumer(node=node, author=author, vault=vault, spool=spool())
    retained = IdempotencyStore(folder / "retained", identity, node.alarms, node.clock.now_ms)
    indexing = UsageIndexer(node=node, author=author, vault=vault, folder=folder / "uses")
    tag_keys = TagKeys(node=node, author=author, vault=vault)
    access_log = AccessLogService(node=node, vault=vault, indexing=indexing, tag_keys=tag_keys)
    provider = Provider(
        node=node,
        author=author,
        sources=sources,
        vault=vault,
        spool=spool(),
        tag_keys=tag_keys,
        access_log=access_log,
    )
    return Department(
        shared=shared,
        folder=guest_config,
        author=author,
        tokens=tokens,
        sources=sources,
        vault=vault,
        provider=provider,
        consumer=consumer,
        retries=IdempotentExchanges(node, consumer, retained),
        journal=journal,
        bulk_receipts=Bulk(
            node=node, author=bulk_author, journal=journal, side="r", tag_keys=tag_keys
        ),
        bulk_acknowledgements=Bulk(node=node, author=bulk_author, journal=journal, side="a"),
        approver=Approver(node=node, author=author),
        indexing=indexing,
        access_log=access_log,
        portals=Portals(node=node, author=author),
        asking=Inquiries(node=node, author=author, vault=vault, showing=access_log),
    )
