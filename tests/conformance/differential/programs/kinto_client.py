"""Keeps a register of residents in Kinto, with `kinto-http`."""

import sys
from math import inf

import requests
from kinto_http import Client
from kinto_http.patch_type import JSONPatch, MergePatch
from scenario import ADA, BEN, FAY, RESIDENTS, RecordingAuth, finish, step

base_url, authorization, server_url = sys.argv[1:]
ADMIN = ("admin", "the-servers-password")
LOCATION = {"bucket": "town", "collection": "residents"}

account = {"data": {"password": ADMIN[1]}}
requests.put(f"{server_url}/accounts/admin", json=account).raise_for_status()
owner = Client(server_url=server_url, auth=ADMIN, **LOCATION)
owner.create_bucket()
owner.create_collection()
versions = [
    owner.create_record(id=f"r{number}", data=resident)["data"]["last_modified"]
    for number, resident in enumerate(RESIDENTS, 1)
]

client = Client(server_url=base_url, auth=RecordingAuth(authorization), **LOCATION)


def send_batch():
    """Change no value, so that the final state is the same if the batch is refused."""
    with client.batch() as batch:
        batch.patch_record(id="r1", data={"district": "Hill"})
        batch.patch_record(id="r4", data={"district": "Hill"})
    return batch.results()


step("server info", client.server_info)
step("list collections", client.get_collections)
step("collection timestamp", client.get_records_timestamp)
step("get", lambda: client.get_record(id="r1"))
step("get missing", lambda: client.get_record(id="r99"))
step("get forbidden", lambda: client.get_bucket(id="secret"))
step("all pages", client.get_records)
step("page by page", lambda: list(client.get_paginated_records()))
step("sorted pages", lambda: client.get_records(_sort="-name", _limit=1, pages=inf))
step("filter", lambda: client.get_records(district="Hill"))
step("filter by person", lambda: client.get_records(card=ADA))
step("filter with operator", lambda: client.get_records(in_card=[ADA, BEN]))
step("select fields", lambda: client.get_records(_fields="card,name"))
step("invalid query", lambda: client.get_records(_limit="many"))
step("not modified", lambda: client.get_records(if_none_match=versions[-1]))

step("sort by diagnosis", lambda: client.get_records(_sort="district,-diagnosis"))
step("filter by diagnosis", lambda: client.get_records(like_diagnosis="*-a"))
step("select diagnosis", lambda: client.get_records(_fields="card,diagnosis"))

fay = {"card": FAY, "name": "Fay", "district": "Harbour"}
move = {"district": "Riverside"}
rename = JSONPatch([{"op": "replace", "path": "/data/name", "value": "Dorothy"}])
copy = JSONPatch([{"op": "copy", "from": "/data/diagnosis", "path": "/data/name"}])
step("create", lambda: client.create_record(id="r6", data=fay))
step("create again", lambda: client.create_record(id="r1", data=fay))
step("replace", lambda: client.update_record(id="r6", data=fay | move))
step("patch if unchanged", lambda: client.patch_record(id="r2", data=move, if_match=versions[1]))
step("patch if stale", lambda: client.patch_record(id="r2", data=fay, if_match=versions[1]))
step("merge patch", lambda: client.patch_record(id="r3", changes=MergePatch({"district": None})))
step("JSON patch", lambda: client.patch_record(id="r4", changes=rename))
step("copy diagnosis", lambda: client.patch_record(id="r5", changes=copy))
step("delete if stale", lambda: client.delete_record(id="r2", if_match=versions[1]))
step("delete", lambda: client.delete_record(id="r5"))
step("changes since", lambda: client.get_records(_since=versions[-1]))
step("create collection", lambda: client.create_collection(id="drafts"))
step("delete collection", lambda: client.delete_collection(id="drafts"))
step("batch", send_batch)

finish([owner.get_collections(_since=0), owner.get_records(_since=0, _sort="id")])
