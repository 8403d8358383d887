"""Keeps console sessions in step with the department's identity provider.

A session lapses unless the provider confirms its account and roles every 15 minutes:

1. The first request of a lapsed session redeems its refresh token, and then proceeds.
2. Without a usable refresh token, the browser signs in again (`login.render_sign_in`). If the same
   user comes back, the session continues, so the forms in all of its tabs stay valid.
3. Until either succeeds, the session authorizes nothing, also if the provider is unreachable.
"""

import asyncio
from dataclasses import dataclass

from cachetools import TTLCache

from node.system.futures import shield
from node.web.console.oidc import ConsoleOpenIdClient, OpenIdUser, TokenResponse
from node.web.console.sessions import SESSION_LIFETIME_MS, Session, Sessions

TOKENS_BYTES_MAX = 32 * 1024 * 1024
"""Total size of the provider's tokens that are kept. They do not fit in a cookie.

A session whose tokens are evicted has to sign in again, and to confirm its sign-out.
"""


@dataclass(slots=True)
class _ProviderSession:
    """A console session's tokens from the provider.

    Attributes:
        refresh: The latest use of `refresh_token`. Concurrent requests share it, because a provider
            may accept each refresh token only once.
        has_redirected: Whether the browser has been sent to the provider since the session lapsed.
    """

    id_token: str
    refresh_token: str
    refresh: asyncio.Task[None] | None = None
    has_redirected: bool = False


class SingleSignOn:
    """Starts, confirms and ends the sessions of the provider's users. Not thread-safe."""

    def __init__(self, client: ConsoleOpenIdClient, sessions: Sessions) -> None:
        """Start without any tokens."""
        self.client = client
        self._sessions = sessions
        self._by_session_id: TTLCache[str, _ProviderSession] = TTLCache(
            TOKENS_BYTES_MAX,
            SESSION_LIFETIME_MS / 1000,
            getsizeof=lambda entry: len(entry.id_token) + len(entry.refresh_token),
        )

    def sign_in(
        self, user: OpenIdUser, tokens: TokenResponse, previous: Session | None
    ) -> Session | None:
        """Continue the browser's previous session if it is this user's, and otherwise replace it.

        Returns:
            The session, or None if the user has no role.
        """
        session: Session | None
        if previous and not previous.content.digest and previous.content.actor == user.actor:
            self._sessions.confirm(previous, user.roles)
            session = previous
        else:
            if previous is not None:
                self._sessions.revoke(previous)
            if not user.roles:
                return None
            session = self._sessions.start_with_roles(user.actor, user.name, user.roles)
            assert session is not None, "a new session has not expired"
        entry = _ProviderSession(tokens.id_token, tokens.refresh_token)
        self._by_session_id[session.content.session_id] = entry
        return session

    async def refresh(self, session: Session) -> None:
        """Ask the provider to confirm a lapsed session, if it has a refresh token.

        Raises:
            Problem: The provider is unreachable, or its response is invalid.
        """
        entry = self._by_session_id.get(session.content.session_id)
        if entry is None:
            return
        if entry.refresh_token and (entry.refresh is None or entry.refresh.done()):
            entry.refresh = asyncio.create_task(self._refresh(session, entry))
        if entry.refresh is not None:
            await shield(entry.refresh)

    def claim_redirect(self, session: Session) -> bool:
        """Return True if a lapsed session's browser should be sent to the provider unasked.

        That happens only once, so a user whom the provider does not send back can still reach the
        sign-in page, and several tabs do not overwrite each other's state cookie.
        """
        entry = self._by_session_id.get(session.content.session_id)
        if entry is None or entry.refresh_token or entry.has_redirected:
            return False
        entry.has_redirected = True
        return True

    def sign_out(self, session: Session | None) -> str | None:
        """Forget a session's tokens, and return the provider's logout URL, if it has one."""
        entry = self._by_session_id.pop(session.content.session_id, None) if session else None
        return self.client.sign_out_url(entry.id_token if entry else None)

    async def _refresh(self, session: Session, entry: _ProviderSession) -> None:
        tokens = await self.client.refresh(entry.refresh_token)
        if tokens is not None:
            entry.refresh_token = tokens.refresh_token or entry.refresh_token
            user = await self.client.get_user(tokens)
            if user.actor == session.content.actor:  # a user without a role has no pseudonym
                entry.id_token = tokens.id_token
                self._sessions.confirm(session, user.roles)
                return
        # The account may be closed, or merely idle for too long. Only a sign-in can tell.
        entry.refresh_token = ""
