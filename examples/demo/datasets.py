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


def _build_fields(*fields: tuple[str, str, str, str]) -> list[dict[str, Any]]:
    """Build fields from their name, type, meaning and Chinese title."""
    return [
        {"name": name, "type": kind, "meaning": meaning, "translations": {"zh-Hans": chinese}}
        for name, kind, meaning, chinese in fields
    ]


DATASETS = {
    "civil-affairs": build_offer(
        "residents",
        translations={"zh-Hans": "户籍人口"},
        fields=_build_fields(
            ("id_number", "text", "ID number in the registry", "身份证件号码"),
            ("name", "text", "full name", "姓名"),
            ("born", "date", "date of birth", "出生日期"),
            ("address", "text", "main residence", "户籍地址"),
            ("registered", "boolean", "whether the residence is current", "是否在籍"),
        ),
        subject_field="id_number",
        subject_kinds={"id_number": "resident"},
        classification="personal",
        authoritative=True,
    ),
    "health": build_offer(
        "vaccinations",
        translations={"zh-Hans": "疫苗接种记录"},
        fields=_build_fields(
            ("id_number", "text", "ID number in the registry", "身份证件号码"),
            ("vaccine", "text", "disease vaccinated against", "疫苗种类"),
            ("given_on", "date", "date of the vaccination", "接种日期"),
        ),
        subject_field="id_number",
        subject_kinds={"id_number": "resident"},
        classification="sensitive",
        authoritative=True,
    ),
    "housing": build_offer(
        "tenancies",
        translations={"zh-Hans": "住房租赁"},
        fields=_build_fields(
            ("id_number", "text", "tenant's ID number in the registry", "承租人证件号码"),
            ("flat", "text", "flat number", "房号"),
            ("since", "date", "start of the tenancy", "起租日期"),
        ),
        subject_field="id_number",
        subject_kinds={"id_number": "resident"},
        classification="personal",
        authoritative=True,
    ),
    "tourism": build_offer(
        "airports",
        translations={"zh-Hans": "机场名录"},
        fields=_build_fields(
            ("iata", "text", "IATA code", "机场三字代码"),
            ("name", "text", "name of the airport", "机场名称"),
            ("city", "text", "city it serves", "所在城市"),
            ("country", "text", "ISO 3166 code of the country", "国家代码"),
        ),
        classification="public",
        sharing="open",
    ),
    "transport": build_offer(
        "departures",
        translations={"zh-Hans": "班车时刻"},
        fields=_build_fields(
            ("line", "text", "shuttle line", "班车线路"),
            ("stop", "text", "departure stop", "发车站点"),
            ("departs", "text", "departure time", "发车时间"),
            ("seats_free", "integer", "number of available seats", "余座数"),
            ("driver", "text", "name of the driver", "驾驶员姓名"),
        ),
        classification="internal",
        authoritative=True,
    ),
}
