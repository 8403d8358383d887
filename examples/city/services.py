"""The city's public services and their published eligibility rules. Add new services here."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import date
from typing import Any

from city.i18n import get_today

Facts = Mapping[str, Any]
"""An applicant's data by field. A value is None if the register has no entry for the person."""


@dataclass(frozen=True)
class Rule:
    """An eligibility rule.

    Attributes:
        description: The rule as shown to applicants.
        predicate: Returns whether the rule is met, or None if it needs manual review.
    """

    description: str
    predicate: Callable[[Facts], bool | None]

    def evaluate(self, facts: Facts) -> bool | None:
        """Apply the rule. Returns None if a grant withholds a fact or it has an unexpected type."""
        try:
            result = self.predicate(facts)
        except KeyError, TypeError, ValueError:
            return None
        return result if isinstance(result, bool) else None


@dataclass(frozen=True)
class Service:
    """A public service that residents can apply for.

    Attributes:
        datasets: The datasets that prefill the form, each with the paper document that it replaces.
    """

    title: str
    summary: str
    datasets: Mapping[str, str]
    rules: tuple[Rule, ...]

    def decide(self, facts: Facts) -> tuple[str, list[bool | None]]:
        """Return the status (`granted`, `refused` or `pending`) and the result of each rule."""
        results = [rule.evaluate(facts) for rule in self.rules]
        if False in results:
            return "refused", results
        return ("pending" if None in results else "granted"), results


def _is_65_or_older(facts: Facts) -> bool | None:
    if facts["born"] is None:
        return None
    born, today = date.fromisoformat(facts["born"]), get_today()
    return (today.year - born.year, today.month, today.day) >= (65, born.month, born.day)


def _is_low_income(facts: Facts) -> bool | None:
    income = facts["income"]
    if income is None or 40_000 < income <= 44_000:  # unknown, or just above the limit
        return None
    return bool(income <= 40_000)


def _is_enrolled(facts: Facts) -> bool:
    return facts["until"] is not None and date.fromisoformat(facts["until"]) > get_today()


RESIDENT = Rule("You live in the city", lambda facts: facts["registered"])

SERVICES = {
    "bus-pass": Service(
        "Free bus pass",
        "For everyone aged 65 or over",
        {"civil-affairs/residents": "certificate of residence"},
        (RESIDENT, Rule("You are 65 or older", _is_65_or_older)),
    ),
    "rent-allowance": Service(
        "Rent allowance",
        "For tenants on a low income",
        {
            "civil-affairs/residents": "certificate of residence",
            "housing/tenancies": "rental contract",
            "tax-office/incomes": "tax assessment",
        },
        (
            RESIDENT,
            Rule("You rent your home", lambda facts: facts["rent"] is not None or None),
            Rule("Your income is at most CN¥40,000 a year", _is_low_income),
        ),
    ),
    "student-card": Service(
        "Student travel card",
        "Half price on buses and trains",
        {
            "civil-affairs/residents": "identity card",
            "education/students": "certificate of enrolment",
        },
        (Rule("You are enrolled at a school or university", _is_enrolled),),
    ),
    # No law entitles the city to incomes for this discount, so its grant relies on consent.
    "leisure-pass": Service(
        "Leisure pass",
        "Half price at pools and museums, if you agree to an income check",
        {"tax-office/incomes": "tax assessment"},
        (Rule("Your income is at most CN¥40,000 a year", _is_low_income),),
    ),
}
"""The public services, by the name of the application that their grants list."""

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

MONEY_FIELDS = ("rent", "income")
"""The fields whose values are amounts in yuan."""

DEPARTMENTS = {
    "civil-affairs": "Bureau of Civil Affairs",
    "housing": "Housing Bureau",
    "tax-office": "Tax Office",
    "education": "Education Bureau",
    "health": "Health Commission",
    "transport": "Transport Bureau",
}
"""Display names of the departments that provide data."""
