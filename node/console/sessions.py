"""Sessions of people in the browser, and the pauses after wrong tokens.

A cookie holds its session, and a key of this process signs it. So sessions cost the node no memory,
and a restart ends them all. A token's session ends with the token.
"""

import asyncio
import secrets
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from hashlib import sha256
from threading import Lock
from typing import Any, TypeVar

import msgspec
from cachetools import LRUCache
from itsdangerous import BadData, Signer, URLSafeSerializer

from node.credentials.tokens import Token, holder
from node.roles import READERS
from node.tasks.department import Department

T = TypeVar("T")

COOKIE = "concordat-session"

SESSION_MS = 10 * 3_600_000
"""Longest session: a working day."""

ENDED_MAX = 10_000
"""Limit of the sessions that are remembered as signed out.

Beyond it, all sessions end that the person with most of them has begun so far.
"""


class CookieSigner:
    """Signs cookies and derives CSRF tokens with HMAC-SHA-256, under a key of this process."""

    def __init__(self) -> None:
        """Generate the key."""
        self._key = secrets.token_bytes(32)

    def dumps(self, content: object) -> str:
        """Serialize and sign a value. It is not encrypted, and is valid only for its own type."""
        return self._serializer(type(content)).dumps(msgspec.to_builtins(content))

    def loads(self, cookie: str, expected: type[T]) -> T | None:
        """Return the content of a cookie, or None unless this signer signed it for that type."""
        try:
            return msgspec.convert(self._serializer(expected).loads(cookie), expected)
        except BadData:
            return None

    def csrf_token(self, session_id: str) -> str:
        """Return the CSRF token of a session."""
        signer = Signer(self._key, salt="csrf", digest_method=sha256)
        return signer.get_signature(session_id).decode()

    def _serializer(self, content_type: type) -> URLSafeSerializer:
        salt = f"cookie:{content_type.__name__}"
        return URLSafeSerializer(self._key, salt=salt, signer_kwargs={"digest_method": sha256})


class SessionContent(msgspec.Struct, array_like=True, frozen=True):
    """The content of a session's cookie.

    digest: SHA-256 of the token, "" if the department's provider let the person in. actor: the name
    on the ledger. name: shown to the person. roles: which the person may take; the first one counts
    now.
    """

    session_id: str
    began_at_ms: int
    department: str
    digest: str
    actor: str
    name: str
    roles: tuple[str, ...]
    expires_at_ms: int

    @property
    def person(self) -> str:
        """Return whose session it is, the same for all of a person's sessions."""
        return holder(self.department, self.actor)


@dataclass(frozen=True, slots=True)
class Session:
    """An open session. token: as the routes take it. csrf_token: see `node.console.csrf`."""

    kept: SessionContent
    service: Department
    token: Token
    csrf_token: str


class Sessions:
    """The sessions at one node."""

    def __init__(self, service: Department) -> None:
        """Begin without sessions."""
        self._service = service
        self.signer = CookieSigner()
        self._lock = Lock()
        self._ended: dict[str, tuple[str, int]] = {}  # person and end, by session
        self._all_ended_ms: dict[str, int] = {}  # by person: no session counts that began before

    def with_token(self, secret: str) -> Session | None:
        """Begin a session for the holder of a token.

        Returns None if the token is not valid or may not read the ledger.
        """
        now_ms = self._service.node.clock.now_ms()
        for service in self._service.departments:
            token = service.tokens.find(secret)
            if token is None or token.role not in READERS:
                continue
            if token.expires_at_ms > now_ms:
                until_ms = min(token.expires_at_ms, now_ms + SESSION_MS)
                who = service.author.department, token.sha256, token.name, token.name
                return self._begin(
                    SessionContent(secrets.token_hex(8), now_ms, *who, (token.role,), until_ms)
                )
        return None

    def with_roles(self, actor: str, name: str, roles: tuple[str, ...]) -> Session | None:
        """Begin a session for a person whom the department's provider let in."""
        now_ms = self._service.node.clock.now_ms()
        who = self._service.author.department, "", actor, name[:100]
        return self._begin(
            SessionContent(secrets.token_hex(8), now_ms, *who, roles, now_ms + SESSION_MS)
        )

    def in_role(self, session: Session, role: str) -> Session | None:
        """Return the session with another of its roles, or None if it does not have that one."""
        kept = session.kept
        if role not in kept.roles:
            return None
        roles = (role, *(each for each in kept.roles if each != role))
        return self._begin(msgspec.structs.replace(kept, roles=roles))

    def cookie(self, session: Session) -> str:
        """Return the cookie that holds a session."""
        return self.signer.dumps(session.kept)

    def find(self, cookie: str) -> Session | None:
        """Return the session of a cookie, or None if it has ended."""
        kept = self.signer.loads(cookie, SessionContent)
        if kept is None or kept.session_id in self._ended:
            return None
        if kept.began_at_ms <= self._all_ended_ms.get(kept.person, -1):
            return None
        return self._open(kept)

    def end(self, session: Session) -> None:
        """End a session, also for somebody who has copied its cookie."""
        now_ms = self._service.node.clock.now_ms()
        kept = session.kept
        with self._lock:
            if len(self._ended) >= ENDED_MAX:
                self._ended = {key: one for key, one in self._ended.items() if one[1] > now_ms}
            if len(self._ended) >= ENDED_MAX:
                most, _ = Counter(person for person, _ in self._ended.values()).most_common(1)[0]
                recent = {
                    person: ended_ms
                    for person, ended_ms in self._all_ended_ms.items()
                    if ended_ms + SESSION_MS > now_ms
                }
                self._all_ended_ms = recent | {most: now_ms}
                self._ended = {key: one for key, one in self._ended.items() if one[0] != most}
            self._ended[kept.session_id] = kept.person, kept.expires_at_ms

    def _begin(self, kept: SessionContent) -> Session | None:
        """Open a session that somebody has just begun, and have that noted on the ledger."""
        session = self._open(kept)
        if session is not None:
            session.service.signed_in.add((kept.actor, kept.roles[0]))
        return session

    def _open(self, kept: SessionContent) -> Session | None:
        now_ms = self._service.node.clock.now_ms()
        if kept.expires_at_ms <= now_ms:
            return None
        for service in self._service.departments:
            if service.author.department != kept.department:
                continue
            token: Token | None = Token(kept.actor, kept.roles[0], "", kept.expires_at_ms)  # type: ignore[arg-type]
            if kept.digest:
                token = service.tokens.known(kept.digest)
            if token is not None and token.expires_at_ms > now_ms:
                return Session(kept, service, token, self.signer.csrf_token(kept.session_id))
        return None


class Pauses:
    """Pauses after wrong tokens: each next one from an address takes twice as long.

    They only slow down errors. A right token is never kept waiting, so nobody can lock others out
    who come through the same proxy.
    """

    ADDRESSES_MAX = 1_000
    """Addresses that are remembered. The one that erred longest ago is forgotten first."""

    PAUSED_MAX = 200
    """Answers that are held back at a time. Beyond it, wrong tokens are answered at once."""

    PAUSE_S_MAX = 30.0

    def __init__(self, sleep: Callable[[float], Any] = asyncio.sleep) -> None:
        """Begin without errors. sleep: a coroutine function that waits for some seconds."""
        self._wrong: LRUCache[str, int] = LRUCache(self.ADDRESSES_MAX)
        self._paused = 0
        self._sleep = sleep

    async def wrong(self, address: str) -> None:
        """Pause after a wrong token from an address."""
        tries = self._wrong.get(address, 0) + 1
        self._wrong[address] = tries
        if self._paused >= self.PAUSED_MAX:
            return
        self._paused += 1
        try:
            await self._sleep(min(2.0 ** (min(tries, 10) - 1), self.PAUSE_S_MAX))
        finally:
            self._paused -= 1

    def right(self, address: str) -> None:
        """Forget the errors of an address."""
        self._wrong.pop(address, None)
