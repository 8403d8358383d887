"""Stores the pages rendered for form submissions, for the Post/Redirect/Get pattern.

A rejected form is redisplayed with its input. The browser is redirected to the stored page, so
going back or reloading never prompts the user to resubmit the form.
"""

import secrets
from dataclasses import dataclass
from threading import Lock

from ledger.quotas import FairEvictionIndex, select_eviction

QUERY_PARAMETER = "result"
"""The query parameter that contains the key of a stored page."""

COUNT_MAX = 1_000
BYTES_MAX = 32 * 1024 * 1024
"""Limits on the stored pages of all users together."""


@dataclass(frozen=True, slots=True)
class RenderedPage:
    """A rendered page. It counts against the quota of `user`, and only its session may fetch it."""

    user: str
    session_id: str
    status: int
    body: bytes


class RenderedPageStore:
    """A bounded, thread-safe store of the latest rendered pages."""

    def __init__(self) -> None:
        """Create an empty store."""
        self._lock = Lock()
        self._pages: dict[str, RenderedPage] = {}
        self._quotas: FairEvictionIndex[str, str] = FairEvictionIndex(
            count_max=COUNT_MAX, size_max=BYTES_MAX
        )

    def add(self, page: RenderedPage) -> str:
        """Store a page and return its key. If full, evict the same user's pages first."""
        key = secrets.token_urlsafe(12)
        with self._lock:
            evicted = self._quotas.add(key, page.user, len(page.body))
            while key in evicted and self._pages:  # the new page did not fit, so make room for it
                owners = {stored_key: stored.user for stored_key, stored in self._pages.items()}
                own_pages = {
                    stored_key: user for stored_key, user in owners.items() if user == page.user
                }
                oldest = select_eviction(own_pages or owners)
                self._quotas.remove(oldest)
                del self._pages[oldest]
                evicted = self._quotas.add(key, page.user, len(page.body))
            self._pages[key] = page
            for stored_key in evicted:
                del self._pages[stored_key]
        return key

    def find(self, key: str, session_id: str) -> RenderedPage | None:
        """Return a stored page, or None if it was evicted or belongs to another session."""
        page = self._pages.get(key)
        return page if page is not None and page.session_id == session_id else None
