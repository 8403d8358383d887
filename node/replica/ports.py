"""The boundary between replica and shell: all inputs and all effects of the replica.

The replica (`node.replica.replica`) is one synchronous object. The shell feeds it inputs by calling
its methods, then takes its effects with `effects()` and carries them out. Nothing else crosses:

| input (method)                   | when                                                        |
|----------------------------------|-------------------------------------------------------------|
| `tick()`                         | every `tick_ms`                                             |
| `receive(sender, message)`       | a peer message arrived, from an authenticated node          |
| `connected(peer)`                | a connection to a peer came up                              |
| `submit(record)`                 | a client of this node wants a record on the ledger          |
| `certify_at_once()`              | a client waits for a certificate                            |
| `read_barrier(token)`            | a client wants to read what is committed now                |
| `verified(effect, results)`      | the jobs of a `Verify` effect are done                      |
| `persisted(number)`              | the batch of a `Persist` effect is durable                  |
| `hold()` … `release()`           | around inputs that came together: they share one turn       |

| effect        | the shell must                                                                |
|---------------|-------------------------------------------------------------------------------|
| `Send`        | queue the message, late if `can_wait(effect)`; it may be lost                  |
| `Persist`     | write the batch, synced, all or nothing; then `persisted(number)`; one at a time|
| `Verify`      | do its jobs, anywhere (`check_all`); then `verified(effect, results)`          |
| `Settled`     | tell those who wait for that record                                            |
| `Executed`    | blocks are durable here: tell streams and gateways                             |
| `Certified`   | every block up to that height is certified                                     |
| `BarrierReady`| the reader may read                                                            |
| `Alarm`       | tell the operator                                                              |
| `MembersChanged` | connect to the members now, and to nobody else                              |
| `KeySpent`    | mark it beside the key, for every later start                                  |

`Settled`, `Executed` and `Certified` report only blocks that are durable on this node. Their
signatures are durable at the signers, and here with the next batch
(`node.replica.effect_queue.EffectQueue`).
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple, Protocol

import msgspec

from consensus import NodeId as ConsensusNodeId
from ledger.records import Record
from ledger.types import Height, LeafIndex
from node.replica.alarms import ALARMS


class Clock(Protocol):
    """A wall clock, which may jump. Consensus counts ticks instead."""

    def now_ms(self) -> int:
        """Return Unix time in milliseconds."""


class StoreReader(Protocol):
    """A reader of what is durable. It sees whole batches only."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None."""

    def scan(
        self, start: bytes, stop: bytes, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and values with start ≤ key < stop, in order of keys or in reverse."""


class NodeSigner(Protocol):
    """A signer that has this node's own keys and never shows them."""

    def sign_checkpoint(self, message: bytes) -> bytes:
        """Return the checkpoint key's Ed25519 signature, 64 bytes."""

    def sign_proposal(self, message: bytes) -> bytes:
        """Return the proposal key's Ed25519 signature, 64 bytes."""

    def seal(self, message: bytes) -> bytes:
        """Return a deterministic keyed digest of 32 bytes that only this node can make."""


class SignatureChecker(Protocol):
    """`ledger.signatures.verify`, or a faster replacement in the simulator with equal results."""

    def __call__(self, public_key: bytes, message: bytes, signature: bytes) -> bool:
        """Return True if `signature` is `public_key`'s signature of `message`."""


class Outside(msgspec.Struct, frozen=True):
    """The parts of the outside that the replica may use."""

    store: StoreReader
    clock: Clock
    signer: NodeSigner
    check: SignatureChecker


Sender = str | bytes
"""A record's sender: the name of an app's token, another node's id, or "" for this node."""


class SignatureJob(NamedTuple):
    """One signature to check."""

    public_key: bytes
    message: bytes
    signature: bytes


class AttachmentJob(NamedTuple):
    """One record whose attached bytes to compare with its header and lines."""

    record: Record
    attached: bytes


Job = SignatureJob | AttachmentJob


class Watermark(msgspec.Struct, frozen=True):
    """The progress behind which a node must not fall, written beside its keys after each batch.

    batch_number: of the batch it belongs to. signed_height: highest checkpoint signed, 0 if none.
    """

    batch_number: int
    term: int
    vote: bytes | None
    signed_height: int


class Batch(msgspec.Struct, frozen=True):
    """One synced write: all of it or nothing.

    number: 1, 2, 3 … over the store's whole life.
    puts: new values by key. deletes: keys to remove. No key is in both.
    """

    number: int
    puts: Mapping[bytes, bytes]
    deletes: tuple[bytes, ...]
    watermark: Watermark


class Send(msgspec.Struct, frozen=True):
    """A message (`node.replica.messages.PeerMessage`) for a peer."""

    peer: ConsensusNodeId
    message: object


class Persist(msgspec.Struct, frozen=True):
    """A batch to write. The next one comes only after `persisted(batch.number)`."""

    batch: Batch


class Verify(msgspec.Struct, frozen=True):
    """Signatures and attachments to check. The answer has one bool a job, in the same order.

    take(results): continues where the question was asked; the replica calls it. sender: for whom
    they are checked. This node's own come first, the others take turns.
    """

    jobs: tuple[Job, ...]
    take: Callable[[Sequence[bool]], None]
    sender: Sender = ""


class Accepted(msgspec.Struct, frozen=True):
    """The outcome of a record that is in the ledger."""

    height: Height
    leaf_index: LeafIndex


class Rejected(msgspec.Struct, frozen=True):
    """The outcome of a record that is not in the ledger. This node does not send it again.

    While the record is valid, any member can hand it in again, and the ledger may accept it then.
    code: a refusal code of the contracts, or one of `node.replica.replica`'s own.
    retry_after_ms: time until another try makes sense; None if it does not.
    """

    code: str
    detail: str
    retry_after_ms: int | None = None


class Settled(msgspec.Struct, frozen=True):
    """The outcome of a record that this node submitted."""

    record_id: bytes
    outcome: Accepted | Rejected


class Executed(msgspec.Struct, frozen=True):
    """News that the blocks first … last are executed and durable on this node; first ≤ last."""

    first: Height
    last: Height


class Certified(msgspec.Struct, frozen=True):
    """News that every block up to `height` is certified, and durable on this node."""

    height: Height


class BarrierReady(msgspec.Struct, frozen=True):
    """The answer to a read barrier. height: None if there was no leader to ask; try again."""

    token: int
    height: Height | None


class Alarm(msgspec.Struct, frozen=True):
    """An alarm that an operator must look at. code: of `node.replica.alarms`."""

    code: str
    detail: str

    def __post_init__(self) -> None:
        assert self.code in ALARMS, f"{self.code} is not in the table of alarms"


class MembersChanged(msgspec.Struct, frozen=True):
    """News that `Replica.members`, or their addresses and keys in the state, have changed."""


class KeySpent(msgspec.Struct, frozen=True):
    """An order never to use this key again. standing: a final one (`node.replica.rollback_guard`)."""

    standing: str
    detail: str


Effect = (
    Send
    | Persist
    | Verify
    | Settled
    | Executed
    | Certified
    | BarrierReady
    | Alarm
    | MembersChanged
    | KeySpent
)
