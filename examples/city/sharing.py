"""Requests data from other departments. Each call is one exchange, with one grant and receipt."""

from collections.abc import Collection, Mapping
from typing import Any

from concordat_client import AsyncClient, ConcordatError, ExchangeResult, Grant


class NoGrant(Exception):
    """No grant currently allows the request."""


class Sharing:
    """Wraps the node client, and looks up and caches grants by dataset and description."""

    def __init__(self, node: AsyncClient, department: str) -> None:
        """Use the client of the department's own node. `department` is its short name."""
        self.node = node
        self._department = department
        self._grants: dict[tuple[str, str], Grant] = {}

    async def get_grant(self, dataset: str, description: str) -> Grant:
        """Return the grant with this description on a dataset, given as `publisher/name`.

        Raises:
            NoGrant: No such grant currently allows exchanges.
        """
        if (dataset, description) not in self._grants:
            async for grant in self.node.list_grants(consumer=self._department, status="approved"):
                if grant["allows_exchange"]:
                    name = f"{grant['provider']}/{grant['dataset']}"
                    self._grants[name, grant["description"]] = grant
        try:
            return self._grants[dataset, description]
        except KeyError:
            raise NoGrant(f"{dataset} for {description}") from None

    async def query(
        self,
        dataset: str,
        description: str,
        *,
        case: str,
        where: Mapping[str, Any],
        required: Collection[str] = (),
    ) -> ExchangeResult:
        """Fetch the rows that match `where`, under the grant with this description.

        Args:
            case: The case number, by which the department can look up the exchange later.
            required: Fields that the grant must include. A provider may approve fewer than were
                requested.

        Raises:
            NoGrant: The grant is missing, no longer valid, or lacks a required field.
        """
        grant = await self.get_grant(dataset, description)
        if missing := set(required) - set(grant["fields"]):
            self._grants.clear()
            raise NoGrant(f"{dataset} for {description}: {', '.join(sorted(missing))} not granted")
        try:
            return await self.node.exchange(
                grant["grant_id"], purpose=grant["purpose"], case=case, query={"where": dict(where)}
            )
        except ConcordatError as error:
            if not error.code.startswith("grant-"):  # expired, revoked or suspended
                raise
            self._grants.clear()
            raise NoGrant(f"{dataset} for {description}: {error.code}") from None


def first_row(result: ExchangeResult) -> dict[str, Any]:
    """Return the first row of a result, or an empty dictionary if there is none."""
    return next((dict(row) for row in result), {})
