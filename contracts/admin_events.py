"""Acts at a node that the other departments cannot see, such as a look at people's identifiers.

Each leaves a record. A node shows people's identifiers only once the record is certified.
"""

from typing import Annotated

from msgspec import Meta

from contracts.refusals import Refusal
from contracts.state import Context
from ledger.codec import Format
from ledger.types import Identifier

ABOUT_MAX = 8
"""Limit of the things that an act names. They always fit into a record's header."""

ABOUT_LENGTH_MAX = 100
"""Limit of the characters of each of them."""


class AdminEvent(Format, frozen=True):
    """Body of `node.act`. The author is the node's department; the record names who acted, by
    pseudonym, and when.

    act: `openings-shown` and `queries-shown` of receipts that the department gave, without and with
    people's identifiers; `exchanges-shown` that it asked for; `node-changed` for tokens, sources,
    settings and backups, as the node found them changed; `signed-in` to the pages in the browser.
    Later versions may add others. about: the id of the grant or exchange, empty for several; or
    what was changed; or the role in which somebody signed in. reason: why, without personal data;
    empty if nobody gave one.
    """

    act: Identifier
    about: Annotated[
        tuple[Annotated[str, Meta(min_length=1, max_length=ABOUT_LENGTH_MAX)], ...],
        Meta(max_length=ABOUT_MAX),
    ]
    reason: Annotated[str, Meta(max_length=500)]


def note(context: Context, body: AdminEvent) -> Refusal | None:
    """Record an act. The ledger itself is the list of them, so the state does not change."""
    del context, body
    return None
