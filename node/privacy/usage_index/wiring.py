"""Sets up a department's usage indexes."""

from node.config import Config
from node.gateway.exchange.subject_tags import TagKeys
from node.gateway.exchange.vault import Vault
from node.privacy.usage_index.builder import INDEX_ENTRY_METHOD, OPEN_TAGS_METHOD
from node.privacy.usage_index.indexer import UsageIndexer
from node.privacy.usage_index.stores import INDEXES_DIRECTORY
from node.replication.credentials.record_signer import RecordSigner
from node.replication.runtime.lifecycle import Lifecycle


def set_up_usage_index(
    lifecycle: Lifecycle, config: Config, signer: RecordSigner, vault: Vault, tag_keys: TagKeys
) -> UsageIndexer:
    """Index a department's receipts, and recount the indexes that are assigned to it."""
    directory = config.path(config.node.spool) / INDEXES_DIRECTORY
    indexer = UsageIndexer(
        node=lifecycle.node, author=signer, vault=vault, tag_keys=tag_keys, directory=directory
    )
    lifecycle.resources.callback(indexer.close)
    lifecycle.add_rpc_handlers(
        {OPEN_TAGS_METHOD: indexer.serve_tags, INDEX_ENTRY_METHOD: indexer.serve_index_entry},
        department=signer.department,
    )
    lifecycle.add_worker(indexer.run)
    lifecycle.add_worker(indexer.unindexed.run)
    return indexer
