"""The health code. It exists only while emergency grants allow it, and ends with them."""

import asyncio
from dataclasses import dataclass

from concordat_client import Grant

from city.sharing import Sharing

WHY = "health code"
TESTS, RIDES = "health/tests", "transport/exposures"
FIELDS = {TESTS: ["infected", "tested_on"], RIDES: ["exposed_on"]}
"""The fields that a health code needs from each dataset."""


@dataclass(frozen=True)
class Code:
    """A health code. colour: green, amber or red. until_ms: when the emergency ends."""

    colour: str
    since: str
    until_ms: int
    height: int


async def code_of(sharing: Sharing, person: str, case: str) -> Code:
    """Ask two departments about a person. Raises NoGrant if there is no emergency."""
    where = {"id_number": person}
    tests, rides = await asyncio.gather(
        *(
            sharing.ask(dataset, WHY, case=case, where=where, required=fields)
            for dataset, fields in FIELDS.items()
        )
    )
    infected = [str(each["tested_on"]) for each in tests if each["infected"]]
    exposed = [str(each["exposed_on"]) for each in rides]
    colour = "red" if infected else "amber" if exposed else "green"
    until_ms = min([(await sharing.grant(each, WHY))["valid_until_ms"] for each in (TESTS, RIDES)])
    since = max(infected or exposed or [""])
    return Code(colour, since, until_ms, max(tests.height, rides.height))


async def emergencies(sharing: Sharing, department: str) -> list[Grant]:
    """Return the newest emergency grants, with what was shared and what their reviews say."""
    found = [
        grant
        async for grant in sharing.node.grants(consumer=department)
        if grant["emergency"] is not None and grant["description"] == WHY
    ]
    return sorted(found, key=lambda each: -each["valid_until_ms"])[:4]
