"""Tests for upgrading the rules version of a running ledger."""

from dataclasses import replace

import msgspec
import pytest
from support.factories import InMemoryConsortium

from contracts import catalogue, state_machine
from contracts.admin_events import AdminEvent
from contracts.catalogue import Description
from contracts.consortium import (
    RULES_SUPPORTED,
    SETTINGS,
    NodeSupports,
    SettingRule,
    UnsupportedRules,
    check_genesis,
    genesis_state,
    get_next_rules,
    get_setting,
    get_supported_rules,
)
from contracts.membership import ChangeSetting, UpgradeRules
from contracts.refusals import Refusal
from contracts.registry import CONTRACTS
from contracts.state import Context
from contracts.state_machine import get_contract
from ledger import records
from ledger.codec import Decoder, encode
from ledger.errors import NewerFormatVersion
from ledger.genesis import Setting
from ledger.records import Record, RecordHeader, RecordLeaf, record_bytes
from ledger.statements import record_statement
from unit.contracts.governance_harness import GovernanceScenario
from unit.contracts.harness import CITY, DAY_MS, description, grant_request, offer

NOTICE_MS = 14 * DAY_MS
VOTERS = tuple(CITY.departments[: CITY.voter_count])


@pytest.fixture
def governance() -> GovernanceScenario:
    made = GovernanceScenario()
    made.rules_supported = 2
    return made


def support_record(
    governance: GovernanceScenario, department: str, rules: int = 2, node_of: str = ""
) -> Record:
    body = NodeSupports(governance.node_of(node_of or department), rules)
    return governance.sign(department, "node.supports", body)


def declare_support(governance: GovernanceScenario, count: int) -> None:
    governance.accept(*(support_record(governance, name) for name in VOTERS[:count]))


def rules_version(governance: GovernanceScenario) -> int:
    return get_setting(governance.state, "rules")


def test_upgrade_requires_vote_notice_period_and_enough_voters(
    governance: GovernanceScenario,
) -> None:
    declare_support(governance, 2)
    governance.pass_proposal(UpgradeRules(2))
    decided = get_next_rules(governance.state)
    assert decided is not None and decided.number == 2
    over_ms = decided.decided_ms + NOTICE_MS
    governance.execute(time_ms=over_ms)
    assert rules_version(governance) == 1
    governance.accept(support_record(governance, VOTERS[2]))
    governance.execute()
    assert rules_version(governance) == 2 and get_next_rules(governance.state) is None


def test_upgrade_activates_exactly_when_notice_period_ends(governance: GovernanceScenario) -> None:
    declare_support(governance, 5)
    governance.pass_proposal(UpgradeRules(2))
    decided = get_next_rules(governance.state)
    assert decided is not None
    governance.execute(time_ms=decided.decided_ms + NOTICE_MS - 1)
    assert rules_version(governance) == 1
    governance.execute(time_ms=decided.decided_ms + NOTICE_MS)
    assert rules_version(governance) == 2


def test_notice_period_can_be_shortened(governance: GovernanceScenario) -> None:
    declare_support(governance, 3)
    governance.pass_proposal(UpgradeRules(2))
    governance.pass_proposal(ChangeSetting("rules-notice-ms", 0))
    governance.execute()
    assert rules_version(governance) == 2


def test_upgrade_requires_more_voters_if_some_may_be_byzantine() -> None:
    governance = GovernanceScenario(InMemoryConsortium(settings=(("byzantine-voters", 1),)))
    governance.rules_supported = 2
    declare_support(governance, 3)
    governance.pass_proposal(ChangeSetting("rules-notice-ms", 0))
    governance.pass_proposal(UpgradeRules(2))
    governance.execute()
    assert rules_version(governance) == 1
    governance.accept(support_record(governance, VOTERS[3]))
    governance.execute()
    assert rules_version(governance) == 2


def test_outdated_software_stops_before_first_upgraded_block(
    governance: GovernanceScenario,
) -> None:
    declare_support(governance, 3)
    governance.pass_proposal(ChangeSetting("rules-notice-ms", 0))
    governance.pass_proposal(UpgradeRules(2))
    old = governance.fork()
    old.rules_supported = 1
    with pytest.raises(
        UnsupportedRules, match="rules: the ledger now requires version 2"
    ) as caught:
        old.execute()
    assert "newer version" in caught.value.remedy
    assert old.tip == governance.tip
    governance.execute()


def test_new_contract_requires_its_rules_version(
    governance: GovernanceScenario, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_: Context, __: object) -> Refusal:
        return Refusal("limit-reached", "by the later rules")

    before = CONTRACTS["grant.request"]
    later = replace(before, execute=refuse, since=2, previous=before)
    brought = replace(before, since=2)
    changed = {**CONTRACTS, "grant.request": later, "grant.wish": brought}
    monkeypatch.setattr(state_machine, "CONTRACTS", changed)
    assert get_contract("grant.request", rules=1) is before
    assert get_contract("grant.wish", rules=1) is None
    wish = governance.sign("tourism", "grant.wish", grant_request())
    assert governance.codes(wish) == ["unknown-kind"]
    governance.accept(governance.sign("tourism", "grant.request", grant_request()))
    declare_support(governance, 3)
    governance.pass_proposal(ChangeSetting("rules-notice-ms", 0))
    governance.pass_proposal(UpgradeRules(2))
    request = governance.sign("tourism", "grant.request", grant_request(description="another one"))
    assert governance.codes(request) == ["limit-reached"]
    governance.accept(governance.sign("tourism", "grant.wish", grant_request(description="a wish")))


def test_new_body_field_requires_its_rules_version(
    governance: GovernanceScenario, monkeypatch: pytest.MonkeyPatch
) -> None:
    class GrownAct(AdminEvent, frozen=True):
        later = (2,)

        place: str = ""

    body: Decoder[GrownAct] = Decoder(GrownAct, what="act", bytes_max=4096)
    grown = replace(CONTRACTS["node.admin-event"], body=body)
    monkeypatch.setattr(state_machine, "CONTRACTS", {**CONTRACTS, "node.admin-event": grown})
    without, using = (GrownAct("node-changed", (), "", place) for place in ("", "the archive"))
    assert encode(without) == encode(AdminEvent("node-changed", (), ""))
    assert body.decode(encode(AdminEvent("node-changed", (), ""))) == without
    governance.accept(governance.sign("health", "node.admin-event", without))
    assert governance.codes(governance.sign("health", "node.admin-event", using)) == [
        "malformed-body"
    ]
    declare_support(governance, 3)
    governance.pass_proposal(ChangeSetting("rules-notice-ms", 0))
    governance.pass_proposal(UpgradeRules(2))
    governance.accept(governance.sign("health", "node.admin-event", using))


def test_new_header_field_requires_its_rules_version(
    governance: GovernanceScenario, monkeypatch: pytest.MonkeyPatch
) -> None:
    class GrownHeader(RecordHeader, frozen=True):
        later = (2,)

        place: str = ""

    def grown() -> bytes:
        header = governance.sign(
            "health", "node.admin-event", AdminEvent("node-changed", (), "")
        ).header
        data = encode(GrownHeader(**msgspec.structs.asdict(header) | {"place": "the archive"}))
        signature = governance.city.record_signer("health").sign(
            record_statement(governance.city.ledger_id, data)
        )
        return record_bytes(encode(RecordLeaf(data, signature)), None)

    old, sent = governance.fork(), grown()
    form: Decoder[GrownHeader] = Decoder(GrownHeader, what="record header", bytes_max=9_999)
    monkeypatch.setattr(records, "_HEADER", form)
    block = governance.execute(sent)
    assert [each.refusal.code for each in block.refused] == ["malformed-record"]
    monkeypatch.undo()
    assert old.execute(sent, time_ms=block.header.time_ms).tip == block.tip
    monkeypatch.setattr(records, "_HEADER", form)
    declare_support(governance, 3)
    governance.pass_proposal(ChangeSetting("rules-notice-ms", 0))
    governance.pass_proposal(UpgradeRules(2))
    assert not governance.execute(grown()).refused


def test_new_document_field_requires_its_rules_version(
    governance: GovernanceScenario, monkeypatch: pytest.MonkeyPatch
) -> None:
    class GrownDescription(Description, frozen=True):
        later = (2,)

        licence: str = ""

    form: Decoder[GrownDescription] = Decoder(GrownDescription, what="dataset", bytes_max=9_999)
    monkeypatch.setattr(catalogue, "_DESCRIPTION", form)
    plain = msgspec.structs.asdict(catalogue.parse_description(description()))
    using = encode(GrownDescription(**plain | {"licence": "CC0"}))
    change = governance.sign("health", "dataset.change", offer(), document=using)
    assert governance.codes(change) == ["invalid-dataset"]
    declare_support(governance, 3)
    governance.pass_proposal(ChangeSetting("rules-notice-ms", 0))
    governance.pass_proposal(UpgradeRules(2))
    governance.accept(governance.sign("health", "dataset.change", offer(), document=using))


def test_new_setting_exists_from_its_rules_version(monkeypatch: pytest.MonkeyPatch) -> None:
    before = genesis_state(CITY.genesis_file.genesis)
    monkeypatch.setitem(SETTINGS, "test-max-ms", SettingRule(7, 0, 9, "a later one", since=2))
    governance = GovernanceScenario()
    governance.rules_supported = 2
    assert genesis_state(CITY.genesis_file.genesis) == before
    change = governance.proposal(ChangeSetting("test-max-ms", 8))
    assert governance.codes(change) == ["invalid-setting"]
    declare_support(governance, 3)
    governance.pass_proposal(ChangeSetting("rules-notice-ms", 0))
    governance.pass_proposal(UpgradeRules(2))
    governance.execute()
    assert get_setting(governance.state, "test-max-ms") == 7
    governance.pass_proposal(ChangeSetting("test-max-ms", 8))
    assert get_setting(governance.state, "test-max-ms") == 8


def test_genesis_with_newer_rules_requires_software_update() -> None:
    genesis, newer = CITY.genesis_file.genesis, RULES_SUPPORTED + 1
    for names in (("rules",), ("colour", "rules")):
        settings = tuple(Setting(each, newer) for each in names)
        with pytest.raises(NewerFormatVersion, match=f"its rules {newer}"):
            check_genesis(msgspec.structs.replace(genesis, settings=settings))


def test_rules_version_increases_by_one_at_a_time(governance: GovernanceScenario) -> None:
    refused = [
        governance.proposal(UpgradeRules(3)),
        governance.proposal(UpgradeRules(1)),
        governance.proposal(ChangeSetting("rules", 2)),
    ]
    assert governance.codes(*refused) == ["invalid-setting"] * 3
    assert governance.codes(governance.proposal(UpgradeRules(2))) == ["invalid-setting"]
    declare_support(governance, 1)
    governance.pass_proposal(UpgradeRules(2))
    assert governance.codes(
        governance.proposal(UpgradeRules(2)), governance.proposal(UpgradeRules(3))
    ) == [
        "nothing-to-change",
        "nothing-to-change",
    ]


def test_vote_cancels_pending_upgrade(governance: GovernanceScenario) -> None:
    declare_support(governance, 5)
    governance.pass_proposal(ChangeSetting("rules-notice-ms", DAY_MS))
    governance.pass_proposal(UpgradeRules(2))
    governance.execute(time_ms=governance.time_ms + DAY_MS - 60_000)
    refused = [governance.proposal(UpgradeRules(number, True)) for number in (1, 3)]
    assert governance.codes(*refused) == ["nothing-to-change"] * 2
    governance.pass_proposal(UpgradeRules(2, True))
    assert get_next_rules(governance.state) is None
    governance.execute(time_ms=governance.time_ms + DAY_MS)
    assert rules_version(governance) == 1
    governance.pass_proposal(UpgradeRules(2))
    governance.execute(time_ms=governance.time_ms + DAY_MS - 60_000)
    assert rules_version(governance) == 1
    governance.execute(time_ms=governance.time_ms + 60_000)
    assert rules_version(governance) == 2


def test_department_declares_support_only_for_own_nodes(governance: GovernanceScenario) -> None:
    assert governance.codes(support_record(governance, "health", node_of="tourism")) == [
        "unknown-node"
    ]
    governance.accept(support_record(governance, "health"))
    assert governance.codes(support_record(governance, "health")) == ["nothing-to-change"]
    governance.accept(support_record(governance, "health", rules=1))
    assert get_supported_rules(governance.state, governance.node_of("health")) == 1
