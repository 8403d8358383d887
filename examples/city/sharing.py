"""Requests data from other departments. Each call is one exchange, with one grant and receipt."""

import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import httpx2
from concordat_client import AsyncClient, ConcordatError, ExchangeResult, Grant

RETRY_PERIOD_S = 3.0
"""How long a failed request is retried. A user is waiting, so an error beats a long delay."""

GRANT_CACHE_S = 5.0
"""How long a list of grants is reused, and so how soon an amended or renewed grant is noticed."""


class NoGrant(Exception):
    """No grant currently allows the request."""


class Sharing:
    """Wraps one application's node client, and caches the terms of its grants for display."""

    def __init__(self, node: AsyncClient) -> None:
        """Use a client with the application's token, which sees only the grants that name it."""
        self.node = node
        self._grants: dict[str, Grant] = {}
        self._expires_s = 0.0

    async def get_grant(self, dataset: str) -> Grant:
        """Return the application's grant on a dataset, given as `publisher/name`.

        Raises:
            NoGrant: No such grant currently allows exchanges.
        """
        if dataset not in self._grants or time.monotonic() > self._expires_s:
            self._grants = {
                f"{grant['provider']}/{grant['dataset']}": grant
                async for grant in self.node.list_grants(status="approved")
                if grant["allows_exchange"]
            }
            self._expires_s = time.monotonic() + GRANT_CACHE_S
        try:
            return self._grants[dataset]
        except KeyError:
            raise NoGrant(dataset) from None

    async def query(
        self,
        dataset: str,
        *,
        case: str,
        where: Mapping[str, Any],
        required: Collection[str] = (),
        actor: str | None = None,
    ) -> ExchangeResult:
        """Fetch the rows that match `where`.

        Args:
            case: The case number, by which the department can look up the exchange later.
            required: Fields that the grant must include. A provider may approve fewer than were
                requested.
            actor: The official who will see the rows. The person's access log says that one did.

        Raises:
            NoGrant: The grant is missing, no longer valid, or lacks a required field.
        """
        grant = await self.get_grant(dataset)
        if missing := set(required) - set(grant["fields"]):
            self._grants.clear()
            raise NoGrant(f"{dataset}: {', '.join(sorted(missing))} not granted")
        with self._detect_ended_grant(dataset):
            query = {"where": dict(where)}
            return await self.node.exchange(dataset, case=case, query=query, actor=actor)

    async def call(self, service: str, path: str, **options: Any) -> httpx2.Response:
        """Call a service with `AsyncClient.call`'s options.

        Raises:
            NoGrant: The grant is missing or no longer valid.
        """
        await self.get_grant(service)
        with self._detect_ended_grant(service):
            return await self.node.call(service, path, **options)

    @contextmanager
    def _detect_ended_grant(self, dataset: str) -> Iterator[None]:
        try:
            yield
        except ConcordatError as error:
            if not error.code.startswith("grant-") and error.code != "dataset-withdrawn":
                raise
            self._grants.clear()
            raise NoGrant(f"{dataset}: {error.code}") from None


def is_refusal(error: Exception) -> bool:
    """Return True if a node has refused a request, so that repeating it will not help."""
    return getattr(error, "status", None) in (400, 401, 403, 404, 409, 410, 422)


def first_row(result: ExchangeResult) -> dict[str, Any]:
    """Return the first row of a result, or an empty dictionary if there is none."""
    return next((dict(row) for row in result), {})
