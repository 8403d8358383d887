"""How long a department must still be able to open its receipts for personal data.

Only a department can say whose data it released, and for which case it requested any. Retiring it
ends that, whatever the retention (`contracts.retention`).
"""

from typing import NamedTuple

from contracts.grants import Grant, serves_my_data
from contracts.periods import get_provider_periods
from contracts.retention import get_due_ms, get_holds
from contracts.state import View
from contracts.usage_index_proofs import iter_period_grants, iter_providers
from ledger.store_keys import Get


class RetainedEvidence(NamedTuple):
    """The evidence that a department holds as a provider or as a consumer.

    Attributes:
        until_ms: Unix time at which the last retention ends. Under a hold, it may be past or 0.
        has_legal_hold: Whether a legal hold keeps some of it indefinitely.
    """

    until_ms: int
    has_legal_hold: bool


def find_retained_evidence(
    ledger: Get, view: View, department: str, *, time_ms: int
) -> RetainedEvidence | None:
    """Return the evidence that is still retained at `time_ms`, or None if there is none.

    Visits to My data count only under a legal hold, or residents would postpone the date for ever.
    Only the grants of unexpired periods are read, so the cost does not depend on the ledger's age.
    """
    latest: dict[bytes, tuple[Grant, int]] = {}
    for provider in iter_providers(ledger):
        for number in get_provider_periods(view, provider).retained:
            for grant, _ in iter_period_grants(ledger, view, provider, number):
                if department in (provider, grant.consumer):
                    latest[grant.grant_id] = (grant, number)
    accesses = [each for each in latest.values() if not serves_my_data(view, each[0])]
    until_ms = max((get_due_ms(view, *each) for each in accesses), default=0)
    has_legal_hold = any(get_holds(view, grant) for grant, _ in latest.values())
    if until_ms <= time_ms and not has_legal_hold:
        return None
    return RetainedEvidence(until_ms, has_legal_hold)
