"""Sets up the enforcement of a department's retention periods."""

from node.credentials.record_signer import RecordSigner
from node.exchange.consumer.client import Consumer
from node.exchange.subject_tags import TagKeys
from node.exchange.vault import Vault
from node.retention.enforcer import RetentionEnforcer
from node.runtime.lifecycle import Lifecycle
from node.usage_index.indexer import UsageIndexer


def set_up_retention(
    lifecycle: Lifecycle,
    signer: RecordSigner,
    vault: Vault,
    indexer: UsageIndexer,
    tag_keys: TagKeys,
    consumer: Consumer,
) -> RetentionEnforcer:
    """Destroy expired data in the vault, in the usage indexes and in the caches of subject tags."""
    enforcer = RetentionEnforcer(
        node=lifecycle.node,
        author=signer,
        vault=vault,
        indexer=indexer,
        clear_caches=(tag_keys.clear_cache, consumer.clear_tag_cache),
    )
    lifecycle.add_worker(enforcer.run)
    return enforcer
