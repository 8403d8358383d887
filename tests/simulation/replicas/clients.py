"""Simulated clients that submit records, retry them at other nodes, and read."""

from functools import cache

from support.factories import START_MS
from support.identifiers import resident

from contracts.catalogue import DatasetOffer, Description, Field
from ledger.codec import encode
from ledger.records import parse_record
from node.replication.replica import ports
from simulation.replicas.keyring import record_id_of
from simulation.replicas.keys import consortium, record_signer
from simulation.replicas.world import World

SHORT_LIVED_EVERY = 13
"""One in this many records has a short validity period."""


@cache
def build_record(
    nodes: int, voters: int, department: str, number: int, *, key: int = 0, real: bool
) -> tuple[bytes, bytes]:
    """Build a department's numbered record and return its id and bytes.

    Args:
        key: Number of the signing key (`keyring`).
    """
    description = Description(
        title=f"Table {number}",
        description="",
        fields=(Field("id_number", "text", "the number"), Field("name", "text", "the name")),
        subject_field="id_number",
        subject_kinds=resident("id_number"),
    )
    record = consortium(nodes, voters).record(
        department,
        "dataset.publish",
        DatasetOffer(f"table-{number}", "personal", "conditional", True),
        document=encode(description),
        created_ms=START_MS + 5_000,
        valid_ms=6_500 if number % SHORT_LIVED_EVERY == SHORT_LIVED_EVERY - 1 else 3_600_000,
        nonce=number.to_bytes(16, "big"),
        by=record_signer(department, number=key, real=real),
    )
    raw = record.to_bytes()
    return parse_record(raw).record_id, raw


def dataset_record(world: World, node: bytes, number: int) -> bytes:
    """Build a valid record of the node's department, distinct for each number."""
    options = world.options
    return build_record(
        options.nodes,
        options.voters,
        world.department_of[node],
        number,
        real=options.real_keys,
    )[1]


class Clients:
    """All clients. `sent` holds, by id, every record that a node may have accepted."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._number = 0
        self._token = 0
        self.sent: dict[bytes, bytes] = {}

    def act(self) -> None:
        """Perform one read, or a burst of writes and retries."""
        rng = self._world.rng
        node = rng.choice(self._world.nodes)
        if rng.chance(self._world.options.read_share):
            self.read(node)
            return
        for _ in range(1 + rng.below(self._world.options.burst)):
            if self.sent and rng.chance(0.2):
                self.retry(node)
            else:
                self.write(node)

    def write(self, node: bytes) -> bytes:
        """Submit a new record of the node's department and return its id."""
        world = self._world
        department = world.department_of[node]
        key = world.keyring.choose_signing_key(department)
        record_id, raw = build_record(
            world.options.nodes,
            world.options.voters,
            department,
            self._number,
            key=key,
            real=world.options.real_keys,
        )
        self._number += 1
        if key:
            world.history.retryable.add(record_id)
        self.submit(node, record_id, raw)
        return record_id

    def submit(self, node: bytes, record_id: bytes, raw: bytes) -> None:
        """Submit a signed record to a node, which may reject it."""
        if isinstance(self._world.submit(node, raw), bytes):
            self.sent[record_id] = raw

    def change_keys(self) -> None:
        """Have a random department add or revoke a record key."""
        world = self._world
        raw = world.keyring.change(world.rng.choice(world.consortium.departments))
        if raw is not None:
            record_id = record_id_of(raw)
            world.history.retryable.add(record_id)
            world.count("key-change")
            self.submit(world.rng.choice(world.nodes), record_id, raw)

    def retry(self, node: bytes) -> None:
        """Resubmit a recent record, possibly to another node."""
        ids = list(self.sent)
        record_id = ids[len(ids) - 1 - self._world.rng.below(min(8, len(ids)))]
        self._world.count("retry", step=False)
        self._world.submit(node, self.sent[record_id])

    def read(self, node: bytes) -> None:
        """Request a linearizable read."""
        self._token += 1
        self._world.read(node, self._token)

    def resend_pending(self, node: bytes) -> None:
        """Resubmit records that have no outcome yet, until the node applies backpressure."""
        history = self._world.history
        for record_id, raw in self.sent.items():
            if record_id not in history.acknowledged and record_id not in history.refused:
                result = self._world.submit(node, raw)
                if isinstance(result, ports.Rejected) and result.retry_after_ms is not None:
                    return
