"""The city's departments and operators, their registers, and the grants that they need."""

from dataclasses import dataclass
from functools import partial
from operator import itemgetter
from typing import Any

from city import health, journeys, services
from city.i18n import Translator, translate_into_all
from city.journeys import HOTEL, HOTEL_SERVICE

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


def select_hosted_departments(departments: int) -> list[str]:
    """Return the hosted departments for a city of this size, adding district offices as needed."""
    predefined = list(HOSTED_DEPARTMENTS)[: departments - len(NODES)]
    missing = departments - len(NODES) - len(predefined)
    return predefined + [f"district-{number}" for number in range(1, missing + 1)]


def get_title(department: str, _: Translator) -> str:
    """Return a department's full name in a language."""
    if department.startswith("district-"):
        return _("District Office {number}", number=department.removeprefix("district-"))
    return _((NODES | HOSTED_DEPARTMENTS)[department])


FIELD_TITLES = (
    services.FIELDS
    | journeys.FIELDS
    | {
        "id_number": "Citizen card number",
        "tested_on": "Test date",
        "infected": "Positive result",
        "exposed_on": "Exposure date",
        "emission_class": "Emission class",
        "journey": "Journey number",
        "operator": "Operator",
        "part": "Part of the journey",
        "price": "Price",
        "free": "Available",
    }
)
"""The title of each field in the catalogue."""

CONTACT = "Send questions and corrections to privacy@city.example"
"""The description of each register, which residents see in "My data"."""


@dataclass(frozen=True)
class Register:
    """A dataset definition.

    Attributes:
        fields: The (type, meaning) of each field, by name.
        subject: The field that identifies the data subject, if any.
        local_keys: Further subject fields, which hold another number than the citizen card's.
        co_approvers: The departments that approve each grant in addition to the publisher.
    """

    title: str
    fields: dict[str, tuple[str, str]]
    subject: str | None = "id_number"
    local_keys: tuple[str, ...] = ()
    classification: str = "personal"
    co_approvers: tuple[str, ...] = ()

    def to_offer(self, name: str, _: Translator) -> dict[str, Any]:
        """Return the body of `POST /v1/datasets`."""
        kinds = {self.subject: "resident"} if self.subject else {}
        return {
            "name": name,
            "title": _(self.title),
            "translations": _.get_translations(self.title),
            "description": _(CONTACT),
            "description_translations": _.get_translations(CONTACT),
            "fields": [
                {
                    "name": field,
                    "type": kind,
                    "about": field if field in self.local_keys else None,
                    "title": _(FIELD_TITLES[field]),
                    "translations": _.get_translations(FIELD_TITLES[field]),
                    "meaning": _(meaning),
                    "meaning_translations": _.get_translations(meaning),
                }
                for field, (kind, meaning) in self.fields.items()
            ],
            "subject_field": self.subject,
            "subject_kinds": kinds | dict.fromkeys(self.local_keys, "local"),
            "classification": self.classification,
            "sharing": "open" if self.subject is None else "conditional",
            "authoritative": True,
            "co_approvers": list(self.co_approvers),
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
        | {"rent": ("integer", "monthly rent in yuan"), "since": ("date", "start of the tenancy")},
        co_approvers=("tax-office",),
    ),
    "tax-office/incomes": Register(
        "Incomes", _ID_FIELD | {"income": ("integer", "last year's taxable income in yuan")}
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
    "transport/vehicles": Register(
        "Vehicles",
        _ID_FIELD
        | {
            "plate": ("text", "number plate of the car"),
            "emission_class": ("integer", "emission standard that the car meets"),
        },
        local_keys=("plate",),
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
        "price": ("integer", "unit price in yuan"),
        "free": ("integer", "remaining capacity"),
    },
    subject=None,
    classification="public",
)
"""The `offers` dataset that each operator publishes."""


APPLICATIONS = {name: service.title for name, service in services.SERVICES.items()} | {
    journeys.APPLICATION: "Journey planner",
    health.APPLICATION: "Health code",
    "social-housing": "Social housing waiting list",
    "vehicle-tax": "Vehicle tax",
    "bus-seats": "Bus seat reservations",
    "car-desk": "Car rental and parking",
    "park-tickets": "Park tickets",
    "tea-delivery": "Tea delivery",
    "telemarketing": "Telephone marketing",
    "address-changes": "Change of address at the counter",
}
"""What each application is for. This is also the title of the purpose of its grants."""


def get_purpose(application: str) -> str:
    """Return the vocabulary term for an application's purpose, such as "city:LeisurePass".

    A term has a title in every language, whereas a grant's description has only one.
    """
    return "city:" + APPLICATIONS[application].title().replace(" ", "")


PORTAL_APPLICATIONS = (*services.SERVICES, journeys.APPLICATION, health.APPLICATION)


@dataclass(frozen=True)
class GrantSpec:
    """A grant to request.

    Attributes:
        application: The consumer's application that uses the grant, a key of `APPLICATIONS`.
        mode: The one access mode that the consumer needs.
        where: The row filter, as pairs of a field and its required value.
    """

    consumer: str
    dataset: str
    fields: tuple[str, ...]
    application: str
    legal_reference: str
    mode: str = "lookup"
    where: tuple[tuple[str, str], ...] = ()
    legal_basis: str = "dpv:LegalObligation"


_contract_grant = partial(
    GrantSpec, legal_reference="contract with the traveller", legal_basis="dpv:Contract"
)
"""A grant for a journey. No law demands it: the traveller has ordered it."""

PORTAL_GRANTS = (
    GrantSpec(
        PORTAL,
        "civil-affairs/residents",
        ("name", "born", "registered"),
        "bus-pass",
        "Transport Ordinance §4",
    ),
    GrantSpec(
        PORTAL,
        "civil-affairs/residents",
        ("name", "address", "registered"),
        "rent-allowance",
        "Housing Act §12",
    ),
    GrantSpec(PORTAL, "housing/tenancies", ("rent", "since"), "rent-allowance", "Housing Act §12"),
    GrantSpec(PORTAL, "tax-office/incomes", ("income",), "rent-allowance", "Housing Act §12"),
    GrantSpec(PORTAL, "civil-affairs/residents", ("name",), "student-card", "Education Act §31"),
    GrantSpec(
        PORTAL, "education/students", ("school", "until"), "student-card", "Education Act §31"
    ),
    GrantSpec(
        PORTAL,
        "tax-office/incomes",
        ("income",),
        "leisure-pass",
        "the applicant's consent",
        legal_basis="dpv:Consent",
    ),
    _contract_grant(PORTAL, "civil-affairs/residents", ("name",), journeys.APPLICATION),
)

SOCIAL_HOUSING = GrantSpec(
    "housing", "tax-office/incomes", ("income",), "social-housing", "Housing Act §20"
)
"""The grant that makes the Housing Bureau a second recipient of incomes, besides the portal."""

VEHICLE_TAX = GrantSpec(
    "tax-office",
    "transport/vehicles",
    ("plate", "emission_class"),
    "vehicle-tax",
    "Vehicle Tax Act §2",
)
"""A grant for lookups by number plate. It does not reveal the owner, who still sees each lookup."""

BOOKING_SYSTEMS = {
    "mountain-bus": ("bus-seats", ("journey", "day", "people")),
    "south-gate": ("car-desk", ("journey", "day", "nights", "plate")),
    "scenic-park": ("park-tickets", ("journey", "day", "people", "children")),
    "tea-shop": ("tea-delivery", ("journey", "name", "day")),
}
"""Each operator's application and the journey fields that it is granted. The hotel has an API."""


QUESTIONABLE_REQUEST = GrantSpec(
    "south-gate",
    f"{PORTAL}/journeys",
    ("journey", "name", "phone"),
    "telemarketing",
    "none",
    mode="export",
    legal_basis="dpv:LegitimateInterest",
)
"""A questionable request that is left pending, for a visitor to decide in the console."""

PUBLIC_POLICY = '@id("public-data") permit(principal, action, resource);'
"""The policy that automatically approves requests for an operator's offers."""


def build_vocabulary(current: dict[str, Any], members: set[str], _: Translator) -> dict[str, Any]:
    """Return the current vocabulary plus the title and the purpose of each application."""
    specs = (*required_grants(members), QUESTIONABLE_REQUEST)
    pairs = {(spec.consumer, spec.application) for spec in specs}
    pairs |= {(PORTAL, name) for name in PORTAL_APPLICATIONS}
    purposes: list[dict[str, Any]] = [{"name": name} for name in current["purposes"]]
    purposes += [
        {
            "name": get_purpose(name),
            "broader": "dpv:RequestedServiceProvision",
            "translations": translate_into_all(title),
        }
        for name, title in APPLICATIONS.items()
    ]
    return {
        "title": _("Vocabulary of the city"),
        "applications": [
            {
                "department": department,
                "name": name,
                "translations": translate_into_all(APPLICATIONS[name]),
            }
            for department, name in sorted(pairs)
            if department in members
        ],
        "purposes": sorted(purposes, key=itemgetter("name")),
        "legal_bases": [{"name": name} for name in current["legal_bases"]],
    }


def required_grants(members: set[str]) -> list[GrantSpec]:
    """Return all grants that a city with these members needs."""
    specs = [*PORTAL_GRANTS, SOCIAL_HOUSING, VEHICLE_TAX]
    for name in OPERATORS:
        if name in members:
            specs.append(
                _contract_grant(
                    PORTAL, f"{name}/offers", tuple(OFFERS.fields), journeys.APPLICATION
                )
            )
    if HOTEL in members:
        specs.append(
            _contract_grant(
                PORTAL,
                HOTEL_SERVICE,
                ("cancel_room", "reserve_room"),
                journeys.APPLICATION,
                mode="call",
            )
        )
    for name, (application, fields) in BOOKING_SYSTEMS.items():
        if name in members:
            # An operator is told the journey's number and not the traveller's, so it must search.
            specs.append(
                _contract_grant(
                    name,
                    f"{PORTAL}/journeys",
                    fields,
                    application,
                    mode="search",
                    where=(("operator", name),),
                )
            )
    for name in sorted(members):
        if name.startswith("district-"):
            fields = ("name", "address", "registered")
            specs.append(
                GrantSpec(
                    name,
                    "civil-affairs/residents",
                    fields,
                    "address-changes",
                    "Registration Act §17",
                )
            )
    return specs
