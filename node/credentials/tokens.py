"""Bearer tokens: who may ask this node for what. The node keeps only their hashes.

| role       | may                                                                     |
|------------|-------------------------------------------------------------------------|
| `app`      | exchange data, read the catalogue and grants                             |
| `steward`  | what an app may; publish datasets, request and decide grants             |
| `delegate` | propose, vote and change the department's record keys, in its name       |
| `auditor`  | read everything on the ledger                                            |
| `operator` | see the node's state and metrics                                         |
| `portal`   | show people the uses of their data, once they have signed in             |

All but `portal` may read the ledger.

A token is 32 random bytes. Its file holds the SHA-256 of it, so the file lets nobody in. If the
file becomes unreadable, a running node keeps the tokens that it read last.
"""

import fcntl
import hmac
import json
import os
import re
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from hashlib import sha256
from pathlib import Path
from shlex import quote

import structlog

from node.errors import ConfigInvalid
from node.roles import Role
from node.system.files import unavailable, write_whole

PREFIX = "cct_"

log = structlog.get_logger("concordat")


@dataclass(frozen=True, slots=True)
class Token:
    """One token. name: for people, and the actor of the token's records.

    expires_at_ms: Unix time. datasets: "publisher/name" of those that exchanges may use, empty for
    all.
    """

    name: str
    role: Role
    sha256: str
    expires_at_ms: int
    datasets: tuple[str, ...] = ()


class Tokens:
    """The token file, read again when it changes.

    path: of the file; it may be set anew. gone: tokens that counted here and do so no more.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self._stamp: tuple[int, int, int] | None = None
        self._tokens: dict[str, Token] = {}
        self._fault = ""
        self.gone: set[Token] = set()

    def find(self, secret: str) -> Token | None:
        """Return the token of this secret, expired or not. Returns None if it is unknown."""
        return self.known(_digest(secret))

    def known(self, digest: str) -> Token | None:
        """Return the token whose secret has this SHA-256 (hexadecimal), expired or not, or None.

        If the file is unreadable, logs the fault once and uses the tokens read last.
        """
        try:
            self._refresh()
            self._fault = ""
        except ConfigInvalid as error:
            if str(error) != self._fault:
                self._fault = str(error)
                log.error("the tokens read last count", why=self._fault, remedy=error.remedy)
        found = self._tokens.get(digest)
        if found is not None and hmac.compare_digest(found.sha256, digest):
            return found
        return None

    def still_count(self, token: Token, now_ms: int) -> bool:
        """Return True if a token that was found before has neither changed nor expired since."""
        return self.known(token.sha256) == token and now_ms < token.expires_at_ms

    def all(self) -> tuple[Token, ...]:
        """Return all tokens, by name."""
        self._refresh()
        return tuple(sorted(self._tokens.values(), key=lambda token: token.name))

    def add(
        self, *, name: str, role: Role, expires_at_ms: int, datasets: tuple[str, ...] = ()
    ) -> str:
        """Make a token and return its secret, which is not kept. Raises ConfigInvalid for a taken
        name, or a dataset that is not "publisher/name"."""
        for dataset in datasets:
            if re.fullmatch("[a-z0-9-]+/[a-z0-9-]+", dataset) is None:
                raise ConfigInvalid(
                    f"{dataset!r} names no dataset",
                    remedy="Write publisher/name: --dataset civil-affairs/residents",
                )
        with self._alone():
            if any(token.name == name for token in self._tokens.values()):
                command = f"concordat-node token revoke {quote(name)}"
                raise ConfigInvalid(
                    f"there is a token named {name} already",
                    remedy=f"Choose another name, or first run `{command}`.",
                )
            secret = PREFIX + secrets.token_urlsafe(32)
            token = Token(name, role, _digest(secret), expires_at_ms, datasets)
            self._write([*self._tokens.values(), token])
            return secret

    def revoke(self, name: str) -> bool:
        """Remove a token. Returns False if there was none."""
        with self._alone():
            kept = [token for token in self._tokens.values() if token.name != name]
            if len(kept) == len(self._tokens):
                return False
            self._write(kept)
            return True

    @contextmanager
    def _alone(self) -> Iterator[None]:
        """Lock the file against changes by any process, and read it again."""
        try:
            folder = os.open(self.path.parent, os.O_RDONLY)
        except OSError as error:
            raise unavailable(error) from None
        try:
            fcntl.flock(folder, fcntl.LOCK_EX)
            self._refresh()
            yield
        finally:
            os.close(folder)

    def _refresh(self) -> None:
        try:
            status = self.path.stat()
        except FileNotFoundError:
            self._replace({}, None)
            return
        except OSError as error:
            raise ConfigInvalid(f"{self.path} is unreadable: {error.strerror}") from None
        if status.st_mode & 0o077:
            raise ConfigInvalid(
                f"{self.path} can be read by others", remedy=f"chmod 600 {self.path}"
            )
        stamp = (status.st_mtime_ns, status.st_size, status.st_ino)
        if stamp == self._stamp:
            return
        try:
            entries = json.loads(self.path.read_text(encoding="utf-8"))
            tokens = [
                Token(
                    name=str(entry["name"]),
                    role=entry["role"],
                    sha256=str(entry["sha256"]),
                    expires_at_ms=int(entry["expires_at_ms"]),
                    datasets=tuple(entry["datasets"]),
                )
                for entry in entries
            ]
        except (OSError, ValueError, KeyError, TypeError) as error:
            raise ConfigInvalid(f"{self.path} is unreadable: {error}") from None
        self._replace({token.sha256: token for token in tokens}, stamp)

    def _replace(self, tokens: dict[str, Token], stamp: tuple[int, int, int] | None) -> None:
        self.gone |= set(self._tokens.values()).difference(tokens.values())
        self._tokens, self._stamp = tokens, stamp

    def _write(self, tokens: list[Token]) -> None:
        content = json.dumps([asdict(token) for token in tokens], indent=1)
        write_whole(self.path, content.encode(), mode=0o600)
        self._stamp = None
        self._refresh()


def holder(department: str, name: str) -> str:
    """Return the name under which a token's requests are counted, apart for each department."""
    return f"{name} of {department}"


def _digest(secret: str) -> str:
    return sha256(secret.encode()).hexdigest()
