"""What a portal tells a person about the receipts whose tags a provider has lost."""

from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from contracts.grants import get_grant
from contracts.usage_index import get_index
from node.privacy.access_logs.access_log import AccessLogResponse
from node.web.handlers.context import DepartmentContext
from node.web.handlers.schemas.my_data import InterruptedView, MissingView

_UNOPENED_REMEDY = (
    "Ask the departments that made these accesses whether they hold the person's data."
)


class Losses(NamedTuple):
    """The outcome of `assess_losses`.

    Attributes:
        has_recent_gap: An acknowledged receipt after the log's cutoff is lost.
    """

    gap: MissingView | None
    interrupted: InterruptedView | None
    has_recent_gap: bool


def assess_losses(
    department: DepartmentContext, provider: str, response: AccessLogResponse
) -> Losses:
    """Divide a verified response's unopened receipts into interrupted exchanges and a gap. Blocks.

    Raises:
        LedgerError: Its list of lost receipts is false.
    """
    view, log = department.node.view(), response.log
    state = None if log is None else get_index(view, provider, log.period, log.until_ms)
    indexed = Counter[bytes]() if log is None else log.unopened_counts
    times_ms, acknowledged = department.access_logs.service.interruptions.check(
        view, provider, response.lost, root=state.index.root if state else b"", indexed=indexed
    )

    def list_consumers(grant_ids: Iterable[bytes]) -> list[str]:
        grants = (get_grant(view, each) for each in grant_ids)
        return sorted({x.consumer for x in grants if x and x.request.provider == provider})

    interrupted = None
    if times := sorted(time_ms for each in times_ms.values() for time_ms in each):
        interrupted = InterruptedView(
            count=len(times),
            from_ms=times[0],
            until_ms=times[-1],
            consumers=list_consumers(times_ms),
        )
    gaps = {*(set(+indexed) - set(times_ms)), *acknowledged, *response.unopened_grants}
    gap = None
    if gaps and gaps <= set(response.recovering_grants):
        gap = MissingView(
            code="receipts-pending",
            detail=f"{provider} is still recovering whom some of this period's accesses concerned",
            remedy="Try again later, or after the next index cutoff, usually tomorrow.",
            consumers=list_consumers(gaps),
        )
    elif gaps or (state and state.index.unopened > indexed.total()):
        gap = MissingView(
            code="receipts-unopened",
            detail=f"{provider} cannot tell whom some of the accesses in this period concerned",
            remedy=_UNOPENED_REMEDY,
            consumers=list_consumers(gaps),
        )
    has_recent_gap = any(x.grant_id in acknowledged and x.proof is None for x in response.lost)
    return Losses(gap, interrupted, has_recent_gap)
