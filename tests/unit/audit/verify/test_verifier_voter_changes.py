"""Verification of certificates on ledgers whose voters or keys change.

Initially civil-affairs, health and housing vote. Tourism's learner is promoted and civil-affairs'
node is removed. CHANGE is decided at height 4; the joint configuration is entered at height 5 and
left at height 7.
"""

from collections.abc import Callable

import msgspec
import pytest
from support.factories import START_MS, InMemoryConsortium, signer
from support.forged_ledgers import Branch, make_successor_genesis, write_store

from audit.sources.directory import DirectorySource
from audit.sources.spill_store import LevelDbScratchStore
from audit.verify.findings import FINDINGS
from audit.verify.verifier import AuditResult, Verifier
from contracts.governance import Ballot, Propose
from contracts.keys import KeyAdd, KeyRevoke
from contracts.membership import Action, ChangeVoters
from ledger import store_keys
from ledger.blocks import ConfigChange, VoterSets, parse_block_header
from ledger.checkpoints import Certificate, parse_certificate
from ledger.codec import encode
from ledger.genesis import RecordKey
from ledger.records import Record
from ledger.statements import record_key_statement
from ledger.types import Height, LeafIndex

CITY = InMemoryConsortium(voter_count=3)
CIVIL, HEALTH, HOUSING, TOURISM, TRANSPORT = CITY.departments
OLD = tuple(sorted(CITY.node_ids[:3]))
NEW = tuple(sorted(CITY.node_ids[1:4]))
DECIDED, ENTERED, LEFT, END = 4, 5, 7, 8


def sign(department: str, kind: str, body: object, **changes: object) -> Record:
    made = {"created_ms": START_MS + 9_000} | changes
    return CITY.record(department, kind, body, **made)


def decide(branch: Branch, action: Action) -> None:
    """Add a block with a proposal and enough ballots to decide it."""
    proposal = sign(CIVIL, "consortium.propose", Propose(action, "as agreed"))
    ballots = [
        sign(name, "consortium.ballot", Ballot(proposal.record_id, True))
        for name in (HEALTH, HOUSING, TRANSPORT)
    ]
    branch.block(proposal, *ballots)


def grown(upto: int = END) -> Branch:
    """Return the ledger up to the given height, without certificates."""
    branch = Branch(CITY)
    for height in range(1, upto + 1):
        if height == DECIDED:
            decide(branch, ChangeVoters((CITY.node_ids[3],), (CITY.node_ids[0],)))
        else:
            branch.block(steps=height in (ENTERED, LEFT))
    return branch


CERTIFIERS: dict[int, tuple[str, ...]] = {
    DECIDED: (CIVIL, HOUSING),
    ENTERED: (HEALTH, HOUSING),
    6: (CIVIL, HEALTH, TOURISM),
    LEFT: (CIVIL, HEALTH, TOURISM),
    END: (HOUSING, TOURISM),
}
"""A minimal quorum for each height."""


def certified(**changes: tuple[str, ...] | None) -> Branch:
    """Return the whole ledger. `changes` maps `h<height>` to other signers, or None to omit."""
    branch = Branch(CITY)
    heights = CERTIFIERS | {int(name[1:]): names for name, names in changes.items()}
    for height in range(1, END + 1):
        if height == DECIDED:
            decide(branch, ChangeVoters((CITY.node_ids[3],), (CITY.node_ids[0],)))
        else:
            branch.block(steps=height in (ENTERED, LEFT))
        names = heights.get(height)
        if names is not None:
            branch.certify(names)
    return branch


def audited(branch: Branch) -> AuditResult:
    return Verifier(branch.genesis, branch).run()


def codes(result: AuditResult) -> list[str]:
    return [finding.code for finding in result.findings]


def test_ledger_is_verified_against_voters_of_each_block(tmp_path) -> None:
    branch = certified()
    result = audited(branch)
    assert result.findings == []
    assert result.certified is not None
    assert result.certified.height == END
    assert result.signers == (HOUSING, TOURISM)
    assert "the voters changed 2 times" in result.steps["certificates"]
    with DirectorySource(write_store(branch, tmp_path / "data")) as source:
        assert Verifier(branch.genesis, source).run().findings == []


def test_headers_list_voters_at_each_height() -> None:
    branch = grown()
    found = {}
    for height in range(1, END + 1):
        place = branch.values[store_keys.block_key(Height(height))]
        leaf = branch.values[store_keys.leaf_key(LeafIndex(int.from_bytes(place, "big")))]
        found[height] = parse_block_header(leaf).voters
    assert found[DECIDED] == VoterSets(OLD)
    assert found[ENTERED] == found[6] == VoterSets(OLD, NEW)
    assert found[LEFT] == found[END] == VoterSets(NEW)


INVALID: dict[str, dict[str, tuple[str, ...]]] = {
    "before the change by new voters": {"h4": (HEALTH, TOURISM)},
    "entering by old voters alone": {"h5": (CIVIL, HEALTH)},
    "entering by new voters alone": {"h5": (HOUSING, TOURISM)},
    "joint by a minority of the old": {"h6": (HEALTH, TOURISM)},
    "joint by a minority of the new": {"h6": (CIVIL, HEALTH)},
    "leaving by new voters alone": {"h7": (HOUSING, TOURISM)},
    "leaving by old voters alone": {"h7": (CIVIL, HOUSING)},
    "after the change with a removed voter": {"h8": (CIVIL, HOUSING, TOURISM)},
    "with a learner beside a majority": {"h4": (CIVIL, HEALTH, TRANSPORT)},
}


@pytest.mark.parametrize("changes", INVALID.values(), ids=list(INVALID))
def test_certificate_without_required_quorums_is_detected(
    changes: dict[str, tuple[str, ...]],
) -> None:
    result = audited(certified(**changes))
    [height] = [int(name[1:]) for name in changes]
    assert (result.findings[0].code, result.findings[0].location) == (
        "certificate-invalid",
        f"certificate {height}",
    )


@pytest.mark.parametrize("height", [ENTERED, LEFT])
def test_nothing_is_certified_after_uncertified_voter_change(height: int) -> None:
    result = audited(certified(**{f"h{height}": None}))
    assert codes(result) == ["voter-change-uncertified"]
    assert result.findings[0].location == f"block {height}"
    assert result.certified is not None
    assert result.certified.height == height - 1


def test_trailing_uncertified_voter_change_is_not_finding() -> None:
    branch = grown(DECIDED)
    branch.certify((CIVIL, HOUSING))
    branch.block(steps=True)
    branch.block()
    result = audited(branch)
    assert result.findings == []
    assert result.certified is not None
    assert result.certified.height == DECIDED


@pytest.mark.parametrize(("height", "found"), [(ENTERED, True), (LEFT, True), (END, False)])
def test_predecessor_ledger_needs_certificate_for_each_change(height: int, found: bool) -> None:
    """The last certificate is in the successor's genesis and may be missing from the store."""
    branch = certified(**{f"h{each}": None for each in range(height, END)})
    branch.is_full_store = False
    last = parse_certificate(branch.values.pop(store_keys.certificate_key(Height(END))))
    result = Verifier(make_successor_genesis(branch, last), branch).run()
    places = [each.location for each in result.findings if each.code == "voter-change-uncertified"]
    assert places == ([f"block {height}"] if found else [])


@pytest.mark.parametrize("height", [ENTERED, LEFT, END])
def test_resumed_audit_remembers_the_voter_changes_of_a_predecessor(height: int) -> None:
    branch = certified(**{f"h{each}": None for each in range(height, END)})
    branch.is_full_store = False
    last = parse_certificate(branch.values.pop(store_keys.certificate_key(Height(END))))
    genesis = make_successor_genesis(branch, last)
    with LevelDbScratchStore() as store:
        for stop in range(last.tree_size + 1):
            Verifier(genesis, branch, scratch=store, incremental=True).advance(stop)
        resumed = Verifier(genesis, branch, scratch=store, incremental=True).run()
    assert resumed.records == 0
    assert resumed.findings == Verifier(genesis, branch).run().findings


def test_self_certified_takeover_by_outsiders_is_rejected() -> None:
    """Voters {A, B, C} are replaced without their signatures, and the next block is certified."""
    branch = Branch(CITY)
    others = tuple(sorted(CITY.node_ids[2:]))
    branch.block()
    branch.certify((CIVIL, HEALTH))
    decide(branch, ChangeVoters(tuple(sorted(CITY.node_ids[3:])), tuple(sorted(CITY.node_ids[:2]))))
    branch.block(steps=True)
    branch.certify((HOUSING, TOURISM, TRANSPORT))
    branch.block(steps=True)
    branch.certify((TOURISM, TRANSPORT))
    branch.block()
    branch.certify((TOURISM, TRANSPORT))
    assert branch.replay.tip.voters == VoterSets(others)
    result = audited(branch)
    assert codes(result) == [
        "certificate-invalid",
        "certificate-invalid",
        "voter-change-uncertified",
    ]
    assert result.certified is not None
    assert result.certified.height == 1


# Ledgers whose voters or keys differ from what their records decided.


def replace_header_voters(branch: Branch, voters: VoterSets) -> None:
    """Replace the voters in the last block's header."""
    index = branch.replay.tip.tree_size - 1
    key = store_keys.leaf_key(LeafIndex(index))
    header = parse_block_header(branch.values[key])
    branch.values[key] = encode(msgspec.structs.replace(header, voters=voters))


FORGED: dict[str, Callable[[Branch], None]] = {
    "a change that nobody decided": lambda branch: replace_header_voters(
        branch, VoterSets(OLD, NEW)
    ),
    "other voters in one step": lambda branch: replace_header_voters(branch, VoterSets(NEW)),
    "voters out of order": lambda branch: replace_header_voters(branch, VoterSets(OLD[::-1])),
    "one voter twice": lambda branch: replace_header_voters(branch, VoterSets((*OLD, OLD[-1]))),
}


@pytest.mark.parametrize("forge", FORGED.values(), ids=list(FORGED))
def test_header_with_undecided_voters_is_detected(forge) -> None:
    branch = grown(3)
    branch.certify((CIVIL, HEALTH))
    forge(branch)
    result = audited(branch)
    assert codes(result) == ["wrong-block"]
    assert "voters" in result.findings[0].detail


def test_header_that_omits_configuration_change_is_detected() -> None:
    branch = grown(ENTERED)
    replace_header_voters(branch, VoterSets(OLD))
    result = audited(branch)
    [finding] = [each for each in result.findings if each.code == "entry-invalid"]
    assert finding.location == f"Raft entry {ENTERED}"
    assert "applied a different voter change" in finding.detail


def test_premature_configuration_change_has_no_effect_and_no_finding() -> None:
    branch = grown(DECIDED)
    branch.certify((CIVIL, HOUSING))
    branch.block(step=ConfigChange("leave-joint", NEW, ()))
    assert branch.replay.tip.voters == VoterSets(OLD)
    assert audited(branch).findings == []


def rotated(branch: Branch) -> bytes:
    """Rotate HEALTH's key, revoke the old one, and return the new public key."""
    new = signer("health/next")
    statement = record_key_statement(CITY.ledger_id, department=HEALTH, key=new.public_key)
    add = KeyAdd(RecordKey(new.public_key, "the registry"), new.sign(statement))
    branch.block(sign(HEALTH, "key.add", add))
    old = CITY.record_signer(HEALTH).public_key
    branch.block(sign(HEALTH, "key.revoke", KeyRevoke(old, "lost"), by=new))
    return new.public_key


def test_key_is_valid_only_while_ledger_lists_it() -> None:
    branch = Branch(CITY)
    rotated(branch)
    branch.certify((CIVIL, HEALTH))
    assert audited(branch).findings == []


def test_record_signed_with_revoked_key_is_detected() -> None:
    """A8. A record is accepted although its key was not valid at the time."""
    branch = Branch(CITY)
    rotated(branch)
    branch.block()
    tip = branch.replay.tip
    header_key = store_keys.leaf_key(LeafIndex(tip.tree_size - 1))
    header = parse_block_header(branch.values[header_key])
    stolen = sign(HEALTH, "consortium.ballot", Ballot(bytes(32), True))
    branch.values[header_key] = stolen.leaf_bytes
    branch.values[store_keys.leaf_key(LeafIndex(tip.tree_size))] = encode(
        msgspec.structs.replace(header, record_count=1)
    )
    result = audited(branch)
    assert codes(result)[0] == "record-refused"
    assert "unknown-key" in result.findings[0].detail


def test_entry_by_node_not_yet_admitted_is_detected() -> None:
    branch = Branch(CITY)
    branch.block()
    branch.certify((CIVIL, HEALTH))
    key = store_keys.entry_key(1)
    (term, index, data, _, signature), digest = msgspec.msgpack.decode(branch.values[key])
    stranger = signer("fisheries/0/checkpoint").public_key
    branch.values[key] = encode(((term, index, data, stranger, signature), digest))
    assert codes(audited(branch)) == ["entry-invalid"]


def test_compacted_log_is_valid_from_its_first_entry() -> None:
    branch = certified()
    _, digest = msgspec.msgpack.decode(branch.values[store_keys.entry_key(LEFT)])
    for index in range(1, LEFT + 1):
        del branch.values[store_keys.entry_key(index)]
    branch.values[store_keys.FIRST_ENTRY_MARK] = encode((LEFT, 1, digest))
    result = audited(branch)
    assert result.findings == []
    assert result.steps["raft-log"] == "1 entries signed by their leaders, starting at index 8"
    branch.values[store_keys.FIRST_ENTRY_MARK] = encode((LEFT, 1, bytes(32)))
    assert codes(audited(branch)) == ["metadata-invalid", "entry-invalid"]
    branch.values[store_keys.FIRST_ENTRY_MARK] = b"words"
    assert codes(audited(branch))[0] == "metadata-invalid"


def test_stored_certificate_round_trips_with_signers() -> None:
    branch = certified()
    stored = branch.values[store_keys.certificate_key(Height(ENTERED))]
    made: Certificate = parse_certificate(stored)
    assert [entry.node_id for entry in made.signers] == sorted(
        CITY.checkpoint_signer(name).public_key for name in CERTIFIERS[ENTERED]
    )
    assert "voter-change-uncertified" in FINDINGS
