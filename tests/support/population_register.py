"""A simulated population register in the shape of the Dutch BRP Personen API. Nobody is real.

It has one POST for all request types, returns only the listed fields, and omits empty values.
"""

import json
import re
from typing import Any

from support.json_api import Call, Reply

MOTHER, CHILDLESS, PROTECTED, UNKNOWN = "999990100", "999990200", "999990300", "999990400"
DECEASED_SAMPLE, PROTECTED_SAMPLE = "999990001", "999990002"
CHILDREN = ("999990101", "999990102", "999990103")
SECRECY_FLAG = "geheimhoudingPersoonsgegevens"


def _create_person(number: str, name: str, *children: str, **more: Any) -> dict[str, Any]:
    person = {
        "burgerservicenummer": number,
        "naam": {"volledigeNaam": name},
        "nationaliteiten": [{"type": "Nationaliteit", "nationaliteit": {"code": "0001"}}],
        "kinderen": [{"burgerservicenummer": child} for child in children],
    }
    return {key: value for key, value in (person | more).items() if value}


class PopulationRegister:
    """The `respond` function of a `JsonApi`. Tests may change `persons`."""

    def __init__(self) -> None:
        death = {"datum": {"type": "JaarDatum", "jaar": 2020, "langFormaat": "2020"}}
        persons = [
            _create_person(DECEASED_SAMPLE, "Test One", overlijden=death),
            _create_person(PROTECTED_SAMPLE, "Test Two", "999990003", **{SECRECY_FLAG: True}),
            _create_person(MOTHER, "Ada Example", *CHILDREN),
            _create_person(CHILDLESS, "Ben Example"),
            _create_person(PROTECTED, "Cy Example", "999990301", **{SECRECY_FLAG: True}),
        ]
        self.persons = {person["burgerservicenummer"]: person for person in persons}
        self._addresses = {("9999ZZ", 1): [PROTECTED_SAMPLE], ("1000AA", 7): [MOTHER, PROTECTED]}

    def __call__(self, call: Call) -> object:
        if call.method != "POST":
            return Reply(status=405)
        request = json.loads(call.body)
        if request["type"] == "ZoekMetPostcodeEnHuisnummer":
            numbers = self._addresses.get((request["postcode"], request["huisnummer"]), [])
        else:
            numbers = request["burgerservicenummer"]
        if not all(re.fullmatch("[0-9]{9}", number) for number in numbers):
            return Reply({"code": "paramsValidation"}, 400)
        members = {SECRECY_FLAG, *(field.partition(".")[0] for field in request["fields"])}
        found = [self.persons[number] for number in numbers if number in self.persons]
        persons = [{key: person[key] for key in person if key in members} for person in found]
        return {"type": request["type"], "personen": persons}
