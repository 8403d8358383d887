"""`http_probe`: an API is served only while it finds its test records."""

import json
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import Any

import pytest
from support.json_api import CODE, ID, Call, JsonApi, Reply, json_api, make_people, serve

from contracts.catalogue import Condition, Query, QueryRefused, SourceField
from node.gateway.sources import http_probe
from node.gateway.sources.base import (
    Source,
    SourceDataError,
    SourceNotReached,
    SourceUnavailable,
)

FIELDS = [ID, CODE]
SETTINGS: dict[str, Any] = {"filters": {"code": ["="]}, "sample": {"code": "SYN-1"}}
NUMBER = SourceField("code", "text", "resident", ("[0-9]{4}",))
People = list[dict[str, Any]]


@pytest.fixture
def people() -> People:
    return make_people(3)


@pytest.fixture
def api(people: People) -> Iterator[JsonApi]:
    with json_api() as server:
        server.respond = lambda call: [p for p in people if p["code"] == call.query["code"]]
        yield server


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """The probe's clock, which runs `ahead_s` seconds ahead."""
    clock = SimpleNamespace(ahead_s=0)
    clock.monotonic = lambda: time.monotonic() + clock.ahead_s
    monkeypatch.setattr(http_probe, "time", clock)
    return clock


def test_concurrent_requests_share_one_probe_a_minute(api: JsonApi, clock: SimpleNamespace) -> None:
    source = api.create_source(**SETTINGS)
    serve(source, FIELDS, code="SYN-2")
    api.calls.clear()
    clock.ahead_s += 60
    with ThreadPoolExecutor(8) as pool:
        assert not any(pool.map(lambda _: serve(source, FIELDS, code="SYN-9"), range(8)))
    assert [call.query["code"] for call in api.calls] == ["SYN-1", *["SYN-9"] * 8]


def test_emptied_register_fails_within_a_minute_and_recovers_at_once(
    api: JsonApi, people: People, clock: SimpleNamespace
) -> None:
    source = api.create_source(**SETTINGS)
    assert serve(source, FIELDS, code="SYN-2") == [(2, "SYN-2")]
    people.clear()
    clock.ahead_s += 60
    with pytest.raises(SourceDataError, match="no row matches sample") as raised:
        serve(source, FIELDS, code="SYN-2")
    assert "SYN" not in f"{raised.value} {raised.value.public_detail}"
    assert api.calls[-1].query == {"code": "SYN-1"}
    people += make_people(3)
    assert serve(source, FIELDS, code="SYN-2") == [(2, "SYN-2")]


@pytest.mark.parametrize("sample", [[], {}, {"id": 1}, [{"code": "SYN-1"}, {}]])
def test_personal_table_needs_a_test_person(api: JsonApi, sample: object) -> None:
    source = api.create_source(filters={"code": ["="], "id": ["="]}, sample=sample)
    with pytest.raises(SourceDataError, match="a test record"):
        serve(source, FIELDS, code="SYN-2")
    assert api.calls == []


@pytest.mark.parametrize(
    ("path", "settings", "content"),
    [
        ("/", {}, make_people(3)),
        ("/", {"single": True}, make_people(1)[0]),
        ("/?c={code}", {"optional": ["code"]}, [{"id": 1}]),
    ],
)
def test_ignored_filter_fails_the_probe(
    api: JsonApi, path: str, settings: dict[str, Any], content: object
) -> None:
    api.reply_with(content)
    with pytest.raises(SourceDataError, match="ignored the filter on code"):
        serve(api.create_source(path, **SETTINGS, **settings), FIELDS, code="SYN-2")


def test_similar_identifier_does_not_fail_the_probe(api: JsonApi) -> None:
    api.respond = lambda call: [p for p in make_people(12) if call.query["code"] in p["code"]]
    assert serve(api.create_source(**SETTINGS), FIELDS, code="SYN-1") == [(1, "SYN-1")]


@pytest.mark.parametrize("repeats_request", [False, True])
@pytest.mark.parametrize(
    ("stored", "fold", "difference"),
    [
        ("A1", str.upper, "case"),
        ("12", lambda text: text.lstrip("0"), "leading zeros"),
        ("012", lambda text: text.zfill(3), "leading zeros"),
        ("1-2", lambda text: text.replace("-", ""), "hyphens"),
    ],
)
def test_api_must_not_pass_a_record_off_under_another_spelling(
    api: JsonApi, stored: str, fold: Callable[[str], str], difference: str, repeats_request: bool
) -> None:
    def respond(call: Call) -> object:  # the ID differs in every response, as a timestamp may
        record = {"id": len(api.calls), **(call.query if repeats_request else {})}
        return [record] if fold(call.query["code"]) == fold(stored) else []

    api.respond = respond
    optional = [] if repeats_request else ["code"]
    source = api.create_source("/?code={code}", optional=optional, sample={"code": stored})
    with pytest.raises(SourceDataError, match=f"ignores {difference} in code"):
        serve(source, FIELDS, code=stored)


def test_api_may_accept_spellings_that_no_query_can_have(api: JsonApi) -> None:
    api.respond = lambda call: [{"id": 1}] if call.path.lstrip("/0") == "12" else []
    source = api.create_source("/{code}", optional=["code"], sample={"code": "0012"})
    assert serve(source, [ID, NUMBER], code="0012") == [(1, "0012")]


@pytest.mark.parametrize(
    ("settings", "sent"),
    [
        ({"sample": {"code": "0012"}}, "0034"),
        ({"sample": {"code": 12}}, 34),
        ({"sample": {"code": "1012"}, "spelling": "####"}, "0034"),
        ({"sample": {"code": "10.12"}, "spelling": "##.##"}, "00.34"),
    ],
)
def test_resident_number_is_sent_in_one_declared_spelling(
    api: JsonApi, settings: dict[str, Any], sent: object
) -> None:
    records = [settings["sample"], {"code": sent}]
    api.respond = lambda call: [each for each in records if each == json.loads(call.body)]
    source = api.create_source(method="POST", filters={"code": ["="]}, **settings)
    assert source.find_untested_fields([NUMBER]) == {}
    api.calls.clear()
    assert serve(source, [NUMBER], code="0034") == [("0034",)]
    assert [json.loads(call.body) for call in api.calls] == [{"code": sent}]


@pytest.mark.parametrize(
    ("code", "message"),
    [("1012", 'leading zero.*spelling = "####"'), (1012, "leading zero"), ("0.1", "no resident")],
)
def test_sample_must_show_how_the_api_takes_a_leading_zero(
    api: JsonApi, code: object, message: str
) -> None:
    api.reply_with([{"code": code}])
    with pytest.raises(SourceDataError, match=message):
        serve(api.create_source("/{code}", sample={"code": code}), [NUMBER], code="0034")


@pytest.mark.parametrize("code", [12, "12"])
def test_leading_zero_is_refused_if_local_numbers_are_json_numbers(
    api: JsonApi, code: object
) -> None:
    api.respond = lambda call: [{"code": 12}] if call.path.lstrip("/0") == "12" else []
    source = api.create_source("/{code}", sample={"code": code})
    assert serve(source, [CODE], code="12") == [("12",)]
    with pytest.raises(QueryRefused, match="without leading zeros"):
        serve(source, [CODE], code="012")


def test_ignored_filter_on_a_number_fails_the_probe(api: JsonApi) -> None:
    api.reply_with([{"id": 1}])
    source = api.create_source("/?c={code}", optional=["code"], sample={"code": 12})
    with pytest.raises(SourceDataError, match="ignored the filter on code"):
        serve(source, FIELDS, code="13")


def test_api_may_answer_all_unknown_identifiers_alike(api: JsonApi) -> None:
    api.respond = lambda call: {"id": 0, **call.query}
    assert serve(api.create_source(**SETTINGS, single=True), FIELDS, code="x") == [(0, "x")]


@pytest.mark.parametrize("null_test", [None, {"in": [False, None]}])
def test_null_test_is_served_only_while_a_sample_has_the_column(
    api: JsonApi, people: People, clock: SimpleNamespace, null_test: object
) -> None:
    fields = [CODE, SourceField("secret", "boolean")]
    people[1]["secret"] = True
    samples = [{"code": "SYN-1"}, {"code": "SYN-2"}]
    source = api.create_source(**SETTINGS | {"sample": samples}, optional=["secret"])
    assert serve(source, fields, code="SYN-3", secret=null_test) == [("SYN-3", None)]
    people[1]["renamed"] = people[1].pop("secret")
    clock.ahead_s += 60
    with pytest.raises(SourceDataError, match="secret cannot be tested for null"):
        serve(source, fields, code="SYN-2", secret=null_test)


def test_identifier_that_no_sample_uses_is_reported(api: JsonApi) -> None:
    source = api.create_source(**SETTINGS | {"filters": {"code": ["="], "id": ["="]}})
    assert list(source.find_untested_fields([CODE, CODE._replace(name="id")])) == ["id"]


def test_rate_limit_does_not_pass_for_a_rejected_spelling(api: JsonApi) -> None:
    api.reply_with(make_people(1), Reply(status=429))
    with pytest.raises(SourceUnavailable, match="status 429"):
        api.create_source(**SETTINGS).sample(FIELDS)


def test_ignored_placeholder_of_a_search_fails_the_probe(api: JsonApi) -> None:
    api.reply_with(make_people(2))
    source = api.create_source("/?n={house}", optional=["house"], sample={"house": 1})
    with pytest.raises(SourceDataError, match="ignored the filter on house"):
        serve(source, [CODE, SourceField("house", "integer")], house=77)


def test_optional_column_that_disappears_is_not_null(
    api: JsonApi, people: People, clock: SimpleNamespace
) -> None:
    source = api.create_source(**SETTINGS, optional=["id"])
    assert serve(source, FIELDS, code="SYN-2") == [(2, "SYN-2")]
    version = source.version()
    for person in people:
        person["renamed"] = person.pop("id")
    clock.ahead_s += 60
    with pytest.raises(SourceDataError, match="id has disappeared"):
        serve(source, FIELDS, code="SYN-2")
    assert source.version() != version and list(source.sample(FIELDS)) == ["id"]


def test_filter_that_misses_the_test_record_is_reported(api: JsonApi) -> None:
    api.respond = lambda call: make_people(1) if call.query == {"code": "SYN-1"} else []
    source = api.create_source(**SETTINGS | {"filters": {"code": ["="], "id": ["="]}})
    assert list(source.find_untested_fields(FIELDS)) == ["id"]


def test_flag_that_becomes_null_for_everybody_cannot_be_tested(
    api: JsonApi, people: People, clock: SimpleNamespace
) -> None:
    source = api.create_source(**SETTINGS)
    assert serve(source, FIELDS, code="SYN-2", id=None) == []
    for person in people:
        person["id"] = None
    clock.ahead_s += 60
    with pytest.raises(SourceDataError, match="id cannot be tested for null"):
        serve(source, FIELDS, code="SYN-2", id=None)


@pytest.mark.parametrize("flags", ["SECRET", [{"secret": True}], {"Secret": 1, "SECRET": 1}])
def test_flag_in_another_shape_is_not_null(api: JsonApi, people: People, flags: object) -> None:
    people[0]["flags"], people[1]["flags"], people[2]["flags"] = {"secret": True}, flags, []
    source = api.create_source(**SETTINGS, columns={"secret": "flags.secret"}, optional=["secret"])
    fields = [CODE, SourceField("secret", "boolean")]
    assert serve(source, fields, code="SYN-3", secret=None) == [("SYN-3", None)]
    with pytest.raises(SourceDataError, match="another structure"):
        serve(source, fields, code="SYN-2", secret=None)


def test_export_does_not_rely_on_an_earlier_probe(api: JsonApi, people: People) -> None:
    source = api.create_source(**SETTINGS)
    assert source.sample(FIELDS) == {}
    people.clear()
    with pytest.raises(SourceDataError, match="no row matches sample"):
        source.check_query(Query(select_all=True, published=tuple(FIELDS)), timeout_s=30)


def test_no_probe_is_sent_while_the_api_has_asked_to_wait(
    api: JsonApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = api.create_source(sample={})
    api.reply_with(Reply(status=429, headers={"Retry-After": "30"}), make_people(1))
    for _ in range(3):
        with pytest.raises(SourceUnavailable, check=lambda error: error.retry_after_s == 30):
            source.sample([ID])
    assert len(api.calls) == 1
    monkeypatch.setattr("node.gateway.sources.http_probe.RATE_LIMIT_PAUSE_S_MAX", 0)
    assert source.sample([ID]) == {}


SECRET = SourceField("secret", "boolean")
FLAGGED = [CODE, SECRET]


@pytest.fixture
def flagged(api: JsonApi, people: People) -> Source:
    """A source whose flag is true or absent. Only SYN-3 is unprotected."""
    people[0]["secret"] = people[1]["secret"] = True
    source = api.create_source(**SETTINGS, optional=["secret"])
    assert source.sample(FLAGGED) == {}
    api.calls.clear()
    return source


def rename_flag(people: People) -> None:
    for person in people[:2]:
        person["renamed"] = person.pop("secret")


@pytest.mark.parametrize("code", ["SYN-2", "SYN-9"])
@pytest.mark.parametrize("where", [{"secret": None}, {"secret": {"in": [False, None]}}, {}])
def test_renamed_flag_fails_the_next_read_whoever_is_requested(
    flagged: Source, people: People, code: str, where: dict[str, Any]
) -> None:
    rename_flag(people)
    with pytest.raises(SourceDataError, match="no test record has a value at secret"):
        serve(flagged, FLAGGED, code=code, **where)


@pytest.mark.parametrize("has_second_subject", [False, True])
def test_renamed_text_flag_fails_the_next_read(
    api: JsonApi, people: People, has_second_subject: bool
) -> None:
    people[0]["secret"] = people[1]["secret"] = 7
    source = api.create_source(**SETTINGS, optional=["secret"])
    fields, where = [CODE, SourceField("secret", "text")], {"secret": None}
    if has_second_subject:  # the provider then applies the row filter after the read
        fields, where = [*fields, CODE._replace(name="id")], {}
    assert serve(source, fields, code="SYN-3", **where)
    rename_flag(people)
    with pytest.raises(SourceDataError, match="no test record has a value at secret"):
        serve(source, fields, code="SYN-2", **where)


def test_flag_that_is_renamed_after_the_check_fails_an_export(api: JsonApi, people: People) -> None:
    people[0]["secret"] = people[1]["secret"] = True
    api.reply_with(people)
    source = api.create_source(sample={}, optional=["secret"])
    conditions = (Condition(SECRET, "=", None),)
    source.check_query(Query(conditions, select_all=True, published=(ID, SECRET)), timeout_s=30)
    query = Query(conditions, select_all=True)
    assert list(source.stream_snapshot(fields=[ID], query=query, timeout_s=30)) == [(3,)]
    rename_flag(people)
    with pytest.raises(SourceDataError, match="secret cannot be tested for null"):
        list(source.stream_snapshot(fields=[ID], query=query, timeout_s=30))


def test_reads_share_only_a_probe_that_started_after_them(
    api: JsonApi, flagged: Source, people: People, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_probing, waiting, readers = threading.Event(), threading.Semaphore(0), 6
    lock, respond = threading.Lock(), api.respond

    class ObservedLock:
        def __enter__(self) -> None:
            waiting.release()
            lock.acquire()

        def __exit__(self, *_: object) -> None:
            lock.release()

    def delay_first_probe(call: Call) -> object:
        response = json.dumps(respond(call)).encode()
        if call.query["code"] == "SYN-1" and not is_probing.is_set():
            rename_flag(people)
            is_probing.set()
            assert all(waiting.acquire(timeout=30) for _ in range(1 + readers))
        return response

    monkeypatch.setattr(vars(flagged)["_probe"], "_lock", ObservedLock())
    api.respond = delay_first_probe
    with ThreadPoolExecutor(1 + readers) as pool:
        early = pool.submit(serve, flagged, FLAGGED, code="SYN-3", secret=None)
        assert is_probing.wait(30)
        late = [
            pool.submit(serve, flagged, FLAGGED, code="SYN-2", secret=None) for _ in range(readers)
        ]
        assert early.result() == [("SYN-3", None)]
        assert all(isinstance(each.exception(), SourceDataError) for each in late)
    assert [call.query["code"] for call in api.calls].count("SYN-1") == 2


def test_outage_after_the_read_does_not_pass_for_an_unread_source(
    api: JsonApi, flagged: Source
) -> None:
    def close_port(_: Call) -> object:
        api.shutdown()
        api.socket.close()
        return []

    api.respond = close_port
    with pytest.raises(SourceUnavailable) as raised:
        serve(flagged, FLAGGED, code="SYN-3", secret=None)
    assert not isinstance(raised.value, SourceNotReached)  # which would leave no receipt


@pytest.mark.parametrize("test", [False, {"in": [False, True]}, {"<": True}, {"<=": False}])
def test_false_needs_a_test_record_that_is_explicitly_false(
    api: JsonApi, flagged: Source, people: People, test: object
) -> None:
    with pytest.raises(QueryRefused, match=r"secret in \(false, null\)"):
        serve(flagged, FLAGGED, code="SYN-3", secret=test)
    assert api.calls == []
    assert serve(flagged, FLAGGED, code="SYN-2", secret=True) == [("SYN-2", True)]
    people[1]["secret"] = people[2]["secret"] = False
    samples = [{"code": "SYN-1"}, {"code": "SYN-2"}]
    source = api.create_source(**SETTINGS | {"sample": samples}, optional=["secret"])
    assert serve(source, FLAGGED, code="SYN-3", secret=test) == [("SYN-3", False)]


@pytest.mark.parametrize("column", ["secret", "flags.secret"])
def test_flag_in_another_case_is_not_null(api: JsonApi, people: People, column: str) -> None:
    people[0][column] = people[1][column.title()] = True
    source = api.create_source(**SETTINGS, columns={"secret": column}, optional=["secret"])
    assert serve(source, FLAGGED, code="SYN-2", secret=None) == []
    for people[1][column] in (None, False):
        with pytest.raises(SourceDataError, match="differ only in case"):
            serve(source, FLAGGED, code="SYN-2", secret={"in": [False, None]})
