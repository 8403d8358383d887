"""The datasets that the five departments publish."""

from typing import Any


def build_offer(name: str, **extra: Any) -> dict[str, Any]:
    """Build the body of `POST /v1/datasets`, with `extra` overriding the defaults."""
    return {
        "name": name,
        "title": name.replace("-", " ").title(),
        "fields": [{"name": "id_number", "type": "text", "meaning": "the person's ID number"}],
        "subject_field": None,
        "classification": "internal",
        "sharing": "conditional",
    } | extra


def _build_fields(*fields: tuple[str, str, str]) -> list[dict[str, str]]:
    return [{"name": name, "type": kind, "meaning": meaning} for name, kind, meaning in fields]


DATASETS = {
    "civil-affairs": build_offer(
        "residents",
        fields=_build_fields(
            ("id_number", "text", "ID number in the registry"),
            ("name", "text", "full name"),
            ("born", "date", "date of birth"),
            ("address", "text", "main residence"),
            ("registered", "boolean", "whether the residence is current"),
        ),
        subject_field="id_number",
        classification="personal",
        authoritative=True,
    ),
    "health": build_offer(
        "vaccinations",
        fields=_build_fields(
            ("id_number", "text", "ID number in the registry"),
            ("vaccine", "text", "disease vaccinated against"),
            ("given_on", "date", "date of the vaccination"),
        ),
        subject_field="id_number",
        classification="sensitive",
        authoritative=True,
    ),
    "housing": build_offer(
        "tenancies",
        fields=_build_fields(
            ("id_number", "text", "tenant's ID number in the registry"),
            ("flat", "text", "flat number"),
            ("since", "date", "start of the tenancy"),
        ),
        subject_field="id_number",
        classification="personal",
        authoritative=True,
    ),
    "tourism": build_offer(
        "airports",
        fields=_build_fields(
            ("iata", "text", "IATA code"),
            ("name", "text", "name of the airport"),
            ("city", "text", "city it serves"),
            ("country", "text", "ISO 3166 code of the country"),
        ),
        classification="public",
        sharing="open",
    ),
    "transport": build_offer(
        "departures",
        fields=_build_fields(
            ("line", "text", "shuttle line"),
            ("stop", "text", "departure stop"),
            ("departs", "text", "departure time"),
            ("seats_free", "integer", "number of available seats"),
            ("driver", "text", "name of the driver"),
        ),
        classification="internal",
        authoritative=True,
    ),
}
