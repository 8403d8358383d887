"""How the client divides lists, encodes values and names grants, against a simulated node."""

import json
import pickle
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from inspect import signature
from itertools import count, islice
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import httpx2
import pytest
from click.testing import CliRunner
from concordat_client import (
    Client,
    ConcordatError,
    InvalidArgument,
    LookupProgress,
    LookupResult,
    ResponseMismatch,
    lookups,
    retries,
    synchronous,
)
from support.dev_consortium import build_problem_response

from cli.client import Client as CommandClient
from cli.exchange import exchange_get
from cli.main import main
from common.error_codes import ERROR_CODES
from node.gateway.exchange.errors import ExchangeRefused
from node.web.handlers.problems import Problem, refusal_problem
from node.web.handlers.schemas.lookups import LookupPlan, LookupPlanBody

DIGEST = "ab" * 32


@dataclass
class FakeNode:
    """Has a row for every even number. The client's pauses alone advance its clock.

    Attributes:
        find_error: Returns the code with which a batch fails, or None.
    """

    find_error: Callable[[list[int]], str | None] = lambda _: None
    rate_window_ms: int | None = None
    extra_rows: list[list[str]] = field(default_factory=list)
    is_old: bool = False
    batches: list[list[int]] = field(default_factory=list)
    requests: list[httpx2.Request] = field(default_factory=list)
    now_s: float = 0

    def connect(self) -> Client:
        def respond(request: httpx2.Request) -> httpx2.Response:
            self.requests.append(request)
            try:
                response = self._respond(request)
            except Problem as problem:
                response = build_problem_response(problem)
            response.headers["X-Request-Id"] = request.headers["X-Request-Id"]
            return response

        http = httpx2.Client(transport=httpx2.MockTransport(respond), timeout=20)
        return Client("http://node", "cct_any", http_factory=lambda: http)

    def look_up(self, numbers: Iterable[int], **options: Any) -> Iterator[LookupResult]:
        with self.connect() as client:
            yield from client.look_up("a/b", map(str, numbers), case="N-1", **options)

    def sleep(self, seconds: float) -> None:
        self.now_s += seconds

    def _respond(self, request: httpx2.Request) -> httpx2.Response:
        if request.url.path.startswith("/v1/services"):
            version = {} if self.is_old else {"Concordat-Grant-Version": "1"}
            return httpx2.Response(200, headers={"Concordat-Exchange": "00" * 32} | version)
        body = json.loads(request.content)
        if request.url.path == "/v1/lookups/plan":
            return self._plan(body)
        if self.is_old and body.keys() & {"description", "row_filter_digest"}:
            raise Problem("invalid-request", "Extra inputs are not permitted")
        batch = list(map(int, body["query"].get("where", {}).get("id", {}).get("in", ())))
        self.batches.append(batch)
        if code := self.find_error(batch):
            raise refusal_problem(ExchangeRefused(code, "failed"))
        rows = [[str(each)] for each in batch if each % 2 == 0] + self.extra_rows
        result = {"exchange_id": "00" * 32, "receipt_record": "11" * 32, "fields": ["id"]}
        return httpx2.Response(200, json=result | {"rows": rows, "row_filter_digest": DIGEST})

    def _plan(self, body: dict[str, Any]) -> httpx2.Response:
        if self.is_old:
            raise Problem("not-found", "there is no route")
        if not body:
            raise Problem("invalid-request", "numbers: Field required")
        plan = LookupPlan(
            by="id",
            fields=["id"],
            is_number_granted=True,
            rate_window_ms=self.rate_window_ms,
            number_format="give a number",
            numbers=[each or None for each in LookupPlanBody(**body).numbers],
        )
        return httpx2.Response(200, json=plan.model_dump())


@pytest.fixture
def fake(monkeypatch: pytest.MonkeyPatch) -> FakeNode:
    fake = FakeNode()
    monkeypatch.setattr(synchronous, "sleep", fake.sleep)
    monkeypatch.setattr(retries, "monotonic", lambda: fake.now_s)
    monkeypatch.setattr(lookups, "time", SimpleNamespace(time=lambda: fake.now_s))
    return fake


def assert_answered(results: Iterable[LookupResult], numbers: Iterable[int]) -> None:
    expected = [(str(each), [] if each % 2 else [{"id": str(each)}]) for each in numbers]
    assert [(each.number, each.rows) for each in results] == expected


def test_long_list_takes_one_request_per_thousand_and_no_duplicate(fake: FakeNode) -> None:
    numbers = [*range(20_000), *range(0, 20_000, 7)]
    assert_answered(fake.look_up(numbers), numbers)
    assert [len(each) for each in fake.batches] == [1000] * 20


def test_endless_generator_is_read_lazily_in_bounded_memory(
    fake: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lookups, "REMEMBERED_MAX", 1000)
    numbers = (each % 3000 for each in count())
    assert_answered(islice(fake.look_up(numbers), 3001), [*range(3000), 0])
    assert len(fake.batches) == 4, "the first thousand were forgotten"


@pytest.mark.parametrize("code", sorted(lookups.NUMBER_CODES | lookups.SIZE_CODES))
def test_batches_shrink_to_what_the_provider_accepts(fake: FakeNode, code: str) -> None:
    fake.find_error = lambda batch: code if len(batch) > 20 else None
    assert_answered(fake.look_up(range(5000)), range(5000))
    assert sum(len(each) > 20 for each in fake.batches) < 12
    assert len(fake.batches) < 5000 / 14


def test_batches_grow_again_after_a_slow_spell(fake: FakeNode) -> None:
    fake.find_error = lambda _: "source-timeout" if len(fake.batches) < 9 else None
    assert_answered(fake.look_up(range(20_000)), range(20_000))
    assert len(fake.batches[-1]) == 1000


@pytest.mark.parametrize("code", sorted(lookups.NUMBER_CODES))
@pytest.mark.parametrize("bad", [{0}, {1}, {999, 1000}, set(range(40, 60))], ids=str)
def test_bad_rows_fail_only_their_own_numbers(fake: FakeNode, code: str, bad: set[int]) -> None:
    fake.find_error = lambda batch: code if bad.intersection(batch) else None
    results = list(fake.look_up(range(3000)))
    good = [each for each in results if each.status != "failed"]
    assert_answered(good, (each for each in range(3000) if each not in bad))
    for number in bad:
        with pytest.raises(ConcordatError, match=code):
            _ = results[number].rows
    assert len(fake.batches[-1]) == 1000
    assert max(Counter(each for batch in fake.batches for each in batch).values()) <= 11


def test_no_error_makes_anybody_absent(fake: FakeNode) -> None:
    assert ERROR_CODES.keys() >= lookups.NUMBER_CODES | lookups.SIZE_CODES | lookups.WAIT_CODES
    for code in ERROR_CODES.keys() - {"consent-required"}:
        fake.find_error, fake.batches = lambda _, code=code: code, []  # type: ignore[misc]
        statuses: set[str] = set()
        with pytest.raises(ConcordatError) as raised:
            statuses.update(each.status for each in fake.look_up(range(64)))
        assert raised.value.code == code and statuses <= {"failed"}
        assert len(fake.batches) < 60


def test_missing_consents_never_end_the_run(fake: FakeNode) -> None:
    fake.find_error = lambda _: "consent-required"
    assert [each.status for each in fake.look_up(range(50))] == ["failed"] * 50


def test_row_of_an_unknown_number_ends_the_run(fake: FakeNode) -> None:
    fake.extra_rows = [["03"]]
    with pytest.raises(ResponseMismatch):
        next(fake.look_up(range(5)))


def test_interrupted_run_is_resumed_after_its_last_result(fake: FakeNode) -> None:
    fake.find_error = lambda _: "rows-exhausted" if len(fake.batches) == 3 else None
    results: list[LookupResult] = []
    with pytest.raises(ConcordatError, match="rows-exhausted"):
        results.extend(fake.look_up(range(50), batch_size_max=10))
    assert len(results) == 20
    assert_answered([*results, *fake.look_up(range(len(results), 50))], range(50))


def test_rate_limit_is_waited_out_and_reported(fake: FakeNode) -> None:
    fake.rate_window_ms, fake.now_s = 60_000, 45
    windows: list[float] = []

    def allow_one_per_minute(_: list[int]) -> str | None:
        windows.append(fake.now_s // 60)
        return "rate-exceeded" if windows.count(windows[-1]) > 1 else None

    fake.find_error = allow_one_per_minute
    reports: list[LookupProgress] = []
    with fake.connect() as client:
        numbers = [str(each) for each in range(2500)]
        results = client.look_up("a/b", numbers, case="N-1", progress=reports.append)
        assert_answered(results, range(2500))
    assert [(each.done, each.wait_s) for each in reports if each.wait_s] == [(1000, 16), (2000, 60)]
    assert reports[-1] == LookupProgress(done=2500, total=2500, requests=5, wait_s=0)


def test_rate_limit_of_a_day_is_raised_at_once(fake: FakeNode) -> None:
    fake.rate_window_ms, fake.find_error = 86_400_000, lambda _: "rate-exceeded"
    with pytest.raises(ConcordatError, match="rate-exceeded"):
        next(fake.look_up([1]))
    assert fake.now_s == 0


def test_what_cannot_be_sent_is_malformed(fake: FakeNode) -> None:
    given: list[Any] = [2, None, float("nan"), b"2", ["2"], "2" * 257, "\ud800", "2"]
    with fake.connect() as client:
        *malformed, found = client.look_up("a/b", given, case="N-1")
        with pytest.raises(InvalidArgument):
            next(client.look_up("a/b", "123", case="N-1"))
    assert [each.number for each in malformed] == given[:-1]
    assert {each.status for each in malformed} == {"malformed"} and found.status == "found"
    with pytest.raises(ConcordatError, match="leading zeros"):
        _ = malformed[0].rows


@pytest.mark.parametrize(
    ("value", "sent"),
    [
        (date(987, 1, 31), "0987-01-31"),
        (datetime(2027, 1, 31, 9, 30, 0, 5, UTC), "2027-01-31T09:30:00.000005+00:00"),
        (datetime(2027, 1, 31, tzinfo=timezone(timedelta(hours=8))), "2027-01-31T00:00:00+08:00"),
        (Decimal("2E+4"), "20000"),
        (Decimal("1E-9"), "0.000000001"),
        (Decimal("1234567890123456789012345678901.10"), "1234567890123456789012345678901.10"),
        ({"in": (date(2027, 1, 31), None)}, {"in": ["2027-01-31", None]}),
        ({"in": {Decimal("1.50")}}, {"in": ["1.50"]}),
        (True, True),
    ],
    ids=repr,
)
def test_values_are_sent_exactly(fake: FakeNode, value: object, sent: object) -> None:
    with fake.connect() as client:
        client.exchange("a/b", case="A-1", query={"where": {"value": value}})
    assert json.loads(fake.requests[0].content)["query"] == {"where": {"value": sent}}


@pytest.mark.parametrize(
    "value",
    [
        datetime.fromisoformat("2027-01-31T09:30"),
        *map(Decimal, ("NaN", "sNaN", "-Infinity", "1E+300000000", "0E-300000000")),
        *(0.1, 2.0, float("nan"), b"bytes"),
    ],
    ids=repr,
)
def test_inexact_values_are_refused_with_their_field(fake: FakeNode, value: object) -> None:
    with fake.connect() as client, pytest.raises(InvalidArgument, match=r"^income: "):
        client.exchange("a/b", case="A-1", query={"where": {"income": {"in": [value]}}})
    assert not fake.requests


def test_float_error_names_the_type_for_each_kind_of_field(fake: FakeNode) -> None:
    advice = "Decimal.* for a decimal field, an int for an integer field"
    with fake.connect() as client, pytest.raises(InvalidArgument, match=advice):
        client.exchange("a/b", case="A-1", query={"where": {"income": 20.0}})


@pytest.mark.parametrize(("timeout_ms", "read_s"), [(None, 20), (500, 20), (120_000, 130)])
def test_http_timeout_outlasts_the_deadline(
    fake: FakeNode, timeout_ms: int | None, read_s: int
) -> None:
    with fake.connect() as client:
        client.exchange("a/b", case="A-1", timeout_ms=timeout_ms)
    [request] = fake.requests
    assert request.url.params.get("timeout_ms") == (timeout_ms and str(timeout_ms))
    assert request.extensions["timeout"] == {"connect": 20, "read": read_s, "write": 20, "pool": 20}


def test_older_node_serves_only_what_it_understands(fake: FakeNode, tmp_path: Path) -> None:
    fake.is_old = True
    with fake.connect() as client:
        attempts: list[Callable[[], object]] = [
            lambda: client.exchange("a/b", case="A-1", description=""),
            lambda: client.exchange("a/b", case="A-1", row_filter_digest=DIGEST),
            lambda: client.export("a/b", tmp_path / "a.csv", case="A-1", description="x"),
            lambda: client.export("a/b", tmp_path / "a.csv", case="A-1", row_filter_digest=DIGEST),
            lambda: next(client.look_up("a/b", ["1"], case="A-1")),
        ]
        for attempt in attempts:
            with pytest.raises(ConcordatError, match=r"invalid-request|not-found"):
                attempt()
        with pytest.raises(ConcordatError, match="upgrade") as raised:
            client.call("a/b", method="POST", description="x")
        assert raised.value.code == "node-too-old" and not raised.value.may_have_run
        assert not any("services" in each.url.path for each in fake.requests)
        client.exchange("a/b", case="A-1")
        client.call("a/b")


def test_older_node_behind_a_load_balancer_is_noticed(fake: FakeNode) -> None:
    with fake.connect() as client:
        client.call("a/b", description="x")
        fake.is_old = True
        with pytest.raises(ConcordatError, match="ignored `description`") as raised:
            client.call("a/b", description="x")
    assert raised.value.may_have_run


def test_result_is_true_only_if_it_has_rows(fake: FakeNode) -> None:
    with fake.connect() as client:
        for number, has_rows in (("1", False), ("2", True)):
            result = client.exchange("a/b", case="A-1", query={"where": {"id": {"in": [number]}}})
            assert bool(result) is has_rows
        fake.find_error = lambda batch: "source-invalid-data" if 4 in batch else None
        absent, found, *unknown = client.look_up("a/b", ["1", "2", "", "4"], case="A-1")
    assert found and not absent
    for each, code in zip(unknown, ("malformed-number", "source-invalid-data"), strict=True):
        with pytest.raises(ConcordatError) as raised:
            bool(each)
        assert raised.value.code == code


def test_result_of_one_person_has_nothing_about_the_others(fake: FakeNode, tmp_path: Path) -> None:
    result: Any
    result, _ = fake.look_up([2, 987654])
    assert b"987654" not in pickle.dumps(result)
    assert (result.exchange_id, result.row_filter_digest) == ("00" * 32, DIGEST)
    with fake.connect() as client:
        for content in (True, False):
            with pytest.raises(InvalidArgument, match="`exchange` for that person"):
                client.save_bundle(result, tmp_path / "bundle.json", content=content)
    assert not list(tmp_path.iterdir())


def test_deadline_error_names_a_keyword_and_an_option_that_exist() -> None:
    remedy = ERROR_CODES["deadline-exceeded"].remedy
    [keyword], [option] = re.findall(r"`(\w+)=`", remedy), re.findall(r"`(--\S+)`", remedy)
    assert all(keyword in signature(each).parameters for each in (Client.exchange, Client.look_up))
    assert any(option in each.opts for each in exchange_get.params)


def test_command_waits_for_its_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    sent: list[httpx2.Request] = []

    def send(_: object, request: httpx2.Request) -> httpx2.Response:
        sent.append(request)
        return build_problem_response(Problem("denied", "no"))

    monkeypatch.setattr(httpx2.HTTPTransport, "handle_request", send)
    monkeypatch.setattr(CommandClient, "announce", lambda _: None)
    words = "a/b --all --case A --timeout-ms 120000 --url http://node --token cct_any"
    CliRunner().invoke(main, ["exchange", "get", *words.split()])
    [request] = sent
    assert request.url.query == b"timeout_ms=120000" and request.extensions["timeout"]["read"] > 120
    assert not json.loads(request.content).keys() & {"description", "row_filter_digest"}
