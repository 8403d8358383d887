"""Stages the misuse of a grant that docs/guides/auditing.md investigates.

An official of the Housing Bureau wants to know who earns well. The grant allows no searches, so
the official looks up residents one by one, under the case number of a real applicant.
"""

from contextlib import suppress

from concordat_client import Client, Problem

from city.town.bootstrap import VISITOR, Town
from city.town.members import SOCIAL_HOUSING

OFFICIAL = "clerk-17"
CASE = "W-2041"

APPLICANT = "SYN-000041"
"""The resident whom `CASE` is about."""

VICTIMS = ("SYN-000007", "SYN-000008", VISITOR, "SYN-000010")
"""The residents who have nothing to do with `CASE`."""

SEARCH_THRESHOLDS = range(75_000, 15_000, -5_000)
"""The incomes above which the official searches. There are enough attempts to raise an alert."""


def stage_incident(town: Town) -> None:
    """Make one lawful lookup, the searches that are denied, and the unlawful lookups."""
    housing = town[SOCIAL_HOUSING.consumer]
    with Client(housing.url, housing.tokens[SOCIAL_HOUSING.application]) as client:

        def request(**where: object) -> None:
            client.exchange(
                SOCIAL_HOUSING.dataset,
                case=CASE,
                actor=OFFICIAL,
                query={"where": where},
            )

        request(id_number=APPLICANT)
        for threshold in SEARCH_THRESHOLDS:
            with suppress(Problem):
                request(income={">": threshold})
        for victim in VICTIMS:
            request(id_number=victim)
