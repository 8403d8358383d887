"""The ledger state: its key layout, and the overlay that buffers a block's writes.

Every key starts with a prefix that ends in a slash. The components after it either have a fixed
length or cannot contain a slash, so keys are unambiguous. Values are `ledger.codec` formats.

| key                                             | value                                   |
|-------------------------------------------------|-----------------------------------------|
| `setting/` name                                 | number, 8 bytes                         |
| `department/` name                              | Member                                  |
| `key/` record key                               | KeyState                                |
| `node/` node id                                 | NodeState                               |
| `supports/` node id                             | supported rules version, 8 bytes        |
| `enrolled/` key of any purpose                  | name of its department                  |
| `recovered/` department                         | signing time of its latest recovery     |
| `roster/departments`                            | names of the active departments, sorted |
| `roster/nodes`                                  | ids of the active nodes, sorted         |
| `roster/departing`                              | ids of retired nodes, oldest first      |
| `roster/target`                                 | ids of the target voters, sorted        |
| `roster/portal`                                 | Portal, once an issuer was added        |
| `roster/resident-number`                        | ResidentNumberState, once declared      |
| `registration/` number, 8 bytes                 | Registration                            |
| `rules/next`                                    | ScheduledUpgrade, once an upgrade is scheduled |
| `proposal/` proposal id                         | Proposal                                |
| `open/` name                                    | ids of its proposals that may be open   |
| `dataset/` publisher `/` name                   | Dataset                                 |
| `grant/` grant id                               | Grant                                   |
| `app-grants/` consumer `/` publisher `/` dataset `/` application | array of GrantEntry    |
| `subjects/` grant id, epoch, 8 bytes            | public key of the grant's subject tags  |
| `consent/` consent id                           | Consent                                 |
| `periods/` provider                             | ProviderPeriods                         |
| `grant-periods/` grant id                       | GrantPeriods                            |
| `receipt-counts/` provider `/` period, 8 bytes  | ReceiptCounts                           |
| `index/` provider `/` period, cutoff, 16 bytes  | IndexState                              |
| `recounter/` provider `/` department            | 01, once it has recounted an index      |
| `expiry/` grant id, period, 8 bytes             | the Expiry before that of the period    |
| `newest-expiry/` department                     | time of its latest expiry, 8 bytes      |
| `destroyed/` department `/` node id             | until_ms of its statement, 8 bytes      |
| `policy/` publisher `/` dataset                 | Policy                                  |
| `policy-pause/` consumer `/` publisher `/` dataset | PolicyPause                               |
| `in-force/calendar`                             | Calendar, once one is adopted           |
| `in-force/vocabulary`                           | Terms, once a vocabulary is adopted     |
| `candidate/` kind `/` department                | CandidateDocument                       |
| `emergencies/` consumer                         | UnreviewedEmergencies                   |
| `write/` consumer `/` write id                  | WriteState                              |
| `write-count/` grant id                         | number of write requests, 8 bytes       |
| `list/proposals`                                | ListHead of proposal ids                |
| `list/versions/` publisher `/` dataset          | ListHead of DatasetVersion items        |
| `list/grants/` publisher `/` dataset            | ListHead of grant ids                   |
| `list/held/` consumer `/` publisher `/` dataset | ListHead of grant ids                   |
| `list/emergencies`                              | ListHead of grant ids                   |
| `list/withdrawals`                              | ListHead of withdrawn consents' ids     |
| `list/providers`                                | ListHead of providers that had a period |
| `list/period/` provider `/` period, 8 bytes     | ListHead of the grants used in it       |
| `list/consents/` department                     | ListHead of consents given at or to it  |

The heads of the lists `list/receipts/` and `list/acts/`, each followed by a grant id, are embedded
in the grant's value, so that a grant occupies a single key.
"""

from collections.abc import Iterable
from enum import Enum
from typing import Any, Protocol

import msgspec

from ledger.blocks import VoterSets
from ledger.codec import Decoder, Format, encode
from ledger.tree import EMPTY_LIST, ListHead, parse_list_head

DECODE_CACHE_MAX = 4_096
"""Maximum size of the decode cache passed on to the next block. A larger cache is cleared."""

STATE_OPERATIONS_MAX = 1_024
"""Maximum number of state operations per record."""


ACTIVE_DEPARTMENTS = b"roster/departments"
NODES = b"roster/nodes"
DEPARTING_NODES = b"roster/departing"
TARGET_VOTERS = b"roster/target"
PORTAL = b"roster/portal"
RESIDENT_NUMBER = b"roster/resident-number"
PROPOSALS_LIST = b"list/proposals"
PROVIDERS_LIST = b"list/providers"
WITHDRAWALS_LIST = b"list/withdrawals"
NEXT_RULES = b"rules/next"


class View(Protocol):
    """A read-only view of the state at one point of the ledger."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None."""


class _ListBuffer:
    """Buffers a block's appends to one append-only list, and computes the list head lazily.

    Invariant: `_head` is the head after the first `_hashed` items of `added`.

    Attributes:
        base: The head before the block.
        added: The items appended by the block so far.
    """

    __slots__ = ("_hashed", "_head", "added", "base")

    def __init__(self, base: ListHead) -> None:
        self.base = self._head = base
        self.added: list[bytes] = []
        self._hashed = 0

    def head(self) -> ListHead:
        """Return the head after all items."""
        if self._hashed < len(self.added):
            self._head = self._head.append(self.added[self._hashed :])
            self._hashed = len(self.added)
        return self._head

    def pop(self) -> None:
        """Remove the last item."""
        self.added.pop()
        if self._hashed > len(self.added):
            self._head, self._hashed = self.base, 0


class _Sentinel(Enum):
    """Sentinel for a key that is cached as absent. An enum keeps its identity when copied."""

    ABSENT = "no value"


_ABSENT = _Sentinel.ABSENT


class Overlay:
    """Buffers a block's writes on top of a view, with one transaction per record.

    `begin` starts a record's transaction, and `commit` or `rollback` ends it.

    Invariants: `_decoded` contains only current values or the `_ABSENT` sentinel. The lists in
    `_stale` have newer heads than those in `_writes`.

    Attributes:
        items: The (list key, index, item) tuples appended to lists, in order.
    """

    __slots__ = (
        "_committed_items",
        "_decoded",
        "_lists",
        "_operations",
        "_stale",
        "_undo",
        "_view",
        "_writes",
        "items",
    )

    def __init__(self, view: View, decoded: dict[bytes, Any] | None = None) -> None:
        """Start a block on top of `view`.

        Args:
            decoded: A cache of decoded values by key, which this overlay extends. It may be shared
                with earlier overlays only if all their writes have reached the view.
        """
        self._view = view
        self._writes: dict[bytes, bytes] = {}
        self.items: list[tuple[bytes, int, bytes]] = []
        self._decoded: dict[bytes, Any] = {} if decoded is None else decoded
        if len(self._decoded) > DECODE_CACHE_MAX:
            self._decoded.clear()
        self._undo: dict[bytes, bytes | None] = {}
        self._lists: dict[bytes, _ListBuffer] = {}
        self._stale: dict[bytes, _ListBuffer] = {}
        self._committed_items = 0
        self._operations = 0

    @property
    def writes(self) -> dict[bytes, bytes]:
        """The written values by key, including list heads."""
        for list_key, buffer in self._stale.items():
            if buffer.added:
                head = self._decoded[list_key] = buffer.head()
                self._writes[list_key] = encode(head)
            else:
                self._decoded.pop(list_key, None)
                self._writes.pop(list_key, None)
        self._stale.clear()
        return self._writes

    def get(self, key: bytes) -> bytes | None:
        """Return the current value at `key`, or None."""
        self._count_operation()
        value = (self.writes if key in self._stale else self._writes).get(key)
        return self._view.get(key) if value is None else value

    def read[Value](self, key: bytes, decoder: Decoder[Value]) -> Value | None:
        """Return the decoded value at `key`, or None. A key must always use the same decoder."""
        cached: Any = self._decoded.get(key)
        if cached is not None:
            self._count_operation()
            return None if cached is _ABSENT else cached
        value = self.get(key)
        cached = self._decoded[key] = _ABSENT if value is None else decoder.decode(value)
        return None if value is None else cached

    def read_int(self, key: bytes) -> int | None:
        """Return the current value at `key` as an integer, or None."""
        cached: Any = self._decoded.get(key)
        if cached is not None:
            self._count_operation()
            return None if cached is _ABSENT else cached
        value = self.get(key)
        cached = self._decoded[key] = _ABSENT if value is None else int.from_bytes(value, "big")
        return None if value is None else cached

    def put(self, key: bytes, value: bytes) -> None:
        """Set `key` to a value."""
        if key not in self._undo:
            self._undo[key] = self._writes.get(key)
        self._writes[key] = value
        self._decoded.pop(key, None)

    def put_value(self, key: bytes, value: Format) -> None:
        """Encode and store `value`, and cache it so that `read` need not decode it."""
        self.put(key, encode(value))
        self._decoded[key] = value

    def append(self, list_key: bytes, items: Iterable[bytes]) -> None:
        """Append items to the list whose head is at `list_key`. Never use `put` on that key."""
        buffer = self._lists.get(list_key)
        if buffer is None:
            buffer = self._lists[list_key] = _ListBuffer(self._read_head(list_key))
        else:
            self._count_operation()
        added, first = buffer.added, buffer.base.count
        for item in items:
            self.items.append((list_key, first + len(added), item))
            added.append(item)
            self._stale[list_key] = buffer
        self._decoded.pop(list_key, None)

    def append_embedded(self, list_key: bytes, head: ListHead, item: bytes) -> ListHead:
        """Append an item to a list whose head is embedded in another value. Return the new head."""
        self._count_operation()
        self.items.append((list_key, head.count, item))
        return head.append([item])

    def begin(self) -> None:
        """Start a record's transaction and reset the operation counter."""
        self._operations = 0

    def commit(self) -> None:
        """Keep the writes of an accepted record."""
        self._undo.clear()
        self._committed_items = len(self.items)

    def rollback(self) -> None:
        """Undo the writes of a refused record."""
        for key, value in self._undo.items():
            self._decoded.pop(key, None)
            if value is None:
                del self._writes[key]
            else:
                self._writes[key] = value
        for list_key, _, _ in self.items[self._committed_items :]:
            buffer = self._lists.get(list_key)
            if buffer is not None:
                buffer.pop()
                self._stale[list_key] = buffer
                self._decoded.pop(list_key, None)
        del self.items[self._committed_items :]
        self.commit()

    def _count_operation(self) -> None:
        self._operations += 1
        assert self._operations <= STATE_OPERATIONS_MAX, "a record causes too many state operations"

    def _read_head(self, list_key: bytes) -> ListHead:
        cached = self._decoded.get(list_key)
        if isinstance(cached, ListHead):
            self._count_operation()
            return cached
        stored = self.get(list_key)
        return EMPTY_LIST if stored is None else parse_list_head(stored)


def read[Value](view: View, key: bytes, decoder: Decoder[Value]) -> Value | None:
    """Return the decoded value at `key`, or None. A key must always use the same decoder."""
    if isinstance(view, Overlay):
        return view.read(key, decoder)
    value = view.get(key)
    return None if value is None else decoder.decode(value)


def setting_key(name: str) -> bytes:
    """Return the key of a consortium setting."""
    return b"setting/" + name.encode()


def department_key(name: str) -> bytes:
    """Return the key of a member."""
    return b"department/" + name.encode()


def record_key_key(key: bytes) -> bytes:
    """Return the key of a record key's state."""
    return b"key/" + key


def node_key(node_id: bytes) -> bytes:
    """Return the key of a node's state."""
    return b"node/" + node_id


def supports_key(node_id: bytes) -> bytes:
    """Return the key of the latest rules version that a node supports."""
    return b"supports/" + node_id


def enrolled_key(key: bytes) -> bytes:
    """Return the state key that marks a public key as enrolled, which prevents its reuse."""
    return b"enrolled/" + key


def recovered_key(name: str) -> bytes:
    """Return the key of the signing time (8 bytes) of a department's latest key recovery."""
    return b"recovered/" + name.encode()


def proposal_key(proposal_id: bytes) -> bytes:
    """Return the key of a proposal."""
    return b"proposal/" + proposal_id


def open_proposals_key(department: str) -> bytes:
    """Return the key of the ids of a department's proposals that may still be open."""
    return b"open/" + department.encode()


def dataset_key(publisher: str, name: str) -> bytes:
    """Return the key of a dataset."""
    return f"dataset/{publisher}/{name}".encode()


def policy_key(publisher: str, name: str) -> bytes:
    """Return the key of a dataset's policy."""
    return f"policy/{publisher}/{name}".encode()


def application_grants_key(consumer: str, dataset: str, application: str) -> bytes:
    """Return the key of an application's grants on "publisher/name". "" stands for the stewards."""
    return f"app-grants/{consumer}/{dataset}/{application}".encode()


def policy_pause_key(consumer: str, publisher: str, name: str) -> bytes:
    """Return the key of the pause of a dataset's policy for a consumer."""
    return f"policy-pause/{consumer}/{publisher}/{name}".encode()


def grant_key(grant_id: bytes) -> bytes:
    """Return the key of a grant."""
    return b"grant/" + grant_id


def registration_key(number: int) -> bytes:
    """Return the key of an issuer's registration."""
    return b"registration/" + number.to_bytes(8, "big")


def consent_key(consent_id: bytes) -> bytes:
    """Return the key of a consent."""
    return b"consent/" + consent_id


def subjects_key(grant_id: bytes, epoch: int) -> bytes:
    """Return the state key of the public key for a grant's subject tags in an epoch."""
    return b"subjects/" + grant_id + epoch.to_bytes(8, "big")


def provider_periods_key(provider: str) -> bytes:
    """Return the key of the periods in which a provider's personal data was accessed."""
    return b"periods/" + provider.encode()


def grant_periods_key(grant_id: bytes) -> bytes:
    """Return the key of the periods in which personal data was accessed under a grant."""
    return b"grant-periods/" + grant_id


def receipt_counts_key(provider: str, period: int) -> bytes:
    """Return the key of the estimated numbers of a provider's receipts in a period."""
    return f"receipt-counts/{provider}/".encode() + period.to_bytes(8, "big")


def period_grants_list(provider: str, period: int) -> bytes:
    """Return the key of the list of grants on a provider's personal data used in a period."""
    return f"list/period/{provider}/".encode() + period.to_bytes(8, "big")


def index_key(provider: str, period: int, until_ms: int) -> bytes:
    """Return the key of a provider's usage index for a period, with the cutoff `until_ms`."""
    return f"index/{provider}/".encode() + period.to_bytes(8, "big") + until_ms.to_bytes(8, "big")


def recounter_key(provider: str, department: str) -> bytes:
    """Return the key that marks a department as having recounted a provider's usage index."""
    return f"recounter/{provider}/{department}".encode()


def expiry_key(grant_id: bytes, period: int) -> bytes:
    """Return the key of the expiry that was replaced when a grant expired up to `period`."""
    return b"expiry/" + grant_id + period.to_bytes(8, "big")


def latest_expiry_key(department: str) -> bytes:
    """Return the key of the time (8 bytes) of the latest expiry of a department's grants."""
    return b"newest-expiry/" + department.encode()


def destroyed_key(department: str, node_id: bytes) -> bytes:
    """Return the key of the time (8 bytes) up to which a node has destroyed expired data."""
    return f"destroyed/{department}/".encode() + node_id


def adopted_document_key(kind: str) -> bytes:
    """Return the key of the adopted calendar or vocabulary terms."""
    return f"in-force/{kind}".encode()


def candidate_key(kind: str, department: str) -> bytes:
    """Return the key of a department's latest published document of a kind."""
    return f"candidate/{kind}/{department}".encode()


def emergencies_key(consumer: str) -> bytes:
    """Return the key of a department's emergencies that await review."""
    return f"emergencies/{consumer}".encode()


def write_key(consumer: str, write_id: bytes) -> bytes:
    """Return the key of a write."""
    return b"write/" + consumer.encode() + b"/" + write_id


def write_count_key(grant_id: bytes) -> bytes:
    """Return the key of the number of write requests under a grant."""
    return b"write-count/" + grant_id


def dataset_versions_list(publisher: str, name: str) -> bytes:
    """Return the key of the list of a dataset's versions."""
    return f"list/versions/{publisher}/{name}".encode()


def grants_list(publisher: str, name: str) -> bytes:
    """Return the key of the list of all grants on a dataset, of any status."""
    return f"list/grants/{publisher}/{name}".encode()


def consumer_grants_list(consumer: str, publisher: str, name: str) -> bytes:
    """Return the key of the list of a consumer's grants on a dataset."""
    return f"list/held/{consumer}/{publisher}/{name}".encode()


def receipts_list(grant_id: bytes) -> bytes:
    """Return the key of the list of a grant's receipt lines. Its head is stored in the grant."""
    return b"list/receipts/" + grant_id


def grant_events_list(grant_id: bytes) -> bytes:
    """Return the key of the list of records that changed a grant. Its head is in the grant."""
    return b"list/acts/" + grant_id


def emergencies_list() -> bytes:
    """Return the key of the list of all emergency grants."""
    return b"list/emergencies"


def consents_list(department: str) -> bytes:
    """Return the key of the list of consents whose portal or provider a department is."""
    return f"list/consents/{department}".encode()


class Context(msgspec.Struct, frozen=True, gc=False):
    """Everything that a contract can access while it executes one record.

    Attributes:
        ledger_id: 32 bytes.
        voters: The voters after the block's configuration change.
        state: The state just before the record. The contract writes to it.
        department: The record's author.
        record_id: 32 bytes.
        created_ms: The record's creation time, by the author's clock.
        time_ms: The block time.
        height: The block height.
        rules: The rules version of the block (`contracts.consortium`).
        document: The attached document, or None.
        items: Number of attached items, or 0.
    """

    ledger_id: bytes
    voters: VoterSets
    state: Overlay
    department: str
    actor: str
    record_id: bytes
    created_ms: int
    time_ms: int
    height: int
    rules: int
    document: bytes | None
    items: int

    def setting(self, name: str) -> int:
        """Return a consortium setting's value. Genesis sets each of them."""
        value = self.state.read_int(setting_key(name))
        assert value is not None, f"genesis sets {name}"
        return value
