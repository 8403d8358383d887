"""A register of residents as a SOAP service in spyne. Its argument is the port."""

# ruff: noqa: N802, N805 - spyne names operations after methods, and passes them a context

import json
import sys
from wsgiref.simple_server import make_server

from scenario import PDF, RESIDENTS
from spyne import (
    Application,
    Array,
    ByteArray,
    ComplexModel,
    Fault,
    Integer,
    Service,
    Unicode,
    rpc,
)
from spyne.protocol.soap import Soap11
from spyne.server.wsgi import WsgiApplication

residents = {resident["card"]: resident for resident in RESIDENTS}
passports = dict.fromkeys(residents, PDF)


class Resident(ComplexModel):
    __namespace__ = "urn:example:town:types"
    card = Unicode
    name = Unicode(max_len=20)
    district = Unicode


class Tracking(ComplexModel):
    __namespace__ = "urn:example:town"
    reference = Unicode


def find_resident(card):
    if card not in residents:
        raise Fault("Client.NotFound", "No such resident.", detail={"card": card})
    return residents[card]


class Register(Service):
    @rpc(Unicode, _returns=Resident, _in_header=(Tracking,), _out_header=(Tracking,))
    def getResident(context, card):
        context.out_header = context.in_header
        return find_resident(card)

    @rpc(Unicode(max_occurs="unbounded"), _returns=Array(Resident))
    def getResidents(context, card):
        return [find_resident(each) for each in card]

    @rpc(Unicode, Unicode, Integer, _returns=Array(Resident))
    def findResidents(context, card, district, offset):
        found = [r for r in residents.values() if r["card"] == card or r["district"] == district]
        return found[offset:][:2]

    @rpc(Resident, _returns=Resident)
    def addResident(context, resident):
        if resident.card in residents:
            raise Fault("Client.Exists", "Already registered.")
        residents[resident.card] = resident.as_dict()
        return resident

    @rpc(Unicode, Unicode, _returns=Resident)
    def moveResident(context, card, district):
        find_resident(card)["district"] = district
        return residents[card]

    @rpc(Unicode)
    def removeResident(context, card):
        del residents[card]

    @rpc(Unicode, ByteArray, _returns=Integer)
    def storePassport(context, card, scan):
        passports[card] = b"".join(scan)
        return len(passports[card])

    @rpc(Unicode, _returns=ByteArray)
    def getPassport(context, card):
        return [passports[card]]


protocols = {"in_protocol": Soap11(validator="lxml"), "out_protocol": Soap11()}
soap = WsgiApplication(Application([Register], "urn:example:town", "Town", **protocols))


def serve(environment, start_response):
    if environment["PATH_INFO"] != "/soap/state":
        return soap(environment, start_response)
    start_response("200 OK", [("Content-Type", "application/json")])
    return [json.dumps([residents, passports], default=bytes.hex).encode()]


make_server("127.0.0.1", int(sys.argv[1]), serve).serve_forever()
