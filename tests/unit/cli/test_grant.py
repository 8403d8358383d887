"""A decision on the command line applies to the version that the user has read."""

from datetime import UTC
from typing import Any
from unittest.mock import Mock

import click
import httpx2
import pytest

from cli.client import connect
from cli.grant import _confirm_version
from cli.grant_text import list_term_changes, summarize_version
from cli.output import CommandError
from contracts.consortium import RULES_SUPPORTED
from ledger.errors import NewerVersion
from node.web.handlers.serializers import grant_view
from unit.contracts.builders import amendment
from unit.contracts.harness import Scenario


@pytest.fixture
def writer() -> Any:
    """A writer whose node has a pending amendment that adds the field `insured`."""
    scenario = Scenario()
    scenario.accept(amendment(scenario, fields=("insured", "person")))
    view = grant_view(scenario.state, scenario.grant(), time_ms=scenario.time_ms)  # type: ignore[arg-type]
    return Mock(
        as_json=False,
        **{"client.get.return_value": view.model_dump(mode="json"), "client.zone": UTC},
    )


def test_version_is_required_without_terminal(writer: Any) -> None:
    with pytest.raises(CommandError, match="--version is required"):
        _confirm_version(writer, "ab", "approve", None)
    assert _confirm_version(writer, "ab", "approve", 1) == "/v1/grants/ab/approve?version=1"


def test_terms_of_later_rules_are_not_omitted_silently(writer: Any) -> None:
    details = writer.client.get()
    assert "not shown" not in summarize_version(details, UTC)
    later = details | {"rules_version": RULES_SUPPORTED + 1}
    assert "newer version" in summarize_version(later, UTC)["not shown"][0]
    with pytest.raises(NewerVersion):
        summarize_version(later | {"disclosure": "later"}, UTC)


def test_terms_are_shown_before_confirmation(
    writer: Any, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    answers = iter(["n", "y"])
    monkeypatch.setattr("cli.grant._is_interactive", lambda: True)
    monkeypatch.setattr("click.termui.visible_prompt_func", lambda _: next(answers))
    with pytest.raises(click.Abort):
        _confirm_version(writer, "ab", "approve", None)
    assert "Fields (changed): insured, person Until now:" in " ".join(
        capsys.readouterr().out.split()
    )
    assert _confirm_version(writer, "ab", "approve", None) == "/v1/grants/ab/approve?version=2"


def test_confirmation_shows_restrictions_of_partial_approval(writer: Any) -> None:
    restrictions = {"fields": ["person"], "limits": {"subjects_max": 7}}
    summary = summarize_version(writer.client.get(), UTC, restrictions)
    assert summary["Fields (changed)"][0] == "person"
    assert "Originally requested: insured, person" in summary["Fields (changed)"]
    assert "at most 7 people" in summary["Limits (changed)"][0]


def test_changed_term_is_listed_with_its_old_value(writer: Any) -> None:
    details = writer.client.get()
    assert list_term_changes(details, details | {"onward": True}, UTC) == [
        "Onward sharing: permitted for derived data",
        "  Until now: not permitted",
    ]


def test_version_reaches_node_beside_other_parameters(monkeypatch: pytest.MonkeyPatch) -> None:
    body = {"name": "anna", "role": "steward", "department": "housing"}
    send = Mock(side_effect=lambda request, **_: httpx2.Response(200, json=body, request=request))
    monkeypatch.setattr(httpx2.Client, "send", send)
    with click.Context(click.Command("approve")):
        connect("http://127.0.0.1:1", "cct_x").post("/v1/grants/ab/approve?version=2", dry_run=True)
    assert send.call_args.args[0].url.query == b"version=2&dry_run=true"
