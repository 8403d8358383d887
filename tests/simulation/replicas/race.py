"""Races of exchanges with revocations and withdrawals, using production replicas and the real gate.

Three replicas run on virtual time: a provider, a consumer and a co-approver. A *race* concerns one
grant. One or two chunked exchanges compete with a revocation by the provider or the co-approver,
all within tens of milliseconds, while processes are paused, killed and partitioned. The release
gate decides whether each chunk may be sent, and this module independently checks that:

- no chunk is sent by a node that has submitted or executed the revocation;
- no chunk is sent after the release window, counted from the submission of its receipt;
- no chunk is sent before its receipt is certified in the sender's ledger;
- no receipt follows the revocation of its grant in the ledger.

Every third grant relies on consent. Its exchanges compete with the withdrawal of that consent
instead, by the provider or by the portal, which the co-approver runs. Contracts cannot refuse such
a receipt, so the checks are that:

- no chunk is sent by a node that has executed the withdrawal;
- no chunk is sent under a receipt that follows the withdrawal in the ledger.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cache
from hashlib import sha256
from typing import Any

from support.factories import START_MS, InMemoryConsortium, sign_in_issuer
from support.identifiers import resident

from contracts.catalogue import DatasetOffer, Description, Field
from contracts.consents import NO_CONSENTS, ConsentGive, ConsentSet, ConsentWithdraw
from contracts.exchanges import Receipt, ReceiptLine, Receipts
from contracts.governance import Ballot, Propose
from contracts.grants import GrantApprove, GrantDecision, GrantRequest
from contracts.limits import Limits
from contracts.membership import AddIssuer
from contracts.subjects import SubjectsKey
from ledger.attachments import items_root
from ledger.codec import encode
from ledger.vrf import VrfKey
from node.gateway.exchange.provider.release_gate import GateContext, PendingRevocations, ReleaseGate
from node.replication.replica import ports
from simulation.replicas.keys import DEPARTMENTS, record_signer
from simulation.replicas.options import Options
from simulation.replicas.randomness import RandomSource
from simulation.replicas.world import World

WINDOW_MS = 150
"""Release window, short enough for pauses and partitions to outlast it."""

RACES = 45
"""Number of grants in one run."""

CHUNK_BYTES = 1_000
CHUNKS = 4

PROVIDER, APPROVER, CONSUMER = DEPARTMENTS[:3]
PURPOSE, LEGAL_BASIS = "dpv:ServiceProvision", "dpv:LegalObligation"
CONSENT = "dpv:Consent"
TAG_KEY = VrfKey(bytes(32)).public_key
DAY_MS = 86_400_000


@cache
def race_consortium() -> InMemoryConsortium:
    """Return the cached consortium of three departments."""
    found = InMemoryConsortium(
        DEPARTMENTS[:3], voter_count=3, settings=(("release-window-ms", WINDOW_MS),)
    )
    assert found.genesis_file.ledger_id
    return found


@cache
def build_record(department: str, kind: str, body: Any, **attached: Any) -> tuple[bytes, bytes]:
    """Build a signed record and return its id and bytes."""
    record = race_consortium().record(
        department,
        kind,
        body,
        created_ms=START_MS + 5_000,
        by=record_signer(department, real=False),
        **attached,
    )
    return record.record_id, record.to_bytes()


def build_request(number: int) -> GrantRequest:
    """Build the grant request of a race. Every third one relies on consent."""
    by_consent = number % 3 == 0
    return GrantRequest(
        provider=PROVIDER,
        dataset="people" if by_consent else "places",
        fields=("name",),
        purpose=PURPOSE,
        description=f"race {number}",
        legal_basis=CONSENT if by_consent else LEGAL_BASIS,
        legal_reference="",
        valid_from_ms=START_MS,
        valid_until_ms=START_MS + DAY_MS,
        limits=Limits(),
        onward=False,
    )


@cache
def setup_records() -> tuple[list[list[tuple[str, bytes]]], list[tuple[bytes, bytes | None]]]:
    """Return the setup in stages of (department, record), and each race's grant and consent id."""
    stages: list[list[tuple[str, bytes]]] = [[], [], [], []]

    def add(stage: int, department: str, kind: str, body: Any, **attached: Any) -> bytes:
        record_id, raw = build_record(department, kind, body, **attached)
        stages[stage].append((department, raw))
        return record_id

    for name, subject_field in (("places", None), ("people", "name")):
        description = Description(
            name, "", (Field("name", "text", "the name"),), subject_field, resident(subject_field)
        )
        offer = DatasetOffer(name, "internal", "conditional", True, (APPROVER,))
        add(0, PROVIDER, "dataset.publish", offer, document=encode(description))
    proposal = Propose(AddIssuer(APPROVER, sign_in_issuer()), "a portal")
    proposal_id = add(0, PROVIDER, "consortium.propose", proposal)
    add(1, APPROVER, "consortium.ballot", Ballot(proposal_id, True))
    races: list[tuple[bytes, bytes | None]] = []
    for number in range(RACES):
        request = build_request(number)
        grant_id = add(1, CONSUMER, "grant.request", request)
        for department in (PROVIDER, APPROVER):
            add(2, department, "grant.approve", GrantApprove(grant_id, 1))
        consent_id = sha256(grant_id).digest() if request.legal_basis == CONSENT else None
        if consent_id is not None:
            add(3, PROVIDER, "subjects.key", SubjectsKey(grant_id, 1, TAG_KEY))
            add(
                3,
                APPROVER,
                "consent.give",
                ConsentGive(consent_id, grant_id, bytes(32), registration=1),
            )
        races.append((grant_id, consent_id))
    return stages, races


@dataclass(slots=True)
class Exchange:
    """One exchange, tied to the incarnation of the provider's process that started it."""

    grant_id: bytes
    release: ReleaseGate
    incarnation: int
    submitted_ms: int
    record_id: bytes
    sent_bytes: int = 0
    is_finished: bool = False


@dataclass(slots=True)
class Race:
    """The outcome for one grant.

    Attributes:
        consent_id: The consent that is withdrawn in place of a revocation, or None.
        revocation: Id of the revocation or withdrawal record.
        by_provider_ms: When the provider itself submitted the revocation, if it did.
        certified_ms: When the first node saw the revocation certified.
        released: The receipts under which a chunk was sent.
    """

    grant_id: bytes
    consent_id: bytes | None
    revocation: bytes = b""
    by_provider_ms: int | None = None
    certified_ms: int | None = None
    last_byte_ms: int | None = None
    receipts: list[bytes] = field(default_factory=list)
    released: set[bytes] = field(default_factory=set)


class RaceWorld(World):
    """A world with a provider's gateway on the first department's node.

    `release` builds the gate under test. Tests of the checks themselves pass a faulty one.
    """

    def __init__(
        self, rng: RandomSource, options: Options, release: Callable[..., ReleaseGate]
    ) -> None:
        self.gateway = race_consortium().node_ids[0]
        self.approver = race_consortium().node_ids[1]
        self._make_release = release
        self.races = [Race(*ids) for ids in setup_records()[1]]
        self.exchanges: dict[bytes, Exchange] = {}
        self.pending_revocations: dict[int, PendingRevocations] = {}
        self.revocations: dict[bytes, Race] = {}
        super().__init__(rng, options, base_consortium=race_consortium())

    def _run_effect(self, index: bytes, process: Any, effect: Any) -> None:
        super()._run_effect(index, process, effect)
        match effect:
            case ports.RecordSettled() if index == self.gateway:
                self._on_settled(process.incarnation, effect.record_id, effect.outcome)
            case ports.Certified():
                self._on_certified(index, process)

    def _on_settled(self, incarnation: int, record_id: bytes, outcome: Any) -> None:
        race = self.revocations.get(record_id)
        if race is not None and race.by_provider_ms is not None:
            self.pending_revocations.setdefault(incarnation, PendingRevocations()).end(
                race.grant_id
            )
        exchange = self.exchanges.get(record_id)
        if exchange is None or exchange.incarnation != incarnation or exchange.is_finished:
            return
        if isinstance(outcome, ports.Accepted):
            exchange.release.height = outcome.height
            self.schedule(self.rng.below(4), self._send_chunk, exchange)
        else:
            exchange.is_finished = True
            self.counts[f"receipt {outcome.code}"] += 1

    def _on_certified(self, index: bytes, process: Any) -> None:
        for record_id, race in self.revocations.items():
            if race.certified_ms is None:
                found = process.replica.chain.locate(record_id)
                if found is not None and found[0] <= self.certified[index]:
                    race.certified_ms = self.now_ms

    # The provider's gateway.

    def exchange(self, race: Race, number: int) -> None:
        """Start an exchange and submit its receipt."""
        process = self.processes.get(self.gateway)
        if process is None or process.paused:
            return
        name = sha256(race.grant_id + bytes([number])).digest()
        size = CHUNK_BYTES * CHUNKS
        item = encode(Receipt(name, name, name, name, 1, size, 0, bytes(32)))
        basis, epoch, consents = LEGAL_BASIS, 0, NO_CONSENTS
        if race.consent_id is not None:
            basis, epoch, consents = CONSENT, 1, ConsentSet((race.consent_id,), START_MS + DAY_MS)
        line = ReceiptLine(race.grant_id, 1, PURPOSE, basis, 1, 1, size, items_root([item]), epoch)
        record_id, raw = build_record(
            PROVIDER, "exchange.receipts", Receipts((line,)), items=(item,)
        )
        race.receipts.append(record_id)
        release = self._make_release(race.grant_id, self.now_ms, consents=consents)
        self.exchanges[record_id] = Exchange(
            race.grant_id, release, process.incarnation, self.now_ms, record_id
        )
        self.submit(self.gateway, raw)

    def _send_chunk(self, exchange: Exchange) -> None:
        """Send the next chunk, if the gate allows it."""
        process = self.alive(self.gateway, exchange.incarnation)
        if process is None:
            return
        if process.paused:
            process.inbox.append((self._send_chunk, (exchange,)))
            return
        chain = process.replica.chain
        waits = exchange.release.height is not None and (
            exchange.release.height > self.certified[self.gateway]
        )
        if waits and not self.rng.chance(0.01):
            self.schedule(2, self._send_chunk, exchange)
            return
        context = GateContext(
            view=chain.view,
            certified_height=self.certified[self.gateway],
            now_ms=self.clock_ms(self.gateway),
            monotonic_ms=self.now_ms,
        )
        pending_revocations = self.pending_revocations.setdefault(
            exchange.incarnation, PendingRevocations()
        )
        stop = exchange.release.admit(CHUNK_BYTES, context, pending_revocations)
        if stop is not None:
            exchange.is_finished = True
            where = "between chunks" if exchange.sent_bytes else "at once"
            self.counts[f"stopped {stop.code} {where}"] += 1
            assert exchange.release.delivered_bytes == exchange.sent_bytes, (
                "delivered bytes are miscounted"
            )
            return
        self._check_sent_chunk(exchange)
        if exchange.sent_bytes < CHUNKS * CHUNK_BYTES:
            long = self.rng.chance(0.05)
            self.schedule(self.rng.below(WINDOW_MS if long else 24), self._send_chunk, exchange)
        else:
            exchange.is_finished = True
            self.counts["complete"] += 1

    def _check_sent_chunk(self, exchange: Exchange) -> None:
        """Check a sent chunk against the ledger and the clock, independently of the gate."""
        chain = self.processes[self.gateway].replica.chain
        race = next(race for race in self.races if race.grant_id == exchange.grant_id)
        exchange.sent_bytes += CHUNK_BYTES
        race.last_byte_ms = self.now_ms
        location = chain.locate(exchange.record_id)
        assert location is not None and location[0] <= self.certified[self.gateway], (
            "no certificate"
        )
        assert self.now_ms - exchange.submitted_ms <= WINDOW_MS, "after the window"
        revoked = race.revocation and chain.locate(race.revocation) is not None
        ending = "revocation" if race.consent_id is None else "withdrawal"
        assert not revoked, f"by a node that has executed the {ending}"
        race.released.add(exchange.record_id)
        assert race.by_provider_ms is None, "by a node that has submitted the revocation"

    # Revocations.

    def revoke(self, race: Race, *, by_provider: bool) -> None:
        """Submit the revocation or the withdrawal."""
        department, node = (PROVIDER, self.gateway) if by_provider else (APPROVER, self.approver)
        process = self.processes.get(node)
        if process is None or process.paused:
            return
        if race.consent_id is None:
            built = build_record(department, "grant.revoke", GrantDecision(race.grant_id, "over"))
        else:
            built = build_record(department, "consent.withdraw", ConsentWithdraw(race.consent_id))
        race.revocation, raw = built
        self.revocations[race.revocation] = race
        if by_provider and race.consent_id is None:
            self.pending_revocations.setdefault(process.incarnation, PendingRevocations()).begin(
                race.grant_id
            )
            race.by_provider_ms = self.now_ms
        self.submit(node, raw)


@dataclass(frozen=True, slots=True)
class RaceResults:
    """The results of a run.

    Attributes:
        late_ms: Longest time from a revocation's first certificate to the last byte sent under its
            grant, or None if no byte followed a certificate.
    """

    races: int
    counts: Counter[str]
    late_ms: int | None


def run_races(seed: int, *, release: Callable[..., ReleaseGate] = ReleaseGate) -> RaceResults:
    """Run RACES races. Raises AssertionError if the gate releases a forbidden chunk."""
    rng = RandomSource(seed=seed)
    options = Options(
        nodes=3,
        voters=3,
        delay_ms=rng.choice(((0, 3), (0, 8), (1, 20))),
        disk_ms=rng.choice(((0, 3), (1, 15), (5, 40))),
        loss=rng.choice((0.0, 0.0, 0.05)),
        read_share=0.0,
        restart_ms=100,
    )
    world = RaceWorld(rng, options, release)
    _prepare(world)
    start = world.now_ms
    for index, race in enumerate(world.races):
        start_ms = index * 8
        for number in range(1 + rng.below(2)):
            world.schedule(start_ms + rng.below(40), world.exchange, race, number)
        world.schedule(
            start_ms + rng.below(130),
            lambda race=race: world.revoke(race, by_provider=rng.below(3) == 0),
        )
    for _ in range(2):
        world.schedule(rng.below(RACES * 8), _disturb, world)
    world.run(start + RACES * 8 + 2 * WINDOW_MS)
    _check_ledger_order(world)
    outcomes = Counter(
        {kind: n for kind, n in world.counts.items() if " " in kind or kind == "complete"}
    )
    late = [
        race.last_byte_ms - race.certified_ms
        for race in world.races
        if race.last_byte_ms is not None
        and race.certified_ms is not None
        and race.last_byte_ms > race.certified_ms
    ]
    return RaceResults(len(world.revocations), outcomes, max(late) if late else None)


def _prepare(world: RaceWorld) -> None:
    """Submit the setup records and wait until the grants are active."""
    stages, _ = setup_records()
    node_of = {department: node for node, department in world.department_of.items()}
    loss, world.options.loss = world.options.loss, 0.0
    world.run(world.now_ms + 3 * world.options.timeout_ms)
    total = 0
    for stage in stages:
        for department, raw in stage:
            world.submit(node_of[department], raw)
        total += len(stage)
        done = world.run(world.now_ms + 20_000, stop=lambda n=total: len(world.acknowledged) == n)
        assert done, "the grants are not in force"
    world.options.loss = loss


def _disturb(world: RaceWorld) -> None:
    """Pause, kill or isolate a random node, or do nothing."""
    rng = world.rng
    node = rng.choice((world.gateway, *world.nodes))
    process = world.processes.get(node)
    kind = rng.choice(("paused", "cut off", "killed", "calm"))
    if process is None or process.paused or kind == "calm":
        return
    world.counts[f"fault {kind}"] += 1
    duration_ms = 1 + rng.below(2 * WINDOW_MS)
    if kind == "paused":
        process.paused = True
        world.schedule(duration_ms, world.resume, node, process.incarnation)
    elif kind == "killed":
        world.crash(node)
        world.schedule(duration_ms, world.restart, node)
    else:
        links = {(node, other) for other in world.nodes} | {(other, node) for other in world.nodes}
        world.network.cuts |= links

        def heal() -> None:
            world.network.cuts -= links
            for other in world.nodes:
                if other != node:
                    world.network.connect(node, other)

        world.schedule(duration_ms, heal)


def _check_ledger_order(world: RaceWorld) -> None:
    """Check that no ledger has a receipt after a revocation, or a used one after a withdrawal."""
    for process in world.processes.values():
        chain = process.replica.chain
        for race in world.races:
            revoked = chain.locate(race.revocation) if race.revocation else None
            for record_id in race.receipts if race.consent_id is None else race.released:
                location = chain.locate(record_id)
                if revoked is not None and location is not None:
                    assert location[1] < revoked[1], "a receipt follows the revocation"
