"""The verifier reports the right finding for each kind of tampering."""

from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import msgspec
import pytest
from support.factories import InMemoryConsortium
from support.forged_ledgers import Branch, build_upgraded_ledger
from support.leveldb_ledger import build_populated_store

from audit.verify.findings import FINDINGS
from audit.verify.trusted_checkpoint import CheckpointStoreCorrupt, TrustedCheckpointStore
from audit.verify.verifier import AuditResult, Level, SourceUnreadable, Verifier
from common import leveldb
from ledger import store_keys
from ledger.anchors import Anchor
from ledger.blocks import VoterSets, parse_block_header
from ledger.checkpoints import Checkpoint, parse_certificate
from ledger.codec import encode
from ledger.errors import NewerVersion
from ledger.genesis import GenesisFile
from ledger.types import Height, LeafIndex


class MemoryStore:
    """An in-memory store, which models an attacker who can recompute every checksum."""

    is_full_store = True

    def __init__(self, values: dict[bytes, bytes]) -> None:
        self.values = values
        self.damages: list[tuple[str, str]] = []

    def get(self, key: bytes) -> bytes | None:
        return self.values.get(key)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        for key in sorted(self.values):
            if start <= key < stop:
                yield key, self.values[key]

    def find_corruption(self) -> Iterable[tuple[str, str]]:
        return self.damages


@pytest.fixture(scope="module")
def recorded(
    tmp_path_factory: pytest.TempPathFactory,
) -> tuple[dict[bytes, bytes], InMemoryConsortium]:
    folder = tmp_path_factory.mktemp("recorded") / "data"
    consortium = build_populated_store(folder)
    with leveldb.DB(str(folder)) as db:
        return dict(db), consortium


@pytest.fixture
def store(recorded: tuple[dict[bytes, bytes], InMemoryConsortium]) -> MemoryStore:
    return MemoryStore(dict(recorded[0]))


@pytest.fixture
def genesis(recorded: tuple[dict[bytes, bytes], InMemoryConsortium]) -> GenesisFile:
    return recorded[1].genesis_file


def audited(
    store: MemoryStore, genesis: GenesisFile, seen: Checkpoint | None = None
) -> AuditResult:
    return Verifier(genesis, store, trusted_checkpoint=seen).run()


def flipped(value: bytes, place: int = -1) -> bytes:
    changed = bytearray(value)
    changed[place] ^= 1
    return bytes(changed)


def first(store: MemoryStore, prefix: bytes) -> bytes:
    return next(key for key in sorted(store.values) if key.startswith(prefix))


LEAF_1 = store_keys.leaf_key(LeafIndex(1))


def change(prefix: bytes) -> Callable[[MemoryStore], None]:
    def tamper(store: MemoryStore) -> None:
        key = first(store, prefix)
        store.values[key] = flipped(store.values[key])

    return tamper


def remove(prefix: bytes) -> Callable[[MemoryStore], None]:
    def tamper(store: MemoryStore) -> None:
        del store.values[first(store, prefix)]

    return tamper


def add(key: bytes) -> Callable[[MemoryStore], None]:
    def tamper(store: MemoryStore) -> None:
        store.values[key] = b"\x00" * 8

    return tamper


def set_value(key: bytes, value: bytes) -> Callable[[MemoryStore], None]:
    def tamper(store: MemoryStore) -> None:
        store.values[key] = value

    return tamper


def remove_newest_items(store: MemoryStore) -> None:
    leaf = max(key for key, value in store.values.items() if b"exchange.receipts" in value)
    del store.values[store_keys.ATTACHED + leaf[1:]]


def drop_last_block(store: MemoryStore) -> None:
    leaves = [key for key in sorted(store.values) if key.startswith(b"l")]
    del store.values[leaves[-1]]


def swap_two_records(store: MemoryStore) -> None:
    one, other = store_keys.leaf_key(LeafIndex(1)), store_keys.leaf_key(LeafIndex(3))
    store.values[one], store.values[other] = store.values[other], store.values[one]


def rewrite_header(store: MemoryStore, **changes: bytes) -> None:
    """Modify the header of block 1 (leaf 0), keeping its encoding canonical."""
    key = store_keys.leaf_key(LeafIndex(0))
    header = msgspec.structs.replace(parse_block_header(store.values[key]), **changes)
    store.values[key] = header.to_bytes()


def relink(store: MemoryStore) -> None:
    rewrite_header(store, previous_hash=bytes(32))


def other_state(store: MemoryStore) -> None:
    rewrite_header(store, state_root=bytes(32))


def add_damage(store: MemoryStore) -> None:
    store.damages.append(("file 000003.log, byte 7", "a record's checksum does not match"))


def change_pages(store: MemoryStore) -> None:
    """Modify the first slot of each page. Pages that will be overwritten later are irrelevant."""
    for key in [key for key in store.values if key.startswith(b"p")]:
        store.values[key] = flipped(store.values[key], 4)


def remove_newest_changes(store: MemoryStore) -> None:
    del store.values[max(key for key in store.values if key.startswith(b"s"))]


def remove_certificates(store: MemoryStore) -> None:
    for key in [key for key in store.values if key.startswith(b"c")]:
        del store.values[key]


def move_certificate(store: MemoryStore) -> None:
    key = first(store, b"c")
    value = store.values.pop(key)
    store.values[store_keys.certificate_key(Height(3))] = value


def forge_certificate(store: MemoryStore) -> None:
    key = first(store, b"c")
    certificate = parse_certificate(store.values[key])
    entry = certificate.signers[0]
    forged = type(entry)(entry.node_id, entry.timestamp_s + 1, entry.signature)
    store.values[key] = encode(
        type(certificate)(
            certificate.ledger_id,
            certificate.height,
            certificate.tree_size,
            certificate.root,
            (forged,),
        )
    )


CASES: dict[str, tuple[Callable[[MemoryStore], None], set[str]]] = {
    "another genesis": (set_value(store_keys.GENESIS_MARK, b"x"), {"ledger-mismatch"}),
    "no ledger at all": (remove(store_keys.GENESIS_MARK), {"key-missing"}),
    "a file's checksum": (add_damage, {"file-corrupt"}),
    "a leaf's bytes": (set_value(LEAF_1, b"\x93\x01"), {"malformed-leaf"}),
    "a record's signature": (change(LEAF_1), {"bad-signature"}),
    "a missing leaf": (remove(LEAF_1), {"key-missing"}),
    "two records swapped": (swap_two_records, {"attachment-mismatch", "record-refused"}),
    "a block's link": (relink, {"broken-link"}),
    "a block's state root": (other_state, {"wrong-block"}),
    "a block cut off": (drop_last_block, {"incomplete-block"}),
    "a document": (change(b"a"), {"attachment-mismatch"}),
    "fresh items gone": (remove_newest_items, {"key-missing"}),
    "a state value": (change(b"vgrant/"), {"value-mismatch"}),
    "a state value gone": (remove(b"vgrant/"), {"key-missing"}),
    "a state value more": (add(b"vgrant/x"), {"key-unexpected"}),
    "the state's pages": (change_pages, {"value-mismatch"}),
    "what a block changed": (change(b"s"), {"value-mismatch"}),
    "what no block changed": (add(store_keys.changed_key(Height(2**40))), {"key-unexpected"}),
    "what a block changed, gone": (
        remove_newest_changes,
        {"key-unexpected", "value-mismatch", "key-missing"},
    ),
    "a block's place": (change(b"b"), {"value-mismatch"}),
    "a block's place more": (add(store_keys.block_key(Height(10**6))), {"key-unexpected"}),
    "a record's place": (change(b"r"), {"value-mismatch"}),
    "a record's place gone": (remove(b"r"), {"key-missing"}),
    "a nonce more": (add(b"n" + bytes(48)), {"key-unexpected"}),
    "a tile": (change(b"t"), {"value-mismatch"}),
    "a list item": (change(b"i"), {"value-mismatch"}),
    "a document's place": (change(b"d"), {"value-mismatch"}),
    "an unknown kind of key": (add(b"zz"), {"key-unexpected"}),
    "the tip": (change(store_keys.TIP_MARK), {"metadata-invalid"}),
    "a Raft entry": (change(b"e"), {"entry-invalid"}),
    "a Raft entry gone": (remove(b"e"), {"entry-invalid"}),
    "a Raft entry unreadable": (
        set_value(store_keys.entry_key(1), b"\xc1"),
        {"entry-invalid"},
    ),
    "no certificate": (remove_certificates, {"certificate-missing"}),
    "a certificate moved": (move_certificate, {"certificate-invalid", "certificate-missing"}),
    "a certificate forged": (forge_certificate, {"certificate-invalid", "certificate-missing"}),
    "an own signature": (
        set_value(store_keys.own_signature_key(Height(2)), encode((2, 9, bytes(32), 1, bytes(64)))),
        {"metadata-invalid"},
    ),
    "an own signature unreadable": (
        set_value(store_keys.own_signature_key(Height(2)), b"\xc1"),
        {"metadata-invalid"},
    ),
}


def test_untouched_store_is_valid(store: MemoryStore, genesis: GenesisFile) -> None:
    result = audited(store, genesis)
    assert result.findings == [] and result.is_valid
    assert set(result.steps) >= {"genesis", "leaves", "blocks", "contracts", "store", "raft-log"}


@pytest.mark.parametrize("name", CASES)
def test_tampering_is_detected_with_expected_finding(
    name: str, store: MemoryStore, genesis: GenesisFile
) -> None:
    tamper, codes = CASES[name]
    tamper(store)
    result = audited(store, genesis)
    found = {finding.code for finding in result.findings}
    assert codes <= found, result.findings
    assert result.findings[0].code in codes
    assert all(finding.location and finding.explanation.remedy for finding in result.findings)


def test_each_level_performs_only_its_documented_checks(
    store: MemoryStore, genesis: GenesisFile
) -> None:
    def found(level: Level) -> set[str]:
        result = Verifier(genesis, store, level=level).run()
        return {finding.code for finding in result.findings}

    assert found("structure") == found("signatures") == found("full") == set()
    shallow, deep = (Verifier(genesis, store, level=level).run() for level in ("structure", "full"))
    assert (shallow.height, shallow.root, shallow.records, shallow.certified) == (
        deep.height,
        deep.root,
        deep.records,
        deep.certified,
    )
    assert "contracts" not in shallow.steps and "store" not in shallow.steps
    kept = dict(store.values)
    change(b"a")(store)
    assert found("structure") == set() and "attachment-mismatch" in found("signatures")
    store.values = dict(kept)
    change(b"vgrant/")(store)
    assert found("signatures") == set() and "value-mismatch" in found("full")
    store.values = dict(kept)
    change(LEAF_1)(store)
    assert "bad-signature" in found("signatures") and "broken-link" in found("structure")
    store.values = dict(kept)
    remove_certificates(store)
    assert found("structure") == {"certificate-missing"}


def test_later_error_does_not_hide_earlier_finding(
    store: MemoryStore, genesis: GenesisFile
) -> None:
    """Leaves are read ahead, but an unreadable leaf stops the audit only when it is reached."""
    last = max(key for key in store.values if key[:1] == store_keys.LEAF)
    store.values[last] = b"\xc1"
    store.values[LEAF_1] = flipped(store.values[LEAF_1])
    codes = [finding.code for finding in audited(store, genesis).findings]
    assert codes[0] == "bad-signature" or codes[0] == "broken-link"


def test_genesis_with_missing_founder_signature_is_not_trusted(
    store: MemoryStore, genesis: GenesisFile
) -> None:
    less = GenesisFile(genesis.genesis, genesis.genesis_bytes, genesis.signatures[1:])
    assert [f.code for f in audited(store, less).findings] == ["genesis-invalid"]


def test_ledger_must_extend_trusted_checkpoint(store: MemoryStore, genesis: GenesisFile) -> None:
    seen = audited(store, genesis).certified
    assert seen is not None and audited(store, genesis, seen).is_valid
    later = Checkpoint(seen.ledger_id, seen.height + 5, seen.tree_size + 9, seen.root)
    older = audited(store, genesis, later)
    assert older.is_valid and older.is_older and not audited(store, genesis, seen).is_older
    other = Checkpoint(seen.ledger_id, seen.height, seen.tree_size, bytes(32))
    assert [f.code for f in audited(store, genesis, other).findings] == ["ledger-forked"]


def test_source_failure_includes_remedy() -> None:
    assert SourceUnreadable("the disk is gone").remedy == SourceUnreadable.remedy
    assert SourceUnreadable("the disk is gone", "Mend it.").remedy == "Mend it."


def test_source_failure_is_reported_as_finding(store: MemoryStore, genesis: GenesisFile) -> None:
    class Failing(MemoryStore):
        def get(self, key: bytes) -> bytes | None:
            raise SourceUnreadable("the disk is gone")

    result = audited(Failing(store.values), genesis)
    assert [f.code for f in result.findings] == ["store-unreadable"]


def test_every_finding_code_has_test_case() -> None:
    provoked = {code for _, codes in CASES.values() for code in codes}
    provoked |= {"genesis-invalid", "ledger-forked", "store-unreadable"}
    provoked |= {"voter-change-uncertified"}  # see test_verifier_voter_changes.py
    provoked |= {"ledger-superseded"}  # see tests/unit/cli/audit/test_verify.py
    assert set(FINDINGS) == provoked


def test_trusted_checkpoint_only_advances_and_reports_corruption(tmp_path: Path) -> None:
    memory = TrustedCheckpointStore(tmp_path)
    assert memory.load(bytes(32)) is None
    memory.save(Anchor(Checkpoint(bytes(32), 5, 9, b"r" * 32), VoterSets((bytes(32),)), 0))
    memory.save(Anchor(Checkpoint(bytes(32), 4, 8, b"s" * 32), VoterSets((bytes(32),)), 0))
    assert memory.load(bytes(32)) == Checkpoint(bytes(32), 5, 9, b"r" * 32)
    next(tmp_path.iterdir()).write_text("{")
    with pytest.raises(CheckpointStoreCorrupt):
        memory.load(bytes(32))


def make_last_header_look_newer(store: MemoryStore) -> None:
    key = max(key for key in store.values if key.startswith(store_keys.LEAF))
    tag, version, *rest = msgspec.msgpack.decode(store.values[key])
    store.values[key] = msgspec.msgpack.encode([tag, version + 1, *rest])


def test_newer_leaf_without_a_vote_for_new_rules_is_a_finding(
    store: MemoryStore, genesis: GenesisFile
) -> None:
    make_last_header_look_newer(store)
    assert [finding.code for finding in audited(store, genesis).findings] == ["malformed-leaf"]


@pytest.mark.parametrize("level", ["structure", "signatures"])
def test_uncertified_newer_leaf_is_a_finding_at_lower_levels(
    store: MemoryStore, genesis: GenesisFile, level: Level
) -> None:
    make_last_header_look_newer(store)
    result = Verifier(genesis, store, level=level).run()
    assert result.findings[0].code == "certificate-invalid"


@pytest.fixture
def upgraded() -> Branch:
    return build_upgraded_ledger()


def test_ledger_under_later_rules_is_newer(upgraded: Branch) -> None:
    with pytest.raises(NewerVersion):
        audited(MemoryStore(upgraded.values), upgraded.genesis, upgraded.checkpoint)


def test_later_rules_hide_no_fork(upgraded: Branch) -> None:
    seen = msgspec.structs.replace(upgraded.checkpoint, root=bytes(32))
    result = audited(MemoryStore(upgraded.values), upgraded.genesis, seen)
    assert [finding.code for finding in result.findings] == ["ledger-forked"]


def test_later_rules_hide_no_changed_block(upgraded: Branch) -> None:
    store = MemoryStore(upgraded.values)
    make_last_header_look_newer(store)
    assert audited(store, upgraded.genesis).findings[0].code == "certificate-invalid"
