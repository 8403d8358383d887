"""Calls `spyne_server.py` with zeep, at the address in the WSDL that the base URL serves."""

import sys

import requests
import zeep
from scenario import ADA, BEN, DORA, ENLAI, FAY, NOBODY, PDF, RecordingAuth, finish, step
from zeep.helpers import serialize_object

base_url, authorization, server_url = sys.argv[1:]
session = requests.Session()
session.auth = RecordingAuth(authorization)
client = zeep.Client(f"{base_url}?wsdl", transport=zeep.Transport(session=session))


def call(operation, *arguments, **parameters):
    return serialize_object(client.service[operation](*arguments, **parameters))


fay = {"card": FAY, "name": "Fay <&> 费", "district": "Harbour"}
step("list operations", lambda: sorted(name for name, _ in client.service))
step("get", lambda: call("getResident", ADA))
step("SOAP header", lambda: call("getResident", ADA, _soapheaders={"Tracking": {"reference": "7"}}))
step("get several", lambda: call("getResidents", [BEN, ENLAI]))
step("get missing", lambda: call("getResident", NOBODY))
step("pages", lambda: [call("findResidents", district="Hill", offset=n) for n in (0, 2, 4)])
step("filter by person", lambda: call("findResidents", card=BEN))
step("nil filter", lambda: call("findResidents", card=zeep.xsd.Nil, district="Harbour"))
step("empty filter", lambda: call("findResidents", card="", district="Harbour"))
step("create", lambda: call("addResident", fay))
step("create again", lambda: call("addResident", fay))
step("invalid request", lambda: call("addResident", fay | {"name": "Fay" * 10}))
step("change", lambda: call("moveResident", BEN, "Riverside"))
step("upload", lambda: call("storePassport", DORA, PDF * 50))
step("download", lambda: call("getPassport", DORA))
step("delete", lambda: call("removeResident", ENLAI))
step("server error", lambda: call("removeResident", ENLAI))

finish(requests.get(f"{server_url}/state").json())
