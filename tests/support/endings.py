"""Every way in which an exchange can end, each brought about by an application of its own.

The expected figures come from what the application got. An ending says so where the ledger knows
less than the application (`unrecorded`), or where one request took several attempts.
"""

import asyncio
import dataclasses
import threading
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any
from unittest.mock import AsyncMock, Mock, patch

import httpx2
from msgspec.structs import replace

from common.error_codes import ERROR_CODES, RESPONSE_CODES
from contracts.exchanges import Void
from contracts.grants import GrantDecision
from contracts.limits import RATE_WINDOW_MS_MAX, Limits, Rate
from node.admin.dev import _submit
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.provider.query_adapter import QueryAdapter
from node.gateway.exchange.provider.release_gate import ReleaseGate
from node.gateway.sources.base import SourceNotReached, SourceUnavailable
from node.replication.peers.rpc import RpcError
from node.web.handlers.problems import CLASS_HEADER, refusal_problem
from support import services, soap
from support.bulk_pair import BulkPair
from support.consents import BY_CONSENT
from support.node_pair import PURPOSE, Pair, catch_up, create_grant
from support.pair_servers import add_token, bearer
from support.residents import ADA
from support.services import RegistryService, Reply

SOAP_DATASET = "notices"
SOAP_SERVICE = replace(
    soap.SERVICE,
    operations=tuple(
        replace(each, effect="write") if each.name == "store_attachments" else each
        for each in soap.SERVICE.operations
    ),
)

LOOKUP = {"where": {"id_number": ADA}}
SEARCH = {"where": {"name": "Ada Example"}}
EXPORT = {"all": True, "format": "csv"}

INJECTED_CODES = [code for code in ERROR_CODES if code not in ("not-ready", *RESPONSE_CODES)]
"""What a provider can answer instead of data. The other codes have endings of their own."""


def build_fault(code: str, version: soap.Version = "1.1", *, status: int = 500) -> Reply:
    """Return a SOAP fault with this fault code."""
    content = f"<faultcode>s:{code}</faultcode><faultstring>no</faultstring>"
    if version == "1.2":
        content = f"<s:Code><s:Value>s:{code}</s:Value></s:Code>"
    body = soap.build_envelope(f"<s:Fault>{content}</s:Fault>", version=version)
    return Reply(body, status, {"Content-Type": "text/xml"})


@dataclass
class Application:
    """An application with a grant of its own.

    Attributes:
        expected: How many requests the figures must show as served, denied and failed.
        codes: The error codes that it got.
    """

    name: str
    pair: Pair
    service: RegistryService
    http: httpx2.AsyncClient
    reports: BulkPair
    grant_id: bytes = b""
    expected: Counter[str] = field(default_factory=Counter)
    codes: set[str] = field(default_factory=set)

    async def use_table(self, **terms: Any) -> None:
        self.grant_id = await create_grant(self.pair, applications=(self.name,), **terms)
        await catch_up(self.pair)

    async def use_service(self, dataset: str = services.DATASET) -> None:
        service = SOAP_SERVICE if dataset == SOAP_DATASET else services.SERVICE
        self.grant_id = await services.grant_service(
            self.pair.provider,
            self.pair.consumer,
            [operation.name for operation in service.operations],
            dataset=dataset,
            applications=(self.name,),
        )
        self.http.headers.update(bearer(add_token(self.pair, self.name)))

    async def query(self, query: dict[str, Any] = LOOKUP, *, timeout_s: float = 30) -> str:
        """Read the table, and return "served" or the error code."""
        request = DataRequest(
            self.grant_id, PURPOSE, "case", query, ("name",), "tester", application=self.name
        )
        consumer = self.pair.consumer.consumer
        try:
            if "format" in query:
                (await consumer.export(request)).close()
            else:
                (await consumer.exchange(request, timeout_s=timeout_s)).close()
        except ExchangeRefused as error:
            return self._note_error(error.code, refusal_problem(error).response().headers)
        self.expected["served"] += 1
        return "served"

    async def call(self, reply: Reply | None, *, is_write: bool = False, key: str = "") -> str:
        """Call the REST service, and return its status or the gateway's error code."""
        self.service.respond = lambda _: reply
        url = "/v1/services/registry/persons/persons/SYN-0007"
        if not is_write:
            return self._note(await self.http.get(url), is_write=False)
        headers = {"Idempotency-Key": key} if key else {}
        response = await self.http.post(f"{url}/notices", json={}, headers=headers)
        return self._note(response, is_write=True)

    async def call_soap(self, reply: Reply, *, is_write: bool = False) -> str:
        self.service.respond = lambda _: reply
        response = await self.http.post(
            f"/v1/services/registry/{SOAP_DATASET}",
            content=soap.build_envelope("<p:storeAttachments/>" if is_write else soap.DETAILS),
            headers={"Content-Type": "text/xml", "SOAPAction": '""'},
        )
        return self._note(response, is_write=is_write)

    @contextmanager
    def unrecorded(self) -> Iterator[None]:
        """Expect the figures to omit the requests of this block."""
        before = self.expected.copy()
        yield
        self.expected = before

    def _note(self, response: httpx2.Response, *, is_write: bool) -> str:
        if code := response.headers.get("Concordat-Error"):
            return self._note_error(code, response.headers)
        status = response.status_code
        if status == 500 and (b"s:Client" in response.content or b"s:Sender" in response.content):
            status = 400
        if status >= 500:
            self.expected["failed"] += 1
        else:
            self.expected["denied" if is_write and status >= 400 else "served"] += 1
        return str(response.status_code)

    def _note_error(self, code: str, headers: Any) -> str:
        self.codes.add(code)
        self.expected["failed" if headers[CLASS_HEADER].startswith("failure") else "denied"] += 1
        return code


Ending = Callable[[Application], Awaitable[None]]

ENDINGS: dict[str, Ending] = {}
"""The endings, by the name of their application."""


def ending(function: Ending) -> Ending:
    ENDINGS[function.__name__.replace("_", "-")] = function
    return function


# Tables.


@ending
async def table_answers(app: Application) -> None:
    await app.use_table()
    for query in (LOOKUP, {"where": {"id_number": "SYN-9999"}}, SEARCH, EXPORT):
        assert await app.query(query) == "served"


@ending
async def grant_forbids(app: Application) -> None:
    await app.use_table(modes=("lookup",))
    for query in (SEARCH, EXPORT):
        assert await app.query(query) == "mode-not-granted"
    await _submit(app.pair.provider, "grant.revoke", GrantDecision(app.grant_id, "ended"), None)
    assert await app.query() == "grant-revoked"


@ending
async def limit_is_reached(app: Application) -> None:
    for limits, code in (
        (Limits(rate=Rate(1, RATE_WINDOW_MS_MAX)), "rate-exceeded"),
        (Limits(exchanges_max=1), "exchanges-exhausted"),
        (Limits(rows_max=1), "rows-exhausted"),
    ):
        await app.use_table(limits=limits)
        assert [await app.query(), await app.query()] == ["served", code]


@ending
async def consent_is_missing(app: Application) -> None:
    await app.use_table(**BY_CONSENT)
    assert await app.query() == "consent-required"


@ending
async def table_fails(app: Application) -> None:
    await app.use_table()
    table = app.pair.provider.sources.for_dataset("residents")
    for error, code in (
        (SourceNotReached("down"), "source-unavailable"),
        (SourceUnavailable("slow", cause="timeout"), "source-timeout"),
    ):
        with patch.object(table, "stream", side_effect=error):
            for query in (LOOKUP, SEARCH, EXPORT):
                assert await app.query(query) == code


@ending
async def refused_before_the_read(app: Application) -> None:
    await app.use_table()
    for code in INJECTED_CODES:
        refuse = AsyncMock(side_effect=RpcError(code, "injected"))
        with patch.object(app.pair.provider.provider._authorizer, "authorize", refuse):
            assert await app.query() == code


@ending
async def refused_after_the_read(app: Application) -> None:
    await app.use_table()
    for code in INJECTED_CODES:
        with patch.object(QueryAdapter, "fetch", side_effect=RpcError(code, "injected")):
            assert await app.query() == code


@ending
async def release_is_stopped(app: Application) -> None:
    await app.use_table()
    for code in ("grant-revoked", "consent-required", "not-certified", "release-window-expired"):
        with stop_release(code):
            assert await app.query() == code


def stop_release(code: str) -> Any:
    return patch.object(ReleaseGate, "_find_stop_reason", return_value=RpcError(code, "injected"))


@ending
async def transfer_is_cut_short(app: Application) -> None:
    await app.use_service()
    large = Reply(bytes(5_000_000), headers={"Content-Type": "application/pdf"})
    for code in ("grant-revoked", "disk-unavailable"):

        def stop_midway(gate: ReleaseGate, *_: object, code: str = code) -> RpcError | None:
            return RpcError(code, "injected") if gate.delivered_bytes > 1_000_000 else None

        with patch.object(ReleaseGate, "_find_stop_reason", stop_midway):
            assert await app.call(large) == code


@ending
async def consumer_gives_up(app: Application) -> None:
    await app.use_service()
    received, finished = asyncio.Event(), threading.Event()
    loop = asyncio.get_running_loop()

    def respond_late(_: object) -> Reply:
        loop.call_soon_threadsafe(received.set)
        finished.wait(60)
        return Reply({})

    app.service.respond = respond_late
    consumer = app.pair.consumer
    request = services.build_call(consumer, app.grant_id, "/persons/SYN-0007")
    request = dataclasses.replace(request, application=app.name)
    calling = asyncio.create_task(consumer.consumer.call(request))
    await received.wait()
    calling.cancel()
    await asyncio.wait([calling])
    finished.set()
    app.expected["failed"] += 1


@ending
async def restart_voids_what_arrived(app: Application) -> None:
    """The ledger has a void and then an acknowledgement, so the exchange is disputed."""
    await app.use_table()
    acknowledger = app.pair.consumer.consumer.acknowledger
    with patch.object(acknowledger, "acknowledge") as acknowledge:
        assert await app.query() == "served"
    _, item = acknowledge.call_args.args
    void = Void(item.exchange_id, item.receipt_record, 0, "provider-restarted")
    await app.pair.provider.provider._voids._submit(app.grant_id, void)
    acknowledger.acknowledge(app.grant_id, item)


@ending
async def never_acknowledged(app: Application) -> None:
    await app.use_table()
    with patch.object(app.pair.consumer.consumer.acknowledger, "acknowledge"):
        assert await app.query() == "served"


# Several attempts, or none that the provider records.


@ending
async def provider_becomes_ready(app: Application) -> None:
    await app.use_table()
    check = Mock(side_effect=[RpcError("not-ready", "in maintenance"), None, None])
    with patch.object(app.pair.provider.provider, "_check_ready", check):
        assert await app.query() == "served"
    assert check.call_count == 3
    app.codes.add("not-ready")


@ending
async def second_node_serves(app: Application) -> None:
    await app.use_table()
    fetch, errors = QueryAdapter.fetch, list[Exception]()

    def fail_once(*arguments: Any) -> int:
        if errors:
            raise errors.pop()
        return fetch(*arguments)

    nodes = [app.pair.provider.node.identity.node_id] * 2
    for error in (SourceNotReached("down"), RpcError("not-ready", "cannot write")):
        errors.append(error)
        with (
            patch.object(app.pair.consumer.consumer.balancer, "rank", return_value=list(nodes)),
            patch.object(QueryAdapter, "fetch", fail_once),
        ):
            assert await app.query() == "served"
        app.expected["failed"] += 1  # each attempt is a request


@ending
async def consumer_refuses(app: Application) -> None:
    await app.use_table()
    with app.unrecorded():
        assert await app.query({"where": {"height": 2}}) == "query-refused"


@ending
async def provider_is_unreachable(app: Application) -> None:
    await app.use_table()
    balancer = app.pair.consumer.consumer.balancer
    with app.unrecorded(), patch.object(balancer, "rank", return_value=[bytes(32)]):
        assert await app.query(timeout_s=1) == "provider-unavailable"


@ending
async def provider_is_overloaded(app: Application) -> None:
    await app.use_table()
    admission = app.pair.provider.provider._admission
    with app.unrecorded(), patch.object(admission, "acquire", AsyncMock(return_value=None)):
        assert await app.query() == "node-overloaded"


# Services.


def _add_status_ending(name: str, *statuses: int, is_write: bool) -> None:
    async def call_each(app: Application) -> None:
        await app.use_service()
        for status in statuses:
            assert await app.call(Reply({}, status), is_write=is_write) == str(status)

    ENDINGS[name] = call_each


_add_status_ending("read-is-answered", 200, 400, 404, 429, is_write=False)
_add_status_ending("read-gets-server-error", 500, 501, 502, 503, 504, 599, is_write=False)
_add_status_ending("write-is-completed", 200, 201, is_write=True)
_add_status_ending("write-is-rejected", 404, 409, is_write=True)
_add_status_ending("write-gets-server-error", 500, 503, is_write=True)


@ending
async def soap_blames_the_caller(app: Application) -> None:
    await app.use_service(SOAP_DATASET)
    for fault in (build_fault("Client.UnknownPerson"), build_fault("Sender", "1.2")):
        for is_write in (False, True):
            assert await app.call_soap(fault, is_write=is_write) == "500"


@ending
async def soap_blames_the_server(app: Application) -> None:
    await app.use_service(SOAP_DATASET)
    for fault in (build_fault("Server"), build_fault("Receiver", "1.2")):
        for is_write in (False, True):
            assert await app.call_soap(fault, is_write=is_write) == "500"


@ending
async def service_hangs_up(app: Application) -> None:
    await app.use_service()
    assert await app.call(None) == "source-interrupted"
    assert await app.call(None, is_write=True) == "write-unknown"
    assert await app.call(Reply(b"{", 503, {"Content-Length": "9"})) == "source-interrupted"


@ending
async def service_is_down(app: Application) -> None:
    await app.use_service()
    source = app.pair.provider.sources.for_dataset(services.DATASET)
    with patch.object(source, "call", side_effect=SourceNotReached("down")):
        for is_write in (False, True):
            assert await app.call(None, is_write=is_write) == "source-unavailable"


@ending
async def server_error_is_withheld(app: Application) -> None:
    await app.use_service()
    for code in ("grant-revoked", "release-window-expired"):
        with stop_release(code):
            assert await app.call(Reply({}, 503)) == code


@ending
async def write_response_is_withheld(app: Application) -> None:
    """The application gets only the write's outcome. The request counts by the void's reason."""
    await app.use_service()
    with app.unrecorded(), stop_release("grant-revoked"):
        for status, code in ((201, "completed"), (409, "rejected"), (500, "unknown")):
            assert await app.call(Reply({}, status), is_write=True) == f"write-{code}"
    app.expected["denied"] += 3


@ending
async def write_is_replayed(app: Application) -> None:
    await app.use_service()
    for status in (201, 503):
        key = f"the-key-of-the-write-with-{status}"
        assert await app.call(Reply({}, status), is_write=True, key=key) == str(status)
        with app.unrecorded():
            assert await app.call(None, is_write=True, key=key) == str(status)


# A provider's own gateway.


@ending
async def gateway_reports(app: Application) -> None:
    await app.use_table(dataset="gateway", modes=("lookup",))
    gateway = app.reports.clients["receipts"]
    report = {"grant_id": app.grant_id.hex(), "subjects": [ADA], "application": app.name}
    for path, changes, status in (
        ("/v1/reports", {"id": "first"}, 200),
        ("/v1/reports/check", {}, 200),
        ("/v1/reports/check", {"mode": "search"}, 403),
    ):
        response = await gateway.post(path, json=report | changes)
        assert response.status_code == status, response.text
        app.expected["served" if status == 200 else "denied"] += 1
