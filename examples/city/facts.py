"""Reads an applicant's data from the registers. The portal never stores it.

A stored copy would outlive a correction, a withdrawn consent and a revoked grant. Therefore:

1. A form reads the registers whenever it is shown.
2. It carries the values that it shows in hidden fields named `seen`.
3. Its submission reads the registers again, and decides only if the values are those in `seen`.
   Otherwise, the form is shown again with the new values.

Decisions use only what step 3 has read, so a user gains nothing by altering `seen`.
"""

import asyncio
from dataclasses import dataclass
from typing import Any

from city.services import FIELDS, Service
from city.sharing import NoGrant, Sharing, first_row


@dataclass(frozen=True)
class Fact:
    """One field of a person's entry in a register.

    Attributes:
        value: None if the register has no entry for the person.
        dataset: The register, as `publisher/name`.
    """

    field: str
    value: Any
    dataset: str

    @property
    def department(self) -> str:
        """The department that holds the register."""
        return self.dataset.partition("/")[0]

    @property
    def form_value(self) -> str:
        """The fact as it appears in `seen`."""
        return f"{self.field}={self.value!r}"


async def read_facts(
    sharing: Sharing, service: Service, person: str, case: str, actor: str | None = None
) -> list[Fact]:
    """Read the current values of a service's form, for the applicant or the official `actor`.

    Raises:
        ConsentRequired: The person has not given a necessary consent, or has withdrawn it.
        NoGrant: A grant is missing or no longer valid.
    """
    where = {"id_number": person}
    results = await asyncio.gather(
        *(
            sharing.query(dataset, case=case, where=where, actor=actor)
            for dataset in service.datasets
        )
    )
    facts = [
        Fact(field, first_row(result).get(field), dataset)
        for dataset, result in zip(service.datasets, results, strict=True)
        for field in FIELDS
        if field in result.fields
    ]
    if not facts:
        raise NoGrant(f"no form field is granted for {service.title}")
    return facts


def has_changed(facts: list[Fact], seen: list[str]) -> bool:
    """Return whether the facts differ from those that a submitted form showed."""
    return [fact.form_value for fact in facts] != seen


def get_values(facts: list[Fact]) -> dict[str, Any]:
    """Return the value of each field, as the eligibility rules take them."""
    return {fact.field: fact.value for fact in facts}


def count_certificates(facts: list[Fact]) -> int:
    """Count the paper documents that a form replaces: one for each register with an entry."""
    return len({fact.dataset for fact in facts if fact.value is not None})
