"""The boundary between the replica and the runtime: all of the replica's inputs and effects.

The replica (`node.replication.replica.replica`) is one synchronous, sans-I/O object. The runtime
passes inputs by calling its methods, then collects its effects with `effects()` and carries them
out.

| input (method)                    | when                                                |
|-----------------------------------|-----------------------------------------------------|
| `tick()`                          | every `tick_ms`                                     |
| `receive(sender, message)`        | a message arrived from an authenticated peer        |
| `on_bulk_data(sender, size)`      | a part of a large message arrived                   |
| `on_connected(peer)`              | a connection to a peer was established              |
| `submit(record)`                  | a local client submits a record to the ledger       |
| `certify_eagerly()`               | a client is waiting for a certificate               |
| `read_barrier(request_id)`        | a client requests a linearizable read               |
| `on_verified(effect, results)`    | the jobs of a `Verify` effect are done              |
| `on_persisted(number)`            | the batch of a `Persist` effect is durable          |
| `set_paused(is_paused)`           | the node must stop or resume voting and signing     |
| `set_relays(relays)`              | the voters that must relay its records have changed |
| `begin_inputs()` … `end_inputs()` | around several inputs, to process them all together |

| effect           | the runtime must                                                          |
|------------------|---------------------------------------------------------------------------|
| `Send`           | queue the message, which may be lost, or delayed if `can_delay(effect)`   |
| `Persist`        | write and fsync the batch atomically, one at a time; call `on_persisted`  |
| `Verify`         | run the jobs, on any thread; call `on_verified`                           |
| `RecordSettled`  | notify the clients that are waiting for the record                        |
| `Executed`       | notify event streams and exchanges that the blocks are durable here       |
| `Certified`      | treat every block up to that height as certified                          |
| `BarrierReady`   | let the read proceed                                                      |
| `Alarm`          | notify the operator                                                       |
| `MembersChanged` | connect to the current members, and to no other node                      |
| `KeyDisabled`    | write a marker next to the key, for every later startup                   |

`RecordSettled`, `Executed` and `Certified` report only blocks that are durable on this node. A
certificate's signatures are on their signers' disks, but may not be on this node's yet; the next
batch writes them (`node.replication.replica.effect_queue`).
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple, Protocol

import msgspec

from consensus import NodeId as ConsensusNodeId
from ledger.records import Record
from ledger.types import Height, LeafIndex
from node.alarms import Alarm


class Clock(Protocol):
    """A wall clock, which may jump. Consensus counts ticks instead."""

    def now_ms(self) -> int:
        """Return Unix time in milliseconds."""


class StoreReader(Protocol):
    """Read access to durable data. It never sees a partial batch."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None."""

    def scan(
        self, start: bytes, stop: bytes, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and values with start ≤ key < stop, in key order or in reverse."""


class NodeSigner(Protocol):
    """Signs with this node's keys without exposing them."""

    def sign_checkpoint(self, message: bytes) -> bytes:
        """Return the checkpoint key's Ed25519 signature, 64 bytes. May raise `SignerError`."""

    def sign_proposal(self, message: bytes) -> bytes:
        """Return the proposal key's Ed25519 signature, 64 bytes."""

    def compute_mac(self, message: bytes) -> bytes:
        """Return a deterministic 32-byte MAC that only this node can compute."""


class SignatureChecker(Protocol):
    """`ledger.signatures.is_valid_signature`, or the simulator's faster equivalent."""

    def __call__(self, public_key: bytes, message: bytes, signature: bytes) -> bool:
        """Return True if `signature` is `public_key`'s signature of `message`."""


class Environment(msgspec.Struct, frozen=True):
    """The dependencies that are injected into the replica."""

    store: StoreReader
    clock: Clock
    signer: NodeSigner
    is_valid_signature: SignatureChecker


Sender = str | bytes
"""A record's sender: the name of an application's token, a peer's id, or "" for this node."""


class SignatureJob(NamedTuple):
    """One signature to verify."""

    public_key: bytes
    message: bytes
    signature: bytes


class AttachmentJob(NamedTuple):
    """One attachment to verify against its record's header and per-grant receipt summaries."""

    record: Record
    attached: bytes


Job = SignatureJob | AttachmentJob


class Watermark(msgspec.Struct, frozen=True):
    """The last term, vote and signed height, stored beside the keys to detect a rolled-back store.

    Attributes:
        batch_number: The batch after which it is written.
        signed_height: Height of the highest checkpoint signed, or 0.
    """

    batch_number: int
    term: int
    vote: bytes | None
    signed_height: int


class Batch(msgspec.Struct, frozen=True):
    """One atomic, fsynced write.

    Attributes:
        number: 1, 2, 3 … over the store's lifetime.
        puts: New values by key.
        deletes: Keys to remove. None of them is in `puts`.
    """

    number: int
    puts: Mapping[bytes, bytes]
    deletes: tuple[bytes, ...]
    watermark: Watermark


class Send(msgspec.Struct, frozen=True):
    """A message (`node.replication.replica.messages.PeerMessage`) for a peer."""

    peer: ConsensusNodeId
    message: object


class Persist(msgspec.Struct, frozen=True):
    """A batch to write. The next one is emitted only after `on_persisted(batch.number)`."""

    batch: Batch


class Verify(msgspec.Struct, frozen=True):
    """Signatures and attachments to verify. The result is one bool per job, in the same order.

    Attributes:
        callback: Receives the results. Only the replica calls it.
        sender: On whose behalf the jobs run. This node's own jobs have priority, and other senders
            are served round-robin.
    """

    jobs: tuple[Job, ...]
    callback: Callable[[Sequence[bool]], None]
    sender: Sender = ""


class Accepted(msgspec.Struct, frozen=True):
    """The outcome of a record that is in the ledger."""

    height: Height
    leaf_index: LeafIndex


class Rejected(msgspec.Struct, frozen=True):
    """The outcome of a record that is not in the ledger. This node does not resend it.

    Until the record expires, any member can resubmit it, and the ledger may then accept it.

    Attributes:
        code: A refusal code of the contracts or of the replica itself.
        retry_after_ms: Time until a retry may succeed, or None if it will not.
    """

    code: str
    detail: str
    retry_after_ms: int | None = None


class RecordSettled(msgspec.Struct, frozen=True):
    """The final outcome of a record that this node submitted."""

    record_id: bytes
    outcome: Accepted | Rejected


class Executed(msgspec.Struct, frozen=True):
    """The blocks first … last are executed and durable on this node; first ≤ last."""

    first: Height
    last: Height


class Certified(msgspec.Struct, frozen=True):
    """Every block up to `height` is certified, and durable on this node."""

    height: Height


class BarrierReady(msgspec.Struct, frozen=True):
    """The result of a read barrier. If `height` is None, there was no leader; retry."""

    request_id: int
    height: Height | None


class MembersChanged(msgspec.Struct, frozen=True):
    """`Replica.members`, or their addresses or keys in the state, have changed."""


class KeyDisabled(msgspec.Struct, frozen=True):
    """This node's key must never be used again. `status` is the final `ReplicaStatus` value."""

    status: str
    detail: str


Effect = (
    Send
    | Persist
    | Verify
    | RecordSettled
    | Executed
    | Certified
    | BarrierReady
    | Alarm
    | MembersChanged
    | KeyDisabled
)
