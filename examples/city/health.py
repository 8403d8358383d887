"""The health code, which is available only while its emergency grants are valid."""

import asyncio
from dataclasses import dataclass

from concordat_client import Grant

from city.sharing import Sharing

GRANT_DESCRIPTION = "health code"
TESTS, EXPOSURES = "health/tests", "transport/exposures"
FIELDS = {TESTS: ["infected", "tested_on"], EXPOSURES: ["exposed_on"]}
"""The fields that a health code needs from each dataset."""


@dataclass(frozen=True)
class HealthCode:
    """A person's health code.

    Attributes:
        colour: "green", "amber" or "red".
        since: The ISO date of the positive test or the exposure, or empty for a green code.
        until_ms: When the emergency grants expire.
        leaf_index: The position on the ledger of the latest receipt for this code.
    """

    colour: str
    since: str
    until_ms: int
    leaf_index: int


async def compute_code(sharing: Sharing, person: str, case: str) -> HealthCode:
    """Compute a person's code from tests and exposures. Raises `NoGrant` outside an emergency."""
    where = {"id_number": person}
    tests, exposures = await asyncio.gather(
        *(
            sharing.query(dataset, GRANT_DESCRIPTION, case=case, where=where, required=fields)
            for dataset, fields in FIELDS.items()
        )
    )
    infected = [str(item["tested_on"]) for item in tests if item["infected"]]
    exposed = [str(item["exposed_on"]) for item in exposures]
    colour = "red" if infected else "amber" if exposed else "green"
    until_ms = min(
        [
            (await sharing.get_grant(item, GRANT_DESCRIPTION))["valid_until_ms"]
            for item in (TESTS, EXPOSURES)
        ]
    )
    since = max(infected or exposed or [""])
    return HealthCode(colour, since, until_ms, max(tests.leaf_index, exposures.leaf_index))


async def list_emergencies(sharing: Sharing, department: str) -> list[Grant]:
    """Return the four most recent emergency grants for health codes."""
    grants = [
        grant
        async for grant in sharing.node.list_grants(consumer=department)
        if grant["emergency"] is not None and grant["description"] == GRANT_DESCRIPTION
    ]
    return sorted(grants, key=lambda item: -item["valid_until_ms"])[:4]
