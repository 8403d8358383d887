"""Sets up a department's handling of consents."""

from typing import NamedTuple

from node.gateway.exchange.vault import Vault
from node.privacy.consent.fetcher import CONSENT_FETCH_METHOD, ConsentFetcher
from node.privacy.consent.lookup import ConsentLookup
from node.privacy.consent.messages import CONSENT_STORE_METHOD
from node.privacy.consent.portal import ConsentPortal
from node.privacy.consent.store import ConsentStore
from node.privacy.oidc.issuer_keys import IssuerKeys
from node.replication.credentials.record_signer import RecordSigner
from node.replication.runtime.lifecycle import Lifecycle


class ConsentComponents(NamedTuple):
    """The components that keep, recover, collect and enforce consents."""

    store: ConsentStore
    fetcher: ConsentFetcher
    portal: ConsentPortal
    lookup: ConsentLookup


def set_up_consent(
    lifecycle: Lifecycle, signer: RecordSigner, vault: Vault, issuer_keys: IssuerKeys
) -> ConsentComponents:
    """Serve both sides of consents, since a vote can make any department the portal."""
    node = lifecycle.node
    store = ConsentStore(node, signer.department, vault, issuer_keys)
    fetcher = ConsentFetcher(node, signer, vault, store)
    portal = ConsentPortal(node=node, author=signer, store=store, fetcher=fetcher)
    lookup = ConsentLookup(node=node, store=store, fetcher=fetcher)
    lifecycle.add_rpc_handlers(
        {CONSENT_STORE_METHOD: store.serve_store, CONSENT_FETCH_METHOD: fetcher.serve},
        department=signer.department,
    )
    lifecycle.add_worker(fetcher.run)
    return ConsentComponents(store, fetcher, portal, lookup)
