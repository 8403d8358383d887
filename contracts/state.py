"""The state that contracts read and write: its keys, and the writes of a block's records.

Every key begins with a word and a slash. The parts after it have a fixed length or exclude the
slash, so each key has one meaning. Values are `ledger.codec` formats.

| key                                             | value                                   |
|-------------------------------------------------|-----------------------------------------|
| `setting/` name                                 | number, 8 bytes                         |
| `department/` name                              | Member                                  |
| `key/` record key                               | KeyState                                |
| `node/` node id                                 | NodeState                               |
| `supports/` node id                             | newest rules that it knows, 8 bytes     |
| `enrolled/` key of any purpose                  | name of its department                  |
| `recovered/` department                         | when its newest recovery was signed     |
| `roster/departments`                            | names of the active departments, sorted |
| `roster/nodes`                                  | node ids in force, sorted               |
| `roster/departing`                              | retired node ids, latest last           |
| `roster/target`                                 | node ids of the target voters, sorted   |
| `roster/issuers`                                | Issuers that sign people in, by URL     |
| `rules/next`                                    | NextRules, once ballots decided some    |
| `proposal/` proposal id                         | Proposal                                |
| `open/` name                                    | ids of its proposals that may be open   |
| `dataset/` publisher `/` name                   | Dataset                                 |
| `grant/` grant id                               | Grant                                   |
| `subjects/` grant id, epoch, 8 bytes            | public key of the grant's subject tags  |
| `index/` provider `/` until_ms, 8 bytes         | IndexState                              |
| `newest-index/` provider                        | until_ms of its newest one, 8 bytes     |
| `policy/` publisher `/` dataset                 | Policy                                  |
| `in-force/calendar`                             | Calendar, once one is adopted           |
| `in-force/vocabulary`                           | Terms, once some are adopted            |
| `candidate/` kind `/` department                | CandidateDocument                       |
| `emergencies/` consumer                         | Unreviewed                              |
| `question/` question id                         | QuestionState                           |
| `list/proposals`                                | ListHead of proposal ids                |
| `list/datasets/` publisher                      | ListHead of names                       |
| `list/grants/` publisher `/` dataset            | ListHead of grant ids                   |
| `list/held/` consumer `/` publisher `/` dataset | ListHead of grant ids                   |
| `list/emergencies`                              | ListHead of grant ids                   |
| `list/indexes`                                  | ListHead of providers with an index     |
| `list/questions`                                | ListHead of question ids                |
| `list/questions/` department                    | the same, of those that it asked        |

Two lists have their heads in the grant's value, so that a grant is one key: `list/receipts/` and
`list/acts/`, each with the grant's id.
"""

from collections.abc import Iterable
from enum import Enum
from typing import Any, Protocol, TypeVar

import msgspec

from ledger.blocks import VoterSets
from ledger.codec import Decoder, Format, encode
from ledger.tree import EMPTY_LIST, ListHead, parse_list_head

Value = TypeVar("Value")

DECODED_MAX = 4_096
"""Limit of the decoded values that the next block takes over.

If there are more, it starts with none.
"""

STATE_READS_MAX = 1_024
"""Limit of the state operations that one record may cause."""


DEPARTMENTS_IN_FORCE = b"roster/departments"
NODES = b"roster/nodes"
DEPARTING_NODES = b"roster/departing"
TARGET_VOTERS = b"roster/target"
ISSUERS = b"roster/issuers"
PROPOSALS_LIST = b"list/proposals"
INDEXES_LIST = b"list/indexes"
NEXT_RULES = b"rules/next"


class View(Protocol):
    """A read-only view of the state at one point of the ledger."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None."""


class _Growing:
    """A list to which a block appends. Its head is hashed only when it is needed.

    base: the head before the block. added: the block's items so far.
    Invariant: `_head` is the head after the first `_hashed` of them.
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

    def take_back(self) -> None:
        """Remove the newest item."""
        self.added.pop()
        if self._hashed > len(self.added):
            self._head, self._hashed = self.base, 0


class _Known(Enum):
    """A marker for keys that are known to have no value. Copies of it are the same object."""

    ABSENT = "no value"


_ABSENT = _Known.ABSENT


class Overlay:
    """A block's writes over a view, one record after another.

    `begin` starts a record, and `keep` or `drop` ends it. items: (list key, number, item) appended
    to growing lists, in order.
    Invariants: `_decoded` has only decoded newest values, or the marker that there is none. The
    lists in `_stale` have newer heads than `_writes` has.
    """

    __slots__ = (
        "_before",
        "_decoded",
        "_growing",
        "_kept_items",
        "_operations",
        "_stale",
        "_view",
        "_writes",
        "items",
    )

    def __init__(self, view: View, decoded: dict[bytes, Any] | None = None) -> None:
        """Begin a block over `view`.

        decoded: values of the view that earlier overlays have decoded, by key, if all their writes
        reached the view. This overlay adds its own.
        """
        self._view = view
        self._writes: dict[bytes, bytes] = {}
        self.items: list[tuple[bytes, int, bytes]] = []
        self._decoded: dict[bytes, Any] = {} if decoded is None else decoded
        if len(self._decoded) > DECODED_MAX:
            self._decoded.clear()
        self._before: dict[bytes, bytes | None] = {}
        self._growing: dict[bytes, _Growing] = {}
        self._stale: dict[bytes, _Growing] = {}
        self._kept_items = 0
        self._operations = 0

    @property
    def writes(self) -> dict[bytes, bytes]:
        """The written values by key, with the heads of lists."""
        for list_key, growing in self._stale.items():
            if growing.added:
                head = self._decoded[list_key] = growing.head()
                self._writes[list_key] = encode(head)
            else:
                self._decoded.pop(list_key, None)
                self._writes.pop(list_key, None)
        self._stale.clear()
        return self._writes

    def get(self, key: bytes) -> bytes | None:
        """Return the newest value at `key`, or None."""
        self._count()
        value = (self.writes if key in self._stale else self._writes).get(key)
        return self._view.get(key) if value is None else value

    def read(self, key: bytes, decoder: Decoder[Value]) -> Value | None:
        """Return the newest value at `key`, decoded, or None.

        decoder: always the same for a key.
        """
        known: Any = self._decoded.get(key)
        if known is not None:
            self._count()
            return None if known is _ABSENT else known
        value = self.get(key)
        known = self._decoded[key] = _ABSENT if value is None else decoder.decode(value)
        return None if value is None else known

    def number(self, key: bytes) -> int | None:
        """Return the newest value at `key` as an integer, or None."""
        known: Any = self._decoded.get(key)
        if known is not None:
            self._count()
            return None if known is _ABSENT else known
        value = self.get(key)
        known = self._decoded[key] = _ABSENT if value is None else int.from_bytes(value, "big")
        return None if value is None else known

    def put(self, key: bytes, value: bytes) -> None:
        """Set `key` to a value."""
        if key not in self._before:
            self._before[key] = self._writes.get(key)
        self._writes[key] = value
        self._decoded.pop(key, None)

    def put_value(self, key: bytes, value: Format) -> None:
        """Set `key` to an encoded `value`, which `read` then returns without decoding it."""
        self.put(key, encode(value))
        self._decoded[key] = value

    def append(self, list_key: bytes, items: Iterable[bytes]) -> None:
        """Append items to the growing list whose head is at `list_key`.

        `put` never sets that key.
        """
        growing = self._growing.get(list_key)
        if growing is None:
            growing = self._growing[list_key] = _Growing(self._head(list_key))
        else:
            self._count()
        added, first = growing.added, growing.base.count
        for item in items:
            self.items.append((list_key, first + len(added), item))
            added.append(item)
            self._stale[list_key] = growing
        self._decoded.pop(list_key, None)

    def append_within(self, list_key: bytes, head: ListHead, item: bytes) -> ListHead:
        """Append an item to a list whose head is part of another value. Returns the new head."""
        self._count()
        self.items.append((list_key, head.count, item))
        return head.append([item])

    def begin(self) -> None:
        """Begin a record, and count its state operations from 0."""
        self._operations = 0

    def keep(self) -> None:
        """Keep the record's writes, because it is accepted."""
        self._before.clear()
        self._kept_items = len(self.items)

    def drop(self) -> None:
        """Undo the record's writes, because it is refused."""
        for key, value in self._before.items():
            self._decoded.pop(key, None)
            if value is None:
                del self._writes[key]
            else:
                self._writes[key] = value
        for list_key, _, _ in self.items[self._kept_items :]:
            growing = self._growing.get(list_key)
            if growing is not None:
                growing.take_back()
                self._stale[list_key] = growing
                self._decoded.pop(list_key, None)
        del self.items[self._kept_items :]
        self.keep()

    def _count(self) -> None:
        self._operations += 1
        assert self._operations <= STATE_READS_MAX, "a record causes too many state operations"

    def _head(self, list_key: bytes) -> ListHead:
        known = self._decoded.get(list_key)
        if isinstance(known, ListHead):
            self._count()
            return known
        stored = self.get(list_key)
        return EMPTY_LIST if stored is None else parse_list_head(stored)


def read(view: View, key: bytes, decoder: Decoder[Value]) -> Value | None:
    """Return a view's value at `key`, decoded, or None. decoder: always the same for a key."""
    if isinstance(view, Overlay):
        return view.read(key, decoder)
    value = view.get(key)
    return None if value is None else decoder.decode(value)


def setting_key(name: str) -> bytes:
    """Return the key of a consortium setting."""
    return b"setting/" + name.encode("ascii")


def department_key(name: str) -> bytes:
    """Return the key of a member."""
    return b"department/" + name.encode("ascii")


def record_key_key(key: bytes) -> bytes:
    """Return the key of a record key's state."""
    return b"key/" + key


def node_key(node_id: bytes) -> bytes:
    """Return the key of a node's state."""
    return b"node/" + node_id


def supports_key(node_id: bytes) -> bytes:
    """Return the key of the newest rules that a node knows."""
    return b"supports/" + node_id


def enrolled_key(key: bytes) -> bytes:
    """Return the key that marks a key of any purpose as enrolled. Each is enrolled at most once."""
    return b"enrolled/" + key


def recovered_key(name: str) -> bytes:
    """Return the key of the time at which a department's newest recovery was signed: 8 bytes."""
    return b"recovered/" + name.encode("ascii")


def proposal_key(proposal_id: bytes) -> bytes:
    """Return the key of a proposal."""
    return b"proposal/" + proposal_id


def open_proposals_key(department: str) -> bytes:
    """Return the key of the proposals that a department may still have open."""
    return b"open/" + department.encode("ascii")


def dataset_key(publisher: str, name: str) -> bytes:
    """Return the key of a dataset."""
    return f"dataset/{publisher}/{name}".encode("ascii")


def policy_key(publisher: str, name: str) -> bytes:
    """Return the key of a dataset's policy."""
    return f"policy/{publisher}/{name}".encode("ascii")


def grant_key(grant_id: bytes) -> bytes:
    """Return the key of a grant."""
    return b"grant/" + grant_id


def subjects_key(grant_id: bytes, epoch: int) -> bytes:
    """Return the key of the public key of a grant's subject tags in an epoch."""
    return b"subjects/" + grant_id + epoch.to_bytes(8, "big")


def index_key(provider: str, until_ms: int) -> bytes:
    """Return the key of a provider's index of uses up to a moment."""
    return f"index/{provider}/".encode("ascii") + until_ms.to_bytes(8, "big")


def newest_index_key(provider: str) -> bytes:
    """Return the key of the moment up to which a provider's newest index goes: 8 bytes."""
    return b"newest-index/" + provider.encode("ascii")


def in_force_key(kind: str) -> bytes:
    """Return the key of the calendar, or of the vocabulary's terms, in force."""
    return f"in-force/{kind}".encode("ascii")


def candidate_key(kind: str, department: str) -> bytes:
    """Return the key of a department's newest document of a kind."""
    return f"candidate/{kind}/{department}".encode("ascii")


def emergencies_key(consumer: str) -> bytes:
    """Return the key of a department's emergencies that wait for their review."""
    return f"emergencies/{consumer}".encode("ascii")


def question_key(question_id: bytes) -> bytes:
    """Return the key of a question."""
    return b"question/" + question_id


def datasets_list(publisher: str) -> bytes:
    """Return the key of the list of a department's datasets."""
    return f"list/datasets/{publisher}".encode("ascii")


def grants_list(publisher: str, name: str) -> bytes:
    """Return the key of the list of all grants on a dataset, of any status."""
    return f"list/grants/{publisher}/{name}".encode("ascii")


def held_list(consumer: str, publisher: str, name: str) -> bytes:
    """Return the key of the list of a consumer's grants on a dataset."""
    return f"list/held/{consumer}/{publisher}/{name}".encode("ascii")


def receipts_list(grant_id: bytes) -> bytes:
    """Return the name of the list of a grant's receipt lines. Its head is in the grant."""
    return b"list/receipts/" + grant_id


def acts_list(grant_id: bytes) -> bytes:
    """Return the name of the list of all acts on a grant, in order. Its head is in the grant."""
    return b"list/acts/" + grant_id


def emergencies_list() -> bytes:
    """Return the key of the list of all emergency grants."""
    return b"list/emergencies"


def questions_list() -> bytes:
    """Return the key of the list of all questions between departments."""
    return b"list/questions"


def asked_list(department: str) -> bytes:
    """Return the key of the list of the questions that a department asked."""
    return f"list/questions/{department}".encode("ascii")


class Context(msgspec.Struct, frozen=True, gc=False):
    """The information that a contract gets to judge one record.

    ledger_id: 32 bytes. voters: in force after the block's configuration step.
    state: as just before the record; the contract writes to it.
    department, record_id: the author, and the record's id (32 bytes).
    created_ms: of the record, by its author's clock.
    time_ms, height: of the block. rules: those in force in it (`contracts.consortium`).
    document: the attached document, None if there is none. items: number of attached items; 0 if
    none.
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
        value = self.state.number(setting_key(name))
        assert value is not None, f"genesis sets {name}"
        return value
