"""Sets up the workers and RPC handlers that deal with other nodes and with witnesses."""

from functools import partial

from node.replication.announcer import announce
from node.replication.credentials.record_signer import RecordSigner
from node.replication.runtime.lifecycle import Lifecycle
from node.replication.runtime.node import SUCCESSOR_GENESIS_METHOD
from node.replication.successor_ledger import create_genesis_handler, watch_for_successor
from node.replication.sync.block_fetcher import BLOCKS_METHOD, BlockFetcher
from node.replication.sync.first_sync import complete_first_sync
from node.replication.witness_client import WitnessClient


def set_up_replication(lifecycle: Lifecycle, signer: RecordSigner) -> None:
    """Announce the node, exchange blocks, and watch for a successor ledger."""
    node = lifecycle.node
    lifecycle.add_worker(partial(announce, node, signer), start_immediately=True)

    block_fetcher = BlockFetcher(node)
    lifecycle.add_rpc_handlers({BLOCKS_METHOD: block_fetcher.serve})
    lifecycle.add_worker(block_fetcher.run, start_immediately=True)
    lifecycle.add_worker(block_fetcher.follow_members, start_immediately=True)
    lifecycle.add_worker(partial(complete_first_sync, node), start_immediately=True)

    lifecycle.add_rpc_handlers(
        {SUCCESSOR_GENESIS_METHOD: create_genesis_handler(node)}, even_out_of_service=True
    )
    lifecycle.add_worker(partial(watch_for_successor, node), start_immediately=True)


def set_up_witnesses(lifecycle: Lifecycle) -> WitnessClient:
    """Have the configured witnesses cosign the node's checkpoints."""
    client = WitnessClient(lifecycle.node, lifecycle.node.config.witnesses)
    lifecycle.add_worker(client.run)
    return client
