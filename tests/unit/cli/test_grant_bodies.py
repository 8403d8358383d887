"""Commands send only the terms that are used, because a node refuses those it does not know."""

import json
from copy import copy
from datetime import UTC
from typing import Any
from unittest.mock import Mock

import click
import pytest

from cli import grant_request as grant
from cli.emergency import emergency_declare
from cli.grant_amendment import build_amendment
from cli.policy import policy_withdraw
from node.web.handlers.schemas.sharing import GrantRequestBody
from node.web.handlers.serializers import grant_view
from unit.contracts.harness import Scenario

REQUIRED = {name for name, field in GrantRequestBody.model_fields.items() if field.is_required()}


@pytest.fixture
def current() -> dict[str, Any]:
    scenario = Scenario()
    view = grant_view(scenario.state, scenario.grant(), time_ms=scenario.time_ms)  # type: ignore[arg-type]
    return view.model_dump(mode="json")


def parse(command: click.Command, *arguments: str) -> dict[str, Any]:
    # A command caches its help option, whose names it would otherwise inherit from its group.
    return copy(command).make_context(command.name, list(arguments)).params


def amend(current: dict[str, Any], *arguments: str) -> dict[str, Any]:
    return build_amendment(current, parse(grant.grant_amend, "ab" * 32, *arguments), UTC)


@pytest.mark.parametrize(
    ("arguments", "sent"),
    [
        ("--add-field insured", {"valid_until_ms"}),
        ("--days 5", {"valid_for_ms"}),
        ("--onward", {"valid_until_ms", "onward"}),
        ("--no-onward", {"valid_until_ms"}),
        ("--rows-max 77", {"valid_until_ms", "limits"}),
    ],
)
def test_amendment_has_only_changes(
    current: dict[str, Any], arguments: str, sent: set[str]
) -> None:
    assert set(amend(current, *arguments.split())) == REQUIRED | sent


def test_node_may_lack_a_term_or_have_a_further_one(current: dict[str, Any]) -> None:
    other = {name: value for name, value in current.items() if name != "onward"} | {"future": 1}
    assert amend(other, "--days", "5") == amend(current, "--days", "5")
    assert amend(other, "--onward")["onward"] is True


def test_request_has_no_unused_terms(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(grant, "resolve_term", lambda _client, _kind, name: name)
    arguments = ["a/b", "--field", "c", "--purpose", "d", "--legal-basis", "e"]
    options = parse(grant.grant_request, *arguments)
    body = grant.build_request_body(Mock(), "a/b", options)
    assert set(body) == REQUIRED | {"valid_for_ms", "limits"}
    assert body["limits"] == {}


VALUES = {
    "--field": "born",
    "--mode": "search",
    "--where": "born>=2000-01-01",
    "--application": "kiosk",
    "--until": "2099-06-30",
    "--permitted-hours": "08:00-17:30+01:00",
}
"""Values for the options that do not take a small number."""

EDITING = ("--add-", "--remove-", "--all-rows")
"""The options that refer to a grant's current terms."""

TERM_OPTIONS = [
    option
    for option in grant.grant_amend.params
    if isinstance(option, click.Option) and not option.opts[0].startswith(EDITING)
    if option.name not in {each.name for each in policy_withdraw.params}  # any write has these
]


@pytest.mark.parametrize("command", [grant.grant_request, emergency_declare])
@pytest.mark.parametrize("option", TERM_OPTIONS, ids=lambda option: option.opts[0])
def test_request_sets_each_term_like_an_amendment(
    current: dict[str, Any], command: click.Command, option: click.Option
) -> None:
    flag = option.opts[0]
    arguments = [flag] if option.is_flag else [flag, VALUES.get(flag, "7")]
    required = ["--purpose=a:b", "--legal-basis=a:c"] + ["--field=x"] * (flag != "--field")
    if command is emergency_declare:
        required.append("--situation=flood")
    if flag == "--hours":
        arguments.append("--days=0")
    current |= {"fields": ["x"], "applications": ["x"], "limits": {}}
    with copy(grant.grant_amend).make_context("amend", ["ab" * 32, *arguments]) as context:
        amendment = build_amendment(current, context.params, UTC)
    with copy(command).make_context("request", ["a/b", *required, *arguments]) as context:
        request = grant.build_request_body(Mock(zone=UTC), "a/b", context.params)
    changed = {name: value for name, value in amendment.items() if value != current.get(name)}
    assert changed
    assert json.dumps({name: request.get(name, []) for name in changed}) == json.dumps(changed)
