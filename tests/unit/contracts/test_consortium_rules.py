"""Rules that change while the ledger runs: when they come into force, and who has to stop."""

from dataclasses import replace

import msgspec
import pytest
from support.factories import Consortium

from contracts import catalogue, state_machine
from contracts.admin_events import AdminEvent
from contracts.catalogue import Description
from contracts.consortium import (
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
from ledger.errors import LaterVersion
from ledger.genesis import Setting
from ledger.records import Record, RecordHeader, RecordLeaf, record_bytes
from ledger.statements import record_statement
from unit.contracts.council import Council
from unit.contracts.harness import CITY, DAY_MS, description, offer, wanted

NOTICE_MS = 14 * DAY_MS
VOTERS = tuple(CITY.departments[: CITY.voter_count])


@pytest.fixture
def council() -> Council:
    made = Council()
    made.rules_known = 2
    return made


def says(council: Council, department: str, rules: int = 2, node_of: str = "") -> Record:
    body = NodeSupports(council.node_of(node_of or department), rules)
    return council.sign(department, "node.supports", body)


def able(council: Council, count: int) -> None:
    council.accept(*(says(council, name) for name in VOTERS[:count]))


def in_force(council: Council) -> int:
    return get_setting(council.state, "rules")


def test_they_need_ballots_the_notice_period_and_enough_voters(council: Council) -> None:
    able(council, 2)
    council.decide_to(UpgradeRules(2))
    decided = get_next_rules(council.state)
    assert decided is not None and decided.number == 2
    over_ms = decided.decided_ms + NOTICE_MS
    council.execute(time_ms=over_ms)
    assert in_force(council) == 1
    council.accept(says(council, VOTERS[2]))
    council.execute()
    assert in_force(council) == 2 and get_next_rules(council.state) is None


def test_they_wait_for_the_last_moment_of_the_notice_period(council: Council) -> None:
    able(council, 5)
    council.decide_to(UpgradeRules(2))
    decided = get_next_rules(council.state)
    assert decided is not None
    council.execute(time_ms=decided.decided_ms + NOTICE_MS - 1)
    assert in_force(council) == 1
    council.execute(time_ms=decided.decided_ms + NOTICE_MS)
    assert in_force(council) == 2


def test_the_notice_period_can_be_shortened_for_a_security_fix(council: Council) -> None:
    able(council, 3)
    council.decide_to(UpgradeRules(2))
    council.decide_to(ChangeSetting("rules-notice-ms", 0))
    council.execute()
    assert in_force(council) == 2


def test_more_voters_are_needed_where_some_may_lie() -> None:
    council = Council(Consortium(settings=(("byzantine-voters", 1),)))
    council.rules_known = 2
    able(council, 3)
    council.decide_to(ChangeSetting("rules-notice-ms", 0))
    council.decide_to(UpgradeRules(2))
    council.execute()
    assert in_force(council) == 1
    council.accept(says(council, VOTERS[3]))
    council.execute()
    assert in_force(council) == 2


def test_software_that_does_not_know_them_stops_before_the_first_block(council: Council) -> None:
    able(council, 3)
    council.decide_to(ChangeSetting("rules-notice-ms", 0))
    council.decide_to(UpgradeRules(2))
    old = council.fork()
    old.rules_known = 1
    with pytest.raises(
        UnsupportedRules, match="rules: the ledger now requires version 2"
    ) as caught:
        old.execute()
    assert "newer version" in caught.value.remedy
    assert old.tip == council.tip
    council.execute()


def test_a_contract_is_in_force_since_its_rules(
    council: Council, monkeypatch: pytest.MonkeyPatch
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
    wish = council.sign("tourism", "grant.wish", wanted())
    assert council.codes(wish) == ["unknown-kind"]
    council.accept(council.sign("tourism", "grant.request", wanted()))
    able(council, 3)
    council.decide_to(ChangeSetting("rules-notice-ms", 0))
    council.decide_to(UpgradeRules(2))
    request = council.sign("tourism", "grant.request", wanted(description="another one"))
    assert council.codes(request) == ["limit-reached"]
    council.accept(council.sign("tourism", "grant.wish", wanted(description="a wish")))


def test_a_body_may_use_a_later_field_since_its_rules(
    council: Council, monkeypatch: pytest.MonkeyPatch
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
    council.accept(council.sign("health", "node.admin-event", without))
    assert council.codes(council.sign("health", "node.admin-event", using)) == ["malformed-body"]
    able(council, 3)
    council.decide_to(ChangeSetting("rules-notice-ms", 0))
    council.decide_to(UpgradeRules(2))
    council.accept(council.sign("health", "node.admin-event", using))


def test_a_header_may_use_a_later_field_since_its_rules(
    council: Council, monkeypatch: pytest.MonkeyPatch
) -> None:
    class GrownHeader(RecordHeader, frozen=True):
        later = (2,)

        place: str = ""

    def grown() -> bytes:
        header = council.sign(
            "health", "node.admin-event", AdminEvent("node-changed", (), "")
        ).header
        data = encode(GrownHeader(**msgspec.structs.asdict(header) | {"place": "the archive"}))
        signature = council.city.record_signer("health").sign(
            record_statement(council.city.ledger_id, data)
        )
        return record_bytes(encode(RecordLeaf(data, signature)), None)

    old, sent = council.fork(), grown()
    form: Decoder[GrownHeader] = Decoder(GrownHeader, what="record header", bytes_max=9_999)
    monkeypatch.setattr(records, "_HEADER", form)
    block = council.execute(sent)
    assert [each.refusal.code for each in block.refused] == ["malformed-record"]
    monkeypatch.undo()
    assert old.execute(sent, time_ms=block.header.time_ms).tip == block.tip
    monkeypatch.setattr(records, "_HEADER", form)
    able(council, 3)
    council.decide_to(ChangeSetting("rules-notice-ms", 0))
    council.decide_to(UpgradeRules(2))
    assert not council.execute(grown()).refused


def test_a_document_may_use_a_later_field_since_its_rules(
    council: Council, monkeypatch: pytest.MonkeyPatch
) -> None:
    class GrownDescription(Description, frozen=True):
        later = (2,)

        licence: str = ""

    form: Decoder[GrownDescription] = Decoder(GrownDescription, what="dataset", bytes_max=9_999)
    monkeypatch.setattr(catalogue, "_DESCRIPTION", form)
    plain = msgspec.structs.asdict(catalogue.parse_description(description()))
    using = encode(GrownDescription(**plain | {"licence": "CC0"}))
    change = council.sign("health", "dataset.change", offer(), document=using)
    assert council.codes(change) == ["invalid-dataset"]
    able(council, 3)
    council.decide_to(ChangeSetting("rules-notice-ms", 0))
    council.decide_to(UpgradeRules(2))
    council.accept(council.sign("health", "dataset.change", offer(), document=using))


def test_a_setting_is_there_since_its_rules(monkeypatch: pytest.MonkeyPatch) -> None:
    before = genesis_state(CITY.genesis_file.genesis)
    monkeypatch.setitem(SETTINGS, "test-max-ms", SettingRule(7, 0, 9, "a later one", since=2))
    council = Council()
    council.rules_known = 2
    assert genesis_state(CITY.genesis_file.genesis) == before
    change = council.proposal(ChangeSetting("test-max-ms", 8))
    assert council.codes(change) == ["invalid-setting"]
    able(council, 3)
    council.decide_to(ChangeSetting("rules-notice-ms", 0))
    council.decide_to(UpgradeRules(2))
    council.execute()
    assert get_setting(council.state, "test-max-ms") == 7
    council.decide_to(ChangeSetting("test-max-ms", 8))
    assert get_setting(council.state, "test-max-ms") == 8


def test_a_genesis_under_later_rules_asks_for_an_update() -> None:
    genesis = CITY.genesis_file.genesis
    for names in (("rules",), ("colour", "rules")):
        later = msgspec.structs.replace(genesis, settings=tuple(Setting(each, 2) for each in names))
        with pytest.raises(LaterVersion, match="its rules 2"):
            check_genesis(later)


def test_ballots_raise_them_by_one_at_a_time(council: Council) -> None:
    refused = [
        council.proposal(UpgradeRules(3)),
        council.proposal(UpgradeRules(1)),
        council.proposal(ChangeSetting("rules", 2)),
    ]
    assert council.codes(*refused) == ["invalid-setting"] * 3
    assert council.codes(council.proposal(UpgradeRules(2))) == ["invalid-setting"]
    able(council, 1)
    council.decide_to(UpgradeRules(2))
    assert council.codes(council.proposal(UpgradeRules(2)), council.proposal(UpgradeRules(3))) == [
        "nothing-to-change",
        "nothing-to-change",
    ]


def test_ballots_call_off_rules_that_wait(council: Council) -> None:
    able(council, 5)
    council.decide_to(ChangeSetting("rules-notice-ms", DAY_MS))
    council.decide_to(UpgradeRules(2))
    council.execute(time_ms=council.time_ms + DAY_MS - 60_000)
    refused = [council.proposal(UpgradeRules(number, True)) for number in (1, 3)]
    assert council.codes(*refused) == ["nothing-to-change"] * 2
    council.decide_to(UpgradeRules(2, True))
    assert get_next_rules(council.state) is None
    council.execute(time_ms=council.time_ms + DAY_MS)
    assert in_force(council) == 1
    council.decide_to(UpgradeRules(2))
    council.execute(time_ms=council.time_ms + DAY_MS - 60_000)
    assert in_force(council) == 1
    council.execute(time_ms=council.time_ms + 60_000)
    assert in_force(council) == 2


def test_a_department_speaks_for_its_own_nodes_alone(council: Council) -> None:
    assert council.codes(says(council, "health", node_of="tourism")) == ["unknown-node"]
    council.accept(says(council, "health"))
    assert council.codes(says(council, "health")) == ["nothing-to-change"]
    council.accept(says(council, "health", rules=1))
    assert get_supported_rules(council.state, council.node_of("health")) == 1
