"""Pseudonyms of people who sign in at the department's provider.

The ledger names a person by a pseudonym, and this node keeps whose it is in `people.json`. The
department can answer who decided something, and no other member can.
"""

import contextlib
import json
import threading
from pathlib import Path

from node.credentials.identity import Identity
from node.system.files import write_whole

PEOPLE_FILE = "people.json"


class Pseudonyms:
    """The people who signed in here, by pseudonym. Its methods block."""

    def __init__(self, folder: Path, identity: Identity) -> None:
        """Read the list. An unreadable one begins anew: the pseudonyms stay the same."""
        self._path = folder / PEOPLE_FILE
        self._identity = identity
        self._lock = threading.Lock()
        self._known: dict[str, dict[str, str]] = {}
        with contextlib.suppress(OSError, ValueError, TypeError):
            self._known = dict(json.loads(self._path.read_bytes()))

    def remember(self, subject: str, name: str) -> str:
        """Return a person's pseudonym. subject: issuer and subject of the identity token.

        Raises Unavailable if the list cannot be written.
        """
        actor = f"person-{self._identity.derive('person', subject.encode())[:6].hex()}"
        entry = {"subject": subject, "name": name}
        with self._lock:
            if self._known.get(actor) != entry:
                known = self._known | {actor: entry}
                write_whole(self._path, json.dumps(known, indent=1).encode(), mode=0o600)
                self._known = known
        return actor

    def name(self, actor: str) -> str:
        """Return the name behind a pseudonym, or the pseudonym if nobody has it."""
        return self._known.get(actor, {}).get("name", actor)
