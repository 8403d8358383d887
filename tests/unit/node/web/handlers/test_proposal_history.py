"""A proposal is described with its own old value, date and outcome, whatever has happened since."""

import re
from collections.abc import Iterator
from datetime import UTC
from functools import partial
from typing import Any
from unittest.mock import Mock

import pytest
from msgspec.structs import replace
from support import id_tokens
from support.identifiers import RESIDENT_NUMBER
from support.viewed_scenario import ViewedScenario

from cli.consortium.proposals import _print_proposal
from common.i18n import Language
from common.terms.proposals import format_setting, list_action_rows, summarize_action
from contracts import membership
from contracts.calendars import Calendar
from contracts.consortium import SETTINGS, NodeSupports, get_setting
from contracts.membership import ACTIONS, Action, ChangeSetting, RenameDepartment
from contracts.shared_documents import DocumentPublish
from contracts.vocabularies import Term, Vocabulary
from ledger.codec import encode
from ledger.timestamps import format_time
from node.web.handlers.consortium import get_title, proposal_view
from node.web.handlers.proposal_history import ProposalHistory
from node.web.handlers.record_descriptions import RecordDescriber
from node.web.tokens import Token
from unit.contracts.harness import DATASET, PROVIDER, THIRD_PARTY, description, offer

ENGLISH = Language("en")


def adopt(city: ViewedScenario, *actions: Action) -> list[bytes]:
    """Pass proposals in one block, in this order, and return their IDs."""
    proposals = [city.proposal(each) for each in actions]
    ids = [each.record_id for each in proposals]
    city.accept(*proposals)
    city.execute(*(city.ballot(name, each) for each in ids for name in city.names))
    assert {city.proposal_state(each).status for each in ids} == {"decided"}
    return ids


def publish(city: ViewedScenario, document: Calendar | Vocabulary) -> Action:
    kind: Any = type(document).__name__.lower()
    record = city.sign(
        "health", "document.publish", DocumentPublish(kind), document=encode(document)
    )
    city.accept(record)
    assert record.header.attached is not None
    return membership.AdoptDocument(kind, "health", record.header.attached.digest)


def load(city: ViewedScenario, proposal_id: bytes) -> dict[str, Any]:
    history = ProposalHistory(city.view, city.city.genesis_file)
    proposal = city.proposal_state(proposal_id)
    return proposal_view(city.view, proposal, history, time_ms=city.time_ms).model_dump()


def summarize(city: ViewedScenario, proposal_id: bytes) -> str:
    title = partial(get_title, city.view, ENGLISH)
    return summarize_action(ENGLISH, load(city, proposal_id), title)


def iter_actions(city: ViewedScenario) -> Iterator[tuple[Action, str]]:
    """Yield an action of every kind, and a pattern for its rows once it is adopted."""
    title = get_title(city.view, ENGLISH, "health")
    yield RenameDepartment("health", "Second"), f"Title “Second” Before: “{title}”"
    yield RenameDepartment("health", "Third"), "Title “Third” Before: “Second”"
    yield membership.AdmitDepartment(city.enrolment()), "Department fisheries"
    yield RenameDepartment("fisheries", "Harbour"), "Title “Harbour” Before: “[Ff]isheries"
    yield membership.SuspendDepartment("fisheries"), "Department.*fisheries"
    yield membership.ResumeDepartment("fisheries"), "Department.*fisheries"
    yield membership.RetireDepartment("fisheries"), "Department.*fisheries"
    yield ChangeSetting("key-threshold-percent", 51), "revoke a key.* Value 51% Before: 50%"

    calendar = Calendar("2027", "+08:00", (5, 6), ("2027-02-08",), ("2027-02-06",))
    yield (
        publish(city, calendar),
        r"UTC\+08:00 Before: UTC\+00:00 Weekend Friday, Saturday Before: Saturday, Sunday "
        "Holidays 2027-02-08 Before: none Make-up working days 2027-02-06",
    )
    yield publish(city, replace(calendar, holidays=())), "Holidays none Before: 2027-02-08"
    terms = (Term("city:SocialHousing", None, "flats"),), (Term("dpv:Consent", None, ""),)
    yield (
        publish(city, Vocabulary("Ours", *terms)),
        "Purposes Social housing Before: Academic research.*Meaning: “flats”",
    )

    for name in ("b", "c"):
        issuer = membership.AddIssuer("health", id_tokens.issuer(client_id=name))
        yield issuer, "Client ID b Claim" if name == "b" else "Client ID c Before: b"
    yield membership.RemoveIssuer(id_tokens.URL), "Identity provider https"
    yield membership.AddIssuer("health", id_tokens.issuer(client_id="d")), "Client ID d Claim"
    patterns = (*RESIDENT_NUMBER.patterns, "Z[0-9]{5}")
    number = membership.SetResidentNumber(replace(RESIDENT_NUMBER, patterns=patterns))
    yield number, r"Z\[0-9\]\{5\} Before: "

    yield membership.AdmitNode(city.enrolment("health", 1)), "Department.*health"
    added = city.view.read_members()["health"].nodes[-1]
    yield membership.ReplaceNode(added, city.enrolment("health", 2), False), "Node ID .*health, “"
    added = city.view.read_members()["health"].nodes[-1]
    yield membership.RetireNode(added), "Node ID .*health, “"
    yield membership.ChangeVoters((), (city.node_of("health"),)), "No longer voters health, “"
    yield membership.RevokeKey(city.view.read_members()["health"].record_keys[-1]), "Key health, “"

    guarded = offer(co_approvers=(THIRD_PARTY,))
    city.accept(city.sign(PROVIDER, "dataset.change", guarded, document=description()))
    yield membership.RemoveCoApprover(PROVIDER, DATASET, THIRD_PARTY), f"Dataset {DATASET}"
    supports = NodeSupports(city.node_of("transport"), 2)
    city.accept(city.sign("transport", "node.supports", supports))
    yield membership.UpgradeRules(2), "Rules version 2.*Access logs"


def test_every_kind_keeps_its_description_date_and_outcome(
    capsys: pytest.CaptureFixture[str],
) -> None:
    city = ViewedScenario()
    adopted = [(*adopt(city, each), each, text, city.time_ms) for each, text in iter_actions(city)]
    assert {type(action) for _, action, _, _ in adopted} == set(ACTIONS)
    for proposal_id, _, pattern, time_ms in adopted:
        proposal = load(city, proposal_id)
        rows = list_action_rows(ENGLISH, proposal)
        text = " ".join(part for row in rows for part in (row.label, row.text, *row.changes))
        assert re.search(pattern, text) and "Digest" not in text, text
        assert not re.search("[0-9a-f]{16}", summarize(city, proposal_id))
        _print_proposal(Mock(zone=UTC), proposal)
        printed = "".join(capsys.readouterr().out.split())
        changes = (change for row in rows for change in row.changes)
        for expected in (f"decided on {format_time(time_ms)}", *changes):
            assert "".join(expected.split()) in printed


def test_every_setting_keeps_its_old_value_even_if_one_block_changes_it_twice() -> None:
    city, expected = ViewedScenario(), {}
    for name, rule in SETTINGS.items():
        if not rule.is_fixed:
            first = get_setting(city.state, name)
            step = 1 if first < rule.maximum else -1
            values = [first, first + step, first + 2 * step]
            ids = adopt(city, *(ChangeSetting(name, value) for value in values[1:]))
            old, new, newest = (format_setting(ENGLISH, name, value) for value in values)
            expected[ids[0]] = f"{rule.meaning}: change from {old} to {new}"
            expected[ids[1]] = f"{rule.meaning}: change from {new} to {newest}"
    assert {each: summarize(city, each) for each in expected} == expected


def test_proposal_that_was_not_adopted_keeps_the_value_of_its_time() -> None:
    city = ViewedScenario()
    adopt(city, RenameDepartment("health", "First"))
    rejected, withdrawn, expired = (
        city.open_proposal(RenameDepartment("health", "Never")) for _ in range(3)
    )
    city.accept(*(city.ballot(name, rejected, False) for name in city.names[1:3]))
    city.accept(city.withdrawal("civil-affairs", withdrawn))
    closed_ms = [city.time_ms - 1_000, city.time_ms, city.proposal_state(expired).expires_ms]
    adopt(city, RenameDepartment("health", "Second"))
    assert summarize(city, expired) == "Rename Second to “Never”"
    city.execute(time_ms=closed_ms[-1])
    closed = (rejected, withdrawn, expired)
    assert {summarize(city, each) for each in closed} == {"Rename First to “Never”"}
    assert [load(city, each)["closed_ms"] for each in closed] == closed_ms


@pytest.mark.parametrize(("approves", "outcome"), [(True, "adopted"), (False, "rejected")])
def test_ledger_says_which_vote_of_a_block_decided(approves: bool, outcome: str) -> None:
    city = ViewedScenario()
    proposal_id = city.open_proposal(ChangeSetting("voters-max", 9))
    block = city.execute(*(city.ballot(name, proposal_id, approves) for name in city.names[1:]))
    describer = RecordDescriber(city.view, Token("ann", "auditor", "", 0), "health")
    records = (city.view.find_record(each.record_id) for each in block.accepted)
    *earlier, last = (describer.summarize(each) for each in records if each)
    proposal = "the proposal: maximum number of target voters: change to 9."
    assert earlier and all(x.endswith(f"{proposal} This vote did not decide it.") for x in earlier)
    assert last.endswith(f"{proposal} With this vote, it was {outcome}.")
