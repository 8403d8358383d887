"""Sets up the health checks of a running node."""

from collections.abc import Sequence
from functools import partial

from node.outbound.http import Outgoing
from node.privacy.oidc.issuer_keys import IssuerKeys
from node.replication.credentials.identity import Identity
from node.replication.runtime.lifecycle import Lifecycle
from node.system.periodic import run_periodically
from node.web.health.key_monitor import PROBE_INTERVAL_S, probe_keys
from node.web.health.public_url import PublicUrlMonitor
from node.web.health.runtime_checks import HEALTH_METHOD, Health


def set_up_health(lifecycle: Lifecycle, issuer_keys: IssuerKeys, outgoing: Outgoing) -> Health:
    """Run the health checks in the background, and serve their results to `doctor`."""
    health = Health(lifecycle.node, issuer_keys)
    lifecycle.add_rpc_handlers({HEALTH_METHOD: health.serve}, even_out_of_service=True)
    lifecycle.add_worker(health.run, start_immediately=True)
    lifecycle.add_worker(health.watch_peers, start_immediately=True)
    lifecycle.add_worker(health.watch_siblings, start_immediately=True)
    lifecycle.add_worker(health.lateness.run, start_immediately=True)
    lifecycle.add_worker(health.source_load.run, start_immediately=True)
    monitor = PublicUrlMonitor(lifecycle.node, health, outgoing)
    health.refreshers.append(monitor.poll)
    lifecycle.add_worker(monitor.run, start_immediately=True)
    return health


async def set_up_key_monitor(lifecycle: Lifecycle, identities: Sequence[Identity]) -> None:
    """Probe the keys that are in a PKCS#11 token, now and then periodically."""
    signers = [signer for identity in identities for signer in identity.token_signers]
    if not signers:
        return
    probe = partial(probe_keys, signers, lifecycle.node.alarms)
    await probe()
    worker = partial(run_periodically, probe, interval_s=PROBE_INTERVAL_S)
    lifecycle.add_worker(worker, start_immediately=True)
