"""Output of `concordat` commands against a running node."""

import json
import os
import re
import signal
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from click.testing import CliRunner, Result
from support.descriptions import NEWER_PERSONS, PATHS, PERSONS, openapi
from support.dev_consortium import PURPOSE, DevConsortium
from support.mirrors import create_mirror
from support.services import Reply, registry_service
from support.write_load import wait_for

from cli.main import main

pytestmark = pytest.mark.slow

CITIZEN = "id_number=SYN-0001"
REASON = ("--reason", "a complaint")


def run_cli(
    node: DevConsortium, *words: str, role: str = "steward", department: str = "service-desk"
) -> Result:
    at = ("--url", node.url, "--token", f"cct_dev-{department}-{role}")
    done = CliRunner().invoke(main, [*words, *at])
    assert done.exception is None or isinstance(done.exception, SystemExit), done.exception
    return done


def get_exchange(node: DevConsortium, case: str, *words: str, purpose: str = PURPOSE) -> Result:
    command = ("exchange", "get", node.grant_id, "--purpose", purpose, "--case", case)
    return run_cli(node, *command, *words, role="app" if "--actor" in words else "steward")


def find_exchanges(node: DevConsortium, *words: str) -> list[dict[str, Any]]:
    listed: list[dict[str, Any]] = json.loads(
        run_cli(node, "exchange", "find", *words, *REASON, "--format=json").output
    )
    return listed


def test_exchange_find_lists_served_and_denied_exchanges_by_case_and_actor(
    node: DevConsortium,
) -> None:
    refused = get_exchange(node, "F-1", "--where", CITIZEN, purpose="dpv:Marketing")
    assert refused.exit_code == 3 and "purpose-mismatch" in refused.output
    served = get_exchange(node, "F-1", "--where", CITIZEN, "--actor", "clerk-9")
    first, second = find_exchanges(node, "F-1")
    assert served.exit_code == 0 and f"exchange: {second['exchange_id']}" in served.output
    assert first["failure"]["code"] == "purpose-mismatch" and first["receipt_record"] is None
    assert second["failure"] is None and second["height"] > 0
    assert (
        find_exchanges(node, "--actor", "clerk-9")
        == find_exchanges(node, "F-1", "--actor", "clerk-9")
        == [second]
    )
    shown = run_cli(node, "exchange", "find", "F-1", *REASON).output
    assert "purpose-mismatch: the grant is for" in shown and "what to do: Use the" in shown
    assert shown.count(node.grant_id[:16]) == 1, "a value that all requests share is shown once"
    assert get_exchange(node, "G-1", "--where", CITIZEN, "--actor", "clerk-9").exit_code == 0
    by_actor = run_cli(node, "exchange", "find", "--actor", "clerk-9", *REASON).output
    assert "F-1" in by_actor and "G-1" in by_actor
    assert "named by the application" in by_actor and "authenticated" not in by_actor
    assert (
        "has no request under case F-2" in run_cli(node, "exchange", "find", "F-2", *REASON).output
    )


def test_audit_tells_requested_fields_from_granted_ones(
    node: DevConsortium, tmp_path: Path
) -> None:
    options = ("--where", CITIZEN, "--field", "registered", "--actor", "clerk-10")
    assert get_exchange(node, "F-3", *options).exit_code == 0
    port = int(node.url.rpartition(":")[2]) + 4
    url, token = f"http://127.0.0.1:{port}", "cct_dev-registry-auditor"
    [exchange] = find_exchanges(node, "F-3")
    mirror = create_mirror(
        url, node.genesis, tmp_path / "mirror", token=token, height_min=exchange["height"]
    )

    def audit(*words: str) -> Result:
        return CliRunner().invoke(main, ["audit", *words, f"--mirror={mirror}", "--format=json"])

    for actor, code in (("clerk-10", 3), ("developer", 0)):
        done = audit("query", "official", "--actor", actor)
        assert done.exit_code == code and "exchange find --actor" in done.output
    latest = "SELECT fields, verified FROM requested_fields ORDER BY time_ms DESC LIMIT 1"
    for more in ((), ("--tags",)):
        done = audit("openings", url, "--token", token, *REASON, *more)
        assert done.exit_code == 0, done.output
        assert json.loads(audit("sql", latest).stdout)["rows"] == [
            {"fields": "id_number,registered", "verified": bool(more)}
        ]


def test_where_condition_is_converted_to_field_type(node: DevConsortium) -> None:
    assert (
        get_exchange(node, "F-4", "--where", CITIZEN, "--where", "registered=true").exit_code == 0
    )
    done = get_exchange(node, "F-5", "--where", "registered=perhaps")
    assert done.exit_code == 3 and "write true or false" in done.output
    assert find_exchanges(node, "F-5") == [], "it was refused before it left"


def test_grant_commands_show_status_and_next_action(node: DevConsortium) -> None:
    asked = ("--field", "name", "--purpose", PURPOSE, "--legal-basis", "dpv:PublicInterest")
    done = run_cli(node, "grant", "request", "tax-office/companies", *asked, "--exchanges-max", "5")
    [grant_id] = re.findall(r"^grant ([0-9a-f]{64}): requested$", done.output, re.MULTILINE)
    assert "next: tax-office must decide by 20" in done.output
    shown = run_cli(node, "grant", "show", grant_id).output
    assert re.search(r"Limits: +at most 5 exchanges$", shown, re.MULTILINE)
    assert "Reason" not in shown, "empty values are omitted"
    assert "allowed now" in run_cli(node, "grant", "show", node.grant_id).output
    assert " approved " in run_cli(node, "grant", "list", "--status", "approved").output
    assert not re.search(r"\b[0-9]{13}\b", shown), "times are no numbers"
    done = run_cli(node, "grant", "retract", grant_id, "--version=1", "--reason", "a mistake")
    assert f"grant {grant_id}: withdrawn" in done.output and "next" not in done.output
    history = run_cli(node, "grant", "history", grant_id).output
    assert "a mistake" in history and " UTC " in history


def test_grant_show_makes_no_promise_once_a_row_limit_is_in_use(node: DevConsortium) -> None:
    asked = ("--field", "name", "--purpose", PURPOSE, "--legal-basis", "dpv:PublicInterest")
    done = run_cli(node, "grant", "request", "registry/residents", *asked, "--rows-max", "1")
    [grant_id] = re.findall(r"^grant ([0-9a-f]{64}): ", done.output, re.MULTILINE)
    assert "allowed now" in run_cli(node, "grant", "show", grant_id).output
    lookup = ("--purpose", PURPOSE, "--case", "L-1", "--where", "id_number=SYN-0001")
    run_cli(node, "exchange", "get", grant_id, *lookup)
    shown = run_cli(node, "grant", "show", grant_id).output
    assert "allowed unless the limit on rows has been reached" in shown
    assert "Only the exact amounts count against the limits." in shown
    done = run_cli(node, "grant", "amend", grant_id, "--rows-max", "0")
    assert re.search(
        r"version 2 is not approved yet:(?s:.*)Limits \(changed\): +no limits", done.output
    )


def test_incompatible_source_is_reported_before_publishing(
    node: DevConsortium, tmp_path: Path
) -> None:
    folder = node.genesis.parents[1] / "registry"
    (folder / "fees.csv").write_text("street;fee\nA;none\n")
    (folder / "sums.csv").write_text("fee\n1.250\n")
    with (folder / "node.toml").open("a") as file:
        for name in ("fees", "sums"):
            file.write(
                f'\n[sources.{name}]\nkind = "csv"\ndataset = "{name}"\npath = "{name}.csv"\n'
                'delimiter = ";"\n'
            )
    [pid] = re.findall(r"kill -HUP (\d+)", (folder.parents[1] / "log").read_text())
    os.kill(int(pid), signal.SIGHUP)
    port = int(node.url.rpartition(":")[2]) + 4
    registry = replace(node, url=f"http://127.0.0.1:{port}")

    def ask(*words: str) -> Result:
        return run_cli(registry, "dataset", *words, department="registry")

    draft = tmp_path / "fees.json"
    wait_for(lambda: ask("propose", "fees", "-o", str(draft)).exit_code == 0, "the sources")
    done = ask("propose", "sums", "-o", str(tmp_path / "sums.json"))
    assert done.exit_code == 3 and "is a comma its decimal sign?" in done.output
    assert not (tmp_path / "sums.json").exists()
    offer = json.loads(draft.read_text()) | {"classification": "public", "sharing": "open"}
    for field in offer["fields"]:
        field["meaning"] = "as in the file"
    offer["fields"][1]["type"] = "integer"
    draft.write_text(json.dumps(offer))
    assert ask("publish", str(draft), "--dry-run").exit_code == 1
    done = ask("publish", str(draft))
    assert done.exit_code == 3 and "nothing was written" in done.output
    assert "line 2 of the file" in done.output and "systemctl reload" in done.output
    assert ask("show", "registry/fees").exit_code == 3
    assert ask("publish", str(draft), "--skip-source-check").exit_code == 0
    assert ask("show", "registry/fees").exit_code == 0
    draft.write_text(json.dumps(offer | {"title": "Fees of next year"}))
    done = ask("change", str(draft))
    assert done.exit_code == 3 and "nothing was written" in done.output
    assert ask("change", str(draft), "--skip-source-check").exit_code == 0
    saved = tmp_path / "saved.json"
    assert "Fees of next year" in ask("show", "registry/fees", "--save-offer", str(saved)).output
    current = json.loads(saved.read_text())
    untranslated = {"translations": {}, "meaning_translations": {}}
    assert current["fields"] == [field | untranslated for field in offer["fields"]]
    current["fields"][1]["type"] = "text"
    saved.write_text(json.dumps(current))
    assert ask("change", str(saved)).exit_code == 0
    draft.write_text(json.dumps([offer]))
    assert "has no dataset name" in ask("change", str(draft)).output


def test_file_is_published_by_one_command_or_not_at_all(
    node: DevConsortium, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = node.genesis.parents[1] / "registry" / "node.toml"
    file, original = tmp_path / "visits.csv", config.read_bytes()
    rows = "".join(f"0{number};01/02/2024;1\n" for number in range(1100))
    file.write_bytes(f"身份证号;访问日期;次数\n{rows}0;01/02/2024;many\n".encode("gbk"))
    port = int(node.url.rpartition(":")[2]) + 4
    target = ("--url", f"http://127.0.0.1:{port}", "--token", "cct_dev-registry-steward")

    def run(*words: str, answers: str = "") -> Result:
        return CliRunner().invoke(main, ["dataset", *words, *target], input=answers)

    add: tuple[str, ...] = ("add", str(file), "--config", str(config))
    assert "Pass --encoding" in run(*add, "--yes").output
    add += ("--encoding", "gb18030")
    assert "Pass --dates" in run(*add, "--yes").output
    dated = (*add, "--yes", "--dates", "day-first")
    assert "--footer-lines 0" in run(*dated).output
    late = run(*dated, "--footer-lines=0", "--type=column_3=integer", "--classification=internal")
    assert late.exit_code == 3 and "line 1102 of the file" in late.output
    answers = (
        "\n\nmonth-first\n2\nn\ndates\nday-first\ny\n\n\n\n\npersonal\ncolumn_1\nn\nconditional\n"
    )
    assert run(*add, answers=f"{answers}n\n").exit_code == 3
    with monkeypatch.context() as patch:  # the reload succeeds, and then the user interrupts
        dry_runs = Mock(side_effect=[[], KeyboardInterrupt])
        patch.setattr("cli.dataset_add._check_offer", dry_runs)
        assert run(*add, answers=f"{answers}y\n").exit_code == 130
    assert config.read_bytes() == original
    assert "source-not-configured" in run("propose", "visits").output
    assert run("show", "registry/visits").exit_code == 3

    done = run(*add, answers=f"{answers}y\n")
    assert done.exit_code == 0 and "2024-02-01" in done.output, done.output
    fields = json.loads(run("show", "registry/visits", "--format=json").stdout)["description"][
        "fields"
    ]
    assert [(field["title"], field["type"]) for field in fields] == [
        ("身份证号", "text"),
        ("访问日期", "date"),
        ("次数", "text"),
    ]
    assert "already published" in run(*add, "--yes").output
    proposed = run("propose", *dated[1:], "--name", "calls", "--footer-lines=0", "--format=json")
    assert json.loads(proposed.stdout)["source"]["encoding"] == "gb18030"
    assert "身份证号" in run("propose", "calls").output


def test_service_is_added_corrected_updated_and_downloaded(
    node: DevConsortium, tmp_path: Path
) -> None:
    config = node.genesis.parents[1] / "registry" / "node.toml"
    first, second, review = tmp_path / "v1.json", tmp_path / "v2.json", tmp_path / "review.toml"
    first.write_bytes(PERSONS)
    second.write_bytes(NEWER_PERSONS)
    port = int(node.url.rpartition(":")[2]) + 4
    target = ("--url", f"http://127.0.0.1:{port}", "--token", "cct_dev-registry-steward")

    def add(file: Path, *words: str, answers: str = "") -> Result:
        command = ["dataset", "add-service", str(file), "--name", "kin", "--config", str(config)]
        return CliRunner().invoke(main, [*command, *words, *target], input=answers)

    def download() -> bytes:
        return run_cli(node, "dataset", "download-description", "registry/kin").stdout_bytes

    terms = ("--classification", "personal", "--sharing", "conditional")
    assert "Pass --service-url" in add(first, *terms, "--yes").output
    url = ("--service-url", "http://127.0.0.1:1")
    unknown = add(first, *terms, *url, "--identifier", "nobody", "--yes")
    assert re.search("It has these names: .*who", unknown.output), unknown.output
    assert "--subject-kind local" in add(first, *terms, *url, "--yes").output
    counted = add(first, *terms, *url, "--name", "counted", "--subject-kind=resident", "--yes")
    assert counted.exit_code == 0 and "have only counts" in " ".join(counted.output.split())
    assert "person_id" in run_cli(node, "dataset", "show", "registry/counted").output
    corrections = "n\ncheck\nread\njson $.[\n\n\nn\ncheck\nread\njson $.who\n\ny\ny\n"
    done = add(first, *terms, answers=f"{corrections}http://127.0.0.1:1\n\n\ny\ny\n")
    assert done.exit_code == 0 and "is not a valid JSONPath" in done.output, done.output
    assert download() == PERSONS
    declare = ["dataset", "declare", "kin", "--operation", "ch*", "--parameter", "who", *target]
    done = CliRunner().invoke(main, declare)
    assert done.exit_code == 0, done.output

    assert add(second, "--save-review", str(review)).exit_code == 0
    assert all(text in review.read_text() for text in ("json $.who", "closed = true"))
    review.write_text(review.read_text().replace("publish = false", "publish = true"))
    done = add(second, "--review", str(review), "--xroad-id", "a/b/c/d/e", "--yes")
    assert done.exit_code == 0, done.output
    assert download() == NEWER_PERSONS
    service = json.loads(run_cli(node, "dataset", "show", "registry/kin", "--format=json").stdout)[
        "service"
    ]
    assert [each["effect"] for each in service["operations"]] == ["read"] * 3
    assert service["xroad_id"] == "a/b/c/d/e"

    external = ("--name", "bus", "--delivery", "external", "--service-url", "http://127.0.0.1:1")
    assert add(first, *terms, *external, "--subject-kind=local", "--yes").exit_code == 0
    assert "person_id: local number" in run_cli(node, "dataset", "show", "registry/bus").output
    basis = ("--purpose", "dpv:RequestedServiceProvision", "--legal-basis", "dpv:PublicInterest")
    requested = run_cli(node, "grant", "request", "registry/bus", "--field", "get_person", *basis)
    approve = ["grant", "approve", requested.stdout.split()[-1], "--version", "1", *target]
    assert "through the gateway of registry" in CliRunner().invoke(main, approve).output


def test_service_is_published_and_updated_from_its_url(node: DevConsortium) -> None:
    config = node.genesis.parents[1] / "registry" / "node.toml"
    url = f"http://127.0.0.1:{int(node.url.rpartition(':')[2]) + 4}"
    options = ["--config", str(config), "--url", url, "--token", "cct_dev-registry-steward"]
    options += ["--classification", "personal", "--sharing", "conditional", "--format=json"]
    paths = PATHS | {f"/{number:050}": {"$ref": "item.json"} for number in range(90)}
    replies = {"/api": Reply(openapi(paths))}
    with registry_service() as server:
        server.respond = lambda request: replies[request.target]
        for version, name in ("first", []), ("second", ["--name", "persons"]):
            item = {"get": {"responses": {"200": {"description": version}}}}
            replies["/item.json"] = Reply(item)
            command = ["dataset", "add-service", server.url, *options, *name, "--yes"]
            command.append("--subject-kind=resident")
            done = CliRunner().invoke(main, command)
            assert done.exit_code == 0, done.output
    assert json.loads(done.stdout)["dataset"] == "registry/persons"
    served = run_cli(node, "dataset", "download-description", "registry/persons").stdout
    as_json = run_cli(node, "dataset", "download-description", "registry/persons", "--json")
    assert json.loads(as_json.stdout)["content"] == served
    assert json.loads(served)["paths"][f"/{0:050}"] == item
    assert config.read_text().count(f'url = "{server.url.removesuffix("/api")}"') == 1


@pytest.mark.parametrize("options", [(), ("--application", "forms"), ("--no-applications",)])
def test_request_warns_if_its_application_was_forgotten(
    node: DevConsortium, options: tuple[str, ...]
) -> None:
    terms = ("--field", "name", "--purpose", PURPOSE, "--legal-basis", "Public interest")
    done = run_cli(node, "grant", "request", "tax-office/companies", *terms, *options)
    assert done.exit_code == 0
    assert ("names no application" in done.stderr) == (not options)
