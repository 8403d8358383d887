"""The city's departments and operators, their registers, and the grants that they need."""

from dataclasses import dataclass
from typing import Any

PORTAL = "city-services"
"""The department that runs the citizen portal."""

NODES = {
    "civil-affairs": "Bureau of Civil Affairs",
    "health": "Health Commission",
    PORTAL: "City Services Office",
}
"""Departments that run their own node."""

HOSTED_DEPARTMENTS = {
    "housing": "Housing Bureau",
    "tax-office": "Tax Office",
    "transport": "Transport Bureau",
    "education": "Education Bureau",
    "mountain-bus": "Mountain Bus Lines",
    "south-gate": "South Gate Cars and Parking",
    "scenic-park": "Jade Screen Scenic Park",
    "cloud-hotel": "Cloud Valley Hotel",
    "tea-shop": "Cloud Valley Tea Shop",
}
"""Departments and operators that are hosted on those nodes. The portal requires the first four."""

OPERATORS = tuple(HOSTED_DEPARTMENTS)[4:]

DEPARTMENTS_MIN = len(NODES) + 4


def select_hosted_departments(departments: int) -> dict[str, str]:
    """Return the hosted departments for a city of this size, adding district offices as needed."""
    predefined = dict(list(HOSTED_DEPARTMENTS.items())[: departments - len(NODES)])
    missing = departments - len(NODES) - len(predefined)
    return predefined | {
        f"district-{number}": f"District Office {number}" for number in range(1, missing + 1)
    }


@dataclass(frozen=True)
class Register:
    """A dataset definition.

    Attributes:
        fields: The (type, meaning) of each field, by name.
        subject: The field that identifies the data subject, if any.
    """

    title: str
    fields: dict[str, tuple[str, str]]
    subject: str | None = "id_number"
    classification: str = "personal"

    def to_offer(self, name: str) -> dict[str, Any]:
        """Return the body of `POST /v1/datasets`."""
        return {
            "name": name,
            "title": self.title,
            "fields": [
                {"name": field, "type": kind, "meaning": meaning}
                for field, (kind, meaning) in self.fields.items()
            ],
            "subject_field": self.subject,
            "classification": self.classification,
            "sharing": "open" if self.subject is None else "conditional",
            "authoritative": True,
        }


_ID_FIELD = {"id_number": ("text", "citizen card number")}

REGISTERS = {
    "civil-affairs/residents": Register(
        "Residents",
        _ID_FIELD
        | {
            "name": ("text", "full name"),
            "born": ("date", "date of birth"),
            "address": ("text", "main residence"),
            "registered": ("boolean", "whether the residence is current"),
        },
    ),
    "housing/tenancies": Register(
        "Tenancies",
        _ID_FIELD
        | {"rent": ("integer", "monthly rent"), "since": ("date", "start of the tenancy")},
    ),
    "tax-office/incomes": Register(
        "Incomes", _ID_FIELD | {"income": ("integer", "last year's taxable income")}
    ),
    "education/students": Register(
        "Students",
        _ID_FIELD
        | {"school": ("text", "name of the school"), "until": ("date", "end of the enrolment")},
    ),
    "health/tests": Register(
        "Infection tests",
        _ID_FIELD
        | {
            "tested_on": ("date", "date of the test"),
            "infected": ("boolean", "whether the test was positive"),
        },
        classification="sensitive",
    ),
    "transport/exposures": Register(
        "Exposures on public transport", _ID_FIELD | {"exposed_on": ("date", "date of the ride")}
    ),
    f"{PORTAL}/journeys": Register(
        "Journeys",
        {
            "journey": ("text", "journey number"),
            "operator": ("text", "the operator with which this part of the journey is booked"),
            "traveller": ("text", "citizen card number"),
            "name": ("text", "name of the traveller"),
            "phone": ("text", "the traveller's phone number"),
            "day": ("date", "arrival date"),
            "nights": ("integer", "number of nights"),
            "people": ("integer", "number of travellers"),
            "children": ("integer", "number of children among them"),
            "plate": ("text", "number plate of the car"),
        },
        subject="traveller",
    ),
}
"""Datasets by `publisher/name`."""

OFFERS = Register(
    "Offers",
    {
        "day": ("text", "date, such as 2027-05-03"),
        "part": ("text", "part of a journey, such as bicycle"),
        "price": ("integer", "unit price"),
        "free": ("integer", "remaining capacity"),
    },
    subject=None,
    classification="public",
)
"""The `offers` dataset that each operator publishes."""


@dataclass(frozen=True)
class GrantSpec:
    """A grant to request. The portal looks up its grants by `description`.

    Attributes:
        mode: The one access mode that the consumer needs.
        where: The row filter, as pairs of a field and its required value.
    """

    consumer: str
    dataset: str
    fields: tuple[str, ...]
    description: str
    legal_reference: str
    mode: str = "lookup"
    where: tuple[tuple[str, str], ...] = ()


PORTAL_GRANTS = (
    GrantSpec(
        PORTAL,
        "civil-affairs/residents",
        ("name", "born", "registered"),
        "bus pass",
        "Transport Ordinance §4",
    ),
    GrantSpec(
        PORTAL,
        "civil-affairs/residents",
        ("name", "address", "registered"),
        "rent allowance",
        "Housing Act §12",
    ),
    GrantSpec(PORTAL, "housing/tenancies", ("rent", "since"), "rent allowance", "Housing Act §12"),
    GrantSpec(PORTAL, "tax-office/incomes", ("income",), "rent allowance", "Housing Act §12"),
    GrantSpec(PORTAL, "civil-affairs/residents", ("name",), "student card", "Education Act §31"),
    GrantSpec(
        PORTAL, "education/students", ("school", "until"), "student card", "Education Act §31"
    ),
    GrantSpec(
        PORTAL, "civil-affairs/residents", ("name",), "journey", "contract with the traveller"
    ),
)

OPERATOR_FIELDS = {
    "mountain-bus": ("journey", "day", "people"),
    "south-gate": ("journey", "day", "nights", "plate"),
    "scenic-park": ("journey", "day", "people", "children"),
    "cloud-hotel": ("journey", "name", "phone", "day", "nights", "people"),
    "tea-shop": ("journey", "name", "day"),
}
"""The journey fields that each operator is granted."""


QUESTIONABLE_REQUEST = GrantSpec(
    "south-gate",
    f"{PORTAL}/journeys",
    ("journey", "name", "phone"),
    "telephone marketing",
    "none",
    mode="export",
)
"""A questionable request that is left pending, for a visitor to decide in the console."""

PUBLIC_POLICY = '@id("public-data") permit(principal, action, resource);'
"""The policy that automatically approves requests for an operator's offers."""


def required_grants(members: set[str]) -> list[GrantSpec]:
    """Return all grants that a city with these members needs."""
    contract = "contract with the traveller"
    specs = list(PORTAL_GRANTS)
    for name in OPERATORS:
        if name in members:
            specs.append(
                GrantSpec(PORTAL, f"{name}/offers", tuple(OFFERS.fields), "journey", contract)
            )
            # An operator is told the journey's number and not the traveller's, so it must search.
            specs.append(
                GrantSpec(
                    name,
                    f"{PORTAL}/journeys",
                    OPERATOR_FIELDS[name],
                    "journey",
                    contract,
                    mode="search",
                    where=(("operator", name),),
                )
            )
    for name in sorted(members):
        if name.startswith("district-"):
            fields = ("name", "address", "registered")
            description = "change of address at the counter"
            specs.append(
                GrantSpec(
                    name, "civil-affairs/residents", fields, description, "Registration Act §17"
                )
            )
    return specs
