"""The services of the city, and the published rules that decide. To add a service, add it here."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import date
from typing import Any

Facts = Mapping[str, Any]
"""A person's data at the departments, by field. None: the register has nothing about her."""


@dataclass(frozen=True)
class Rule:
    """One condition. says: in words, for everybody to read.

    holds: returns True or False, or None if an official has to look.
    """

    says: str
    holds: Callable[[Facts], bool | None]

    def evaluate(self, facts: Facts) -> bool | None:
        """Apply the rule. Returns None if a grant withholds a fact or it has an unexpected type."""
        try:
            result = self.holds(facts)
        except (KeyError, TypeError, ValueError):
            return None
        return result if isinstance(result, bool) else None


@dataclass(frozen=True)
class Service:
    """A service. why: the description of its grants.

    asks: each dataset that fills the form, with the paper that nobody has to bring any more.
    """

    title: str
    about: str
    why: str
    asks: Mapping[str, str]
    rules: tuple[Rule, ...]

    def decide(self, facts: Facts) -> tuple[str, list[bool | None]]:
        """Return `granted`, `refused` or `waits`, and what came of each rule."""
        found = [rule.evaluate(facts) for rule in self.rules]
        if False in found:
            return "refused", found
        return ("waits" if None in found else "granted"), found


def _is_65(facts: Facts) -> bool | None:
    if facts["born"] is None:
        return None
    born, today = date.fromisoformat(facts["born"]), date.today()  # noqa: DTZ011 - a local birthday
    return (today.year - born.year, today.month, today.day) >= (65, born.month, born.day)


def _affordable(facts: Facts) -> bool | None:
    income = facts["income"]
    if income is None or 40_000 < income <= 44_000:  # unknown, or little above the limit
        return None
    return bool(income <= 40_000)


def _enrolled(facts: Facts) -> bool:
    return facts["until"] is not None and date.fromisoformat(facts["until"]) > date.today()  # noqa: DTZ011


RESIDENT = Rule("You live in the city", lambda facts: facts["registered"])

SERVICES = {
    "bus-pass": Service(
        "Free bus pass",
        "For everybody from 65 on",
        "bus pass",
        {"civil-affairs/residents": "certificate of residence"},
        (RESIDENT, Rule("You are 65 or older", _is_65)),
    ),
    "rent-allowance": Service(
        "Rent allowance",
        "If the rent takes too much of your income",
        "rent allowance",
        {
            "civil-affairs/residents": "certificate of residence",
            "housing/tenancies": "rental contract",
            "tax-office/incomes": "tax assessment",
        },
        (
            RESIDENT,
            Rule("You rent your home", lambda facts: facts["rent"] is not None or None),
            Rule("Your income is at most 40,000 a year", _affordable),
        ),
    ),
    "student-card": Service(
        "Student travel card",
        "Half price on buses and trains",
        "student card",
        {
            "civil-affairs/residents": "identity card",
            "education/students": "certificate of enrolment",
        },
        (Rule("You are enrolled at a school or university", _enrolled),),
    ),
}

FIELDS = {
    "name": "Name",
    "born": "Date of birth",
    "address": "Address",
    "registered": "Lives in the city",
    "rent": "Monthly rent",
    "since": "Tenant since",
    "income": "Income last year",
    "school": "School or university",
    "until": "Enrolled until",
}
"""The label of each field on the form."""

OFFICES = {
    "civil-affairs": "Bureau of Civil Affairs",
    "housing": "Housing Bureau",
    "tax-office": "Tax Office",
    "education": "Education Bureau",
    "health": "Health Commission",
    "transport": "Transport Bureau",
}
"""The name of each department that the forms ask."""
