"""One trace through both nodes to the source, and no personal data in the bytes of any span."""

import json
import secrets
import sqlite3
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import httpx2
import pytest
from support.dev_consortium import PURPOSE, DevConsortium, run_dev_consortium
from support.json_api import json_api
from support.otlp import Span, parse_spans, render_tree
from support.write_load import wait_for

pytestmark = pytest.mark.slow

PERSON, BROKEN, UNKNOWN = "SYN-7701", "SYN-7702", "SYN-7703"
APP_TOKEN = "service-desk-app"
PARENT = "b7ad6b7169203331"
SERVICE = "/v1/services/registry/residence"


@dataclass
class Traffic:
    """What the collector received, and the trace id under which each request was sent."""

    raw: bytes = b""
    log: str = ""
    trace_ids: dict[str, str] = field(default_factory=dict)

    def get_spans(self, request: str) -> list[Span]:
        return [span for span in parse_spans(self.raw) if span.trace_id == self.trace_ids[request]]

    def get_tree(self, request: str) -> list[str]:
        return render_tree(self.get_spans(request), PARENT)


class Application:
    """Sends each request in a trace of its own, with a canary wherever a client can put one."""

    def __init__(self, consortium: DevConsortium, traffic: Traffic) -> None:
        self._consortium, self._traffic = consortium, traffic

    def send(
        self,
        name: str,
        path: str,
        body: Any = None,
        *,
        token: str = "service-desk-steward",
        flags: str = "01",
        port_offset: int = 0,
    ) -> httpx2.Response:
        trace_id = self._traffic.trace_ids[name] = secrets.token_hex(16)
        headers = {
            "traceparent": f"00-{trace_id}-{PARENT}-{flags}",
            "tracestate": "CANARY malformed" if name == "unknown person" else "user=canary-state",
            "baggage": "user=canary-baggage,canary malformed",
            "Host": "canary-host.example",
            "User-Agent": "canary-agent",
            "X-Forwarded-For": "203.0.113.77",
            "X-Request-ID": "canary-request",
            "Concordat-Case": "canary-case",
        }
        if token == APP_TOKEN:
            headers["Concordat-Official"] = "canary-official"
        if token:
            headers["Authorization"] = f"Bearer cct_dev-{token}"
        if name.startswith("write"):
            headers["Idempotency-Key"] = "canary-key"
        port = int(self._consortium.url.rpartition(":")[2]) + port_offset
        method, url = "GET" if body is None else "POST", f"http://127.0.0.1:{port}{path}"
        return httpx2.request(method, url, headers=headers, json=body, trust_env=False, timeout=60)

    def look_up(self, name: str, person: str, purpose: str = PURPOSE, **options: Any) -> int:
        body = {
            "grant_id": self._consortium.grant_id,
            "purpose": purpose,
            "case": "canary-case",
            "actor": "canary-official",
            "query": {"where": {"id_number": person, "name": "Canary Name"}},
        }
        return self.send(name, "/v1/exchanges", body, token=APP_TOKEN, **options).status_code

    def export(self) -> None:
        terms = {"provider": "tax-office", "dataset": "companies", "fields": ["name"]}
        terms |= {"purpose": PURPOSE, "legal_basis": "dpv:PublicInterest"}
        grant_id = self.send("record", "/v1/grants", terms).json()["record_id"]
        approve = f"/v1/grants/{grant_id}/approve?version=1"
        steward: dict[str, Any] = {"token": "tax-office-steward", "port_offset": 5}
        wait_for(lambda: self.send("", approve, {}, **steward).is_success, "approval")
        grant = f"/v1/grants/{grant_id}"
        wait_for(lambda: self.send("", grant).json()["status"] == "approved", "the grant")
        body = {"grant_id": grant_id, "purpose": PURPOSE, "case": "canary-case", "format": "csv"}
        job = "/v1/exports/" + self.send("export", "/v1/exports", body).json()["export_id"]
        wait_for(lambda: "ready" in self.send("", job).json().values(), "the export")


def send_requests(app: Application) -> None:
    assert app.look_up("lookup", PERSON) == 200
    assert app.look_up("unsampled", PERSON, flags="00") == 200
    assert app.look_up("denied", PERSON, "dpv:Marketing") == 403
    assert app.look_up("bad row", BROKEN) >= 400
    called = app.send("call", f"{SERVICE}/residents/{PERSON}", token=APP_TOKEN)
    assert called.json()["name"] == "Canary Name"
    assert app.send("unknown person", f"{SERVICE}/residents/{UNKNOWN}").status_code == 404
    assert app.send("no number", f"{SERVICE}/residents/canary-number").status_code == 400
    move = {"id_number": PERSON, "address": "1 Canary Lane"}
    first, second = (app.send(name, f"{SERVICE}/moves", move) for name in ("write", "write again"))
    assert first.json() == second.json() == {"reference": "M-0001"}, "the trace is not in the key"
    assert app.send("search", "/v1/exchanges?case=canary-case").is_success
    assert app.send("no route", "/v1/canary-path?canary=1").status_code == 404
    assert app.send("invalid", "/v1/exchanges", {"canary": "canary"}).is_client_error
    app.export()
    assert app.send("probe", "/readyz").is_success
    assert app.send("metrics", "/v1/metrics", token="service-desk-operator").is_success
    assert app.send("anonymous", "/docs", token="").is_success
    assert app.send("wrong token", "/v1/status", token="canary").status_code == 401


@pytest.fixture(scope="module")
def traffic(tmp_path_factory: pytest.TempPathFactory) -> Traffic:
    directory: Path = tmp_path_factory.mktemp("tracing")
    traffic = Traffic()
    with json_api() as collector, pytest.MonkeyPatch.context() as patch:
        patch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", collector.url)
        patch.setenv("OTEL_PROPAGATORS", "tracecontext,baggage,b3")  # b3 is not installed
        with run_dev_consortium(directory) as consortium:
            with closing(sqlite3.connect(directory / "dev/registry/residents.db")) as db, db:
                insert = "INSERT INTO residents VALUES (?, 'Canary Name', '1987-06-05', ?)"
                db.executemany(insert, [(PERSON, 1), (BROKEN, "canary is no boolean")])
            send_requests(Application(consortium, traffic))
        # The process has exited, and has sent its last spans before that.
        assert {call.path for call in collector.calls} == {"/v1/traces"}
        traffic.raw = b"".join(call.body for call in collector.calls)
    traffic.log = (directory / "log").read_text()
    return traffic


def expect_exchange(route: str, *provider_steps: str, verifications: int = 1) -> list[str]:
    return [
        route,
        "  run exchange",
        "    request release",
        "      serve release",
        "        authorize",
        *(f"        {step}" for step in provider_steps),
        "        wait for certification",
        *["    verify receipt"] * verifications,
    ]


def test_one_trace_runs_from_the_application_to_the_source(traffic: Traffic) -> None:
    prepare, certify = "prepare response", "wait for certification"
    route = "/v1/services/{target}"
    assert traffic.get_tree("lookup") == expect_exchange(
        "POST /v1/exchanges", prepare, "  query source"
    )
    assert traffic.get_tree("export") == expect_exchange(
        "POST /v1/exports", prepare, "  export source"
    )
    call = expect_exchange(f"GET {route}", prepare, "  call service", "    GET")
    assert traffic.get_tree("call") == call
    steps = (prepare, certify, certify, prepare, "  call service", "    POST")
    assert traffic.get_tree("write") == expect_exchange(f"POST {route}", *steps, verifications=2)
    assert traffic.get_tree("write again") == [f"POST {route}"]
    assert traffic.get_tree("record") == ["POST /v1/grants", "  submit record"]


def test_spans_name_the_dataset_and_the_error_code(traffic: Traffic) -> None:
    def get(request: str, name: str) -> Span:
        [span] = (span for span in traffic.get_spans(request) if span.name == name)
        return span

    for name in ("run exchange", "serve release"):
        assert get("lookup", name).attributes == {
            "concordat.consumer": "service-desk",
            "concordat.provider": "registry",
            "concordat.dataset": "residents",
        }
        assert get("denied", name).attributes["concordat.error.code"] == "purpose-mismatch"
        assert get("denied", name).has_failed and not get("lookup", name).has_failed
    assert get("bad row", "query source").attributes == {"error.type": "SourceDataError"}
    assert get("unknown person", "GET").attributes["http.response.status_code"] == 404


def test_no_canary_reaches_the_collector_or_the_log(traffic: Traffic) -> None:
    for request in ("bad row", "unknown person", "no number", "search", "no route", "invalid"):
        assert traffic.get_spans(request), request
    for needle in ("canary", "203.0.113.77", "127.0.0.1", "1987-06-05", "developer-", "select "):
        assert needle.encode() not in traffic.raw.lower()
    logged = [json.loads(line) for line in traffic.log.splitlines() if line.startswith("{")]
    assert "canary" not in traffic.log.lower()
    for number in (PERSON, BROKEN, UNKNOWN):
        assert number.encode() not in traffic.raw and number not in traffic.log
    assert not [line for line in logged if "trac" in line["event"]]


def test_probes_anonymous_clients_and_unsampled_requests_make_no_spans(traffic: Traffic) -> None:
    for request in ("probe", "metrics", "anonymous", "wrong token", "unsampled"):
        assert traffic.get_spans(request) == [], request
    sent = set(traffic.trace_ids.values())
    others = {span.name for span in parse_spans(traffic.raw) if span.trace_id not in sent}
    assert not {"serve release", "run exchange"} & others
