"""The voters and addresses that a genesis may have."""

from itertools import product
from unittest.mock import Mock

import pytest
from msgspec.structs import replace
from support.factories import InMemoryConsortium, node_description

from common.founding import (
    ControlledVoters,
    DuplicateAddress,
    assemble_genesis,
    check_nodes,
    print_genesis,
)
from contracts.consortium import RULES_SUPPORTED, genesis_state, get_setting
from ledger.genesis import Genesis, GenesisFile, Predecessor, Setting
from node.admin import disaster_recovery

CITY = InMemoryConsortium().genesis_file.genesis
CONTINUES = Predecessor(Mock(), (), ())


def build_genesis(counts: tuple[int, ...], byzantine: int = 0) -> Genesis:
    """Give each department this many nodes, all of them voters."""
    departments = []
    for entry, count in zip(CITY.departments, counts, strict=False):
        name = entry.department
        nodes = tuple(node_description(name, number, host=name) for number in range(count))
        departments.append(replace(entry, nodes=nodes))
    voters = tuple(node.node_id for entry in departments for node in entry.nodes)
    settings = (Setting("byzantine-voters", byzantine),)
    return replace(CITY, departments=tuple(departments), voters=voters, settings=settings)


@pytest.mark.parametrize("counts", [(1,), (3,), (1, 0), (1, 1), (2, 2), (2, 2, 1), (3, 2, 2)])
def test_small_and_balanced_consortia_are_accepted(counts: tuple[int, ...]) -> None:
    check_nodes(build_genesis(counts))


@pytest.mark.parametrize(
    ("counts", "byzantine"),
    [((6, 1, 1), 0), ((6, 1, 1), 7), ((1, 2), 0), ((1, 2, 1), 0), ((3, 2, 2), 1)],
)
def test_majority_or_sole_veto_is_refused(counts: tuple[int, ...], byzantine: int) -> None:
    with pytest.raises(ControlledVoters, match=f"{max(counts)} of {sum(counts)} voters"):
        check_nodes(build_genesis(counts, byzantine))


@pytest.mark.parametrize(
    "addresses",
    [
        ("a.example:7400", "a.example:7400"),
        ("a.example:7400", "A.Example.:07400"),
        ("[2001:db8::1]:1", "2001:0DB8:0:0:0:0:0:1:1"),
        ("10.0.0.1:1", "[::ffff:a00:1]:1"),
        ("10.0.0.1:1", "012.1:1"),
        ("localhost:1", "[::1]:1"),
    ],
)
def test_address_is_recognized_in_any_spelling(addresses: tuple[str, str]) -> None:
    departments = [
        replace(entry, nodes=(replace(entry.nodes[0], rpc_address=address),))
        for entry, address in zip(CITY.departments, addresses, strict=False)
    ]
    with pytest.raises(DuplicateAddress):
        assemble_genesis(departments, title="City", created_ms=1)


@pytest.mark.parametrize(
    ("settings", "rules", "shown"),
    [((), RULES_SUPPORTED, "the newest"), ((Setting("rules", 1),), 1, "until a vote adopts it")],
)
def test_ledger_starts_under_the_newest_rules_unless_told_otherwise(
    settings: tuple[Setting, ...], rules: int, shown: str, capsys: pytest.CaptureFixture[str]
) -> None:
    file = assemble_genesis(CITY.departments[:1], title="City", created_ms=1, settings=settings)
    assert get_setting(genesis_state(file.genesis), "rules") == rules
    print_genesis(file.genesis)
    output = " ".join(capsys.readouterr().out.split())
    assert f"rules version: {rules}" in output and shown in output
    assert "settings: all have their defaults" in output


def test_every_drafted_successor_can_be_signed() -> None:
    for *counts, byzantine in product((1, 2, 5), (0, 1, 3), (1, 2), range(4)):
        before = build_genesis(tuple(counts), byzantine)
        view, last = genesis_state(before), before.departments[-1].department
        for lost, size in product(((), (last,)), range(byzantine + 1, sum(counts) + 1)):
            if sum(counts[: 3 - len(lost)]) > byzantine:
                voters = disaster_recovery.choose_voters(view, before.voters[:size], lost)
                assert len(voters) > byzantine
                continues = replace(CONTINUES, suspended=lost)
                check_nodes(replace(before, voters=tuple(voters), continues=continues))


def test_controlled_successor_is_not_signed() -> None:
    file = GenesisFile(replace(build_genesis((6, 1, 1)), continues=CONTINUES), b"", ())
    with pytest.raises(ControlledVoters):
        disaster_recovery.sign(Mock(), file)
    with pytest.raises(ControlledVoters):
        disaster_recovery.sign_with_recovery_key(file, Mock())
