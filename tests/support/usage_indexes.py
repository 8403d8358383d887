"""Has the provider of a pair of nodes publish its usage index, and the consumer recount it."""

from collections.abc import Sequence

from contracts.admin_events import AdminEvent
from contracts.exchanges import Receipt
from contracts.periods import get_provider_periods
from contracts.usage_index import IndexState, get_latest_index
from contracts.usage_index_proofs import OpenedTags
from ledger.genesis import Setting
from node.admin.dev import _submit
from node.web.handlers.context import DepartmentContext
from support.node_pair import Pair
from support.residents import EVE

EVERY_SECOND = (Setting("index-interval-ms", 1_000),)


def get_index(department: DepartmentContext) -> IndexState | None:
    """Return the latest index of the provider's newest indexed period, as this node sees it."""
    view = department.node.view()
    periods = reversed(get_provider_periods(view, "registry").retained)
    return next(filter(None, (get_latest_index(view, "registry", each) for each in periods)), None)


async def exchange_about(pair: Pair, person: str) -> None:
    """Run an exchange about a person, which also creates new blocks."""
    (await pair.exchange({"id_number": person})).close()


async def publish_index(pair: Pair) -> IndexState:
    """Wait for the provider's first index that covers all exchanges so far."""
    since_ms = pair.provider.node.ledger_clock.now_ms()
    while (known := get_index(pair.provider)) is None or known.index.until_ms <= since_ms:
        await exchange_about(pair, EVE)
        await pair.provider.usage_indexer.poll()
    return known


async def wait_for_recount(pair: Pair) -> IndexState:
    """Wait until the other department has recounted the provider's latest index."""
    while (known := get_index(pair.consumer)) is None or not known.confirmed + known.differing:
        await exchange_about(pair, EVE)
        await pair.consumer.usage_indexer.poll()
    return known


async def collect_openings(
    department: DepartmentContext, period: int, receipts: Sequence[Receipt]
) -> list[OpenedTags | None]:
    """Have a node ask for the tags of the provider's receipts, as it does to build an index."""
    builder = department.usage_indexer._builder
    shared = await builder.run(builder.collect_openings, "registry", period, receipts)
    return [None if each is None else each.opening for each in shared]


async def add_block(department: DepartmentContext) -> None:
    """Add a certified block without an access, so that the ledger's time advances."""
    await _submit(department, "node.admin-event", AdminEvent("signed-in", ("steward",), ""), None)
