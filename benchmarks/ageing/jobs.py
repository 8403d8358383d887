"""The cost of background jobs, and their effect on lookups."""

import statistics
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import NamedTuple

from support.aged_consortium import AgedConsortium
from support.aged_history import CONSUMER, PROVIDER, RECOUNTER, open_history, open_node_vault

from benchmarks.ageing.lookup_client import LookupClient
from benchmarks.ageing.manual_jobs import poll
from benchmarks.figures import Figures
from benchmarks.meter import Cost, Meter, get_pid, time_ms
from benchmarks.settings import AgeingSizes
from contracts.calendars import DAY_MS
from node.gateway.exchange.batcher import ACKNOWLEDGEMENT_DELAY_S
from node.replication.storage.scope_schedule import Scope


class Job(NamedTuple):
    """A background job: who runs it, its name in `manual_jobs`, and its final record, if any."""

    label: str
    department: str
    component: str
    record_kind: str | None = None


INDEXING = Job("indexing", PROVIDER, "indexer", "subjects.index")
RECOUNT = Job("recount", RECOUNTER, "indexer", "subjects.recount")
SWEEP = Job("sweep", PROVIDER, "sweep", "retention.destroyed")
ACCESS_TABLE = Job("access table", PROVIDER, "access-table")
COMPARISON = Job("index comparison", PROVIDER, "index-comparison")
SCHEDULING = Job("consent scheduling", PROVIDER, "consent-scheduling")

ROLES = {"provider": PROVIDER, "consumer": CONSUMER, "other voter": RECOUNTER}

SERIES_LOOKUPS = 50
LOAD_LOOKUPS = 640
LOAD_CLIENTS = 16
DESTROYED_CONSENTS = 200


def measure_indexing(aged: AgedConsortium, sizes: AgeingSizes) -> Figures:
    """Measure the index and the recount of one day's receipts, beside the exchange itself.

    The jobs are compared with the two parties' CPU time for an exchange under load. That is the
    cheapest exchange, because several share each record and block.
    """
    _add_yesterday(aged, lookups=sizes.daily_lookups)
    with aged.run():
        client, meter = LookupClient(aged), Meter(aged.cluster)

        def exchange() -> None:
            client.look_up()
            time.sleep(ACKNOWLEDGEMENT_DELAY_S + 0.3)  # so that it gets its own record

        _poll(aged, COMPARISON)
        jobs = (ACCESS_TABLE, INDEXING, RECOUNT)
        costs = {job: measure_job(aged, job, client, meter) for job in jobs}
        single = meter.measure_median(exchange, runs=5)
        load = meter.measure(partial(client.look_up_concurrently, LOAD_LOOKUPS, LOAD_CLIENTS))
        figures = {"exchange under load, wall ms": load.wall_ms / LOAD_LOOKUPS}
        for role, name in ROLES.items():
            figures[f"isolated exchange, {role}'s CPU ms"] = single.cpu_ms[name]
            figures[f"exchange under load, {role}'s CPU ms"] = load.cpu_ms[name] / LOAD_LOOKUPS
        exchange_ms = (load.cpu_ms[PROVIDER] + load.cpu_ms[CONSUMER]) / LOAD_LOOKUPS
        for job, cost in costs.items():
            cpu_ms = cost.total_cpu_ms / sizes.daily_lookups
            figures[f"{job.label} per receipt, CPU ms"] = cpu_ms
            figures[f"{job.label} per receipt, × the exchange"] = cpu_ms / exchange_ms
            figures[f"{job.label} per receipt, wall ms"] = cost.wall_ms / sizes.daily_lookups
            figures[f"{job.label}, peak MB"] = cost.peak_mb[job.department]
    return figures


def measure_expiry(aged: AgedConsortium, _sizes: AgeingSizes) -> Figures:
    """Measure the sweep that destroys a whole quarter. No index has to be rebuilt."""
    _expire_first_quarter(aged, held_grants=[])
    return _measure_expiry_jobs(aged, [SWEEP])


def measure_partial_expiry(aged: AgedConsortium, sizes: AgeingSizes) -> Figures:
    """Measure the expiry of a quarter in which half of the grants are under a legal hold.

    The other half is destroyed, and the quarter's index is rebuilt and recounted from scratch.
    """
    _expire_first_quarter(aged, held_grants=aged.history.grants[::2])
    figures = _measure_expiry_jobs(aged, [INDEXING, RECOUNT, SWEEP])
    return {"(input) remaining receipts": sizes.lookups / 2, **figures}


def _measure_expiry_jobs(aged: AgedConsortium, jobs: Sequence[Job]) -> Figures:
    figures = {}
    with aged.run():
        client = LookupClient(aged)
        _poll(aged, COMPARISON)
        _poll(aged, SCHEDULING)
        meter = Meter(aged.cluster)
        for job in jobs:
            cost = measure_job(aged, job, client, meter)
            figures[f"{job.label}, CPU ms"] = cost.total_cpu_ms
            figures[f"{job.label}, wall ms"] = cost.wall_ms
            figures[f"{job.label}, peak MB"] = cost.peak_mb[job.department]
    return figures


def measure_latency(aged: AgedConsortium, sizes: AgeingSizes) -> Figures:
    """Compare one client's median latency during each job with that on idle nodes.

    The jobs are long ones: besides a day's receipts, half a quarter has expired, and the sweep
    checks every consent for the first time.
    """
    _add_yesterday(aged, lookups=sizes.daily_lookups)
    _expire_first_quarter(aged, held_grants=aged.history.grants[::2])
    with aged.run(), ThreadPoolExecutor(1) as pool:
        client = LookupClient(aged)
        idle_ms = client.measure_median_ms(SERIES_LOOKUPS)
        figures = {"lookup when idle, ms": idle_ms}
        for job in (ACCESS_TABLE, INDEXING, RECOUNT, SWEEP):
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
        sweep = Meter(aged.cluster).measure_median(partial(_poll, aged, SWEEP), runs=9)
    scopes = [Scope(each.consent_id, 0) for each in consents[:DESTROYED_CONSENTS]]
    with open_node_vault(aged.cluster[PROVIDER].folder) as vault:
        times_ms = [time_ms(partial(vault.scopes.destroy, scope)) for scope in scopes]
    return {
        "(input) consents": len(consents),
        "hourly sweep, CPU ms": sweep.cpu_ms[PROVIDER],
        "destroying one, wall ms": statistics.median(times_ms),
    }


def _add_yesterday(aged: AgedConsortium, *, lookups: int) -> None:
    with open_history(aged.cluster.folder, aged.history) as writer:
        writer.fills_access_table = False
        writer.add_traffic(lookups, until_ms=aged.history.plan.end_ms + DAY_MS)


def _expire_first_quarter(aged: AgedConsortium, *, held_grants: Sequence[bytes]) -> None:
    with open_history(aged.cluster.folder, aged.history) as writer:
        for grant_id in held_grants:
            writer.add_hold(grant_id)
        if not writer.expire(aged.history.plan.end_ms + DAY_MS - 1):
            raise RuntimeError("no period was due")


def _poll(aged: AgedConsortium, job: Job) -> None:
    poll(get_pid(aged.cluster[job.department]), job.component)


def measure_job(aged: AgedConsortium, job: Job, client: LookupClient, meter: Meter) -> Cost:
    """Have a node do one job, and return its cost."""
    with _expect_record(aged, job, client):
        return meter.measure(partial(_poll, aged, job))


@contextmanager
def _expect_record(aged: AgedConsortium, job: Job, client: LookupClient) -> Iterator[None]:
    """Make a job due, and raise RuntimeError unless the block completes it."""
    client.look_up()  # each job waits for a certified block after the previous job's record
    time.sleep(ACKNOWLEDGEMENT_DELAY_S + 0.3)
    auditor = aged.cluster[job.department].client("auditor")
    tree_size = int(auditor.request("GET", "/v1/checkpoint").text.splitlines()[1])
    yield
    if job.record_kind is None:
        return
    cursor = str(tree_size)
    while cursor:
        page = auditor.get("/v1/records", kind=job.record_kind, cursor=cursor)
        if page["items"]:
            return
        cursor = page["next"]
    raise RuntimeError(f"the {job.label} did not record {job.record_kind}")
