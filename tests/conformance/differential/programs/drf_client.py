"""Calls `drf_server.py` with the client that openapi-python-client generates from its schema."""

import sys
from importlib import import_module
from io import BytesIO

import httpx
from scenario import ADA, BEN, CHLOE, DORA, ENLAI, FAY, NOBODY, PDF, finish, record_call, step
from town_client import Client, models
from town_client.types import File

base_url, authorization, server_url = sys.argv[1:]


def record(response):
    url, sent = str(response.url), response.request.content
    record_call(url, sent, response.status_code, response.headers, response.read())


def connect(headers=None):
    return Client(
        base_url,
        headers={"Authorization": authorization, **(headers or {})},
        follow_redirects=True,
        verify_ssl=False,  # loading the CA bundle is slow, and nothing here uses TLS
        httpx_args={"event_hooks": {"request": [httpx.Request.read], "response": [record]}},
    )


def call(operation, *arguments, headers=None, **parameters):
    """Call a generated function, and return the model that it parsed, or else the status."""
    tag = operation.partition("_")[0]
    function = import_module(f"town_client.api.{tag}.{operation}").sync_detailed
    with connect(headers) as client:
        response = function(*arguments, client=client, **parameters)
    return response.parsed.to_dict() if response.parsed else response.status_code


def follow(url):
    with connect() as client:
        return client.get_httpx_client().get(url).raise_for_status().json()


def list_pages(operation, **parameters):
    pages = [call(operation, **parameters)]
    while pages[-1].get("next"):
        pages.append(follow(pages[-1]["next"]))
    return pages


def create_resident(card):
    body = models.ResidentRequest(card=card, name="Fay", district="Harbour")
    return call("residents_create", body=body)


def move_ben(district):
    body = models.PatchedResidentRequest(district=district)
    return call("residents_partial_update", BEN, body=body, headers={"If-Match": '"1"'})


def create_permit():
    holder = call("residents_retrieve", CHLOE)["url"]
    return call("permits_create", body=models.PermitRequest(holder=holder, zone="Centre"))


def write_permit_back():
    permit = call("permits_retrieve", 1) | {"zone": "Centre"}
    return call("permits_update", 1, body=models.PermitRequest.from_dict(permit))


def post_form():
    body = models.ResidentRequest(card="SYN-0207", name="Gus & Son", district="Old Town")
    return call("residents_register_create", body=body)


def upload_scan():
    file = File(BytesIO(PDF + b"\r\n--renewed"), "护照.pdf", "application/pdf")
    return call("residents_scan_create", DORA, body=models.ScanRequest(file=file, title="Renewed"))


step("get", lambda: call("residents_retrieve", ADA))
step("get missing", lambda: call("residents_retrieve", NOBODY))
step("not modified", lambda: call("residents_retrieve", ADA, headers={"If-None-Match": '"1"'}))
step("not acceptable", lambda: call("residents_retrieve", ADA, headers={"Accept": "text/csv"}))
step("numbered pages", lambda: list_pages("residents_list"))
step("previous page", lambda: follow(call("residents_list", page=3)["previous"]))
step("page out of range", lambda: call("residents_list", page=9))
step("cursor pages", lambda: list_pages("permits_list"))
step("sorted pages", lambda: list_pages("residents_list", ordering="-name"))
step("sorted cursor pages", lambda: list_pages("permits_list", ordering="-zone"))
step("filter", lambda: list_pages("residents_list", district="Old Town"))
step("filter by person", lambda: list_pages("residents_list", card=BEN))
step("filter with operator", lambda: follow(f"/api/residents/?card__in={ADA},{BEN}"))
step("empty filter", lambda: call("residents_list", card=""))
step("undeclared parameter", lambda: follow("/api/residents/?format=json"))
step("follow hyperlink", lambda: follow(call("permits_retrieve", 2)["holder"]))
step("redirect", lambda: call("permits_latest_retrieve"))
step("server error", lambda: call("permits_crash_retrieve"))
step("unavailable", lambda: call("permits_busy_retrieve"))

step("sort by diagnosis", lambda: list_pages("permits_list", ordering="-diagnosis"))
step("filter by diagnosis", lambda: list_pages("residents_list", diagnosis_endswith="-a"))
step("diagnosis in cursor", lambda: list_pages("permits_triage_list"))

step("create", lambda: create_resident(FAY))
step("create again", lambda: create_resident(FAY))
step("create with form", post_form)
step("patch if unchanged", lambda: move_ben("Riverside"))
step("patch if stale", lambda: move_ben("Nowhere"))
step("create with hyperlink", create_permit)
step("write hyperlinks back", write_permit_back)
step("upload", upload_scan)
step("download", lambda: call("residents_passport_retrieve", DORA))
step("delete", lambda: call("residents_destroy", ENLAI))

finish(httpx.get(f"{server_url}/state").json())
