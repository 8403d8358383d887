"""Watches the expiry of the certificate at `console.public_url`, which may be a reverse proxy's.

Other problems of that URL are left to `concordat-node doctor`, because many servers cannot reach
their own public address.
"""

from dataclasses import replace
from datetime import tzinfo

import httpx2

from common.connection_faults import ConnectionFault, diagnose
from node.errors import LocalizedText
from node.outbound.http import Outgoing
from node.outbound.probe import probe
from node.replication.runtime.node import Node
from node.system.periodic import run_periodically
from node.system.threads import run_in_daemon_thread
from node.web.health.checks import HealthCheck, check_expiry
from node.web.health.runtime_checks import Health

INTERVAL_S = 600.0
"""Time between probes. `concordat-node doctor` starts one of its own."""

FIRST_DELAY_S = 30.0
"""Time until the first probe. The URL may lead to the node's own port, which opens last."""

_REMEDY = LocalizedText(
    "Renew the certificate of the server at that address. For nginx, replace its files, and run "
    "`systemctl reload nginx`."
)


def check_served_certificate(
    name: str, url: str, *, expires_ms: int, now_ms: int, zone: tzinfo
) -> HealthCheck:
    """Check the expiry of the certificate that a URL serves. Times are Unix milliseconds."""
    subject = LocalizedText("the certificate of %(url)s", url=url)
    return check_expiry(name, subject, _REMEDY, expires_ms=expires_ms, now_ms=now_ms, zone=zone)


class PublicUrlMonitor:
    """Probes the public URLs of a node and of the departments that it hosts."""

    def __init__(self, node: Node, health: Health, outgoing: Outgoing) -> None:
        self._node = node
        self._health = health
        self._outgoing = outgoing
        self._checks: dict[str, HealthCheck | None] = {}

    async def run(self) -> None:
        """Call `poll` periodically until cancelled."""
        await run_periodically(self.poll, interval_s=INTERVAL_S, delay_s=FIRST_DELAY_S)

    async def poll(self) -> None:
        """Update `Health.public_url_checks`."""
        departments: dict[
            str, str
        ] = {}  # by URL; one that a hosted department shares is the host's
        for config in (self._node.config, *self._health.list_hosted_configs()):
            departments.setdefault(config.console.base_url, config.node.department)
        self._checks = {
            url: await self._check(url) for url in departments if url.startswith("https://")
        }
        self._health.public_url_checks = [
            replace(check, department=departments[url])
            for url, check in self._checks.items()
            if check is not None
        ]

    async def _check(self, url: str) -> HealthCheck | None:
        try:
            response = await run_in_daemon_thread(probe, self._outgoing, f"{url}/healthz")
        except (httpx2.HTTPError, httpx2.InvalidURL, UnicodeError) as error:
            if diagnose(error) is not ConnectionFault.EXPIRED:
                return self._checks.get(url)  # the last known result
            text = LocalizedText("the certificate of %(url)s has expired", url=url)
            return HealthCheck("public-url", "warning", text, _REMEDY)
        expires_ms, node = response.certificate_expires_ms, self._node
        if expires_ms is None or expires_ms == self._health.local_stats.certificate_ms:
            return None  # the node's own certificate has a check of its own
        now_ms, zone = node.clock.now_ms(), node.config.console.zone
        return check_served_certificate(
            "public-url", url, expires_ms=expires_ms, now_ms=now_ms, zone=zone
        )
