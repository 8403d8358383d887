"""Simulated clients, which write records, retry at other nodes, and read."""

from functools import cache

from support.factories import START_MS

from contracts.catalogue import DatasetOffer, Description, Field
from ledger.codec import encode
from ledger.records import parse_record
from node.replica import ports
from sim.keyring import record_id_of
from sim.keys import consortium, record_signer
from sim.world import World

EXPIRING = 13
"""One in so many records is valid only for a short time."""


@cache
def made_record(
    nodes: int, voters: int, department: str, number: int, *, key: int = 0, real: bool
) -> tuple[bytes, bytes]:
    """Make a department's record with this number. Returns its id and its bytes.

    key: the number of the signing key (`sim.keyring`).
    """
    description = Description(
        title=f"Table {number}",
        description="",
        fields=(Field("id_number", "text", "the number"), Field("name", "text", "the name")),
        subject_field="id_number",
    )
    record = consortium(nodes, voters).record(
        department,
        "dataset.publish",
        DatasetOffer(f"table-{number}", "personal", "conditional", True),
        document=encode(description),
        created_ms=START_MS + 5_000,
        valid_ms=6_500 if number % EXPIRING == EXPIRING - 1 else 3_600_000,
        nonce=number.to_bytes(16, "big"),
        by=record_signer(department, number=key, real=real),
    )
    raw = record.to_bytes()
    return parse_record(raw).record_id, raw


def dataset_record(world: World, node: bytes, number: int) -> bytes:
    """Make a valid record of the node's department, a different one for each number."""
    options = world.options
    return made_record(
        options.nodes,
        options.voters,
        world.department_of[node],
        number,
        real=options.real_keys,
    )[1]


class Clients:
    """All clients of the cluster. sent: every record that any node may have taken, by id."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._number = 0
        self._token = 0
        self.sent: dict[bytes, bytes] = {}

    def act(self) -> None:
        """Do one operation, or a burst of them."""
        tape = self._world.tape
        node = tape.choice(self._world.nodes)
        if tape.chance(self._world.options.read_share):
            self.read(node)
            return
        for _ in range(1 + tape.below(self._world.options.burst)):
            if self.sent and tape.chance(0.2):
                self.retry(node)
            else:
                self.write(node)

    def write(self, node: bytes) -> bytes:
        """Send a new record of the node's department. Returns its id."""
        world = self._world
        department = world.department_of[node]
        key = world.keyring.signs_with(department)
        record_id, raw = made_record(
            world.options.nodes,
            world.options.voters,
            department,
            self._number,
            key=key,
            real=world.options.real_keys,
        )
        self._number += 1
        if key:
            world.history.may_be_tried_again.add(record_id)
        self.bring(node, record_id, raw)
        return record_id

    def bring(self, node: bytes, record_id: bytes, raw: bytes) -> None:
        """Send a finished record to a node, which may refuse it."""
        if isinstance(self._world.submit(node, raw), bytes):
            self.sent[record_id] = raw

    def change_keys(self) -> None:
        """Let a department add or revoke one of its record keys."""
        world = self._world
        raw = world.keyring.change(world.tape.choice(world.consortium.departments))
        if raw is not None:
            record_id = record_id_of(raw)
            world.history.may_be_tried_again.add(record_id)
            world.count("key-change")
            self.bring(world.tape.choice(world.nodes), record_id, raw)

    def retry(self, node: bytes) -> None:
        """Send an earlier record again, to any node (R52)."""
        ids = list(self.sent)
        record_id = ids[len(ids) - 1 - self._world.tape.below(min(8, len(ids)))]
        self._world.count("retry", step=False)
        self._world.submit(node, self.sent[record_id])

    def read(self, node: bytes) -> None:
        """Request a linearizable read."""
        self._token += 1
        self._world.read(node, self._token)

    def resend_unanswered(self, node: bytes) -> None:
        """Send unanswered records again after the faults, while the node has room for them."""
        history = self._world.history
        for record_id, raw in self.sent.items():
            if record_id not in history.acknowledged and record_id not in history.refused:
                taken = self._world.submit(node, raw)
                if isinstance(taken, ports.Rejected) and taken.retry_after_ms is not None:
                    return
