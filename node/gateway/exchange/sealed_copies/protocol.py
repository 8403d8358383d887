"""The RPCs between a provider and the holder of its sealed copies.

A copy is named by its receipt's `subjects_root`, because two receipts can have one exchange id.
"""

from collections.abc import Iterator
from hashlib import sha256
from typing import Annotated

from msgspec import Meta

from contracts.consortium import get_serving_department, is_retired
from contracts.grants import Grant
from contracts.state import View
from contracts.usage_index import get_recounters
from ledger.codec import Decoder, Format
from ledger.types import Hash, Natural
from node.gateway.exchange.messages import SealedKey
from node.gateway.exchange.sealed_copies.sealing import OVERHEAD_BYTES, PART_BYTES, PARTS_MAX
from node.replication.peers.frames import REQUEST_BYTES_MAX
from node.replication.storage.scope_schedule import Scope

RULES_MIN = 2
"""The rules version from which nodes exchange sealed copies."""

DEPOSIT_METHOD, FETCH_METHOD = "deposit-copies", "fetch-copies"

CATCH_UP_S = 2.0
"""How long a holder waits for a record that the provider has seen certified."""

NAMES_MAX = 1_000
"""Maximum number of receipts that one request asks about."""

RESPONSE_TARGET_BYTES = 512 * 1024
"""A response ends once its copies exceed this size."""

RESPONSE_BYTES_MAX = 2 * RESPONSE_TARGET_BYTES + PARTS_MAX * (PART_BYTES + 2 * OVERHEAD_BYTES)


class CopyPart(Format, frozen=True):
    """A part of a sealed copy.

    Attributes:
        receipt_record: Id of the record that contains the receipt.
        root: The receipt's `subjects_root`.
        number: From 0. Part 0 is sent last, so a holder that has it has all parts.
    """

    receipt_record: Hash
    root: Hash
    number: Annotated[int, Meta(ge=0, lt=PARTS_MAX)]
    sealed: bytes


class Deposit(Format, frozen=True):
    """Body of the `deposit-copies` RPC.

    Attributes:
        keys: Tag keys to store, each with its epoch.
        offered: The tag epoch and `subjects_root` of receipts whose copies the holder may lack.
    """

    grant_id: Hash
    keys: tuple[tuple[Natural, SealedKey], ...] = ()
    parts: tuple[CopyPart, ...] = ()
    offered: Annotated[tuple[tuple[Natural, Hash], ...], Meta(max_length=NAMES_MAX)] = ()


class DepositResponse(Format, frozen=True):
    """The response to a `Deposit`, once its keys and parts are on disk.

    Attributes:
        generation: Changes when the node's vault is replaced or restored, and so may lack copies.
        wanted: The roots in `offered` of which the node has no copy.
    """

    generation: Hash
    wanted: tuple[Hash, ...]


class Fetch(Format, frozen=True):
    """Body of the `fetch-copies` RPC.

    Attributes:
        roots: The `subjects_root` of receipts in that tag epoch.
    """

    grant_id: Hash
    epoch: Natural
    roots: Annotated[tuple[Hash, ...], Meta(max_length=NAMES_MAX)] = ()


class FetchResponse(Format, frozen=True):
    """The response to a `Fetch`.

    Attributes:
        keys: The epoch's tag key, as each of the provider's nodes has sealed it.
        copies: The parts for each of the first roots. A missing copy has none.
    """

    keys: tuple[SealedKey, ...]
    copies: tuple[tuple[bytes, ...], ...]


DEPOSIT = Decoder[Deposit](Deposit, what="deposit", bytes_max=REQUEST_BYTES_MAX)
FETCH = Decoder[Fetch](Fetch, what="request for copies", bytes_max=REQUEST_BYTES_MAX)
DEPOSIT_RESPONSE = Decoder[DepositResponse](DepositResponse, what="response", bytes_max=64 * 1024)
FETCH_RESPONSE = Decoder[FetchResponse](
    FetchResponse, what="sealed copies", bytes_max=RESPONSE_BYTES_MAX
)


def get_holder(view: View, grant: Grant) -> str | None:
    """Return the department that holds a grant's copies, or None if no other has a node."""
    return next(iter_holders(view, grant), None)


def iter_holders(view: View, grant: Grant) -> Iterator[str]:
    """Yield a grant's holder, and then its standby, as far as there are any.

    The holder is the consumer, unless that has left, or shares its nodes with the provider.
    """
    provider, consumer, count = grant.request.provider, grant.consumer, 2
    host = get_serving_department(view, consumer)
    if host != get_serving_department(view, provider) and not is_retired(view, consumer):
        count -= 1
        yield consumer
    others = get_recounters(view, provider, sha256(provider.encode()).digest())
    yield from [each for each in others if each != host][:count]


def find_scope(grant: Grant, epoch: int) -> Scope | None:
    """Return the scope of a tag key and its copies, or None if it has expired or is unknown."""
    state = grant.get_tag_epoch(epoch)
    return None if state is None else Scope(grant.grant_id, state.period)
