"""Tests for validating a genesis and deriving the state at height 0 from it."""

import msgspec
import pytest
from support.factories import DEPARTMENTS, InMemoryConsortium, signer

from contracts.consortium import (
    NODES_MAX,
    SETTINGS,
    check_genesis,
    department_of_key,
    genesis_state,
    genesis_voters,
    get_active_departments,
    get_active_nodes,
    get_member,
    get_node,
    get_setting,
    get_target_voters,
    next_config_change,
)
from ledger.errors import BadKey, Malformed
from ledger.genesis import Genesis, RecordKey, Setting
from unit.contracts.harness import CITY, fake_id

GENESIS = CITY.genesis_file.genesis
STATE = genesis_state(GENESIS)


def with_setting(name: str, value: int) -> Genesis:
    return msgspec.structs.replace(GENESIS, settings=(Setting(name, value),))


def test_genesis_registers_departments_with_keys_and_nodes() -> None:
    check_genesis(GENESIS)
    for name, title in DEPARTMENTS.items():
        known = get_member(STATE, name)
        assert known is not None
        node_id = CITY.checkpoint_signer(name).public_key
        assert (known.title, known.nodes) == (title, (node_id,))
        assert department_of_key(STATE, CITY.record_signer(name).public_key) == name
        stands = get_node(STATE, node_id)
        assert stands is not None
        assert (stands.department, stands.since_height) == (name, 0)
        assert stands.description == CITY.department(name).nodes[0]


def test_lookup_of_non_member_returns_none() -> None:
    assert get_member(STATE, "fisheries") is None
    assert department_of_key(STATE, signer("nobody").public_key) is None
    assert department_of_key(STATE, CITY.proposal_signer("health").public_key) is None
    assert get_node(STATE, fake_id("node")) is None


def test_only_genesis_voters_vote() -> None:
    voters = genesis_voters(InMemoryConsortium(voter_count=3).genesis_file.genesis)
    assert voters.voters == tuple(sorted(CITY.node_ids[:3]))
    assert voters.incoming == ()


IMPOSSIBLE = (("voters-min", 64), ("voters-max", 1), ("byzantine-voters", 21))
"""Setting bounds that conflict with five voters and the other settings' defaults."""


@pytest.mark.parametrize("name", SETTINGS)
def test_setting_has_default_unless_genesis_overrides_it(name: str) -> None:
    rule = SETTINGS[name]
    assert rule.minimum <= rule.default <= rule.maximum
    assert rule.meaning
    assert get_setting(STATE, name) == rule.default
    for value in (rule.minimum, rule.maximum):
        changed = with_setting(name, value)
        if (name, value) not in IMPOSSIBLE:
            check_genesis(changed)
        assert get_setting(genesis_state(changed), name) == value


def test_genesis_allowing_all_voters_to_be_byzantine_is_refused() -> None:
    check_genesis(with_setting("byzantine-voters", 4))
    with pytest.raises(Malformed, match="byzantine-voters = 5 needs more than 5 voters"):
        check_genesis(with_setting("byzantine-voters", 5))


@pytest.mark.parametrize(("name", "value"), [("voters-min", 8), ("voters-max", 2)])
def test_genesis_with_empty_voter_count_range_is_refused(name: str, value: int) -> None:
    with pytest.raises(Malformed, match="voters-min is greater than voters-max"):
        check_genesis(with_setting(name, value))


def test_genesis_with_too_many_nodes_is_refused() -> None:
    names = tuple(f"department-{number:02}" for number in range(NODES_MAX + 1))
    check_genesis(InMemoryConsortium(names[:-1]).genesis_file.genesis)
    with pytest.raises(Malformed, match="65 nodes"):
        check_genesis(InMemoryConsortium(names).genesis_file.genesis)


def test_genesis_lists_active_members_and_voters() -> None:
    genesis = InMemoryConsortium(voter_count=3).genesis_file.genesis
    state = genesis_state(genesis)
    assert get_active_departments(state) == tuple(sorted(DEPARTMENTS))
    assert get_active_nodes(state) == tuple(sorted(CITY.node_ids))
    assert get_target_voters(state) == genesis.voters
    assert next_config_change(state, genesis_voters(genesis)) is None


@pytest.mark.parametrize("name", SETTINGS)
def test_out_of_bounds_setting_is_refused(name: str) -> None:
    rule = SETTINGS[name]
    for value in (rule.minimum - 1, rule.maximum + 1):
        with pytest.raises(Malformed, match=f"is not within|does not know its rules {value}"):
            check_genesis(with_setting(name, value))


def test_unknown_setting_error_lists_valid_names() -> None:
    with pytest.raises(Malformed, match="record-skew-ms") as refused:
        check_genesis(with_setting("colour", 1))
    assert "unknown setting colour" in refused.value.why


def test_reading_setting_missing_from_state_is_programming_error() -> None:
    with pytest.raises(AssertionError, match="genesis sets"):
        get_setting({}, "record-skew-ms")


def test_invalid_record_key_error_identifies_owner() -> None:
    weak = RecordKey(b"\x01" + bytes(31), "the node")
    first, *others = GENESIS.departments
    weakened = msgspec.structs.replace(first, record_keys=(weak,))
    changed = msgspec.structs.replace(GENESIS, departments=(weakened, *others))
    with pytest.raises(BadKey, match="a key of civil-affairs"):
        check_genesis(changed)


def test_invalid_node_key_is_refused() -> None:
    first, *others = GENESIS.departments
    weak = msgspec.structs.replace(first.nodes[0], tls_key=bytes(32))
    weakened = msgspec.structs.replace(first, nodes=(weak,))
    changed = msgspec.structs.replace(GENESIS, departments=(weakened, *others))
    with pytest.raises(BadKey, match="a key of civil-affairs"):
        check_genesis(changed)
