"""Sets up the enforcement of a department's retention periods."""

from node.gateway.exchange.consumer.client import Consumer
from node.gateway.exchange.subject_tags import TagKeys
from node.gateway.exchange.vault import Vault
from node.privacy.retention.enforcer import RetentionEnforcer
from node.privacy.usage_index.indexer import UsageIndexer
from node.replication.credentials.record_signer import RecordSigner
from node.replication.runtime.lifecycle import Lifecycle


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
    lifecycle.node.catch_up.preparations.append(enforcer.prepare_to_serve)
    lifecycle.add_worker(enforcer.run)
    return enforcer
