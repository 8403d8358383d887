"""Browser sessions.

A session is stored in a cookie that is signed with a per-process key, so a restart ends them all.
A token-based session ends with its token. A single sign-on session lapses unless the identity
provider keeps confirming it (`node.web.console.single_sign_on`). A lapsed session authorizes
nothing, but still identifies the user's forms.
"""

import secrets
from collections import Counter
from dataclasses import dataclass
from hashlib import sha256
from threading import Lock
from typing import NamedTuple

import msgspec
from cachetools import LRUCache
from itsdangerous import BadData, Signer, URLSafeSerializer

from node.roles import READER_ROLES
from node.web.handlers.context import DepartmentContext
from node.web.tokens import Token, principal_key

SESSION_COOKIE = "concordat-session"

SESSION_LIFETIME_MS = 10 * 3_600_000
"""Maximum session lifetime: one working day."""

CONFIRMATION_LIFETIME_MS = 15 * 60_000
"""How long the identity provider's statement about an account and its roles is relied on."""

CONFIRMATION_MARGIN_MS = 60_000
"""How much earlier a session lapses for pages, so that their scripts can still fetch proofs."""

CONFIRMATIONS_MAX = 100_000
"""Maximum number of stored confirmations. A session whose confirmation is evicted lapses."""

REVOKED_MAX = 10_000
"""Maximum number of signed-out sessions in the revocation list.

When the list is full, all existing sessions of the user with the most entries are revoked together.
"""


class CookieSigner:
    """Signs cookies and derives CSRF tokens with HMAC-SHA-256, under a key of this process."""

    def __init__(self) -> None:
        """Generate the key."""
        self._key = secrets.token_bytes(32)

    def dumps(self, content: object) -> str:
        """Serialize and sign a value. It is not encrypted, and is valid only for its own type."""
        return self._serializer(type(content)).dumps(msgspec.to_builtins(content))

    def loads[T](self, cookie: str, expected: type[T]) -> T | None:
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
    """The content of a session cookie.

    Attributes:
        digest: SHA-256 of the token, or "" after an OpenID Connect sign-in.
        actor: The user's name on the ledger.
        name: The display name.
        roles: The roles that the user may switch between. The first is active.
    """

    session_id: str
    started_at_ms: int
    department: str
    digest: str
    actor: str
    name: str
    roles: tuple[str, ...]
    expires_at_ms: int

    @property
    def user(self) -> str:
        """The user's identifier, which is the same in all of their sessions."""
        return principal_key(self.department, self.actor)


@dataclass(frozen=True, slots=True)
class Session:
    """A session that has not ended.

    Attributes:
        token: To pass to API route functions. With single sign-on, it expires with the identity
            provider's last confirmation.
        has_lapsed: Whether the identity provider must confirm the session before it is used.
    """

    content: SessionContent
    department: DepartmentContext
    token: Token
    csrf_token: str
    has_lapsed: bool = False


class _Confirmation(NamedTuple):
    time_ms: int
    roles: tuple[str, ...]


class _Revocation(NamedTuple):
    user: str
    expires_at_ms: int


class Sessions:
    """Creates, validates and revokes the sessions of one node."""

    def __init__(self, department: DepartmentContext) -> None:
        """Generate a signing key and start with an empty revocation list."""
        self._department = department
        self.signer = CookieSigner()
        self._lock = Lock()
        self._revoked: dict[str, _Revocation] = {}  # by session id
        # user -> time up to which all started sessions are revoked
        self._revoked_up_to_ms: dict[str, int] = {}
        self._confirmations: LRUCache[str, _Confirmation] = LRUCache(CONFIRMATIONS_MAX)

    def start_with_token(self, secret: str) -> Session | None:
        """Start a session with an API token.

        Returns None if the token is invalid or may not read the whole ledger: pages are not
        filtered by application or dataset.
        """
        now_ms = self._department.node.clock.now_ms()
        for department in self._department.departments:
            token = department.tokens.find(secret)
            if token is None or token.role not in READER_ROLES or token.is_restricted:
                continue
            if token.expires_at_ms > now_ms:
                until_ms = min(token.expires_at_ms, now_ms + SESSION_LIFETIME_MS)
                content = SessionContent(
                    session_id=secrets.token_hex(8),
                    started_at_ms=now_ms,
                    department=department.name,
                    digest=token.sha256,
                    actor=token.name,
                    name=token.name,
                    roles=(token.role,),
                    expires_at_ms=until_ms,
                )
                return self._start(content)
        return None

    def start_with_roles(self, actor: str, name: str, roles: tuple[str, ...]) -> Session | None:
        """Start a session for a user whom the department's identity provider authenticated."""
        now_ms = self._department.node.clock.now_ms()
        content = SessionContent(
            session_id=secrets.token_hex(8),
            started_at_ms=now_ms,
            department=self._department.name,
            digest="",
            actor=actor,
            name=name[:100],
            roles=roles,
            expires_at_ms=now_ms + SESSION_LIFETIME_MS,
        )
        with self._lock:
            self._confirmations[content.session_id] = _Confirmation(now_ms, roles)
        return self._start(content)

    def confirm(self, session: Session, roles: tuple[str, ...]) -> None:
        """Note that the identity provider has just confirmed a user, with at least one role."""
        content = session.content
        confirmation = _Confirmation(self._department.node.clock.now_ms(), roles)
        with self._lock:
            self._confirmations[content.session_id] = confirmation
        if content.roles[0] not in roles:
            session.department.pending_sign_ins.add((content.actor, roles[0]))

    def switch_role(self, session: Session, role: str) -> Session | None:
        """Return the session with another active role, or None if the user does not have it."""
        content = session.content
        if role not in content.roles:
            return None
        roles = (role, *(other for other in content.roles if other != role))
        return self._start(msgspec.structs.replace(content, roles=roles))

    def cookie(self, session: Session) -> str:
        """Return the signed cookie value for a session."""
        return self.signer.dumps(session.content)

    def find(self, cookie: str) -> Session | None:
        """Return the session in a cookie, or None if it is invalid, expired or revoked."""
        content = self.signer.loads(cookie, SessionContent)
        if content is None or content.session_id in self._revoked:
            return None
        if content.started_at_ms <= self._revoked_up_to_ms.get(content.user, -1):
            return None
        return self._open(content)

    def revoke(self, session: Session) -> None:
        """Revoke a session, which also invalidates any copy of its cookie."""
        now_ms = self._department.node.clock.now_ms()
        content = session.content
        with self._lock:
            if len(self._revoked) >= REVOKED_MAX:
                self._revoked = {
                    key: entry
                    for key, entry in self._revoked.items()
                    if entry.expires_at_ms > now_ms
                }
            if len(self._revoked) >= REVOKED_MAX:
                top_user, _ = Counter(user for user, _ in self._revoked.values()).most_common(1)[0]
                recent = {
                    user: revoked_ms
                    for user, revoked_ms in self._revoked_up_to_ms.items()
                    if revoked_ms + SESSION_LIFETIME_MS > now_ms
                }
                self._revoked_up_to_ms = recent | {top_user: now_ms}
                self._revoked = {
                    key: entry for key, entry in self._revoked.items() if entry.user != top_user
                }
            self._revoked[content.session_id] = _Revocation(content.user, content.expires_at_ms)

    def _start(self, content: SessionContent) -> Session | None:
        """Open a new session and queue the sign-in for the admin audit log."""
        session = self._open(content)
        if session is not None:
            session.department.pending_sign_ins.add((content.actor, content.roles[0]))
        return session

    def _open(self, content: SessionContent) -> Session | None:
        """Build the session, or return None if it has expired or its token is no longer valid."""
        now_ms = self._department.node.clock.now_ms()
        if content.expires_at_ms <= now_ms:
            return None
        for department in self._department.departments:
            if department.name != content.department:
                continue
            csrf_token = self.signer.csrf_token(content.session_id)
            if not content.digest:
                content, until_ms = self._apply_confirmation(content)
                role_token = Token(content.actor, content.roles[0], "", until_ms)  # type: ignore[arg-type]
                has_lapsed = now_ms >= until_ms - CONFIRMATION_MARGIN_MS
                return Session(content, department, role_token, csrf_token, has_lapsed)
            token = department.tokens.find_by_digest(content.digest)
            if token is not None and token.expires_at_ms > now_ms:
                return Session(content, department, token, csrf_token)
        return None

    def _apply_confirmation(self, content: SessionContent) -> tuple[SessionContent, int]:
        """Return the content with the roles that were confirmed last, and when those expire."""
        with self._lock:
            latest = self._confirmations.get(content.session_id)
        if latest is None:
            return content, 0
        active_first = tuple(sorted(latest.roles, key=lambda role: role != content.roles[0]))
        content = msgspec.structs.replace(content, roles=active_first)
        return content, latest.time_ms + CONFIRMATION_LIFETIME_MS
