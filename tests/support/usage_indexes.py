"""Has the provider of a pair of nodes publish its usage index, and the consumer recount it."""

from contracts.usage_index import IndexState, get_latest_index
from ledger.genesis import Setting
from node.handlers.context import DepartmentContext
from support.node_pair import Pair
from support.residents import EVE

EVERY_SECOND = (Setting("index-interval-ms", 1_000),)


def get_index(department: DepartmentContext) -> IndexState | None:
    """Return the provider's latest index as this node sees it."""
    return get_latest_index(department.node.view(), "registry")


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
