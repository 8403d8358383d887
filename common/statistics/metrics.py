"""The definitions of the key figures, which the console and the auditor's report share.

Each figure is a function of `Totals`. A node aggregates the totals from certified blocks
(`common.statistics.request_counter`), and an auditor recomputes them with the query `totals`.

There is no success rate or latency: only providers record failures, and one that is down records
nothing. The consumer's node measures both (`node.replication.runtime.metrics`).
"""

from collections.abc import Callable
from dataclasses import astuple, dataclass, fields

from common.i18n import N_


@dataclass(slots=True)
class Totals:
    """What happened to some requests in some period. Each is served, denied or failed.

    Visits to My data are not requests (`contracts.grants.serves_my_data`).

    Attributes:
        served: Requests whose response was released, except a service's server errors and writes
            that did not complete.
        denied: Requests that were correctly refused or need consent (`common.error_codes`),
            and writes that the service rejected.
        failed: Requests that the provider reported it could not serve or deliver, and calls that
            its service answered with a server error.
    """

    served: int = 0
    denied: int = 0
    failed: int = 0

    @property
    def requests(self) -> int:
        """The number of requests, whatever their outcome."""
        return self.served + self.denied + self.failed

    def plus(self, other: Totals) -> Totals:
        """Return the combined totals."""
        return Totals(*map(sum, zip(astuple(self), astuple(other), strict=True)))


TOTAL_NAMES = tuple(total.name for total in fields(Totals))


@dataclass(frozen=True, slots=True)
class Metric:
    """The definition of a key figure. Its texts are untranslated.

    Attributes:
        definition: One sentence on what is counted.
        caveat: What the ledger cannot tell about it, or what is left out.
    """

    name: str
    title: str
    definition: str
    caveat: str
    compute: Callable[[Totals], int]


@dataclass(frozen=True, slots=True)
class Figure:
    """A metric's value in a period.

    Attributes:
        previous: The value in the period before, or None if there is nothing to compare with.
    """

    metric: Metric
    value: int
    previous: int | None


METRICS = {
    metric.name: metric
    for metric in (
        Metric(
            "served",
            N_("Requests served"),
            N_("Answered requests and calls, and completed writes, as their providers state them."),
            N_(
                "An empty result or “not found” is an answer, and so is every exchange that a "
                "provider’s own gateway reports. Server errors, undelivered responses and "
                "residents’ visits to My data do not count."
            ),
            lambda totals: totals.served,
        ),
        Metric(
            "failed",
            N_("Failures reported by providers"),
            N_(
                "Requests that a provider could not serve or deliver, and calls that its service "
                "answered with a server error."
            ),
            N_(
                "A node that is down, unreachable or overloaded reports nothing, and neither does "
                "a consumer, so more requests may have failed. Correct denials do not count."
            ),
            lambda totals: totals.failed,
        ),
    )
}
"""The key figures by name, in the order in which they are shown."""


def compute_figures(totals: Totals, previous: Totals | None = None) -> dict[str, Figure]:
    """Return the figure of each metric by name, given the totals of a period and the one before."""
    figures = {}
    for name, metric in METRICS.items():
        value = metric.compute(totals)
        before = None if previous is None else metric.compute(previous)
        figures[name] = Figure(metric, value, before)
    return figures
