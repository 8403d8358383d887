"""Consortium schemas: converting governance actions from and to JSON, and displaying
them.
"""

import json
import re
from collections.abc import Iterator
from datetime import UTC
from html import unescape
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from pydantic import TypeAdapter, ValidationError
from support import event_loop, id_tokens
from support.console_client import console_session
from support.factories import InMemoryConsortium, joining_enrolment
from support.grant_variants import list_field_paths
from support.in_process_cluster import bootstrap_single_node

from cli.consortium.proposals import _print_proposal
from common.i18n import Language
from common.terms.proposals import LABELS, list_action_rows
from common.terms.rows import Row
from contracts import membership
from contracts.governance import Proposal, Propose
from contracts.membership import ACTIONS, Action
from ledger.genesis import EnrolledDepartment, ResidentNumber
from node.admin.dev import _submit
from node.admin.server.wiring import run_node
from node.config import load_config
from node.web.console.views import consortium
from node.web.handlers.consortium import action_to_json, parse_action, proposal_view
from node.web.handlers.problems import Problem
from node.web.handlers.proposal_history import ProposalHistory
from node.web.handlers.schemas.consortium import ActionJson
from node.web.handlers.serializers import to_jsonable

CITY = InMemoryConsortium()
FILE = joining_enrolment(CITY.ledger_id, "fisheries")
ENROLMENT = json.loads(FILE.to_json())
FIRST, SECOND = sorted(CITY.node_ids[:2])

CASES: list[tuple[dict[str, Any], Action]] = [
    (
        {"action": "admit-department", "enrolment": ENROLMENT},
        membership.AdmitDepartment(FILE.signed()),
    ),
    (
        {"action": "suspend-department", "department": "health", "keep_access_log": True},
        membership.SuspendDepartment("health", keep_access_log=True),
    ),
    (
        {"action": "resume-department", "department": "health"},
        membership.ResumeDepartment("health"),
    ),
    (
        {"action": "retire-department", "department": "health", "abandon_evidence": True},
        membership.RetireDepartment("health", abandon_evidence=True),
    ),
    (
        {
            "action": "rename-department",
            "department": "health",
            "title": "Public Health",
            "translations": {"de": "Gesundheitsamt"},
        },
        membership.RenameDepartment("health", "Public Health", (("de", "Gesundheitsamt"),)),
    ),
    ({"action": "admit-node", "enrolment": ENROLMENT}, membership.AdmitNode(FILE.signed())),
    ({"action": "retire-node", "node_id": FIRST.hex()}, membership.RetireNode(FIRST)),
    (
        {
            "action": "replace-node",
            "node_id": FIRST.hex(),
            "enrolment": ENROLMENT,
            "votes": True,
        },
        membership.ReplaceNode(FIRST, FILE.signed(), True),
    ),
    (
        {"action": "change-voters", "joining": [SECOND.hex(), FIRST.hex()], "leaving": []},
        membership.ChangeVoters((FIRST, SECOND), ()),
    ),
    ({"action": "revoke-key", "key": FIRST.hex()}, membership.RevokeKey(FIRST)),
    (
        {"action": "change-setting", "name": "voters-min", "value": 1},
        membership.ChangeSetting("voters-min", 1),
    ),
    (
        {
            "action": "adopt-document",
            "kind": "calendar",
            "publisher": "health",
            "document": FIRST.hex(),
        },
        membership.AdoptDocument("calendar", "health", FIRST),
    ),
    ({"action": "upgrade-rules", "number": 2, "cancel": True}, membership.UpgradeRules(2, True)),
    (
        {"action": "add-issuer", "portal": id_tokens.PORTAL, "issuer": id_tokens.issuer_json()},
        membership.AddIssuer(
            id_tokens.PORTAL, id_tokens.issuer(acr_values=["substantial", "high"])
        ),
    ),
    (
        {"action": "remove-co-approver", "publisher": "a", "dataset": "b", "department": "c"},
        membership.RemoveCoApprover("a", "b", "c"),
    ),
    (
        {
            "action": "set-resident-number",
            "resident_number": {
                "title": "ID",
                "patterns": ["[0-9]{9}"],
                "translations": {"nl": "BSN"},
            },
        },
        membership.SetResidentNumber(ResidentNumber("ID", ("[0-9]{9}",), (("nl", "BSN"),))),
    ),
    ({"action": "remove-issuer", "url": id_tokens.URL}, membership.RemoveIssuer(id_tokens.URL)),
]

ACTION_ADAPTER: TypeAdapter[ActionJson] = TypeAdapter(ActionJson)


def test_every_action_has_test_case() -> None:
    assert {type(action) for _, action in CASES} == set(ACTIONS)


@pytest.mark.parametrize(("sent", "action"), CASES, ids=[sent["action"] for sent, _ in CASES])
def test_action_round_trips_through_json(sent: dict[str, Any], action: Action) -> None:
    assert parse_action(ACTION_ADAPTER.validate_python(sent)) == action
    shown = action_to_json(action)
    assert shown["action"] == ACTIONS[type(action)].name == sent["action"]
    if "enrolment" in sent:
        assert shown["enrolment"]["fingerprint"] == FILE.fingerprint
    else:
        listed = {
            name: sorted(value) if isinstance(value, list) else value
            for name, value in sent.items()
        }
        assert shown == listed


def render_page(folder: Path, *decided: Action) -> str:
    """Render the Consortium page of a new one-department ledger for its delegate.

    Args:
        decided: Actions to propose first. The department's own vote decides each of them.
    """

    async def look() -> str:
        async with run_node(load_config(bootstrap_single_node(folder) / "node.toml")) as department:
            for number, action in enumerate(decided):
                body = Propose(action, "as agreed")
                await _submit(department, "consortium.propose", body, str(number))
            async with console_session(department, "delegate") as visit:
                answer = await visit("/console/consortium")
                assert answer.status_code == 200, answer.text
                return answer.text

    return event_loop.run(look())


def open_proposal(action: Action) -> Proposal:
    """Build an open proposal."""
    return Proposal(FIRST, "housing", action, "as agreed", "open", 1, 1, 2**50, ())


def test_page_renders_proposal_of_every_action(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    found = [open_proposal(action) for _, action in CASES]
    monkeypatch.setattr(consortium, "list_open_proposals", lambda *_, **__: found)
    assert render_page(tmp_path).count("as agreed") == len(CASES)


def test_every_field_of_every_action_has_label() -> None:
    paths = [path for each in (*ACTIONS, EnrolledDepartment) for path in list_field_paths(each)]
    names = {name for path in paths for name in path.split(".")}
    # An issuer and an enrolment are shown by their fields. The contract verifies the signatures.
    assert set(LABELS) == names - {"issuer", "resident_number", "enrolment", "signatures"} | {
        "fingerprint"
    }


def iter_texts(value: Any) -> Iterator[str]:
    """Yield the strings in a JSON value."""
    if isinstance(value, dict | list):
        for part in value.values() if isinstance(value, dict) else value:
            yield from iter_texts(part)
    elif isinstance(value, str):
        yield value


@pytest.mark.slow
def test_voter_sees_every_field_on_page_confirmation_and_command_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    async def scenario() -> None:
        config = load_config(bootstrap_single_node(tmp_path) / "node.toml")
        async with run_node(config) as department, console_session(department, "delegate") as visit:
            client = Mock(zone=UTC)
            history = ProposalHistory(department.node.view(), department.node.genesis)
            monkeypatch.setattr(consortium, "evaluate_ballot", Mock(return_value="stays-open"))
            for _, action in CASES:
                proposal = open_proposal(action)
                monkeypatch.setattr(
                    consortium, "list_open_proposals", Mock(return_value=[proposal])
                )
                monkeypatch.setattr(consortium, "get_proposal", Mock(return_value=proposal))
                page = await visit("/console/consortium")
                form = {"proposal": FIRST.hex(), "approves": "yes"}
                asked = await visit("/console/consortium/vote", stop_at_confirmation=True, **form)
                capsys.readouterr()
                view = proposal_view(department.node.view(), proposal, history, time_ms=0)
                _print_proposal(client, view.model_dump())

                fields = to_jsonable(action)
                if "enrolment" in fields:
                    fields["enrolment"] = [to_jsonable(FILE.enrolment.department), FILE.fingerprint]
                expected = list(iter_texts(fields))
                expected += [LABELS[name] for name, each in fields.items() if isinstance(each, int)]
                for output in (page.text, asked.text, capsys.readouterr().out):
                    shown = "".join(unescape(output).split())
                    assert [text for text in expected if "".join(text.split()) not in shown] == []

    event_loop.run(scenario())


def test_setting_is_shown_unrounded_beside_its_current_value() -> None:
    action = action_to_json(membership.ChangeSetting("rules-notice-ms", 49 * 3_600_000))
    proposal = {"action": action, "previous": {"value": 48 * 3_600_000}}
    row = list_action_rows(Language("en"), proposal)[-1]
    assert row == Row("Value", "2 days 1 hour", ("Until now: 2 days",))


def test_page_lists_newest_decisions(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(consortium, "CLOSED_MAX", 2)
    days = [membership.ChangeSetting("decide-days-open", days) for days in (2, 3, 4)]
    page = render_page(tmp_path, *days)
    assert re.findall(r"<b>.*change from (\d to \d)", page) == ["3 to 4", "2 to 3"]
    assert "Showing 1–2 of 3" in page and "closed-page=2" in page


@pytest.mark.parametrize(
    "wrong",
    [
        {"action": "resign"},
        {"action": "retire-node"},
        {"action": "retire-node", "node_id": "health"},
        {"action": "change-setting", "name": "voters-min", "value": -1},
        {"action": "revoke-key", "key": FIRST.hex(), "reason": "x"},
    ],
)
def test_invalid_action_is_rejected(wrong: dict[str, Any]) -> None:
    with pytest.raises(ValidationError):
        ACTION_ADAPTER.validate_python(wrong)


def test_malformed_enrolment_is_invalid_request() -> None:
    damaged = ENROLMENT | {"enrolment": "AAAA"}
    wanted = ACTION_ADAPTER.validate_python({"action": "admit-node", "enrolment": damaged})
    with pytest.raises(Problem) as caught:
        parse_action(wanted)
    assert caught.value.kind == "invalid-request"
