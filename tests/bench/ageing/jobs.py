"""The cost of background jobs, and their effect on lookups."""

import statistics
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import NamedTuple

from support.aged_consortium import AgedConsortium
from support.aged_history import CONSUMER, PROVIDER, RECOUNTER, open_history, open_node_vault

from bench.ageing.manual_jobs import poll
from bench.ageing.meter import Cost, Figures, LookupClient, Meter, get_pid, time_ms
from bench.settings import AgeingSizes
from contracts.calendars import DAY_MS
from ledger.store_keys import leaf_key
from node.exchange.consumer.acknowledger import BATCH_DELAY_S
from node.exchange.vault import Scope
from node.handlers.pagination import encode_cursor


class Job(NamedTuple):
    """A background job: who runs it, its name in `manual_jobs`, and its final record."""

    label: str
    department: str
    component: str
    record_kind: str


INDEXING = Job("indexing", PROVIDER, "indexer", "subjects.index")
RECOUNT = Job("recount", RECOUNTER, "indexer", "subjects.recount")
SWEEP = Job("sweep", PROVIDER, "sweep", "retention.destroyed")

ROLES = {"provider": PROVIDER, "consumer": CONSUMER, "other voter": RECOUNTER}

SERIES_LOOKUPS = 50
DESTROYED_CONSENTS = 20


def measure_indexing(aged: AgedConsortium, sizes: AgeingSizes) -> Figures:
    """Measure the index and the recount of one day's receipts, beside the exchange itself.

    The jobs are compared with the two parties' CPU time for an exchange in one client's series.
    That is cheaper than an isolated exchange, because acknowledgements share records.
    """
    _add_yesterday(aged, lookups=sizes.daily_lookups, expire=False)
    with aged.run():
        client, meter = LookupClient(aged), Meter(aged)

        def exchange() -> None:
            client.look_up()
            time.sleep(1.5 * BATCH_DELAY_S)  # so that it gets its own acknowledgement record

        table = meter.measure(partial(poll, get_pid(aged.cluster[PROVIDER]), "unindexed"))
        single = meter.measure_median(exchange, runs=5)
        series = meter.measure(partial(client.measure_median_ms, SERIES_LOOKUPS))
        figures = {"table by tag per receipt, CPU ms": table.total_cpu_ms / sizes.daily_lookups}
        for role, name in ROLES.items():
            figures[f"isolated exchange, {role}'s CPU ms"] = single.cpu_ms[name]
            figures[f"exchange in a series, {role}'s CPU ms"] = series.cpu_ms[name] / SERIES_LOOKUPS
        exchange_ms = (series.cpu_ms[PROVIDER] + series.cpu_ms[CONSUMER]) / SERIES_LOOKUPS
        for job in (INDEXING, RECOUNT):
            cost = _measure_job(aged, job, client, meter)
            cpu_ms = cost.total_cpu_ms / sizes.daily_lookups
            figures[f"{job.label} per receipt, CPU ms"] = cpu_ms
            figures[f"{job.label} per receipt, × the exchange"] = cpu_ms / exchange_ms
            figures[f"{job.label} per receipt, wall ms"] = cost.wall_ms / sizes.daily_lookups
            figures[f"{job.label}, peak MB"] = cost.peak_mb[job.department]
    return figures


def measure_expiry(aged: AgedConsortium, _sizes: AgeingSizes) -> Figures:
    """Measure the index, the recount and the sweep that follow the expiry of one quarter."""
    _add_yesterday(aged, lookups=1, expire=True)
    figures = {}
    with aged.run():
        client, meter = LookupClient(aged), Meter(aged)
        _poll(aged, SWEEP)  # a vault's first sweep checks every consent
        for job in (INDEXING, RECOUNT, SWEEP):
            cost = _measure_job(aged, job, client, meter)
            figures[f"{job.label}, CPU ms"] = cost.total_cpu_ms
            figures[f"{job.label}, peak MB"] = cost.peak_mb[job.department]
    return figures


def measure_latency(aged: AgedConsortium, sizes: AgeingSizes) -> Figures:
    """Compare one client's median latency during each job with that on idle nodes.

    The sweep is a long one: it destroys a quarter, and checks every consent for the first time.
    """
    _add_yesterday(aged, lookups=sizes.daily_lookups, expire=True)
    with aged.run(), ThreadPoolExecutor(1) as pool:
        client = LookupClient(aged)
        idle_ms = client.measure_median_ms(SERIES_LOOKUPS)
        figures = {"lookup when idle, ms": idle_ms}
        for job in (INDEXING, RECOUNT, SWEEP):
            with _expect_record(aged, job, client):
                running = pool.submit(_poll, aged, job)
                times_ms = [time_ms(client.look_up)]
                while not running.done():
                    times_ms.append(time_ms(client.look_up))
                running.result()
            figures[f"lookup during {job.label}, × idle"] = statistics.median(times_ms) / idle_ms
            figures[f"slowest lookup during {job.label}, ms"] = max(times_ms)
    return figures


def measure_consents(aged: AgedConsortium, _sizes: AgeingSizes) -> Figures:
    """Measure a sweep in which no consent is due, and the destruction of one consent."""
    consents = aged.history.consents
    with aged.run():
        _poll(aged, SWEEP)  # a vault's first sweep checks every consent
        sweep = Meter(aged).measure_median(partial(_poll, aged, SWEEP), runs=9)
    scopes = [Scope(each.consent_id, 0) for each in consents[:DESTROYED_CONSENTS]]
    with open_node_vault(aged.cluster[PROVIDER].folder) as vault:
        times_ms = [time_ms(partial(vault.destroy, scope)) for scope in scopes]
    return {
        "(input) consents": len(consents),
        "hourly sweep, CPU ms": sweep.cpu_ms[PROVIDER],
        "destroying one, wall ms": statistics.median(times_ms),
    }


def _add_yesterday(aged: AgedConsortium, *, lookups: int, expire: bool) -> None:
    midnight_ms = aged.history.plan.end_ms + DAY_MS
    with open_history(aged.cluster.folder, aged.history) as writer:
        writer.add_traffic(lookups, until_ms=midnight_ms)
        if expire and not writer.expire(midnight_ms - 1):
            raise RuntimeError("no period was due")


def _poll(aged: AgedConsortium, job: Job) -> None:
    poll(get_pid(aged.cluster[job.department]), job.component)


def _measure_job(aged: AgedConsortium, job: Job, client: LookupClient, meter: Meter) -> Cost:
    with _expect_record(aged, job, client):
        return meter.measure(partial(_poll, aged, job))


@contextmanager
def _expect_record(aged: AgedConsortium, job: Job, client: LookupClient) -> Iterator[None]:
    """Make a job due, and raise RuntimeError unless the block completes it."""
    client.look_up()  # each job waits for a certified block after the previous job's record
    time.sleep(1.5 * BATCH_DELAY_S)
    auditor = aged.cluster[job.department].client("auditor")
    tree_size = int(auditor.request("GET", "/v1/checkpoint").text.splitlines()[1])
    yield
    cursor = encode_cursor(leaf_key(tree_size - 1))
    while cursor:
        page = auditor.get("/v1/records", kind=job.record_kind, cursor=cursor)
        if page["items"]:
            return
        cursor = page["next"]
    raise RuntimeError(f"the {job.label} did not record {job.record_kind} in one poll")
