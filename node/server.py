"""Assembly of a node from replica, peers, gateway and HTTP, which then runs until it is stopped."""

import asyncio
import contextlib
import gc
import signal
import socket
import tempfile
from collections.abc import AsyncIterator, Callable
from functools import partial
from itertools import chain

import structlog

from node.config import Config, check_address, load_guest
from node.errors import Unavailable
from node.exchange.approvals import Approver
from node.exchange.asking import ANSWERS, ASK, PersonsQuestions
from node.exchange.bulk import VALID_MS as BULK_VALID_MS
from node.exchange.bulk import Bulk
from node.exchange.consumer import Consumer
from node.exchange.idempotency_store import IdempotencyStore
from node.exchange.indexing import LISTED, OPENED, Indexing
from node.exchange.journal import Journal
from node.exchange.portals import Portals
from node.exchange.provider import Provider
from node.exchange.retries import Retries
from node.exchange.showing import TOLD
from node.exchange.sources.registry import load_sources
from node.exchange.spool import Spool
from node.exchange.tagging import TAG_KEY
from node.exchange.vault import open_vault
from node.http.certificate import AppCertificate
from node.http.server import AppServer
from node.http.service import Service, SharedServices
from node.http.tokens import Tokens
from node.operator import maintenance
from node.operator.health import HEALTH, Health
from node.operator.noting import Noting
from node.operator.reloading import reloading
from node.peers.rpc import RpcHandler, method_of
from node.replica.errors import JoinedAstray
from node.shell.announcing import announce
from node.shell.continued import serve_continuation, watch_continuation
from node.shell.fetching import BLOCKS, Fetching
from node.shell.files import private_folder
from node.shell.identity import Author, load_identity
from node.shell.joining import NOBODY, States, find_giver, open_store_unless
from node.shell.runtime import CONTINUATION, Node
from node.shell.store.leveldb import LevelStore
from node.shell.tallying import Tallies
from node.shell.witnessed import Witnessed
from node.system.listener import bind
from node.system.periodic import Worker, background_tasks
from node.system.rlimits import raise_descriptor_limit

GARBAGE_ALLOCATIONS = 20_000
"""Allocations, less releases, between two searches for cyclic garbage among young objects.

With the default of Python 3.11, the collector would stop the event loop 28 times as often.
"""

STOP_S = 30.0
"""Limit of the seconds for which a node that stops waits for its last records."""

log = structlog.get_logger("concordat")


@contextlib.asynccontextmanager
async def running(config: Config, store: LevelStore | None = None) -> AsyncIterator[Service]:
    """Run a node with its peers and its gateway, but without HTTP. Raises NodeError.

    store: the node's, if it is open already.
    """
    _check_temporary_folder()
    node = Node(config, store)
    try:
        service = _assemble(node, config)
        fetching, states = Fetching(node), States(node)
    except BaseException:
        await node.stop()
        raise
    try:
        await node.start(
            _exchanges(service) | states.handlers | {BLOCKS: fetching.serve},
            always={
                HEALTH: service.health.serve,
                CONTINUATION: serve_continuation(node),
                maintenance.MAINTENANCE: partial(maintenance.serve, service),
            },
        )
        for each in service.departments:
            each.provider.recover()
        works: list[Worker] = [
            partial(announce, node, service.author),
            fetching.run,
            service.witnessed.run,
            service.health.run,
            states.run,
            *(each.approver.run for each in service.departments),
            *(Noting(each).run for each in service.departments),
            *(each.indexing.run for each in service.departments),
            *(each.portals.run for each in service.departments),
            partial(watch_continuation, node),
        ]
        if service.tallies is not None:
            works.append(service.tallies.run)
        works += _notices(service)
        async with background_tasks(works):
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


def _notices(service: Service) -> list[Worker]:
    """Return the work that sends mails, for each department that wants some."""
    wanted = [each for each in service.departments if each.config.mail.server]
    if not wanted:
        return []
    from node.console.notices import Notices  # other nodes save the memory
    from node.console.open_grants import OpenGrants

    grants = OpenGrants()
    return [Notices(each, grants).run for each in wanted]


def _exchanges(service: Service) -> dict[str, RpcHandler]:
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
            (TOLD, provider.showing.serve),
            (ASK, each.asking.serve_question),
            (ANSWERS, each.asking.serve_answers),
        ):
            handlers[method_of(name, department) if each.is_guest else name] = serve
    return handlers


async def serve(config: Config, *, ready: Callable[[Service], None] | None = None) -> None:
    """Run a node with its HTTP interface until SIGTERM, SIGINT or a failure that ends it.

    SIGHUP reloads what can change meanwhile (`node.operator.reloading`). Raises NodeError with a
    remedy. ready: called once everything listens.
    """
    raise_descriptor_limit()
    stop, hang_up = asyncio.Event(), asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    loop.add_signal_handler(signal.SIGHUP, hang_up.set)
    giver: str | None = None
    while not stop.is_set():
        giver = await _serve(config, ready, giver, stop=stop, hang_up=hang_up)
        if giver is None:
            return
        log.info("the node begins anew", address=giver)


async def _serve(
    config: Config,
    ready: Callable[[Service], None] | None,
    giver: str | None,
    *,
    stop: asyncio.Event,
    hang_up: asyncio.Event,
) -> str | None:
    """Run a node as `serve` does, until `stop` is set, or it has to begin anew with a state.

    giver: address of a member whose state it begins with now, or NOBODY. Returns that for the next
    time.
    """
    certificate = AppCertificate(config)
    listener = listen(config.http.listen)
    try:
        store = await open_store_unless(stop, config, giver)
        if store is None:
            return None
        async with running(config, store) as service, reloading(service, certificate, hang_up):
            server = AppServer(service, listener, tls=lambda: certificate.context)
            serving = asyncio.create_task(server.serve())
            _settle_memory()
            if ready is not None:
                listener.listen()  # the server accepts in its first turn, and apps may be faster
                ready(service)
            failed = service.node.failed
            looking = asyncio.create_task(find_giver(service.node, tried=giver is not None))
            stopping = asyncio.create_task(stop.wait())
            ends = (failed, looking, serving, stopping)
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
            giver = looking.result() if looking.done() else None
            looking.cancel()
            stopping.cancel()
            service.node.events.stop()
            server.stop()
            await serving
            if failed.done():
                error = failed.result()
                if isinstance(error, JoinedAstray):
                    log.warning("the node executes every block instead", why=str(error))
                    return NOBODY
                raise error
        return giver
    finally:
        gc.unfreeze()  # else libraries report frozen objects as leaked at exit
        listener.close()


def _check_temporary_folder() -> None:
    """Check that there is a temporary folder, for TLS and file sources. Raises Unavailable."""
    try:
        tempfile.gettempdir()
    except OSError:
        raise Unavailable(
            "there is no folder for temporary files that this node may write to",
            remedy="Set PrivateTmp=yes in the systemd unit, or TMPDIR to a folder of the node's.",
        ) from None


def _settle_memory() -> None:
    """Exclude all present objects from garbage collection, and collect the others less often.

    Present objects stay, and most others are freed without the collector. A full collection
    has to be rare: with thousands of connections it takes longer than the election timeout.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(GARBAGE_ALLOCATIONS, 20, 20)


def _assemble(node: Node, config: Config) -> Service:
    shared = SharedServices(
        node=node,
        health=Health(node),
        witnessed=Witnessed(node, config.witnesses),
        tallies=Tallies(node) if config.console.enabled else None,
    )
    service = _assemble_department(shared, guest_config=None)
    service.guests = tuple(
        _assemble_department(shared, guest_config=load_guest(config, name))
        for name in config.guests
    )
    return service


def _assemble_department(shared: SharedServices, *, guest_config: Config | None) -> Service:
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
        Author,
        ledger_id=node.ledger_id,
        department=config.node.department,
        identity=identity,
        clock=node.ledger_clock,
        store=node.store,
    )
    author, bulk_author = made(), made(valid_ms=BULK_VALID_MS)
    consumer = Consumer(node=node, author=author, vault=vault, spool=spool())
    retained = IdempotencyStore(folder / "retained", identity, node.alarms, node.clock.now_ms)
    indexing = Indexing(node=node, author=author, vault=vault, folder=folder / "uses")
    provider = Provider(
        node=node, author=author, sources=sources, vault=vault, spool=spool(), indexing=indexing
    )
    return Service(
        shared=shared,
        folder=guest_config,
        author=author,
        tokens=tokens,
        sources=sources,
        vault=vault,
        provider=provider,
        consumer=consumer,
        retries=Retries(node, consumer, retained),
        journal=journal,
        bulk_receipts=Bulk(
            node=node, author=bulk_author, journal=journal, side="r", tag_keys=provider.tag_keys
        ),
        bulk_acknowledgements=Bulk(node=node, author=bulk_author, journal=journal, side="a"),
        approver=Approver(node=node, author=author),
        indexing=indexing,
        portals=Portals(node=node, author=author),
        asking=PersonsQuestions(node=node, author=author, vault=vault, showing=provider.showing),
    )


def listen(address: str) -> socket.socket:
    """Bind a socket for apps to host:port. It does not listen yet. Raises Unavailable."""
    host, port = check_address("http.listen", address)
    return bind("apps", host, port, setting="http.listen")
