"""The demo's scenes, in order. Each prints its docstring as a title and checks its own results."""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Any

from cli.output import CommandError
from demo import sources
from demo.cluster import Cluster, DemoFailed, build_command, format_program
from demo.datasets import DATASETS
from demo.summary import Summary, echo, print_summary

DAY_MS = 86_400_000
LOAD_COUNT = 60
CONCURRENCY = 6

RESIDENTS = "civil-affairs/residents"

PURPOSES = {
    "allocation of social housing": "dpv:RequestedServiceProvision",
    "free bus pass for people over 65": "dpv:ImproveTransportMobility",
    "booking a trip": "dpv:RequestedServiceProvision",
    "school vaccination check": "dpv:LegalCompliance",
    "curiosity": "dpv:ScientificResearch",
}
"""The vocabulary term for each plain-language purpose that the scenes use."""


@dataclass(slots=True)
class Story:
    """State shared between the scenes.

    Attributes:
        grants: The ID of each consumer's first grant.
        acknowledged: IDs of the records that a node has reported as committed.
    """

    cluster: Cluster
    summary: Summary
    grants: dict[str, str] = field(default_factory=dict)
    acknowledged: list[str] = field(default_factory=list)


def run_demo(*, keep: bool) -> int:
    """Run all scenes, and return the exit code. With `keep`, leave the cluster running.

    After a failure, the nodes are stopped and their files are kept.
    """
    folder = Path(tempfile.mkdtemp(prefix="concordat-demo-"))
    try:
        cluster = Cluster(folder, trust_clock=True)
    except DemoFailed as error:
        folder.rmdir()
        echo(f"FAILED: {error}")
        return 1
    interrupts = (signal.SIGINT, signal.SIGTERM)
    previous = [signal.signal(number, signal.default_int_handler) for number in interrupts]
    is_kept = has_failed = False
    try:
        story = Story(cluster, Summary())
        for number, scene in enumerate(SCENES, start=1):
            echo(f"{number:2}/{len(SCENES)}  {scene.__doc__}")
            scene(story)
        print_summary(story.summary)
        if keep:
            cluster.start()
            _print_instructions(story)
            cluster.detach()
            is_kept = True
        return 0
    except KeyboardInterrupt:
        echo("interrupted; cleaning up")
        return 130
    except Exception as error:  # noqa: BLE001 - any failure keeps the logs
        has_failed = True
        if not isinstance(error, DemoFailed | CommandError):
            traceback.print_exc(file=sys.stdout)
        echo(f"FAILED: {error}")
        return 1
    finally:
        for number, handler in zip(interrupts, previous, strict=True):
            signal.signal(number, handler)
        if not is_kept:
            cluster.close()
            if has_failed:
                print(cluster.describe_failure())
            else:
                shutil.rmtree(folder, ignore_errors=True)


def found_consortium(story: Story) -> None:
    """Five departments enrol, compare the fingerprint and sign the genesis"""
    fingerprint = story.cluster.bootstrap()
    story.summary.fingerprint = fingerprint
    echo(f"       fingerprint {fingerprint}")


def connect_sources(story: Story) -> None:
    """Each connects its own data source: SQLite, PostgreSQL (if installed), CSV, Parquet, HTTP"""
    cluster = story.cluster
    sources.write_residents(cluster["civil-affairs"].folder / "residents.db")
    cluster.add_source(
        "civil-affairs",
        {
            "kind": "sql",
            "dataset": "residents",
            "url": "sqlite:///residents.db",
            "table": "residents",
        },
    )
    health = cluster["health"].folder
    cluster.folder.chmod(0o711)
    if sources.is_postgres_available(cluster.folder):
        script = sources.vaccinations_script()
        postgres = sources.Postgres(cluster.folder / "postgres", cluster.spare_ports[1], script)
        cluster.closers.append(postgres.stop)
        cluster.daemon_pids.append(postgres.pid)
        url = postgres.url
        echo("       health: PostgreSQL, through a role that can read only three columns")
    else:
        sources.write_vaccinations(health / "vaccinations.db")
        url = "sqlite:///vaccinations.db"
        echo("       health: SQLite (PostgreSQL is not installed or cannot access this directory)")
    cluster.add_source(
        "health", {"kind": "sql", "dataset": "vaccinations", "url": url, "table": "vaccinations"}
    )
    sources.write_tenancies(cluster["housing"].folder / "tenancies.csv")
    cluster.add_source(
        "housing",
        {
            "kind": "csv",
            "dataset": "tenancies",
            "path": "tenancies.csv",
            "delimiter": ";",
            "encoding": "iso-8859-15",
            "columns": {"id_number": "ID_NO", "flat": "FLAT", "since": "SINCE"},
        },
    )
    count = sources.write_airports(cluster["tourism"].folder / "airports.parquet")
    echo(f"       tourism: {count} real airports in Parquet")
    cluster.add_source(
        "tourism", {"kind": "parquet", "dataset": "airports", "path": "airports.parquet"}
    )
    port = cluster.spare_ports[0]
    cluster.helpers.append(
        subprocess.Popen(  # noqa: S603 - our own command
            [sys.executable, str(Path(__file__).with_name("upstream.py")), str(port)],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
    )
    cluster.add_source(
        "transport",
        {
            "kind": "http",
            "dataset": "departures",
            "url": f"http://127.0.0.1:{port}/departures",
            "pagination": "none",
            "filters": {"stop": ["="]},
            "sample": {},
        },
    )


def start_nodes(story: Story) -> None:
    """Five nodes start, connect over mutual TLS and elect a leader"""
    start_s = time.monotonic()
    story.cluster.start()
    leader = story.cluster.leader().name
    echo(f"       {leader} is the leader after {time.monotonic() - start_s:.1f} s")


def publish_datasets(story: Story) -> None:
    """Each publishes its dataset in the catalogue"""
    for publisher, offer in DATASETS.items():
        result = story.cluster[publisher].client("steward").post("/v1/datasets", offer)
        story.acknowledged.append(result["record_id"])
        echo(f"       {publisher}/{offer['name']}: certified at height {result['height']}")


def approve_grant(story: Story) -> None:
    """Housing requests two fields from civil affairs for a stated purpose, and is approved"""
    _create_grant(
        story,
        "housing",
        RESIDENTS,
        ["name", "registered"],
        "allocation of social housing",
        "Housing Act §12",
    )


def decide_bus_passes(story: Story) -> None:
    """Bus passes need no paperwork: the registry provides the date of birth"""
    purpose = "free bus pass for people over 65"
    _create_grant(
        story,
        "transport",
        RESIDENTS,
        ["born", "id_number", "registered"],
        purpose,
        "Transport Ordinance §4",
    )
    for person in sources.generate_people()[100:106]:
        result = _exchange(story, "transport", RESIDENTS, purpose, {"id_number": person.id_number})
        _expect(result["rows"][0][0] == person.born, "the registry's date of birth")
        is_eligible = person.born < "1961-11-23" and person.registered
        decision = "granted" if is_eligible else "not eligible"
        echo(f"       {person.id_number}: {decision}, no documents required")


def book_trip(story: Story) -> None:
    """A booking in the city's application combines data from tourism and transport"""
    purpose = "booking a trip"
    basis = "contract with the traveller"
    airports, buses = "tourism/airports", "transport/departures"
    _create_grant(story, "civil-affairs", airports, ["city", "iata", "name"], purpose, basis)
    _create_grant(
        story,
        "civil-affairs",
        buses,
        ["departs", "line", "seats_free", "stop"],
        purpose,
        basis,
    )
    airport = _exchange(story, "civil-affairs", airports, purpose, {"iata": "TXN"})["rows"][0]
    departures = _exchange(story, "civil-affairs", buses, purpose, {"stop": "Cloud Valley"})
    _expect(airport[1] == "TXN" and len(departures["rows"]) == 14, "airport and timetable")
    _expect("driver" not in departures["fields"], "only granted fields")
    echo(f"       fly to {airport[2]}, then one of {len(departures['rows'])} shuttles")


def exceed_grant(story: Story) -> None:
    """Housing requests a field and a purpose outside its grant, and is denied"""
    purpose = "allocation of social housing"
    code = _expect_denial(story, "housing", RESIDENTS, purpose, fields=["address"])
    _expect(code == "field-not-granted", f"field-not-granted, not {code}")
    code = _expect_denial(story, "housing", RESIDENTS, "curiosity")
    _expect(code == "purpose-mismatch", f"purpose-mismatch, not {code}")
    echo("       denied: field-not-granted and purpose-mismatch; both are recorded on the ledger")


def run_concurrent_exchanges(story: Story) -> None:
    """Housing's clerks send many concurrent requests, whose receipts are batched"""
    people = sources.generate_people()[: LOAD_COUNT * 3]

    def look_up(person: sources.Person) -> None:
        result = _exchange(
            story,
            "housing",
            RESIDENTS,
            "allocation of social housing",
            {"id_number": person.id_number},
        )
        _expect(result["rows"] == [[person.name, person.registered]], "the matching row")

    with ThreadPoolExecutor(CONCURRENCY) as pool:
        list(pool.map(look_up, people))
    echo(f"       {len(people)} exchanges, each with a certified receipt")


def revoke_grant(story: Story) -> None:
    """A grant is revoked while exchanges are running, and all later requests are denied"""
    purpose = "school vaccination check"
    grant_id = _create_grant(
        story,
        "civil-affairs",
        "health/vaccinations",
        ["given_on", "vaccine"],
        purpose,
        "Health Act §20",
    )
    people = sources.generate_people()
    served: list[float] = []
    denial_codes: list[str] = []
    done = threading.Event()

    def clerk(offset: int) -> None:
        index = offset
        while not done.is_set():
            index += CONCURRENCY
            query = {"id_number": people[index % len(people)].id_number}
            try:
                _exchange(story, "civil-affairs", "health/vaccinations", purpose, query)
                served.append(time.monotonic())
            except CommandError as failure:
                denial_codes.append(failure.code)
                return

    with ThreadPoolExecutor(CONCURRENCY) as pool:
        for offset in range(CONCURRENCY):
            pool.submit(clerk, offset)
        _wait_for(lambda: len(served) >= 20, "twenty exchanges under the grant")
        health = story.cluster["health"].client("steward")
        health.post(f"/v1/grants/{grant_id}/revoke", {"reason": "the check is complete"})
        revoked_s = time.monotonic()
        _wait_for(lambda: len(denial_codes) == CONCURRENCY, "every clerk to be denied")
        done.set()
    late = sum(served_s > revoked_s + 1.0 for served_s in served)
    _expect(late == 0, "nothing served after the revocation")
    _expect(set(denial_codes) == {"grant-revoked"}, f"grant-revoked, not {set(denial_codes)}")
    for code in denial_codes:
        story.summary.add_denial("civil-affairs", purpose, code)
    echo(f"       {len(served)} served before the revocation; all later ones denied: grant-revoked")
    echo("       an exchange that was interrupted may have a receipt, but delivered no data")


def kill_leader(story: Story) -> None:
    """The leader is killed with SIGKILL under write load; no acknowledged write is lost"""
    cluster = story.cluster
    victim = cluster.leader()
    writers = [member for member in cluster.departments.values() if member is not victim]
    outcomes: list[tuple[float, str]] = []
    done = threading.Event()

    def write(number: int) -> None:
        department = writers[number % len(writers)]
        offer = DATASETS[department.name]  # republishing does not change the catalogue
        path = f"/v1/datasets/{offer['name']}"
        count = 0
        while not done.is_set():
            count += 1
            key = f"load-{number}-{count}"
            while True:
                try:
                    result = department.client("steward").write(
                        "PUT", path, offer, headers={"Idempotency-Key": key}
                    )
                except CommandError:
                    if done.is_set():
                        return
                    continue
                outcomes.append((time.monotonic(), result["record_id"]))
                break

    with ThreadPoolExecutor(CONCURRENCY) as pool:
        for number in range(CONCURRENCY):
            pool.submit(write, number)
        _wait_for(lambda: len(outcomes) >= LOAD_COUNT, "writes to succeed")
        killed_s = time.monotonic()
        victim.kill()
        _wait_for(
            lambda: sum(time_s > killed_s + 0.2 for time_s, _ in outcomes) >= LOAD_COUNT,
            "writes to resume",
        )
        done.set()
    times = sorted(time_s for time_s, _ in outcomes)
    gap = max(later - earlier for earlier, later in pairwise(times) if later > killed_s)
    story.summary.killed = victim.name
    story.summary.failover_s = gap
    victim.start()
    cluster.wait_ready(victim)
    story.acknowledged += [record_id for _, record_id in outcomes]
    _check_no_lost_writes(story)
    echo(
        f"       {victim.name} node killed; writes paused {gap:.2f} s; "
        f"{len(outcomes)} acknowledged,"
    )
    echo("       each is on all five nodes, exactly once")


def stop_and_audit(story: Story) -> None:
    """The auditor copies all five ledgers and verifies them without trusting any node"""
    cluster = story.cluster
    _wait_for(lambda: _is_idle(cluster), "all nodes to become idle")
    status = cluster["housing"].client("operator").get("/v1/status")
    story.summary.height = status["certified_height"]
    _count_exchanges(story)
    for department in cluster.departments.values():
        department.stop()

    def audit(name: str) -> dict[str, Any]:
        copy = cluster.folder / "copies" / name
        shutil.copytree(cluster[name].folder / "data", copy)
        code, result = _audit_copy(story, copy)
        _expect(code == 0 and result["valid"], f"the ledger of {name} to verify: {result}")
        return result

    with ThreadPoolExecutor(len(cluster.departments)) as pool:
        results = sorted(pool.map(audit, cluster.departments), key=lambda entry: entry["height"])
    ledgers = {(entry["height"], entry["root"]): entry for entry in results}  # deduplicate
    for result in ledgers.values():
        code, rerun = _audit_copy(story, Path(result["target"]), checkpoint_dir="agreement")
        _expect(code == 0, f"each ledger to extend the shorter ones: {rerun['findings']}")
    story.summary.audit_result = results[-1]
    last = results[-1]
    echo(f"       five copies verify and agree: height {last['height']},")
    echo(f"       {last['records']} records, signed by {', '.join(last['signed_by'])}")


def tamper_with_copy(story: Story) -> None:
    """One byte of one copy is modified, and the auditor locates the change"""
    copy = story.cluster.folder / "copies" / "tourism"
    tampered = story.cluster.folder / "tampered"
    shutil.copytree(copy, tampered)
    path = max(
        (file for file in tampered.iterdir() if file.suffix in (".log", ".ldb")),
        key=lambda file: file.stat().st_size,
    )
    content = bytearray(path.read_bytes())
    offset = len(content) // 2
    content[offset] ^= 0x01
    path.write_bytes(content)
    code, result = _audit_copy(story, tampered)
    _expect(code != 0 and bool(result["findings"]), "the auditor to detect the modified byte")
    finding = result["findings"][0]
    story.summary.tampered = f"{finding['code']} at {finding['location']}"
    echo(f"       modified byte {offset} of {path.name}; detected: {story.summary.tampered}")
    echo("       the reported location is the start of the chunk whose checksum fails")


SCENES = (
    found_consortium,
    connect_sources,
    start_nodes,
    publish_datasets,
    approve_grant,
    decide_bus_passes,
    book_trip,
    exceed_grant,
    run_concurrent_exchanges,
    revoke_grant,
    kill_leader,
    stop_and_audit,
    tamper_with_copy,
)


def _create_grant(
    story: Story, consumer: str, dataset: str, fields: list[str], purpose: str, basis: str
) -> str:
    """Request and approve a grant, and return its ID."""
    provider, _, name = dataset.partition("/")
    now_ms = time.time_ns() // 1_000_000
    requested = (
        story.cluster[consumer]
        .client("steward")
        .post(
            "/v1/grants",
            {
                "provider": provider,
                "dataset": name,
                "fields": fields,
                "modes": ["lookup"],
                "purpose": PURPOSES[purpose],
                "description": purpose,
                "legal_basis": "dpv:OfficialAuthorityOfController",
                "legal_reference": basis,
                "applications": ["demo-app"],
                "valid_from_ms": now_ms - 60_000,
                "valid_until_ms": now_ms + 30 * DAY_MS,
            },
        )
    )
    grant_id: str = requested["record_id"]
    approved = (
        story.cluster[provider].client("steward").post(f"/v1/grants/{grant_id}/approve?version=1")
    )
    story.acknowledged += [grant_id, approved["record_id"]]
    story.grants.setdefault(consumer, grant_id)
    story.summary.purposes[grant_id] = purpose
    echo(f"       {consumer} may read {dataset} ({', '.join(fields)}) for: {purpose}")
    _wait_for(
        lambda: (
            story.cluster[consumer]
            .client("steward")
            .get(f"/v1/grants/{grant_id}")["allows_exchange"]
        ),
        "the approval to reach the consumer's node",
    )
    return grant_id


def _exchange(
    story: Story, consumer: str, dataset: str, purpose: str, where: dict[str, str]
) -> dict[str, Any]:
    start_s = time.monotonic()
    result: dict[str, Any] = (
        story.cluster[consumer]
        .client("app")
        .post(
            "/v1/exchanges",
            {
                "dataset": dataset,
                "purpose": PURPOSES[purpose],
                "case": "demo case",
                "query": {"where": where},
            },
        )
    )
    story.summary.latencies_s.append(time.monotonic() - start_s)
    return result


def _expect_denial(
    story: Story, consumer: str, dataset: str, purpose: str, fields: list[str] | None = None
) -> str:
    """Request an exchange that must be denied, and return the denial code."""
    body: dict[str, Any] = {
        "dataset": dataset,
        "purpose": PURPOSES[purpose],
        "case": "demo case",
        "query": {"where": {"id_number": "SYN-000100"}},
        "fields": fields,
    }
    try:
        story.cluster[consumer].client("app").post("/v1/exchanges", body)
    except CommandError as failure:
        code = failure.code
        story.summary.add_denial(consumer, purpose, code)
        return code
    raise DemoFailed("an exchange that should have been denied was served")


def _audit_copy(
    story: Story, copy: Path, *, checkpoint_dir: str | None = None
) -> tuple[int, dict[str, Any]]:
    """Run `concordat audit verify` on a copy, and return its exit code and result.

    Args:
        checkpoint_dir: Name of the directory for the trusted checkpoint, or None to use none.
    """
    options = ("--no-state",) if checkpoint_dir is None else ()
    state = str(story.cluster.folder / (checkpoint_dir or ""))
    process = subprocess.run(  # noqa: S603 - our own command
        build_command(
            "concordat",
            *("audit", "verify", str(copy), "--genesis", str(story.cluster.genesis)),
            *("--format", "json"),
            *options,
        ),
        env=os.environ | {"CONCORDAT_AUDIT_STATE_DIR": state},
        capture_output=True,
        text=True,
        check=False,
    )
    try:
        result: dict[str, Any] = json.loads(process.stdout)
    except ValueError:
        raise DemoFailed(f"the audit failed: {process.stderr.strip()}") from None
    return process.returncode, result


def _check_no_lost_writes(story: Story) -> None:
    """Check that every acknowledged record is on every node."""
    _wait_for(lambda: _have_same_height(story.cluster), "all nodes to certify the same height")
    for department in story.cluster.departments.values():
        client = department.client("auditor")
        for record_id in story.acknowledged:
            client.get(f"/v1/records/{record_id}")


def _have_same_height(cluster: Cluster) -> bool:
    statuses = [
        department.client("operator").get("/v1/status")
        for department in cluster.departments.values()
    ]
    heights = {status["certified_height"] for status in statuses} | {
        status["height"] for status in statuses
    }
    return len(heights) == 1


def _is_idle(cluster: Cluster) -> bool:
    """Return whether all nodes agree on the certified height in four consecutive polls."""
    for _ in range(4):
        if not _have_same_height(cluster):
            return False
        threading.Event().wait(0.15)
    return True


def _count_exchanges(story: Story) -> None:
    for grant in story.cluster["housing"].client("steward").pages("/v1/grants"):
        dataset = f"{grant['provider']}/{grant['dataset']}"
        story.summary.add_exchanges(
            grant["consumer"], dataset, grant["description"], grant["exchanges"]
        )


def _wait_for(condition: Any, expectation: str, *, timeout_s: float = 40.0) -> None:
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            raise DemoFailed(f"waited {timeout_s:.0f} s for {expectation}")
        threading.Event().wait(0.02)


def _expect(condition: bool, expectation: str) -> None:
    if not condition:
        raise DemoFailed(f"expected {expectation}")


def _print_instructions(story: Story) -> None:
    cluster = story.cluster
    housing = cluster["housing"]
    echo("\nthe cluster keeps running:")
    for name, department in cluster.departments.items():
        echo(f"  {name:14} {department.url}/v1")
        for role, token in department.tokens.items():
            echo(f"    {role:9} {token}")
    echo(f"  folder         {cluster.folder}")
    echo(f"  grant          {story.grants['housing']} (housing reads civil-affairs/residents)")
    body = {
        "dataset": RESIDENTS,
        "purpose": PURPOSES["allocation of social housing"],
        "case": "A-17",
        "query": {"where": {"id_number": "SYN-000100"}},
    }
    echo("\ntry:")
    echo(
        f"  curl -s {housing.url}/v1/exchanges -H 'Authorization: Bearer "
        f"{housing.tokens['app']}' -H 'Content-Type: application/json' -d '{json.dumps(body)}'"
    )
    echo(
        f"  {format_program('concordat')} audit verify {housing.url} --genesis {cluster.genesis} "
        f"--token {housing.tokens['auditor']}"
    )
    pids = " ".join(map(str, cluster.pids()))
    echo(f"\nstop it with: kill {pids}; sleep 5; rm -r {cluster.folder}")
    echo(f"\nopen the console:    {housing.url}/console")
    echo(f"sign in with:        {housing.tokens['steward']}")
