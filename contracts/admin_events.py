"""The admin audit log: records of node-local events that other departments cannot observe.

Access to personal identifiers is one such event. A node returns the identifiers only after the
event's record is certified.
"""

from typing import Annotated

from msgspec import Meta

from contracts.refusals import Refusal
from contracts.state import Context
from ledger.codec import Format
from ledger.types import Identifier

ABOUT_MAX = 8
"""Maximum number of objects that an event references, chosen so that they fit a record header."""

ABOUT_LENGTH_MAX = 100
"""Maximum length of each reference, in characters."""


class AdminEvent(Format, frozen=True):
    """Body of `node.admin-event`.

    The author is the node's department. The record header gives the actor's pseudonym and the time.

    Attributes:
        act: The event type. `openings-shown` and `queries-shown`: the department's own receipts
            were opened, without or with personal identifiers. `subject-shown`: all accesses to one
            person's data were listed. `consents-shown`: one person's consents were listed.
            `exchanges-shown`: exchanges that it requested were
            displayed. `node-changed`: the node detected a change of tokens, sources, settings or
            backups. `signed-in`: a user signed in to the console. `token-ended`: a token was
            revoked or rotated. Later versions may add types.
        about: The grant or exchange id (empty if there are several), what was changed, or the role
            of the user who signed in. For a token: the SHA-256 hash of its name, the Unix time in
            milliseconds up to which the affected tokens were created, and the time at which they
            end, or 0 for at once.
        reason: The justification, without personal data. Empty if none was given.
    """

    act: Identifier
    about: Annotated[
        tuple[Annotated[str, Meta(min_length=1, max_length=ABOUT_LENGTH_MAX)], ...],
        Meta(max_length=ABOUT_MAX),
    ]
    reason: Annotated[str, Meta(max_length=500)]


def record_event(context: Context, body: AdminEvent) -> Refusal | None:
    """Accept an admin event. The ledger itself is the log, so the state does not change."""
    del context, body
    return None
