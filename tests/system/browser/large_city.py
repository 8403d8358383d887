"""A city of 46 departments with three weeks of data sharing. Three departments run a node.

The backdated history is written directly to the nodes' stores before they start.
"""

import os
import random
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from support.cluster import Cluster, Department
from support.in_process_cluster import bootstrap_cluster
from support.lines import summarize
from support.offline_ledger import Block, RecordSigner, extend

from cli.output import CommandError
from contracts.catalogue import DatasetOffer, Description, Field
from contracts.exchanges import (
    LINES_MAX,
    Acknowledgement,
    Acknowledgements,
    Denial,
    Denials,
    Receipt,
    ReceiptLine,
    Receipts,
    SummaryLine,
)
from contracts.grants import GrantApprove, GrantRequest
from contracts.limits import Limits
from ledger.attachments import items_root
from ledger.codec import encode
from ledger.genesis import parse_genesis_file
from ledger.records import parse_record

PURPOSES = {
    "Agriculture": "subsidies for farmers",
    "Airport": "passes for staff",
    "Ambulance": "transport of patients",
    "Building Control": "building permits",
    "Business Register": "new companies",
    "Civil Affairs": "marriages without papers",
    "Courts": "legal aid",
    "Culture": "free entry to museums",
    "Customs": "customs clearance",
    "Disease Control": "invitations to vaccinations",
    "Education": "places in schools",
    "Elder Care": "places in care homes",
    "Emergencies": "warnings to households",
    "Employment": "unemployment benefit",
    "Energy": "heating allowance",
    "Family Support": "child benefit",
    "Fire Service": "fire safety of buildings",
    "Flood Control": "evacuation lists",
    "Food Safety": "inspections of kitchens",
    "Health": "health cards",
    "Heritage": "grants for old houses",
    "Hospitals": "admission without papers",
    "Housing": "social housing",
    "Housing Fund": "loans for a first home",
    "Labour Inspection": "inspections of building sites",
    "Land Registry": "transfers of property",
    "Legal Aid": "free advice",
    "Libraries": "readers' cards",
    "Medical Insurance": "refunds without bills",
    "Metro": "reduced fares",
    "Parking": "residents' parking",
    "Parks": "allotments",
    "Planning": "plans of new districts",
    "Roads": "closures of roads",
    "Science": "grants for laboratories",
    "Social Security": "pensions",
    "Sports": "free swimming lessons",
    "Statistics": "the census",
    "Taxation": "tax returns that fill themselves",
    "Tourism": "guides' licences",
    "Trade Licences": "licences for shops",
    "Transport": "free bus passes",
    "Universities": "enrolment",
    "Vehicles": "number plates",
    "Veterans": "veterans' allowances",
    "Water": "connections of new houses",
}
"""The purpose for which each department consumes data."""

PROVIDERS = {
    "Civil Affairs": ("Residents", 41, 26),
    "Business Register": ("Companies", 26, 13),
    "Social Security": ("Insured people", 22, 12),
    "Taxation": ("Assessments", 20, 11),
    "Land Registry": ("Properties", 18, 8),
    "Housing": ("Tenancies", 16, 9),
    "Health": ("Health cards", 15, 9),
    "Vehicles": ("Registrations", 14, 10),
    "Medical Insurance": ("Insurance status", 13, 7),
    "Transport": ("Passes", 11, 12),
    "Education": ("Enrolments", 9, 4),
}
"""For each provider: dataset title, number of consumers and relative traffic."""

VOTERS = ("Civil Affairs", "Education", "Land Registry")

FAILING = ("Land Registry", "Trade Licences")
STARTED = ("Education", "Sports")
ENDED = ("Housing", "Parks")
"""Provider-consumer pairs that are failing, started this week and ended last week."""

PENDING = (("Civil Affairs", "Energy"), ("Civil Affairs", "Culture"), ("Education", "Libraries"))
"""Provider-consumer pairs with a pending grant request."""

DAY_MS = 86_400_000
LIVE_MS = 240_000
HISTORY_MS = 21 * DAY_MS
PURPOSE, LEGAL_BASIS = "dpv:RequestedServiceProvision", "dpv:LegalObligation"


START_S = 300
"""Maximum time for a node to become ready, in seconds."""


def slugify(title: str) -> str:
    """Derive a department or dataset name from its title."""
    return title.lower().replace(" ", "-")


class ActivityGenerator:
    """Generates the departments' records. IDs, keys and request counts vary by run."""

    def __init__(self, authors: RecordSigner) -> None:
        self._authors = authors
        self._rng = random.Random(46)
        self._grants: dict[tuple[str, str], tuple[bytes, float]] = {}
        self._unacknowledged: dict[str, list[tuple[bytes, Acknowledgement]]] = {}
        self._rounds = 0

    def setup_blocks(self, now_ms: int) -> Iterator[Block]:
        """Yield the blocks that publish the datasets and request and approve the grants."""
        published, requested, approved = [], [], []
        for provider, (title, consumers, traffic) in PROVIDERS.items():
            description = Description(
                title, "", (Field("state", "text", "the present state"),), None
            )
            offer = DatasetOffer(slugify(title), "internal", "conditional", authoritative=True)
            record = self._authors.record(
                *(slugify(provider), "dataset.publish", offer),
                document=encode(description),
                now_ms=now_ms,
            )
            published.append(record)
            required = [other for source, other in (FAILING, STARTED, ENDED) if source == provider]
            others = sorted(PURPOSES.keys() - {provider, *required})
            for consumer in required + self._rng.sample(others, consumers - len(required)):
                requested.append(self.request(provider, consumer, now_ms))
                grant_id = parse_record(requested[-1]).record_id
                share = self._rng.random() ** 2.6
                if consumer == FAILING[1]:
                    share = 1.0  # only the busiest consumers have their own row in the diagram
                self._grants[provider, consumer] = grant_id, traffic * share
                decision = GrantApprove(grant_id, 1)
                approved.append(
                    self._authors.record(
                        slugify(provider), "grant.approve", decision, now_ms=now_ms
                    )
                )
        yield from ((now_ms, records) for records in (published, requested, approved))

    def request(self, provider: str, consumer: str, now_ms: int) -> bytes:
        """Build a grant request for a provider's dataset."""
        body = GrantRequest(
            provider=slugify(provider),
            dataset=slugify(PROVIDERS[provider][0]),
            fields=("state",),
            purpose=PURPOSE,
            description=PURPOSES[consumer],
            legal_basis=LEGAL_BASIS,
            legal_reference="City Services Act §4",
            valid_from_ms=now_ms,
            valid_until_ms=now_ms + 365 * DAY_MS,
            limits=Limits(),
            onward=False,
        )
        return self._authors.record(slugify(consumer), "grant.request", body, now_ms=now_ms)

    def block(self, now_ms: int, ago_ms: int) -> Block:
        """Build receipts for every provider and acknowledgements for the previous block.

        `ago_ms` is the time remaining until the end of the history.
        """
        records = [
            self._authors.record(
                slugify(consumer), "exchange.acknowledgements", body, items, now_ms=now_ms
            )
            for consumer, pending in sorted(self._unacknowledged.items())
            for body, items in [_build_acknowledgements(pending)]
        ]
        self._unacknowledged = {}
        self._rounds += 1
        for provider in PROVIDERS:
            consumers = [
                (grant_id, consumer, traffic)
                for (source, consumer), (grant_id, traffic) in self._grants.items()
                if source == provider and _is_active((source, consumer), ago_ms)
            ]
            load_factor = 2.0 if ago_ms < LIVE_MS else 0.3
            if ago_ms >= LIVE_MS:
                consumers = consumers[self._rounds % 3 :: 3]
            consumers.sort()
            for at in range(0, len(consumers), LINES_MAX):
                part = consumers[at : at + LINES_MAX]
                records.append(self._receipts(provider, part, now_ms, load_factor))
        if ago_ms < LIVE_MS:
            records.append(self._build_denial(now_ms))
        return now_ms, records

    def _receipts(
        self,
        provider: str,
        consumers: list[tuple[bytes, str, float]],
        now_ms: int,
        load_factor: float,
    ) -> bytes:
        lines, items, issued = [], [], []
        for grant_id, consumer, traffic in consumers:
            receipts = []
            for _ in range(int(load_factor * traffic * self._rng.random()) + 1):
                hashes = [os.urandom(32) for _ in range(4)]
                receipts.append(Receipt(*hashes, 1, 200, 0, bytes(32)))
                issued.append((consumer, grant_id, receipts[-1]))
            encoded = [encode(each) for each in receipts]
            items += encoded
            count, root = len(receipts), items_root(encoded)
            lines.append(
                ReceiptLine(grant_id, 1, PURPOSE, LEGAL_BASIS, count, count, 200 * count, root)
            )
        body = Receipts(tuple(lines))
        record = self._authors.record(
            slugify(provider), "exchange.receipts", body, tuple(items), now_ms=now_ms
        )
        record_id = parse_record(record).record_id
        for consumer, grant_id, each in issued:
            acknowledgement = Acknowledgement(
                each.exchange_id, record_id, each.request, each.response
            )
            self._unacknowledged.setdefault(consumer, []).append((grant_id, acknowledgement))
        return record

    def _build_denial(self, now_ms: int) -> bytes:
        """Build a denial caused by an unavailable source."""
        provider, consumer = FAILING
        grant_id, _ = self._grants[FAILING]
        item = Denial(os.urandom(32), slugify(consumer), os.urandom(32), "source-unavailable", 7)
        line = summarize(grant_id, [item])
        return self._authors.record(
            slugify(provider), "exchange.denials", Denials((line,)), (encode(item),), now_ms=now_ms
        )


def _is_active(pair: tuple[str, str], ago_ms: int) -> bool:
    """Return whether a provider-consumer pair was active `ago_ms` ago."""
    if pair == FAILING:
        return ago_ms > LIVE_MS
    return (pair != STARTED or ago_ms < 3 * DAY_MS) and (pair != ENDED or ago_ms > 8 * DAY_MS)


def _build_acknowledgements(
    pending: list[tuple[bytes, Acknowledgement]],
) -> tuple[Acknowledgements, tuple[bytes, ...]]:
    by_grant: dict[bytes, list[bytes]] = {}
    for grant_id, each in pending:
        by_grant.setdefault(grant_id, []).append(encode(each))
    lines = (
        SummaryLine(grant_id, len(encoded), items_root(encoded))
        for grant_id, encoded in sorted(by_grant.items())
    )
    items = (each for _, encoded in sorted(by_grant.items()) for each in encoded)
    return Acknowledgements(tuple(lines)), tuple(items)


def generate_history(activity: ActivityGenerator, records: int, now_ms: int) -> Iterator[Block]:
    """Yield three weeks of blocks, ending at `now_ms`, with at least `records` records."""
    start_ms = now_ms - HISTORY_MS
    written = 0
    for block in activity.setup_blocks(start_ms):
        written += len(block[1])
        yield block
    yield (
        start_ms + DAY_MS,
        [activity.request(provider, consumer, start_ms + DAY_MS) for provider, consumer in PENDING],
    )
    live = 8
    rounds = max(40, (records - written) // 40)
    step_ms = (HISTORY_MS - 2 * DAY_MS) // (rounds - live)
    for number in range(rounds - live):
        ago_ms = HISTORY_MS - 2 * DAY_MS - number * step_ms
        yield activity.block(now_ms - ago_ms, ago_ms)
    for number in range(live):
        ago_ms = (live - number) * LIVE_MS // (live + 1)
        yield activity.block(now_ms - ago_ms, ago_ms)


def _is_counted(department: Department) -> bool:
    """Return whether a node's usage statistics cover its whole ledger."""
    client = department.client("auditor")
    try:
        reached: int = client.get("/v1/usage/summary")["height"]
    except CommandError:
        return False
    return reached == client.get("/v1/status")["certified_height"]


@dataclass(frozen=True)
class LargeCity:
    """The running nodes."""

    cluster: Cluster

    def wait_until_counted(self) -> None:
        """Wait until every node's usage statistics are up to date.

        A node starts counting on the first request, so each round polls all nodes.
        """
        while {_is_counted(each) for each in self.cluster.departments.values()} != {True}:
            time.sleep(0.5)


@contextmanager
def large_city(directory: Path, records: int = 2_000) -> Iterator[LargeCity]:
    """Run the voters' nodes on a ledger with at least `records` records."""
    titles = {slugify(title): title for title in sorted(PURPOSES)}
    cluster = Cluster(directory, titles)
    now_ms = time.time_ns() // 1_000_000
    bootstrap_cluster(cluster, voters=tuple(map(slugify, VOTERS)), created_ms=now_ms - HISTORY_MS)
    folders = {name: each.folder for name, each in cluster.departments.items()}
    activity = ActivityGenerator(
        RecordSigner(parse_genesis_file(cluster.genesis.read_bytes()).ledger_id, folders)
    )
    cluster.departments = {slugify(title): cluster[slugify(title)] for title in VOTERS}
    running = cluster.departments.values()
    extend([each.folder for each in running], generate_history(activity, records, now_ms))
    city = LargeCity(cluster)
    try:
        for each in running:
            each.start()
        for each in running:
            cluster.wait_ready(each, START_S)
        city.wait_until_counted()
        yield city
    finally:
        cluster.close()
