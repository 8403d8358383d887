"""Input past the limits that are not those of a file's size, by the key of its row."""

import asyncio
import gzip
import json
import socket
import sqlite3
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import cache
from itertools import repeat
from pathlib import Path
from typing import Any, NamedTuple

import httpx2
from support.json_api import JsonApi, Reply, json_api, read

from audit.sources.live_source import LiveSource
from cli import import_xroad
from cli.audit import openings
from cli.client import Client
from cli.json_files import read_json_file
from common.cedar import find_policy_errors
from common.file_limits import DOCUMENT_FILE
from contracts.catalogue import Query, SourceField
from node.admin.backup import _read_config_files
from node.config import LimitsSection, OutgoingSection
from node.gateway.drafting.bundles import load_bundle
from node.gateway.drafting.datasets import infer_draft
from node.gateway.drafting.review import parse_review
from node.gateway.drafting.services import propose_service
from node.gateway.sources.config import load_sources
from node.outbound.http import Outgoing
from node.privacy.oidc.issuer_client import request_json
from node.replication.peers.frames import HELLO_BYTES_MAX, FrameBuffer, read_frame
from node.replication.witness_client import WitnessClient

OPENAPI = "openapi: 3.0.0\npaths: {/a: {get: {}}}\n"
WSDL = '<definitions xmlns="http://schemas.xmlsoap.org/wsdl/">{}</definitions>'


class Setup(NamedTuple):
    """The capped node, a sparse file of 64 GiB, and an empty folder."""

    url: str
    tokens: dict[str, str]
    huge: Path
    folder: Path

    def post(self, path: str, content: Any, role: str = "app", **headers: str) -> str:
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        if role:
            headers["Authorization"] = f"Bearer {self.tokens[role]}"
        return httpx2.post(
            self.url + path, content=content, headers=headers, trust_env=False, timeout=60
        ).text

    def write(self, text: str) -> Path:
        (self.folder / "input").write_text(text)
        return self.folder / "input"


class Case(NamedTuple):
    """`send` returns or raises a refusal that contains `refusal`."""

    row: str
    refusal: str
    send: Callable[[Setup], object]


@cache
def make_bomb() -> bytes:
    """Return 2 GiB of spaces in gzip members."""
    return gzip.compress(b" " * 2**23) * 256


@contextmanager
def serve_bomb() -> Iterator[JsonApi]:
    with json_api() as api:
        api.reply_with(Reply(make_bomb(), headers={"Content-Encoding": "gzip"}))
        yield api


def describe(text: str) -> Callable[[Setup], object]:
    return lambda setup: propose_service(load_bundle(str(setup.write(text))).data)


def make_alias_bomb() -> str:
    levels = (f"x-{n + 1}: &a{n + 1} [*a{n}, *a{n}]\n" for n in range(60))
    return f"{OPENAPI}x-0: &a0 [{'a' * 2_000}]\n{''.join(levels)}"


def download_description(_: Setup) -> object:
    with serve_bomb() as api:
        return load_bundle(api.url)


def read_http_table(_: Setup) -> object:
    with serve_bomb() as api:
        return read(api.create_source())


def fetch_token(setup: Setup) -> object:
    setup.write("secret").chmod(0o600)
    with serve_bomb() as api:
        login = {"oauth_token_url": api.url, "oauth_client_id": "node"}
        return read(api.create_source(base=setup.folder, oauth_client_secret_file="input", **login))


def ask_node(_: Setup) -> object:
    with serve_bomb() as api, closing(Client(api.url, "token")) as client:
        return client.get("/v1/status")


def download_ledger(_: Setup) -> object:
    with json_api() as api:
        api.reply_with(Reply(bytes(65 * 2**20)))
        return LiveSource(api.url, "token")


def read_first_frame(_: Setup) -> object:
    async def receive() -> object:
        reader = asyncio.StreamReader()
        reader.feed_data((2**20).to_bytes(4, "big") + b"\x01")
        reader.feed_eof()
        return await read_frame(reader, bytes_max=HELLO_BYTES_MAX)

    return asyncio.run(receive())


def ask_issuer(setup: Setup) -> object:
    with serve_bomb() as api:
        return asyncio.run(request_json(Outgoing(OutgoingSection(), base=setup.folder), api.url))


def ask_witness(_: Setup) -> object:
    async def post(url: str) -> object:
        async with httpx2.AsyncClient(trust_env=False, verify=False) as http:
            return await WitnessClient._post(http, url, b"")

    with serve_bomb() as api:
        return asyncio.run(post(api.url))


def open_view(setup: Setup, select: str) -> Any:
    with closing(sqlite3.connect(setup.folder / "a.db")) as database:
        database.execute(f"CREATE VIEW a AS {select}")
    settings = {"kind": "sql", "dataset": "a", "url": "sqlite:///a.db", "table": "a"}
    [(_, source)] = load_sources({"a": settings}, setup.folder)
    return closing(source)


def read_endless_table(setup: Setup) -> object:
    limits = LimitsSection()
    select = (
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) "
        "SELECT CAST(printf('%.100000c', 'a') AS TEXT) AS note FROM n"
    )
    with open_view(setup, select) as source:
        return source.read(
            fields=[SourceField("note", "text")],
            query=Query(),
            rows_max=limits.result_rows_max,
            bytes_max=limits.result_bytes_max,
            timeout_s=60,
        )


def draft_wide_table(setup: Setup) -> object:
    with closing(sqlite3.connect(setup.folder / "a.db")) as database:
        database.execute(f"CREATE TABLE b ({', '.join(f'c{n} TEXT' for n in range(600))})")
        database.executescript("INSERT INTO b (c0) VALUES ('a')")
    with open_view(setup, "SELECT * FROM b") as source:
        return infer_draft(source, "a", {})


def send_headers(setup: Setup) -> bytes:
    url = httpx2.URL(setup.url)
    with socket.create_connection((url.host, url.port or 0), timeout=60) as connection:
        connection.sendall(b"GET /healthz HTTP/1.1\r\nX: " + b"a" * 16 * 1024)
        return connection.recv(100)


def post_form(setup: Setup, content: bytes) -> str:
    headers = {"Sec-Fetch-Site": "same-origin"}
    with httpx2.Client(base_url=setup.url, headers=headers, trust_env=False, timeout=60) as http:
        http.post("/console", data={"secret": setup.tokens["steward"]})
        form = {"Content-Type": "application/x-www-form-urlencoded"}
        return http.post("/console", content=content, headers=form, follow_redirects=True).text


def post_json(text: str) -> Callable[[Setup], object]:
    return lambda setup: setup.post("/v1/exchanges", text, Content_Type="application/json")


def read_openings(setup: Setup) -> object:
    with setup.huge.open("rb") as file:
        return list(openings._parse([("openings", file)]))


def back_up(setup: Setup) -> object:
    return _read_config_files(setup.write(f'[node]\ndepartment = "a"\ngenesis = "{setup.huge}"'))


def list_cases() -> list[Case]:
    attributes = " ".join(f'a{n}=""' for n in range(100_000))
    namespaces = " ".join(f'xmlns:a{n}="a"' for n in range(20_000))
    references = json.dumps([{"$ref": f"{n}.json"} for n in range(100_000)])
    paths = json.dumps({f"/a{n}": {"get": {}} for n in range(2_001)})
    return [
        Case("table-columns", "at most 256 fields", draft_wide_table),
        Case("result", "16777216 bytes", read_endless_table),
        Case("http-page", "the response is too large: more than", read_http_table),
        Case("description", "larger than 8 MiB", lambda setup: load_bundle(str(setup.huge))),
        Case("description", "larger than 8 MiB", download_description),
        Case("description", "more than 5000 files", describe(f'{{"x": {references}}}')),
        Case(
            "description",
            "more than 2000 operations",
            describe(f'{{"openapi": "3.0.0", "paths": {paths}}}'),
        ),
        Case("description", "more than 2,000,000 values", describe(make_alias_bomb())),
        Case("description-structure", "more than 200 levels", describe("- " * 100_000)),
        Case(
            "description-structure",
            "more than 300,000 elements",
            describe(WSDL.format("<a/>" * 1_000_000)),
        ),
        Case("description-structure", "more than 256", describe(WSDL.format(f"<a {attributes}/>"))),
        Case(
            "description-structure",
            "more than 256",
            describe(WSDL.format(f"<a {namespaces}>{'<a/>' * 100_000}</a>")),
        ),
        Case("request-headers", "HTTP/1.1 400", send_headers),
        Case(
            "request-body",
            "exceeds 4194304 bytes",
            lambda setup: setup.post("/v1/exchanges", repeat(bytes(2**20), 5)),
        ),
        Case("request-body", "exceeds 100000 values", post_json("[]," * 1_000_000)),
        Case("request-body", "more than 32 levels", post_json("[" * 50_000 + "]" * 50_000)),
        Case("request-body", "too many digits", post_json("9" * 4_000_000)),
        Case(
            "call-body",
            "exceeds 16777216 bytes",
            lambda setup: setup.post(
                "/v1/services/a/b/c", gzip.compress(bytes(2**25)), Content_Encoding="gzip"
            ),
        ),
        Case(
            "reported-entry",
            "exceeds 16384 bytes",
            lambda setup: setup.post(
                "/v1/reports",
                repeat(b"a" * 2**20, 16),
                "reporter",
                Content_Type="application/x-ndjson",
            ),
        ),
        Case("form", "exceeds 65536 bytes", lambda setup: setup.post("/console", bytes(2**20), "")),
        Case("form", "exceeds 1048576 bytes", lambda setup: post_form(setup, bytes(2**21))),
        Case("form", "at most 16000 fields", lambda setup: post_form(setup, b"a&" * 500_000)),
        Case("policy", "65536 bytes", lambda _: find_policy_errors("(" * 4_000_000)),
        Case("policy", "64", lambda _: find_policy_errors("(" * 60_000)),
        Case("policy", "8000 tokens", lambda _: find_policy_errors("1+" * 30_000)),
        Case(
            "monitoring-file",
            "more than 10,000,000 values",
            lambda setup: list(
                import_xroad._read_records((setup.write("[" + "{}," * 16_000_000),))
            ),
        ),
        Case(
            "document-file",
            "more than 32 levels",
            lambda setup: read_json_file(setup.write("[" * 4_000_000), DOCUMENT_FILE, ""),
        ),
        Case("settings-file", "InvalidDescription", lambda _: parse_review(b"a=" + b"[" * 100_000)),
        Case("opening", "more than 16777216 bytes in a line", read_openings),
        Case("backup", "exceed 16777216 bytes", back_up),
        Case("node-response", "larger than 128 MiB", ask_node),
        Case("node-response", "exceeds 67108864 bytes", download_ledger),
        Case(
            "peer-frame", "1 to 17825792 allowed", lambda _: list(FrameBuffer().feed(b"\xff" * 8))
        ),
        Case("peer-frame", "1 to 1024 allowed", read_first_frame),
        Case("issuer-response", "more than 256 KiB", ask_issuer),
        Case("token-response", "within 64 KiB", fetch_token),
        Case("witness-response", "more than 16384 bytes", ask_witness),
    ]


CASES = list_cases()


def run_case(arguments: dict[str, Any]) -> str:
    """Return the refusal of the case at `index`."""
    with tempfile.TemporaryDirectory() as folder:
        setup = Setup(arguments["url"], arguments["tokens"], Path(arguments["huge"]), Path(folder))
        try:
            return str(CASES[arguments["index"]].send(setup))
        except Exception as error:  # noqa: BLE001 - the test examines it
            return f"{type(error).__name__}: {error}"
