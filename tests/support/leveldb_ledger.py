"""Builds real LevelDB ledgers by driving the production replica in this process."""

from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path

from contracts import exchanges, grants
from contracts.catalogue import DatasetOffer, Description, Field
from contracts.limits import Limits
from ledger.attachments import items_root
from ledger.codec import encode
from ledger.records import Record
from ledger.signatures import is_valid_signature
from ledger.vrf import VrfKey
from node.replication.replica.replica import Replica, ports
from node.replication.replica.settings import ReplicaSettings
from node.replication.runtime.signature_pool import run_jobs
from node.replication.storage.leveldb import LedgerStore
from support.factories import START_MS, InMemoryConsortium
from support.identifiers import resident


@dataclass(slots=True)
class _Clock:
    time_ms: int = START_MS + 10_000

    def now_ms(self) -> int:
        return self.time_ms


class _Keys:
    def __init__(self, consortium: InMemoryConsortium, department: str) -> None:
        self._checkpoint = consortium.checkpoint_signer(department)
        self._proposal = consortium.proposal_signer(department)

    def sign_checkpoint(self, message: bytes) -> bytes:
        return self._checkpoint.sign(message)

    def sign_proposal(self, message: bytes) -> bytes:
        return self._proposal.sign(message)

    def compute_mac(self, message: bytes) -> bytes:
        return sha256(b"seal" + message).digest()


class LedgerBuilder:
    """Builds a single-voter ledger from submitted records. Close it before auditing its store."""

    def __init__(
        self,
        folder: Path,
        consortium: InMemoryConsortium | None = None,
        *,
        settings: ReplicaSettings | None = None,
        department_index: int = 0,
    ) -> None:
        """Run the node of the department at `department_index`. Only the first one votes."""
        self.folder = folder
        self._department_index = department_index
        self.settings = settings or ReplicaSettings()
        self.consortium = consortium or InMemoryConsortium(("health", "housing"), voter_count=1)
        self.clock = _Clock()
        self.outcomes: dict[bytes, ports.Accepted | ports.Rejected] = {}
        self._open()

    def _open(self) -> None:
        self.store = LedgerStore(self.folder)
        self.replica = Replica(
            genesis=self.consortium.genesis_file,
            node_id=self.consortium.node_ids[self._department_index],
            store=self.store,
            last_batch_number=self.store.batch_number,
            clock=self.clock,
            signer=_Keys(self.consortium, self.consortium.departments[self._department_index]),
            is_valid_signature=is_valid_signature,
            random_ticks=lambda _: 0,
            settings=self.settings,
        )
        self.tick(30)

    def put(self, record: Record) -> ports.Accepted | ports.Rejected:
        """Submit a record and return its outcome."""
        submitted = self.replica.submit(record)
        self._run_effects()
        if isinstance(submitted, ports.Rejected):
            return submitted
        return self.outcomes[submitted]

    def tick(self, count: int = 1) -> None:
        """Advance the replica's timers by `count` ticks."""
        for _ in range(count):
            self.replica.tick()
            self._run_effects()

    def catch_up(self, other: LedgerBuilder) -> None:
        """Fetch another node's certified blocks by block sync, as a node without a leader does."""
        self.tick(60)
        while (request := self.replica.fallback_blocks_request()) is not None:
            blocks = other.replica.blocks_for(
                self.consortium.node_ids[self._department_index], request
            )
            if blocks is None or not self.replica.on_blocks_fetched(blocks):
                return
            self._run_effects()
            other.tick()

    def reopen(self) -> None:
        """Restart the replica, which makes LevelDB compact its log into tables."""
        self.close()
        self._open()

    def close(self) -> None:
        self.store.close()

    def _run_effects(self) -> None:
        while effects := self.replica.effects():
            for effect in effects:
                match effect:
                    case ports.Persist():
                        self.store.write(effect.batch)
                        self.replica.on_persisted(effect.batch.number)
                    case ports.Verify():
                        results = run_jobs(effect.jobs)
                        self.replica.on_verified(effect, results)
                    case ports.RecordSettled():
                        self.outcomes[effect.record_id] = effect.outcome
                    case _:
                        pass


GRANT_TERMS = (1, "dpv:ServiceProvision", "dpv:LegalObligation")
"""Version, purpose and legal basis of the grants that `grant_request` asks for."""


def dataset(
    consortium: InMemoryConsortium, department: str, name: str, *, subject: str | None = None
) -> Record:
    """Build a `dataset.publish` record. `subject` is the field that identifies data subjects."""
    description = Description(
        title=name,
        description="for tests",
        fields=(Field("id_number", "text", "who"), Field("name", "text", "name")),
        subject_field=subject,
        subject_kinds=resident(subject),
    )
    offer = DatasetOffer(name, "personal" if subject else "internal", "conditional", True)
    return consortium.record(
        department,
        "dataset.publish",
        offer,
        document=encode(description),
        created_ms=START_MS + 9_000,
    )


def grant_request(
    consortium: InMemoryConsortium,
    consumer: str,
    provider: str,
    name: str,
    nonce: bytes | None = None,
    days: int = 1,
) -> Record:
    """Build a `grant.request` record for both fields of a dataset."""
    body = grants.GrantRequest(
        provider=provider,
        dataset=name,
        fields=("id_number", "name"),
        purpose=GRANT_TERMS[1],
        description="a test",
        legal_basis=GRANT_TERMS[2],
        legal_reference="none",
        valid_from_ms=START_MS,
        valid_until_ms=START_MS + days * 86_400_000,
        limits=Limits(),
        onward=False,
    )
    return consortium.record(
        consumer, "grant.request", body, created_ms=START_MS + 9_000, nonce=nonce
    )


TAG_KEY = VrfKey(bytes(32)).public_key
"""Public key for the subject tags of grants on datasets that have a subject field."""


def receipts(
    consortium: InMemoryConsortium,
    provider: str,
    grant_id: bytes,
    numbers: range,
    *,
    epoch: int = 0,
) -> Record:
    """Build a batch of receipts for one grant. `epoch` is the subject tag epoch, or 0 for none."""
    items = tuple(
        encode(
            exchanges.Receipt(
                exchange_id=number.to_bytes(32, "big"),
                request=bytes(32),
                response=bytes(32),
                case=bytes(32),
                rows=1,
                size_bytes=10,
                subjects=0,
                subjects_root=bytes(32),
            )
        )
        for number in numbers
    )
    line = exchanges.ReceiptLine(
        grant_id,
        *GRANT_TERMS,
        len(items),
        len(items),
        10 * len(items),
        items_root(items),
        subjects_epoch=epoch,
    )
    return consortium.record(
        provider,
        "exchange.receipts",
        exchanges.Receipts((line,)),
        items=items,
        created_ms=START_MS + 9_000,
        nonce=numbers.start.to_bytes(16, "big"),
    )


def build_populated_store(folder: Path) -> InMemoryConsortium:
    """Write a closed store with every kind of derived key, in both LevelDB tables and the log."""
    builder = LedgerBuilder(folder)
    consortium = builder.consortium
    for number in range(40):
        builder.put(dataset(consortium, "health", f"table-{number}"))
    request = grant_request(consortium, "housing", "health", "table-0")
    builder.put(request)
    builder.put(
        consortium.record(
            "health",
            "grant.approve",
            grants.GrantApprove(request.record_id, 1),
            created_ms=START_MS + 9_000,
        )
    )
    builder.reopen()
    for start in range(0, 2_000, 20):
        outcome = builder.put(
            receipts(consortium, "health", request.record_id, range(start, start + 20))
        )
        assert isinstance(outcome, ports.Accepted), outcome
    builder.reopen()
    for number in range(40, 60):
        builder.put(dataset(consortium, "housing", f"table-{number}"))
    builder.close()
    return consortium
