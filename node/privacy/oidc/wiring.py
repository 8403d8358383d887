"""Sets up the cache of the identity providers' signing keys."""

from functools import partial

from node.outbound.http import Outgoing
from node.privacy.oidc.issuer_keys import POLL_INTERVAL_S, IssuerKeys, list_issuer_urls
from node.replication.runtime.lifecycle import Lifecycle
from node.system.periodic import run_periodically


def set_up_issuer_keys(lifecycle: Lifecycle, outgoing: Outgoing) -> IssuerKeys:
    """Keep the keys of the registered and the configured identity providers up to date."""
    node = lifecycle.node
    issuer_keys = IssuerKeys(outgoing, node.config.jwks_mirrors)

    async def refresh() -> None:
        await issuer_keys.refresh_due(list_issuer_urls(node.config, node.view()))

    lifecycle.add_worker(partial(run_periodically, refresh, interval_s=POLL_INTERVAL_S))
    return issuer_keys
