"""Sets up a department's access logs."""

from typing import NamedTuple

from node.gateway.exchange.subject_tags import TagKeys
from node.gateway.exchange.vault import Vault
from node.privacy.access_logs.access_history import AccessHistory
from node.privacy.access_logs.access_log import DETAILS_METHOD, AccessLogService
from node.privacy.access_logs.portal_grants import PortalGrantManager
from node.privacy.oidc.issuer_keys import IssuerKeys
from node.privacy.usage_index.indexer import UsageIndexer
from node.replication.credentials.record_signer import RecordSigner
from node.replication.runtime.lifecycle import Lifecycle


class AccessLogComponents(NamedTuple):
    """The components that find the accesses to a person's data."""

    service: AccessLogService
    history: AccessHistory
    portal_grants: PortalGrantManager


def set_up_access_logs(
    lifecycle: Lifecycle,
    signer: RecordSigner,
    vault: Vault,
    indexer: UsageIndexer,
    tag_keys: TagKeys,
    issuer_keys: IssuerKeys,
) -> AccessLogComponents:
    """Serve access logs, and maintain the grants under which the portal requests them."""
    node = lifecycle.node
    service = AccessLogService(
        node=node, vault=vault, indexer=indexer, tag_keys=tag_keys, issuer_keys=issuer_keys
    )
    history = AccessHistory(node, signer.department, vault, indexer, service)
    portal_grants = PortalGrantManager(node=node, author=signer)
    lifecycle.add_rpc_handlers({DETAILS_METHOD: service.serve}, department=signer.department)
    lifecycle.add_worker(portal_grants.run)
    return AccessLogComponents(service, history, portal_grants)
