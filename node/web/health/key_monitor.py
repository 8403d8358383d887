"""Probes the keys that are in a PKCS#11 token, so that signing resumes when a token returns."""

from collections.abc import Sequence

from node.alarms import Alarm
from node.replication.credentials.pkcs11 import Pkcs11Signer
from node.system.active_alarms import Alarms
from node.system.threads import in_thread

PROBE_INTERVAL_S = 2.0
"""Seconds between two probes of each key."""


async def probe_keys(signers: Sequence[Pkcs11Signer], alarms: Alarms) -> None:
    """Probe every key, and raise or clear the alarm `signing-unavailable`."""
    _update_alarm(signers, alarms)  # logs a failure even if the probe is about to clear it
    for signer in signers:
        await in_thread(signer.probe)
    _update_alarm(signers, alarms)


def _update_alarm(signers: Sequence[Pkcs11Signer], alarms: Alarms) -> None:
    failure = next(filter(None, (signer.failure for signer in signers)), None)
    if failure is None:
        alarms.clear("signing-unavailable")
    else:
        alarms.activate(Alarm("signing-unavailable", f"{failure}. {failure.remedy}"))
