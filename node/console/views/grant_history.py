"""Everything that was done about a grant, as pages show it."""

from typing import NamedTuple

from contracts.catalogue import dataset
from contracts.grants import Grant
from contracts.registry import CONTRACTS
from contracts.state import acts_list
from ledger import store_keys
from ledger.records import parse_leaf
from ledger.store_keys import find_record, place_of, read_leaf
from node.storage.leveldb import StateView


class HistoryEntry(NamedTuple):
    """One act. record_id: in hexadecimal. kind: of the record, without its first word.

    said: a reason, question or answer.
    """

    record_id: str
    kind: str
    department: str
    actor: str
    time_ms: int
    said: str
    height: int


def newest_acts(view: StateView, known: Grant, count: int) -> list[HistoryEntry]:
    """Return the newest acts on a grant, the newest first. count: how many at most."""
    place = place_of(acts_list(known.grant_id))
    found = []
    for number in range(known.acts.count - 1, max(-1, known.acts.count - 1 - count), -1):
        item = view.reader.get(store_keys.list_item_key(place, number=number))
        where = None if item is None else find_record(view.reader.get, item[:32])
        if item is None or where is None:
            break
        header = parse_leaf(read_leaf(view.reader.get, where.leaf_index)).header
        body = CONTRACTS[header.kind].body.decode(bytes(header.body))
        said = getattr(body, "reason", "") or getattr(body, "findings", "")
        word = header.kind.partition(".")[2]
        found.append(
            HistoryEntry(
                item[:32].hex(),
                word,
                header.department,
                header.actor,
                header.created_ms,
                said,
                where.height,
            )
        )
    return found


def title_of(view: StateView, known: Grant) -> str:
    """Return the title of a grant's dataset, or its name if it has none."""
    return title_at(view, f"{known.request.provider}/{known.request.dataset}")


def title_at(view: StateView, place: str) -> str:
    """Return the title of the dataset at `publisher/name`, or its name if it has none."""
    publisher, _, name = place.partition("/")
    offered = dataset(view, publisher, name)
    return name if offered is None else offered.title
