"""Pseudonyms of the users who sign in through the department's identity provider.

The ledger records only a user's pseudonym, and this node stores the mapping in `people.json`. The
department can therefore find out who made a decision, but no other member can.
"""

import contextlib
import json
import threading
from pathlib import Path

from node.replication.credentials.identity import Identity
from node.system.files import write_atomically

PEOPLE_FILE = "people.json"


class Pseudonyms:
    """Maps pseudonyms to the users who have signed in at this node. Methods block."""

    def __init__(self, directory: Path, identity: Identity) -> None:
        """Load the mapping, or start empty if it is unreadable. Pseudonyms are deterministic."""
        self._path = directory / PEOPLE_FILE
        self._identity = identity
        self._lock = threading.Lock()
        self._users: dict[str, dict[str, str]] = {}
        with contextlib.suppress(OSError, ValueError, TypeError):
            self._users = dict(json.loads(self._path.read_bytes()))

    def remember(self, subject: str, name: str) -> str:
        """Record a user and return their pseudonym.

        Args:
            subject: Issuer and subject of the ID token.

        Raises:
            Unavailable: The file cannot be written.
        """
        actor = f"person-{self._identity.derive('person', subject.encode())[:6].hex()}"
        entry = {"subject": subject, "name": name}
        with self._lock:
            if self._users.get(actor) != entry:
                users = self._users | {actor: entry}
                write_atomically(self._path, json.dumps(users, indent=1).encode(), mode=0o600)
                self._users = users
        return actor

    def name(self, actor: str) -> str:
        """Return the name for a pseudonym, or the pseudonym itself if it is unknown."""
        return self._users.get(actor, {}).get("name", actor)
