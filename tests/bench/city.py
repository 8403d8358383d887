"""A city of 46 departments that have shared data for three weeks. Three of them run a node.

The history is put into the nodes' stores (`bench.grown`), with the times at which it would have
come. The nodes then go on with it.
"""

import os
import random
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import msgspec
from demo.cluster import Cluster, Department
from support.in_process_cluster import bootstrap_cluster

from bench.cluster import Authors
from bench.grown import Block, extend
from cli.output import CommandError
from contracts.catalogue import DatasetOffer, Description, Field
from contracts.exchanges import (
    LINES_MAX,
    Acknowledgement,
    Acknowledgements,
    Denial,
    Denials,
    Line,
    Receipt,
    ReceiptLine,
    Receipts,
)
from contracts.grants import GrantApprove, GrantRequest
from contracts.limits import Limits
from ledger.attachments import items_root
from ledger.codec import encode
from ledger.genesis import parse_genesis_file
from ledger.records import parse_record
from node.http.routes.record_batches import MSGPACK

READS_FOR = {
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
"""Each department, and for what it reads data."""

REGISTERS = {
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
"""Departments that others read: title of the dataset, number of readers, and how much they read."""

VOTERS = ("Civil Affairs", "Education", "Land Registry")

STUCK = ("Land Registry", "Trade Licences")
BEGAN = ("Education", "Sports")
ENDED = ("Housing", "Parks")
"""Lines that stand still, began this week, and ended the week before."""

WAITS = (("Civil Affairs", "Energy"), ("Civil Affairs", "Culture"), ("Education", "Libraries"))
"""Providers and consumers of requests that nobody has decided."""

DAY_MS = 86_400_000
LIVE_MS = 240_000
HISTORY_MS = 21 * DAY_MS
PURPOSE, LEGAL_BASIS = "dpv:RequestedServiceProvision", "dpv:LegalObligation"


START_S = 300
"""Limit of the time in which a node has to be ready, in seconds."""


def short(title: str) -> str:
    """Return the name of a department or a dataset by its title."""
    return title.lower().replace(" ", "-")


class Life:
    """All that the departments write. Only ids and keys differ from one time to the next."""

    def __init__(self, authors: Authors) -> None:
        self._authors = authors
        self._dice = random.Random(46)
        self._grants: dict[tuple[str, str], tuple[bytes, float]] = {}
        self._given: dict[str, list[tuple[bytes, Acknowledgement]]] = {}
        self._rounds = 0

    def begin(self, now_ms: int) -> Iterator[Block]:
        """Publish the datasets, and grant who may read them."""
        published, asked, approved = [], [], []
        for register, (title, readers, much) in REGISTERS.items():
            about = Description(title, "", (Field("state", "text", "the present state"),), None)
            offer = DatasetOffer(short(title), "internal", "conditional", authoritative=True)
            record = self._authors.record(
                *(short(register), "dataset.publish", offer),
                document=encode(about),
                now_ms=now_ms,
            )
            published.append(record)
            always = [other for one, other in (STUCK, BEGAN, ENDED) if one == register]
            others = sorted(READS_FOR.keys() - {register, *always})
            for reader in always + self._dice.sample(others, readers - len(always)):
                asked.append(self.request(register, reader, now_ms))
                grant_id = parse_record(asked[-1]).record_id
                self._grants[register, reader] = grant_id, much * self._dice.random() ** 2.6
                decision = GrantApprove(grant_id)
                approved.append(
                    self._authors.record(short(register), "grant.approve", decision, now_ms=now_ms)
                )
        yield from ((now_ms, records) for records in (published, asked, approved))

    def request(self, register: str, reader: str, now_ms: int) -> bytes:
        """Ask for a register's data."""
        wanted = GrantRequest(
            provider=short(register),
            dataset=short(REGISTERS[register][0]),
            fields=("state",),
            purpose=PURPOSE,
            description=READS_FOR[reader],
            legal_basis=LEGAL_BASIS,
            legal_reference="City Services Act §4",
            valid_from_ms=now_ms,
            valid_until_ms=now_ms + 365 * DAY_MS,
            limits=Limits(),
            onward=False,
        )
        return self._authors.record(short(reader), "grant.request", wanted, now_ms=now_ms)

    def block(self, now_ms: int, ago_ms: int) -> Block:
        """Make receipts of every register, and acknowledge those of the block before.

        ago_ms: how long before the end of the history this is.
        """
        records = [
            self._authors.record(
                short(reader), "exchange.acknowledgements", body, items, now_ms=now_ms
            )
            for reader, given in sorted(self._given.items())
            for body, items in [_acknowledged(given)]
        ]
        self._given = {}
        self._rounds += 1
        for register in REGISTERS:
            readers = [
                (grant_id, reader, much)
                for (one, reader), (grant_id, much) in self._grants.items()
                if one == register and _reads((one, reader), ago_ms)
            ]
            busy = 2.0 if ago_ms < LIVE_MS else 0.3
            if ago_ms >= LIVE_MS:
                readers = readers[self._rounds % 3 :: 3]
            readers.sort()
            for at in range(0, len(readers), LINES_MAX):
                part = readers[at : at + LINES_MAX]
                records.append(self._receipts(register, part, now_ms, busy))
        if ago_ms < LIVE_MS:
            records.append(self._unanswered(now_ms))
        return now_ms, records

    def _receipts(
        self, register: str, readers: list[tuple[bytes, str, float]], now_ms: int, busy: float
    ) -> bytes:
        lines, items, made = [], [], []
        for grant_id, reader, much in readers:
            own = []
            for _ in range(int(busy * much * self._dice.random()) + 1):
                drawn = [os.urandom(32) for _ in range(5)]
                own.append(Receipt(*drawn[:4], 1, 200, 0, bytes(32), None, drawn[4]))
                made.append((reader, grant_id, own[-1]))
            written = [encode(each) for each in own]
            items += written
            count, root = len(own), items_root(written)
            lines.append(
                ReceiptLine(grant_id, 1, PURPOSE, LEGAL_BASIS, count, count, 200 * count, root)
            )
        body = Receipts(tuple(lines))
        record = self._authors.record(
            short(register), "exchange.receipts", body, tuple(items), now_ms=now_ms
        )
        record_id = parse_record(record).record_id
        for reader, grant_id, each in made:
            got = Acknowledgement(each.exchange_id, record_id, each.request, each.response)
            self._given.setdefault(reader, []).append((grant_id, got))
        return record

    def _unanswered(self, now_ms: int) -> bytes:
        """Make the denials of a source that does not answer."""
        register, reader = STUCK
        grant_id, _ = self._grants[STUCK]
        item = Denial(os.urandom(32), short(reader), os.urandom(32), "source-unavailable", 7)
        line = Line(grant_id, 1, items_root([encode(item)]))
        return self._authors.record(
            short(register), "exchange.denials", Denials((line,)), (encode(item),), now_ms=now_ms
        )


def _reads(line: tuple[str, str], ago_ms: int) -> bool:
    """Return True if a line was in use so long ago."""
    if line == STUCK:
        return ago_ms > LIVE_MS
    return (line != BEGAN or ago_ms < 3 * DAY_MS) and (line != ENDED or ago_ms > 8 * DAY_MS)


def _acknowledged(
    given: list[tuple[bytes, Acknowledgement]],
) -> tuple[Acknowledgements, tuple[bytes, ...]]:
    by_grant: dict[bytes, list[bytes]] = {}
    for grant_id, each in given:
        by_grant.setdefault(grant_id, []).append(encode(each))
    lines = (
        Line(grant_id, len(own), items_root(own)) for grant_id, own in sorted(by_grant.items())
    )
    items = (each for _, own in sorted(by_grant.items()) for each in own)
    return Acknowledgements(tuple(lines)), tuple(items)


def history(life: Life, records: int, now_ms: int) -> Iterator[Block]:
    """Live for three weeks, until now. records: how many there are in all, at least."""
    began_ms = now_ms - HISTORY_MS
    written = 0
    for block in life.begin(began_ms):
        written += len(block[1])
        yield block
    yield (
        began_ms + DAY_MS,
        [life.request(register, reader, began_ms + DAY_MS) for register, reader in WAITS],
    )
    live = 8
    rounds = max(40, (records - written) // 40)
    step_ms = (HISTORY_MS - 2 * DAY_MS) // (rounds - live)
    for number in range(rounds - live):
        ago_ms = HISTORY_MS - 2 * DAY_MS - number * step_ms
        yield life.block(now_ms - ago_ms, ago_ms)
    for number in range(live):
        ago_ms = (live - number) * LIVE_MS // (live + 1)
        yield life.block(now_ms - ago_ms, ago_ms)


def _counted(department: Department) -> bool:
    """Return True if a node has counted all exchanges on its ledger."""
    client = department.client("auditor")
    try:
        reached: int = client.get("/v1/usage/summary")["height"]
    except CommandError:
        return False
    return reached == client.get("/v1/status")["certified_height"]


@dataclass(frozen=True)
class LargeCity:
    """The running nodes, and the life of all departments."""

    cluster: Cluster
    life: Life

    def go_on(self) -> None:
        """Let everybody read again from those departments, and wait until that is counted."""
        _, records = self.life.block(time.time_ns() // 1_000_000, 0)
        for name, department in self.cluster.departments.items():
            own = [each for each in records if parse_record(each).header.department == name]
            department.client("app").request(
                "POST",
                "/v1/records/batch",
                content=msgspec.msgpack.encode(own),
                headers={"Content-Type": MSGPACK},
            )
        self.wait_until_counted()

    def wait_until_counted(self) -> None:
        """Wait until each node has counted all exchanges on its ledger.

        A node counts from the first question on. So all are asked before any is waited for.
        """
        while {_counted(each) for each in self.cluster.departments.values()} != {True}:
            time.sleep(0.5)


@contextmanager
def large_city(folder: Path, records: int = 2_000) -> Iterator[LargeCity]:
    """Run the nodes of the voting departments. records: on the ledger, at least."""
    titles = {short(title): title for title in sorted(READS_FOR)}
    cluster = Cluster(folder, titles)
    now_ms = time.time_ns() // 1_000_000
    bootstrap_cluster(cluster, voters=tuple(map(short, VOTERS)), created_ms=now_ms - HISTORY_MS)
    folders = {name: each.folder for name, each in cluster.departments.items()}
    life = Life(Authors(parse_genesis_file(cluster.genesis.read_bytes()).ledger_id, folders))
    cluster.departments = {short(title): cluster[short(title)] for title in VOTERS}
    running = cluster.departments.values()
    extend([each.folder for each in running], history(life, records, now_ms))
    city = LargeCity(cluster, life)
    try:
        for each in running:
            each.start()
        for each in running:
            cluster.wait_ready(each, START_S)
        city.wait_until_counted()
        yield city
    finally:
        cluster.close()
