"""How the app gets data from other departments: one call, one grant, one receipt."""

from collections.abc import Collection, Mapping
from typing import Any

from concordat_client import Answer, AsyncClient, ConcordatError, Grant


class NoGrant(Exception):
    """No grant allows this now."""


class Sharing:
    """Data of other departments. The app finds each grant by dataset and description."""

    def __init__(self, node: AsyncClient, department: str) -> None:
        """node: the client of the department's own node. department: its short name."""
        self.node = node
        self._department = department
        self._grants: dict[tuple[str, str], Grant] = {}

    async def grant(self, dataset: str, why: str) -> Grant:
        """Return the grant on a dataset (publisher/name) with this description.

        Raises NoGrant if there is none that allows an exchange now.
        """
        if (dataset, why) not in self._grants:
            async for each in self.node.grants(consumer=self._department, status="approved"):
                if each["allows_exchange"]:
                    name = f"{each['provider']}/{each['dataset']}"
                    self._grants[name, each["description"]] = each
        try:
            return self._grants[dataset, why]
        except KeyError:
            raise NoGrant(f"{dataset} for {why}") from None

    async def ask(
        self,
        dataset: str,
        why: str,
        *,
        case: str,
        where: Mapping[str, Any],
        required: Collection[str] = (),
    ) -> Answer:
        """Get the rows that fit, under the grant for this reason. Raises NoGrant.

        case: the number under which the department finds the exchange again. required: fields that
        the grant must include; a provider may approve fewer than were requested.
        """
        grant = await self.grant(dataset, why)
        if missing := set(required) - set(grant["fields"]):
            self._grants.clear()
            raise NoGrant(f"{dataset} for {why}: {', '.join(sorted(missing))} not granted")
        try:
            return await self.node.exchange(
                grant["grant_id"], purpose=grant["purpose"], case=case, query={"where": dict(where)}
            )
        except ConcordatError as error:
            if not error.code.startswith("grant-"):  # it ended, or is suspended
                raise
            self._grants.clear()
            raise NoGrant(f"{dataset} for {why}: {error.code}") from None


def row_of(answer: Answer) -> dict[str, Any]:
    """Return the row of a register about one person, or an empty one if there is none."""
    return next((dict(row) for row in answer), {})
