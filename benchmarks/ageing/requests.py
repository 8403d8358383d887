"""The cost of requests: My data, a person's unindexed accesses, and the overview."""

from functools import partial

import httpx2
from support.aged_consortium import AgedConsortium
from support.aged_history import ADA, CONSUMER, PROVIDER, open_history, quarter_of
from support.write_load import wait_for

from benchmarks.ageing.fixtures import preserve_directory
from benchmarks.ageing.manual_jobs import TIMEOUT_S
from benchmarks.ageing.usage_stats import write_daily_usage
from benchmarks.figures import Figures
from benchmarks.meter import Meter
from benchmarks.settings import AgeingSizes
from contracts.calendars import DAY_MS


def measure_my_data(aged: AgedConsortium, _sizes: AgeingSizes) -> Figures:
    """Measure the first page of an access log, each time of another person."""
    persons = iter(aged.history.plan.persons)

    def fetch_first_page() -> None:
        log = aged.fetch_access_log(next(persons))
        if not log["entries"] or not log["proof"] or log["providers"][0]["missing"]:
            raise RuntimeError(f"the access log is incomplete: {log['providers']}")

    with aged.run():
        cost = Meter(aged.cluster).measure_median(
            fetch_first_page, runs=len(aged.history.plan.persons)
        )
    return {
        "first page, CPU ms": cost.total_cpu_ms,
        "first page, provider's CPU ms": cost.cpu_ms[PROVIDER],
        "first page, portal's CPU ms": cost.cpu_ms[CONSUMER],
        "first page, wall ms": cost.wall_ms,
    }


def measure_unindexed(aged: AgedConsortium, sizes: AgeingSizes) -> Figures:
    """Measure the search for one access in a backlog that is proportional to the age.

    The request also proves the indexed accesses, so its cost without a backlog is given too.
    """
    history = aged.history
    backlog = sizes.backlog * history.plan.quarters
    period = quarter_of(history.plan.end_ms)

    def search() -> None:
        body = {"identifier": ADA, "reason": "a benchmark", "period": period}
        found = aged.cluster[PROVIDER].client("auditor").post("/v1/subject-accesses", body)
        if len(found["unindexed"]) != 1 or not found["is_unindexed_whole"]:
            raise RuntimeError(f"expected one unindexed access: {found['unindexed']}")

    def measure_search_ms() -> float:
        with aged.run():
            return Meter(aged.cluster).measure_median(search, runs=15).cpu_ms[PROVIDER]

    with open_history(aged.cluster.folder, history) as writer:
        writer.add_lookups([(history.grants[0], ADA)])
        writer.add_traffic(len(history.grants), until_ms=history.time_ms)  # each has a tag to try
    with preserve_directory(aged.cluster.folder):
        without_ms = measure_search_ms()
    with open_history(aged.cluster.folder, history) as writer:
        writer.add_traffic(backlog, until_ms=history.plan.end_ms + DAY_MS)
    with_ms = measure_search_ms()
    return {
        "(input) backlog, receipts": backlog,
        "request without a backlog, CPU ms": without_ms,
        "request with the backlog, CPU ms": with_ms,
        "request with the backlog, × without": with_ms / without_ms,
    }


def measure_overview(aged: AgedConsortium, _sizes: AgeingSizes) -> Figures:
    """Measure the overview for a week and for twelve months, with every grant in daily use."""
    node = aged.cluster[PROVIDER]
    database = write_daily_usage(node.folder, aged.history)
    plan = aged.history.plan
    grant_days = plan.grants * (plan.end_ms - plan.start_ms) / DAY_MS
    browser = httpx2.Client(
        base_url=node.url,
        headers={"Sec-Fetch-Site": "same-origin"},
        timeout=TIMEOUT_S,
        trust_env=False,
    )

    def show(period: str) -> None:
        browser.get("/console/overview", params={"period": period}).raise_for_status()

    def get_counted_height() -> int:
        return node.client("auditor").get("/v1/usage/summary", from_ms=0, to_ms=1)["height"]

    with aged.run(), browser:
        height = node.client("operator").get("/v1/status")["certified_height"]
        wait_for(lambda: get_counted_height() >= height, "the statistics", timeout_s=TIMEOUT_S)
        browser.post("/console", data={"secret": node.tokens["steward"]})
        meter = Meter(aged.cluster)
        week_ms = meter.measure_median(partial(show, "week")).cpu_ms[PROVIDER]
        year_ms = meter.measure_median(partial(show, "year")).cpu_ms[PROVIDER]
    return {
        "week, CPU ms": week_ms,
        "12 months, CPU ms": year_ms,
        "12 months, × the week": year_ms / week_ms,
        "statistics per grant and day, bytes": database.stat().st_size / grant_days,
    }
