"""`concordat apply` and `save`, and commands that a pipeline repeats on every commit."""

import json
import shlex
import sqlite3
import time
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from support.dev_consortium import DevConsortium
from support.grant_variants import AMENDABLE_PATHS, build_full_request, build_variants
from support.runbook_commands import code_blocks, page_section
from support.shown_output import assert_shows
from support.stewards import Steward

from cli.client import Client
from cli.grant_comparison import VALIDITY_DEFAULT_DAYS, get_time_ms
from cli.grant_text import parse_terms
from cli.output import CommandError
from contracts.calendars import DAY_MS
from node.web.handlers.serializers import to_jsonable

pytestmark = pytest.mark.slow

Body = dict[str, Any]
WIDER = {"fields": ["age", "children", "id_number"]}


def grant(consumer: Steward, provider: Steward, terms: Body, part: Body | None = None) -> str:
    grant_id: str = consumer.apply(terms)["grant_id"]
    provider.act(grant_id, "approve", part)
    return grant_id


def renew(consumer: Steward, provider: Steward, grant_id: str) -> int:
    consumer.run("grant", "amend", grant_id, "--days", 200)
    provider.act(grant_id, "approve")
    return int(consumer.get(f"/v1/grants/{grant_id}")["valid_until_ms"])


def list_grants(consumer: Steward, terms: Body) -> list[Body]:
    return list(consumer.client.pages("/v1/grants", dataset=terms["dataset"], consistent=True))


def until(terms: Body, days: int) -> Body:
    return terms | {"valid_for_ms": None, "valid_until_ms": get_time_ms() + days * DAY_MS}


def travel(monkeypatch: pytest.MonkeyPatch, days: int) -> None:
    time_ns = time.time_ns
    monkeypatch.setattr(time, "time_ns", lambda: time_ns() + days * DAY_MS * 1_000_000)


def test_guide(node: DevConsortium, consumer: Steward, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(consumer.folder)
    _log_in, save = page_section("Start from what you have", guide="apply.md")
    plan, apply = page_section("Add a request", guide="apply.md")
    consumer.run(*shlex.split(save)[1:], "registry/residents", "registry/residence")
    Path("sharing/heating.yaml").write_text(*code_blocks("Add a request", "yaml", guide="apply.md"))
    assert "1 to create" in consumer.run(*shlex.split(plan)[1:], status=1).stdout
    [shown] = code_blocks("Add a request", "text", guide="apply.md")
    assert_shows(shown, consumer.run(*shlex.split(apply)[1:]).stdout)
    consumer.run(*shlex.split(plan)[1:])


def test_second_run_changes_nothing(
    consumer: Steward, provider: Steward, terms: Body, monkeypatch: pytest.MonkeyPatch
) -> None:
    ages = [{"field": "age", "operator": ">=", "values": [age]} for age in ("18", "16")]
    terms |= {"row_filter": ages, "applications": ["b", "a"]}
    assert consumer.apply(terms, "--dry-run", status=1)["action"] == "create"
    assert list_grants(consumer, terms) == []
    grant_id = consumer.apply(terms)["grant_id"]
    assert "registry must decide" in consumer.apply(terms, "--dry-run")["note"]
    part = {"fields": ["id_number"], "row_filter": [{"field": "children", "values": ["1"]}]}
    provider.act(grant_id, "approve", part | {"valid_until_ms": get_time_ms() + 9 * DAY_MS})
    assert "approved in part; Fields: id_number;" in consumer.apply(terms, "--dry-run")["note"]
    consumer.run("grant", "amend", grant_id, "--days", 200)
    consumer.apply(terms, "--dry-run")
    provider.act(grant_id, "approve")
    travel(monkeypatch, 100)
    assert consumer.apply(terms)["action"] == "unchanged"


def test_every_amendable_term_is_planned_and_requested(
    consumer: Steward, provider: Steward, terms: Body
) -> None:
    full = build_full_request(get_time_ms() - 1_000)
    name = {"dataset": terms["dataset"]}
    grant_id = grant(consumer, provider, to_jsonable(full) | name)
    for path in AMENDABLE_PATHS:
        if path == "description":
            continue
        body = to_jsonable(build_variants(full)[path]) | name
        step = consumer.apply(body)
        assert step["action"] == "change" and len(step["terms"]) == 1, (path, step)
        pending = consumer.get(f"/v1/grants/{grant_id}")["pending"]["request"]
        assert parse_terms(pending) == parse_terms(body), path
        consumer.apply(body, "--dry-run")
        consumer.act(grant_id, "retract")


def test_omitted_terms_have_the_defaults_of_a_new_request(
    consumer: Steward, provider: Steward, terms: Body
) -> None:
    del terms["valid_for_ms"], terms["legal_reference"]
    full = to_jsonable(build_full_request(get_time_ms()))
    extra = ("limits", "onward", "modes", "row_filter", "applications", "legal_reference")
    grant_id = grant(consumer, provider, terms | {name: full[name] for name in extra})
    assert len(consumer.apply(terms)["terms"]) == len(extra)
    amended = consumer.get(f"/v1/grants/{grant_id}")["pending"]["request"]
    new = consumer.get(f"/v1/grants/{consumer.client.post('/v1/grants', terms)['record_id']}")
    assert [amended[name] for name in extra] == [new[name] for name in extra]
    assert new["valid_until_ms"] - new["valid_from_ms"] == VALIDITY_DEFAULT_DAYS * DAY_MS
    assert "all have this name" in consumer.apply(terms, status=1)["note"]
    consumer.run("save", consumer.folder / "saved", f"registry/{terms['dataset']}", status=1)


@pytest.mark.parametrize("action", ["refuse", "retract", "withdraw", "revoke"])
def test_ended_grant_is_reported_until_somebody_decides(
    consumer: Steward, provider: Steward, terms: Body, action: str
) -> None:
    grant_id = consumer.apply(terms)["grant_id"]
    if action in ("withdraw", "revoke"):
        provider.act(grant_id, "approve")
    (provider if action in ("refuse", "revoke") else consumer).act(grant_id, action)
    assert "as agreed" in consumer.apply(terms, status=1)["note"]
    edited = consumer.apply(terms | WIDER, "--dry-run", status=1)
    assert edited["action"] == ("blocked" if action == "revoke" else "create")
    again = ("--request-again", grant_id[:16])
    second = consumer.apply(terms, *again)["grant_id"]
    assert consumer.apply(terms, *again)["action"] == "unchanged"
    provider.act(second, "refuse")
    consumer.apply(terms, *again, status=1)
    assert len(list_grants(consumer, terms)) == 2


def test_refused_amendment_is_not_repeated(
    consumer: Steward, provider: Steward, terms: Body
) -> None:
    grant_id = grant(consumer, provider, terms)
    consumer.apply(terms | WIDER)
    assert "awaits a decision" in consumer.apply(terms, status=1)["note"]
    provider.act(grant_id, "refuse")
    renew(consumer, provider, grant_id)
    assert "registry refused version 2" in consumer.apply(terms | WIDER, status=1)["note"]
    assert consumer.apply(terms)["action"] == "unchanged"
    assert consumer.apply(terms | WIDER, "--request-again", grant_id)["record_id"]
    assert consumer.get(f"/v1/grants/{grant_id}")["pending"]["version"] == 4


def test_lapsed_amendment_is_not_said_to_await_a_decision(
    consumer: Steward, provider: Steward, terms: Body
) -> None:
    path = f"/v1/grants/{grant(consumer, provider, terms)}"
    kept = {name: terms[name] for name in ("provider", "dataset", "purpose", "legal_basis")}
    consumer.client.post(f"{path}/amend", kept | WIDER | {"valid_until_ms": get_time_ms() + 3_000})
    while consumer.get(path)["next_action"] is not None:
        time.sleep(0.1)
    assert "can no longer be approved" in consumer.apply(terms, status=1)["note"]


def test_blocked_grant_does_not_stop_the_others(
    consumer: Steward, provider: Steward, terms: Body
) -> None:
    provider.act(grant(consumer, provider, terms), "suspend")
    done = consumer.run("apply", consumer.write(terms, terms | {"description": "b"}), status=1)
    assert "suspended by registry" in done.stdout
    assert "1 created, 0 changed, 0 unchanged, 1 blocked" in done.stdout


def test_only_an_edit_renews(
    consumer: Steward, provider: Steward, terms: Body, monkeypatch: pytest.MonkeyPatch
) -> None:
    grant(consumer, provider, terms)
    travel(monkeypatch, 31)
    for body in (terms, terms | WIDER):
        assert "it expired" in consumer.apply(body, status=1)["note"]
    later = until(terms, 30)
    assert [consumer.apply(later)["action"] for _ in range(2)] == ["change", "unchanged"]


def test_file_does_not_undo_a_renewal(consumer: Steward, provider: Steward, terms: Body) -> None:
    dated = until(terms, 30)
    grant_id = grant(consumer, provider, dated)
    end_ms = renew(consumer, provider, grant_id)
    assert "unlike in the file" in consumer.apply(dated)["note"]
    for body in (until(terms, 40), terms | {"valid_for_ms": DAY_MS}):
        assert "undo a renewal" in consumer.apply(body, status=1)["note"]
    consumer.apply(dated | WIDER)
    assert consumer.get(f"/v1/grants/{grant_id}")["pending"]["request"]["valid_until_ms"] == end_ms


def test_reverted_duration_is_requested_again(
    consumer: Steward, provider: Steward, terms: Body
) -> None:
    grant_id = grant(consumer, provider, terms)
    consumer.apply(terms | {"valid_for_ms": DAY_MS})
    provider.act(grant_id, "approve")
    assert [consumer.apply(terms)["action"] for _ in range(2)] == ["change", "unchanged"]


def test_period_that_the_provider_cut_is_noted_and_not_requested_again(
    consumer: Steward, provider: Steward, terms: Body
) -> None:
    grant_id = grant(consumer, provider, terms, {"valid_until_ms": get_time_ms() + DAY_MS})
    assert "approved in part; Valid" in consumer.apply(terms)["note"]
    assert [consumer.apply(terms | WIDER)["action"] for _ in range(2)] == ["change", "unchanged"]
    provider.act(grant_id, "approve")
    assert consumer.apply(terms | WIDER)["action"] == "unchanged"


def test_retracted_renewal_blocks_no_other_change(
    consumer: Steward, provider: Steward, terms: Body
) -> None:
    grant_id = grant(consumer, provider, terms)
    consumer.run("grant", "amend", grant_id, "--days", 200)
    consumer.act(grant_id, "retract")
    consumer.run("grant", "amend", grant_id, "--add-field", "children")
    provider.act(grant_id, "approve")
    assert consumer.apply(terms)["action"] == "change"


def test_change_does_not_start_a_grant_early(
    consumer: Steward, provider: Steward, terms: Body
) -> None:
    terms |= {"valid_from_ms": get_time_ms() + 200 * DAY_MS}
    grant(consumer, provider, terms)
    assert "not started" in consumer.apply(terms | WIDER, status=1)["note"]


def test_successor_that_no_request_could_name_is_blocked(
    consumer: Steward, provider: Steward, terms: Body
) -> None:
    terms |= {"applications": ["kiosk"]}
    grant_id = grant(consumer, provider, terms)
    provider.act(grant_id, "revoke")
    other = terms | {"legal_basis": "dpv:PublicInterest"}
    step = consumer.apply(other, "--request-again", grant_id, status=1)
    assert "another description" in step["note"]


@pytest.mark.parametrize("has_start", [False, True])
def test_saved_file_keeps_a_fixed_end(
    consumer: Steward, provider: Steward, terms: Body, has_start: bool
) -> None:
    midnight_ms = get_time_ms() // DAY_MS * DAY_MS
    dated = terms | {"valid_for_ms": None, "valid_until_ms": midnight_ms + 30 * DAY_MS}
    if has_start:  # the period is then a whole number of days
        dated["valid_from_ms"] = midnight_ms + DAY_MS
    grant(consumer, provider, dated)
    consumer.run("save", consumer.folder / "saved", f"registry/{terms['dataset']}")
    [file] = (consumer.folder / "saved").rglob("*.yaml")
    assert f"valid_until_ms: {dated['valid_until_ms']}" in file.read_text()


def test_moved_deferral_is_no_difference(consumer: Steward, provider: Steward, terms: Body) -> None:
    terms |= {"disclosure": "deferred", "deferred_until_ms": get_time_ms() + 9 * DAY_MS}
    grant_id = grant(consumer, provider, terms)
    moved_ms = get_time_ms() + 5 * DAY_MS
    provider.act(grant_id, "defer", {"until_ms": moved_ms, "reason": "earlier"})
    for body in (terms, terms | {"deferred_until_ms": moved_ms}):
        assert consumer.apply(body)["note"] is None
    assert consumer.apply(terms | WIDER)["action"] == "change"


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({"fields": ["salary"]}, "unknown-field"),
        ({"dataset": "nothing"}, "there is no such dataset"),
        ({"purpose": "Service provision"}, "did you mean"),
        ({"row_filter": [{"field": "age", "values": ["old"]}]}, "invalid-row-filter"),
        ({"legal_basis": "dpv:PublicInterest"}, "legal_basis cannot be amended"),
        ({"disclosure": "folded"}, "disclosure cannot be amended"),
        ({"valid_for_ms": None, "valid_until_ms": 2**63 - 1}, "invalid-validity"),
        ({"description": "new", "valid_from_ms": 2**63 - 1}, "invalid-validity"),
        ({"description": "new", "valid_for_ms": 2**52}, "invalid-validity"),
        ({"description": "new", "disclosure": "deferred", "deferred_until_ms": 2**62}, "disclos"),
        ({"legal_reference": "a\x07"}, "control character"),
    ],
)
def test_invalid_request_stops_the_run_before_anything_is_signed(
    consumer: Steward, provider: Steward, terms: Body, change: Body, expected: str
) -> None:
    grant(consumer, provider, terms)
    file = consumer.write(terms | {"description": "valid"}, terms | change)
    error = consumer.run("apply", file, status=3).stderr
    assert "desired.json, item 2" in error and expected in error
    assert [each["pending"] for each in list_grants(consumer, terms)] == [None]


def test_interrupted_run_is_completed_without_duplicates(
    consumer: Steward, terms: Body, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = consumer.write(*(terms | {"description": f"task {n}"} for n in range(30)))
    write = Client.write

    def lose_response(*arguments: Any, **options: Any) -> Any:
        result = write(*arguments, **options)
        if "record_id" in result:
            raise CommandError("the connection broke", "", code="no-response")
        return result

    with monkeypatch.context() as patch:
        patch.setattr(Client, "write", lose_response)
        assert "30 steps not confirmed" in consumer.run("apply", file, status=3).stdout
    assert 0 < len(list_grants(consumer, terms)) < 30
    # As if those records were still on their way when the next run reads the ledger.
    monkeypatch.setattr("cli.apply.list_own_grants", lambda *_: [])
    consumer.run("apply", file)
    assert len(list_grants(consumer, terms)) == 30


def test_name_of_a_renamed_grant_is_free(consumer: Steward, provider: Steward, terms: Body) -> None:
    grant_id = grant(consumer, provider, terms)
    consumer.run("grant", "amend", grant_id, "--description", "renamed")
    assert consumer.apply(terms | {"description": "renamed"})["action"] == "unchanged"
    provider.act(grant_id, "approve")
    done = consumer.run("apply", consumer.write(terms), "--json")
    actions = {step["grant_id"]: step["action"] for step in json.loads(done.stdout)}
    assert actions[grant_id] == "unlisted" and len(list_grants(consumer, terms)) == 2


def test_dataset_is_created_changed_and_skipped(provider: Steward, offer: Body) -> None:
    assert "no source" in provider.apply(offer, status=3)["message"]
    offer["description"] = "soon gone"
    assert provider.apply(offer, "--skip-source-check")["action"] == "create"
    assert provider.apply(offer)["action"] == "unchanged"
    del offer["description"]
    [row] = provider.apply(offer, "--skip-source-check")["terms"]
    assert row["changes"] == ["Until now: “soon gone”"]
    outdated = offer | {"fields": offer["fields"][:2], "not_resident_numbers": []}
    assert "remove-field" in provider.apply(outdated, "--skip-source-check", status=1)["note"]
    assert provider.get(f"/v1/datasets/registry/{offer['name']}")["version"] == 2
    provider.run("dataset", "withdraw", offer["name"], "--reason", "ended")
    assert "withdrawn" in provider.apply(offer, status=1)["note"]


def test_saved_files_show_no_difference(consumer: Steward, provider: Steward, terms: Body) -> None:
    full = to_jsonable(build_full_request(get_time_ms())) | {"dataset": terms["dataset"]}
    renew(consumer, provider, grant(consumer, provider, full, {"fields": ["id_number"]}))
    grant(consumer, provider, terms | {"description": "no"}, {"fields": ["id_number"]})
    consumer.apply(terms | {"description": "007", "valid_from_ms": get_time_ms() + DAY_MS})
    name = f"registry/{terms['dataset']}"
    for steward, names, count in ((consumer, [name], 3), (provider, [], None)):
        folder = steward.folder / steward.token
        steward.run("save", folder, *names)
        steps = json.loads(steward.run("apply", "--dry-run", "--json", folder).stdout)
        unchanged = [step for step in steps if step["action"] == "unchanged"]
        assert len(unchanged) == (count or len(steps))
        assert "exists" in steward.run("save", folder, *names, status=3).stderr
        steward.run("save", folder, *names, "--overwrite")


def test_service_and_grant_on_it(consumer: Steward, provider: Steward, terms: Body) -> None:
    operation = {"name": "get_tree", "effect": "read", "method": "GET", "path": "/trees/{id}"}
    service = {
        "name": f"{terms['dataset']}-api",
        "title": "Trees",
        "fields": [{"name": "get_tree", "type": "operation", "meaning": ""}],
        "service": {"protocol": "rest", "description_digest": "ab" * 32, "operations": [operation]},
        "classification": "public",
        "sharing": "open",
    }
    request = terms | {"dataset": service["name"], "fields": ["get_tree"]}
    assert "has no source" in consumer.apply(service, status=3)["message"]
    for steward, body in ((provider, service), (consumer, request)):
        actions = [steward.apply(body, "--skip-source-check")["action"] for _ in range(2)]
        assert actions == ["create", "unchanged"]
    for _ in range(2):
        provider.run("dataset", "declare", service["name"], "--operation=*", "--parameter=page")
    assert provider.get(f"/v1/datasets/registry/{service['name']}")["version"] == 2


# Single commands.


def build_options(terms: Body) -> list[str]:
    names = ("purpose", "legal_basis", "legal_reference", "description")
    options = [f"--{name.replace('_', '-')}={terms[name]}" for name in names]
    return [f"registry/{terms['dataset']}", "--field=id_number", *options]


def test_repeated_request_names_the_grant(
    consumer: Steward, provider: Steward, terms: Body
) -> None:
    request = ["grant", "request", *build_options(terms), "--field=age", "--application=kiosk"]
    request += ["--mode=lookup", "--where=age>=18", "--per-day=5"]
    first = json.loads(consumer.run(*request, "--json").stdout)
    assert json.loads(consumer.run(*request, "--json").stdout) == first | {"unchanged": True}
    grant_id = first["record_id"]
    provider.act(grant_id, "approve", {"fields": ["id_number"]})
    assert f"grant {grant_id}: approved" in consumer.run(*request).stdout
    consumer.run("grant", "amend", grant_id, "--add-application=other")
    assert f"grant {grant_id}: approved" in consumer.run(*request).stdout
    assert len(list_grants(consumer, terms)) == 1
    assert grant_id[:16] in consumer.run(*request, "--field=children").stderr
    assert len(list_grants(consumer, terms)) == 2


def test_request_near_the_end_asks_for_a_successor(
    consumer: Steward, provider: Steward, terms: Body, monkeypatch: pytest.MonkeyPatch
) -> None:
    request = ["grant", "request", *build_options(terms), "--json"]
    first = json.loads(consumer.run(*request).stdout)["record_id"]
    provider.act(first, "approve")
    travel(monkeypatch, 330)
    assert json.loads(consumer.run(*request).stdout)["record_id"] != first


def test_repeated_emergency_is_declared_again_only_once_confirmed(
    consumer: Steward, provider: Steward, terms: Body
) -> None:
    declare = ["emergency", "declare", *build_options(terms), "--situation=flood", "--json"]
    first, second = (json.loads(consumer.run(*declare).stdout)["record_id"] for _ in range(2))
    assert first == second
    provider.run("emergency", "confirm", first)
    assert json.loads(consumer.run(*declare).stdout)["record_id"] != first


def test_repeated_amendment_raises_no_version(
    consumer: Steward, provider: Steward, terms: Body
) -> None:
    grant_id = grant(consumer, provider, terms)
    amend = ["grant", "amend", grant_id, "--add-field=children", "--add-where=age>=18"]
    consumer.run(*amend)
    assert "pending version 2 already has these terms" in consumer.run(*amend).stdout
    consumer.run("grant", "amend", grant_id, "--onward", status=3)
    provider.act(grant_id, "approve")
    assert "nothing was written" in consumer.run(*amend).stdout
    assert consumer.get(f"/v1/grants/{grant_id}")["pending"] is None


def test_repeated_dataset_commands_raise_no_version(node: DevConsortium, provider: Steward) -> None:
    folder = node.genesis.parents[1] / "registry"
    with closing(sqlite3.connect(folder / "trees.db")) as database:
        database.executescript(
            "CREATE TABLE trees (kind text, Edition integer); INSERT INTO trees VALUES ('oak', 1)"
        )
    add = ["dataset", "add", folder / "trees.db", "--table=trees", f"--config={folder}/node.toml"]
    add += ["--yes", "--classification=public", "--sharing=open"]
    assert "must be date" in provider.run(*add, "--change-field=kind", status=3).stderr
    for options in (["--change-field=Edition"], ["--change-field=edition"], []):
        provider.run(*add, *options)
    file = provider.folder / "trees.json"
    provider.run("dataset", "show", "registry/trees", "--save-offer", file)
    for command in ("change", "publish"):
        assert "nothing was written" in provider.run("dataset", command, file).stdout
    entry = provider.get("/v1/datasets/registry/trees")
    assert (entry["version"], entry["change_field"]) == (1, "edition")
    file.write_text(json.dumps(json.loads(file.read_text()) | {"title": "Oaks"}))
    first, second = (provider.run("dataset", "change", file, "--json").stdout for _ in range(2))
    assert json.loads(second)["record_id"] == json.loads(first)["record_id"]


def test_repeated_policy_is_not_published_again(provider: Steward, terms: Body) -> None:
    file = provider.folder / "policy.cedar"
    publish = ["policy", "publish", terms["dataset"], file, "--json"]
    results = []
    for effect in ("permit", "permit", "forbid"):
        file.write_text(f"{effect}(principal, action, resource);")
        results.append("record_id" in json.loads(provider.run(*publish).stdout))
    assert results == [True, False, True]


def test_repeated_proposal_names_the_open_one(provider: Steward) -> None:
    delegate = Steward(provider.client, "cct_dev-registry-delegate", provider.folder)
    propose = ["consortium", "propose", "change-setting", "emergency-exchanges-max"]
    first, second, other = (
        json.loads(delegate.run(*propose, value, "--reason=agreed", "--json").stdout)["record_id"]
        for value in (77, 77, 78)
    )
    assert first == second != other


def test_commands_state_what_closing_and_withdrawing_do_to_grants(
    provider: Steward, consumer: Steward, offer: Body, terms: Body
) -> None:
    granted, pending = (
        consumer.client.post("/v1/grants", terms | {"description": text})["record_id"]
        for text in ("rent", "meals")
    )
    provider.act(granted, "approve")
    file = provider.write(offer | {"sharing": "closed"})
    for command in (("apply", file, "--dry-run"), ("dataset", "change", file)):
        status = 1 if command[0] == "apply" else 0
        output = provider.run(*command, "--skip-source-check", status=status).output
        assert "can still release data: service-desk (1)" in output
    output = provider.run("dataset", "withdraw", offer["name"], "--reason", "closed").output
    assert output.count("service-desk (1)") == 2
    assert "ended (the dataset is withdrawn)" in consumer.run("grant", "show", pending).output
