"""Bearer tokens for API authentication. The node stores only their hashes.

| role       | permissions                                                              |
|------------|--------------------------------------------------------------------------|
| `app`      | read the catalogue; see and use the grants that name its application     |
| `steward`  | publish datasets; request, decide and use grants                         |
| `delegate` | propose, vote and change record keys on the department's behalf          |
| `auditor`  | read everything on the ledger                                            |
| `dpo`      | read like all staff; create access reports for data subjects             |
| `operator` | read the node's status and metrics                                       |
| `portal`   | show signed-in data subjects the access log of their data                |
| `reporter` | report exchanges of datasets that are delivered outside the nodes        |

All staff (`node.roles.READER_ROLES`) may read the ledger. `node.web.http.admission` authenticates
each request, `node.web.http.authorization` checks its role, and `node.web.handlers.scope` what it
refers to.

A token is 32 random bytes. The token file contains its SHA-256 hash, so reading the file grants no
access. If the file becomes unreadable, a running node keeps using the tokens that it last loaded.

Each name has one current token. After a rotation, the file also has the replaced token, with an
earlier expiry, so that its user has time to switch. A revocation or rotation also leaves an
*ending* (`node.web.token_endings`), which applies whatever the token file says.
"""

import fcntl
import hmac
import json
import os
import re
import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, replace
from hashlib import sha256
from pathlib import Path
from shlex import quote

import msgspec
import structlog

from common.file_limits import TOKENS_FILE
from common.text_files import read_text_file
from contracts.calendars import DAY_MS
from ledger.codec import text_error
from ledger.errors import InvalidText, check_version
from ledger.types import Identifier
from node.errors import ConfigInvalid
from node.roles import Role
from node.system.files import check_private, unavailable, write_atomically
from node.system.trusted_time import system_time_ms
from node.web.token_endings import Ending, EndingStore, LedgerProgress, endings_path, hash_name

FILE_VERSION = 1
"""The version of the token file. A new restriction needs a new one: unknown members are ignored."""

PREFIX = "cct_"

CREDENTIAL_WARNING_MS = 14 * DAY_MS
"""How long before a token or certificate expires the warnings about it start."""

log = structlog.get_logger("concordat")


@dataclass(frozen=True, slots=True)
class Token:
    """An entry in the token file.

    Attributes:
        name: A human-readable name, which is also the actor of the token's records.
        expires_at_ms: Unix time of expiry.
        datasets: The datasets that it is limited to, as "publisher/name". Empty for all.
        application: The application that a token of the role `app` belongs to, by default the
            token's name. None for all other roles.
        created_at_ms: Unix time of creation, or 0 if it is unknown. It is later than the earlier
            endings of its name, even if a clock was wrong.
        is_replaced: Whether the token has been rotated, so that another one has its name.
    """

    name: str
    role: Role
    sha256: str
    expires_at_ms: int
    datasets: tuple[str, ...] = ()
    application: str | None = None
    created_at_ms: int = 0
    is_replaced: bool = False

    def __post_init__(self) -> None:
        if self.role == "app" and self.application is None:
            object.__setattr__(self, "application", self.name)

    @property
    def is_restricted(self) -> bool:
        """Whether the token is limited to some datasets or to one application."""
        return bool(self.datasets) or self.application is not None

    def expires_soon(self, now_ms: int) -> bool:
        """Return whether the token expires within `CREDENTIAL_WARNING_MS`, or has expired."""
        return self.expires_at_ms <= now_ms + CREDENTIAL_WARNING_MS

    def is_same_as(self, other: Token) -> bool:
        """Compare, ignoring what a rotation changes: it must not interrupt running requests."""
        return self == replace(
            other, expires_at_ms=self.expires_at_ms, is_replaced=self.is_replaced
        )

    def covers(self, dataset: str) -> bool:
        """Return whether a dataset ("publisher/name") is within the token's scope."""
        return not self.datasets or dataset in self.datasets


class TokenStore:
    """The token file, which is reloaded whenever it changes, with the endings applied to it.

    Attributes:
        path: The file's location. It may be reassigned.
        endings: The revocations and rotations, including those made at other nodes.
        removed: Tokens that were loaded earlier and have since been revoked or changed.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.endings = EndingStore()
        self._file_version: tuple[int, ...] | None = None
        self._tokens: dict[str, Token] = {}
        self._last_error = ""
        self.removed: set[Token] = set()

    def find(self, secret: str) -> Token | None:
        """Return the token with this secret, even if it has expired, or None if it is unknown."""
        return self.find_by_digest(_digest(secret))

    def find_by_digest(self, digest: str) -> Token | None:
        """Return the token with this hexadecimal SHA-256 hash, even if it has expired, or None.

        If the file is unreadable, this logs the error once and uses the tokens last loaded.
        """
        self._try_refresh()
        token = self._tokens.get(digest)
        if token is not None and hmac.compare_digest(token.sha256, digest):
            return self._apply_endings(token)
        return None

    def list_applications(self) -> set[str]:
        """Return the applications that have a token, even one that has expired."""
        self._try_refresh()
        return {token.application for token in self._list_tokens() if token.application}

    def compute_digest(self) -> str:
        """Return a digest of the tokens in effect, whatever the order and format of the file."""
        self._try_refresh()
        entries = {
            token.sha256: replace(token, datasets=tuple(sorted(token.datasets)))
            for token in self._list_tokens()
        }
        return sha256(msgspec.json.encode(entries, order="sorted")).hexdigest()

    def list_endings(self) -> frozenset[Ending]:
        """Return all endings. If their file is unreadable, return those last loaded."""
        self._try_refresh()
        with suppress(ConfigInvalid):  # `all` raises it, and so fails a health check
            self.endings.load(endings_path(self.path))
        return self.endings.all()

    def save_endings(self, progress: LedgerProgress) -> None:
        """Save all endings, and which of them are on the ledger. Blocks. Raises NodeError."""
        with self._locked():
            self.endings.save(endings_path(self.path), progress)

    def _try_refresh(self) -> None:
        try:
            self._refresh()
            self._last_error = ""
        except ConfigInvalid as error:
            if str(error) != self._last_error:
                self._last_error = str(error)
                log.error(
                    "cannot reload the token file, using the tokens last loaded",
                    error=self._last_error,
                    remedy=error.remedy,
                )

    def is_still_valid(self, token: Token, now_ms: int) -> bool:
        """Return True if a previously loaded token is unchanged or rotated, and has not expired."""
        stored = self.find_by_digest(token.sha256)
        return stored is not None and stored.is_same_as(token) and now_ms < stored.expires_at_ms

    def all(self, *, include_replaced: bool = False) -> tuple[Token, ...]:
        """Return the current token of each name, sorted by name.

        Args:
            include_replaced: Whether each is followed by the tokens that it has replaced.
        """
        self._refresh()
        self.endings.load(endings_path(self.path))
        tokens = [x for x in self._list_tokens() if include_replaced or not x.is_replaced]
        return tuple(sorted(tokens, key=lambda token: (token.name, token.is_replaced)))

    def add(
        self,
        *,
        name: str,
        role: Role,
        expires_at_ms: int,
        datasets: tuple[str, ...] = (),
        application: str | None = None,
    ) -> str:
        """Create a token and return its secret, which is not stored.

        Raises:
            ConfigInvalid: The name is invalid or taken, or a dataset or the application is invalid
                or does not apply to the role.
        """
        if (error := text_error(name)) is not None:  # it is the actor of the token's records
            raise ConfigInvalid(f"the token's name: {error}", remedy=InvalidText.remedy)
        secret = _generate_secret()
        new_token = Token(name, role, _digest(secret), expires_at_ms, datasets, application)
        _validate_restrictions(new_token)
        with self._locked():
            if self._list_named(name):
                command = f"concordat-node token rotate {quote(name)}"
                raise ConfigInvalid(
                    f"a token named {name} already exists",
                    remedy=f"To renew it, run `{command}`. To change its role or scope, revoke it "
                    "first. For another user, choose another name.",
                )
            new_token = replace(new_token, created_at_ms=self._next_timestamp_ms(name))
            self._write([*self._list_tokens(), new_token])
            return secret

    def rotate(self, name: str, *, expires_at_ms: int, overlap_ms: int) -> str | None:
        """Replace a token, even an expired one, by one with the same name and permissions.

        Args:
            expires_at_ms: Unix time at which the new token expires.
            overlap_ms: How much longer the earlier tokens of this name work at most.

        Returns:
            The new secret, or None if there is no such token.
        """
        secret, now_ms = _generate_secret(), system_time_ms()
        with self._locked():
            if not (named := self._list_named(name)):
                return None
            # After a rotation at another node, this one may have only the replaced token.
            current = min(named, key=lambda token: token.is_replaced)
            self._end(name, ends_at_ms=now_ms + overlap_ms if overlap_ms else 0)
            new_token = replace(
                current,
                sha256=_digest(secret),
                expires_at_ms=expires_at_ms,
                created_at_ms=self._next_timestamp_ms(name),
                is_replaced=False,
            )
            kept = [x for x in self._list_tokens() if x.name != name or x.expires_at_ms > now_ms]
            self._write([*kept, new_token])
            return secret

    def revoke(self, name: str) -> bool:
        """End all tokens of a name. Return False if this node has none.

        A name that has ended before is ended again, because another node may have a newer token.
        """
        with self._locked():
            was_found = bool(self._list_named(name))
            if was_found or self.endings.find(name):
                self._end(name, ends_at_ms=0)
                self._write(self._list_tokens())
            return was_found

    def _end(self, name: str, *, ends_at_ms: int) -> None:
        self.endings.add([Ending(hash_name(name), self._next_timestamp_ms(name), ends_at_ms)])
        self.endings.save(endings_path(self.path), self.endings.stored.progress)

    def _next_timestamp_ms(self, name: str) -> int:
        """Return the time, but later than all tokens and endings of a name: a Lamport timestamp."""
        earlier_ms = [token.created_at_ms for token in self._list_named(name)]
        earlier_ms += [ending.created_until_ms for ending in self.endings.find(name)]
        return max(system_time_ms(), max(earlier_ms, default=0) + 1)

    def _list_named(self, name: str) -> list[Token]:
        return [token for token in self._list_tokens() if token.name == name]

    def _list_tokens(self) -> list[Token]:
        return list(filter(None, map(self._apply_endings, self._tokens.values())))

    def _apply_endings(self, token: Token) -> Token | None:
        """Return a token as its rotations have left it, or None if it has ended without overlap."""
        ends_at_ms = self._find_end_ms(token)
        if ends_at_ms is None:
            return token
        if ends_at_ms == 0:
            return None
        return replace(token, expires_at_ms=min(token.expires_at_ms, ends_at_ms), is_replaced=True)

    def _find_end_ms(self, token: Token) -> int | None:
        endings = self.endings.find(token.name)
        times_ms = (x.ends_at_ms for x in endings if token.created_at_ms <= x.created_until_ms)
        return min(times_ms, default=None)

    @contextmanager
    def _locked(self) -> Iterator[None]:
        """Lock the file against changes by other processes, and reload it."""
        try:
            directory = os.open(self.path.parent, os.O_RDONLY)
        except OSError as error:
            raise unavailable(error) from None
        try:
            fcntl.flock(directory, fcntl.LOCK_EX)
            self._refresh()
            self.endings.load(endings_path(self.path))
            yield
        finally:
            os.close(directory)

    def _refresh(self) -> None:
        try:
            status = self.path.stat()
            file_version = (status.st_ctime_ns, status.st_size, status.st_ino, status.st_mode)
            if file_version == self._file_version:
                return
            check_private(self.path, ConfigInvalid)
        except FileNotFoundError:
            self._replace({}, None)
            return
        except OSError as error:
            raise ConfigInvalid(f"{self.path} is unreadable: {error.strerror}") from None
        try:
            content = json.loads(read_text_file(self.path, TOKENS_FILE))
            version = content["version"] if isinstance(content, dict) else 0
            check_version(str(self.path), version, FILE_VERSION, ConfigInvalid)
            tokens = [
                Token(
                    name=str(entry["name"]),
                    role=entry["role"],
                    sha256=str(entry["sha256"]),
                    expires_at_ms=int(entry["expires_at_ms"]),
                    datasets=tuple(entry["datasets"]),
                    application=entry.get("application"),
                    created_at_ms=int(entry.get("created_at_ms", 0)),
                    is_replaced=bool(entry.get("is_replaced", False)),
                )
                for entry in content["tokens"]
            ]
        except OSError as error:
            raise ConfigInvalid(
                f"{self.path} is unreadable: {error.strerror}; a running node keeps its old tokens",
                remedy=unavailable(error).remedy,
            ) from None
        except (ValueError, KeyError, TypeError, RecursionError) as error:
            raise ConfigInvalid(f"{self.path} is unreadable: {error}") from None
        try:
            self.endings.load(endings_path(self.path))
        finally:  # a damaged file of endings must not keep a removed token alive
            self._replace({token.sha256: token for token in tokens}, file_version)

    def _replace(self, tokens: dict[str, Token], file_version: tuple[int, ...] | None) -> None:
        self.removed |= set(self._tokens.values()).difference(tokens.values())
        self._tokens, self._file_version = tokens, file_version

    def _write(self, tokens: list[Token]) -> None:
        write_token_file(self.path, tokens)
        self._file_version = None
        self._refresh()


def write_token_file(path: Path, tokens: list[Token]) -> None:
    """Replace a token file. Use `TokenStore` to change one that may be in use."""
    content = {"version": FILE_VERSION, "tokens": [asdict(token) for token in tokens]}
    write_atomically(path, json.dumps(content, indent=1).encode(), mode=0o600)


def _validate_restrictions(token: Token) -> None:
    for dataset in token.datasets:
        if re.fullmatch("[a-z0-9-]+/[a-z0-9-]+", dataset) is None:
            raise ConfigInvalid(
                f"{dataset!r} is not a valid dataset name",
                remedy="Use the form publisher/name, as in --dataset civil-affairs/residents",
            )
    if token.datasets and token.role == "portal":
        raise ConfigInvalid(
            "a portal token cannot be limited to datasets, because access logs must be complete",
            remedy="Omit --dataset.",
        )
    if token.application is None:
        return
    if token.role != "app":
        raise ConfigInvalid(
            f"a token of the role {token.role} belongs to no application",
            remedy="Omit --application, or use --role app.",
        )
    try:
        msgspec.convert(token.application, Identifier)
    except msgspec.ValidationError:
        raise ConfigInvalid(
            f"{token.application!r} is not a valid application name",
            remedy="Use up to 64 lower-case letters, digits and hyphens: --application bus-passes",
        ) from None


def principal_key(department: str, name: str) -> str:
    """Return the key for a token's concurrency and rate limits, unique across departments."""
    return f"{name} of {department}"


def _generate_secret() -> str:
    return PREFIX + secrets.token_urlsafe(32)


def _digest(secret: str) -> str:
    return sha256(secret.encode()).hexdigest()
