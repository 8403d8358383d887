"""A provider's usage index, and its recount by another department from opened tags."""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from hashlib import sha256
from pathlib import Path

import msgspec
import pytest
from support.factories import START_MS, InMemoryConsortium
from support.identifiers import resident
from support.index_store import Store, index_batch, merge_step
from support.leveldb_ledger import GRANT_TERMS, TAG_KEY, LedgerBuilder, dataset, grant_request

from audit.proofs.build import Prover, Unprovable
from audit.proofs.verify import check_proof
from contracts import exchanges
from contracts.catalogue import DatasetOffer, Description, Field
from contracts.grants import GrantApprove, GrantDefer
from contracts.periods import get_period
from contracts.registry import CONTRACTS
from contracts.subjects import SubjectsKey, subject_tag
from contracts.usage_index import (
    COVERED_GRANTS_KEY,
    SubjectsIndex,
    SubjectsRecount,
    get_index,
    untagged_key,
)
from contracts.usage_index_proofs import (
    OmittedAccess,
    OpenedTags,
    VerifiableAccessLog,
    get_matching_tags,
    parse_tag_keys,
    read_access,
)
from ledger.attachments import items_root
from ledger.codec import encode
from ledger.errors import Malformed, ProofMismatch
from ledger.records import Record
from ledger.vrf import VrfKey
from node.privacy.usage_index.tree import (
    ReceiptBatch,
    finalize_index,
    find_omitted_access,
    get_index_entry,
    get_index_summary,
    has_staged,
    iter_pending_batches,
    prove_access_list,
    prove_subject_accesses,
    read_for_peer,
    read_receipt,
    read_terms,
    stage_batch,
)
from node.replication.replica import ports
from node.replication.storage.ledger_view import LedgerView

PERIOD_MS = 20_000
PERIOD, END_MS = START_MS // PERIOD_MS, START_MS + PERIOD_MS

SETTINGS = (("index-interval-ms", 1_000), ("retention-period-ms", PERIOD_MS))
CITY = InMemoryConsortium(("health", "housing"), voter_count=1, settings=SETTINGS)

UNTIL_MS = START_MS + 12_000
"""The index's cutoff. All receipts from `Registry.answer` are earlier."""


def token(*parts: object) -> bytes:
    return sha256(repr(parts).encode()).digest()


class Registry:
    """A provider on a real ledger, with the openings of its receipts."""

    def __init__(self, folder: Path) -> None:
        self.recorder = LedgerBuilder(folder, CITY)
        self.opened: dict[bytes, OpenedTags] = {}
        self.write("health", dataset(CITY, "health", "patients", subject="id_number"))

    def write(self, department: str, given: Record | tuple[str, object]) -> Record:
        """Append a record, or build one from a kind and a body and append it."""
        record = CITY.record(department, *given) if isinstance(given, tuple) else given
        outcome = self.recorder.put(record)
        assert isinstance(outcome, ports.Accepted), outcome
        return record

    def grant(self, **changes: object) -> bytes:
        """Create an approved grant for housing with its tag key, and return its id."""
        asked = grant_request(CITY, "housing", "health", "patients")
        if changes:
            body = CONTRACTS["grant.request"].body.decode(bytes(asked.header.body))
            body = msgspec.structs.replace(body, **changes)
            asked = CITY.record("housing", "grant.request", body)
        self.write("housing", asked)
        self.write("health", ("subjects.key", SubjectsKey(asked.record_id, 1, TAG_KEY)))
        self.write("health", ("grant.approve", GrantApprove(asked.record_id, 1)))
        return asked.record_id

    def answer(
        self,
        grant_id: bytes,
        numbers: range,
        *,
        people: int,
        tag: bytes | None = None,
        epoch: int = 1,
    ) -> None:
        """Write one record of exchanges, each about one of several subjects or the given tag."""
        items = []
        for number in numbers:
            fields = {tag or tag_of(grant_id, number % people): ("name",)}
            opened = OpenedTags(token("blinding", number), exchanges.group_tags(fields))
            self.opened[number.to_bytes(32, "big")] = opened
            root = exchanges.subjects_root(CITY.ledger_id, opened.blinding, opened.groups, count=10)
            digests = (number.to_bytes(32, "big"), bytes(32), bytes(32), bytes(32))
            items.append(encode(exchanges.Receipt(*digests, 10, 10_000, 10, root)))
        counts = (len(items), 10 * len(items), 10_000 * len(items))
        line = exchanges.ReceiptLine(
            grant_id, *GRANT_TERMS, *counts, items_root(tuple(items)), subjects_epoch=epoch
        )
        record = CITY.record(
            "health", "exchange.receipts", exchanges.Receipts((line,)), items=tuple(items)
        )
        self.write("health", record)

    def prover(self) -> Prover:
        """Return a prover for the ledger."""
        self.recorder.tick(3)
        return Prover(CITY.genesis_file, self.recorder.store)

    def due(
        self, store: Store, until_ms: int = UNTIL_MS, period: int = PERIOD
    ) -> Iterator[ReceiptBatch]:
        """Return the receipts that the stored index does not cover yet."""
        ledger, view = self.recorder.store, LedgerView(self.recorder.store)
        retained = get_period(view, "health", period)
        assert retained is not None
        return iter_pending_batches(
            ledger.get, view, store.get, provider="health", period=retained, until_ms=until_ms
        )

    def open_tags(self, batch: ReceiptBatch) -> list[OpenedTags | None]:
        """Return the openings of a batch, or None where they do not match the receipt."""
        openings = []
        for pending in batch.receipts:
            opened = self.opened.get(pending.receipt.exchange_id)
            is_valid = get_matching_tags(CITY.ledger_id, pending.receipt, opened) is not None
            openings.append(opened if is_valid else None)
        return openings

    def index(
        self, store: Store, *, without: bytes = b"", until_ms: int = UNTIL_MS, period: int = PERIOD
    ) -> Store:
        """Build the index in a store, optionally omitting one exchange."""
        for batch in self.due(store, until_ms, period):
            kept = [each for each in batch.receipts if each.receipt.exchange_id != without]
            indexed = replace(batch, receipts=kept)
            index_batch(store, indexed, self.open_tags(indexed))
        return store


def tag_of(grant_id: bytes, person: int) -> bytes:
    return token("tag", grant_id, person)


@pytest.fixture
def registry(tmp_path: Path) -> Iterator[Registry]:
    made = Registry(tmp_path / "ledger")
    yield made
    made.recorder.close()


@pytest.mark.extended
def test_recount_finds_one_omitted_access_among_10000(
    registry: Registry,
) -> None:
    grant_id = registry.grant()
    for start in range(0, 10_000, 2_000):
        registry.answer(grant_id, range(start, start + 2_000), people=700)
    hidden = (4_321).to_bytes(32, "big")
    theirs = registry.index({}, without=hidden)
    root, unopened = get_index_summary(theirs.get)
    registry.recorder.clock.time_ms = UNTIL_MS
    registry.write("health", ("subjects.index", SubjectsIndex(PERIOD, UNTIL_MS, root, unopened)))

    own = registry.index({})
    counted = get_index_summary(own.get)
    assert counted != (root, unopened)
    registry.write(
        "housing", ("subjects.recount", SubjectsRecount("health", PERIOD, UNTIL_MS, *counted))
    )
    known = get_index(LedgerView(registry.recorder.store), "health", PERIOD, UNTIL_MS)
    assert known is not None
    assert (known.confirmed, known.differing) == ((), ("housing",))

    asked: list[bytes] = []

    def answer(key: bytes) -> bytes | None:
        asked.append(key)
        return theirs.get(key)

    found = find_omitted_access(own.get, answer, root)
    assert found is not None
    shown = found.tagged
    assert int.from_bytes(found.access[32:], "big") == 321
    assert shown.key == grant_id + tag_of(grant_id, 4_321 % 700)
    assert len(shown.accesses) == get_index_entry(own.get, shown.key).accesses.count - 1
    assert len(asked) < 50, "it asks for the pages on one way, not for the whole index"
    with pytest.raises(ProofMismatch):
        shown.check(counted[0])
    opened = registry.opened[hidden]
    file = registry.prover().omission("health", PERIOD, UNTIL_MS, found, opened)
    assert (
        "health published an incorrect usage index"
        in check_proof(file, CITY.genesis_file).sentences[0]
    )
    with pytest.raises(Unprovable):
        kept = found._replace(access=shown.accesses[0][:34])
        registry.prover().omission("health", PERIOD, UNTIL_MS, kept, opened)


class ServedIndex:
    """A provider's index as its nodes serve it, for a limited number of requests."""

    def __init__(self, store: Store, most: int = 1_000) -> None:
        self._store = store
        self._most = most
        self.asked = 0

    def get(self, key: bytes) -> bytes | None:
        self.asked += 1
        if self.asked > self._most:
            raise TimeoutError
        return read_for_peer(self._store.get, key)


def test_accesses_with_unavailable_tags_do_not_mask_omission(registry: Registry) -> None:
    grant_id = registry.grant()
    registry.answer(grant_id, range(300), people=50)
    for number in range(200):
        del registry.opened[number.to_bytes(32, "big")]
    own = registry.index({})
    del registry.opened[(200).to_bytes(32, "big")]
    store = registry.index({}, without=(250).to_bytes(32, "big"))
    theirs = ServedIndex(store)
    found = find_omitted_access(own.get, theirs.get, get_index_summary(store.get)[0])
    assert found is not None and int.from_bytes(found.access[32:], "big") == 250
    assert theirs.asked < 20, "it asks for none of the others"


def test_false_claim_of_unavailable_tags_is_exposed_by_later_check(
    registry: Registry,
) -> None:
    grant_id = registry.grant()
    registry.answer(grant_id, range(300), people=100)
    own = registry.index({})
    for number in range(200):
        del registry.opened[number.to_bytes(32, "big")]
    store = registry.index({}, without=(250).to_bytes(32, "big"))
    root, _ = get_index_summary(store.get)
    found = []
    for seed in range(100):
        with suppress(TimeoutError):
            found.append(
                find_omitted_access(own.get, ServedIndex(store, most=50).get, root, seed=seed)
            )
    assert 0 < len(found) < 100, "some looks end too early"
    assert {each and int.from_bytes(each.access[32:], "big") for each in found} == {250}


def test_long_list_is_fetched_in_few_requests(
    registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.privacy.usage_index.tree.RESPONSE_ITEMS_MAX", 100)
    grant_id = registry.grant()
    registry.answer(grant_id, range(450), people=1)
    store = registry.index({}, without=bytes(32))
    theirs = ServedIndex(store)
    found = find_omitted_access(registry.index({}).get, theirs.get, get_index_summary(store.get)[0])
    assert found is not None and found.access[32:] == bytes(2)
    assert found.tagged == prove_access_list(store.get, grant_id + tag_of(grant_id, 0))
    assert theirs.asked < 10


def test_fabricated_accesses_do_not_mask_omission(registry: Registry) -> None:
    grant_id = registry.grant()
    registry.answer(grant_id, range(30), people=7)
    theirs = registry.index({}, without=(10).to_bytes(32, "big"))
    [line] = registry.due({})
    shown = registry.open_tags(line)
    invented = replace(line, receipts=[each._replace(access=bytes(34)) for each in line.receipts])
    index_batch(theirs, invented, shown)
    found = find_omitted_access(
        registry.index({}).get, theirs.get, get_index_summary(theirs.get)[0]
    )
    assert found is not None
    assert int.from_bytes(found[0][32:], "big") == 10


@pytest.mark.parametrize("change", ["fields", "time", "mode"])
def test_recount_proves_that_index_misstates_an_access(registry: Registry, change: str) -> None:
    grant_id = registry.grant()
    registry.answer(grant_id, range(1), people=1)
    [line], opened = registry.due({}), registry.opened[bytes(32)]
    shown, [pending] = opened, line.receipts
    if change == "fields":
        shown = OpenedTags(opened.blinding, exchanges.group_tags({opened.tags[0]: ()}))
    elif change == "time":
        pending = pending._replace(time_ms=pending.time_ms - 1)
    else:
        pending = pending._replace(terms=msgspec.structs.replace(pending.terms, mode="search"))
    theirs = index_batch({}, replace(line, receipts=[pending]), [shown])
    root, unopened = get_index_summary(theirs.get)
    registry.recorder.clock.time_ms = UNTIL_MS
    registry.write("health", ("subjects.index", SubjectsIndex(PERIOD, UNTIL_MS, root, unopened)))
    found = find_omitted_access(registry.index({}).get, theirs.get, root)
    assert found is not None
    file = registry.prover().omission("health", PERIOD, UNTIL_MS, found, opened)
    assert check_proof(file, CITY.genesis_file).kind == "omission"


def test_endless_pagination_proves_nothing(registry: Registry) -> None:
    grant_id = registry.grant()
    registry.answer(grant_id, range(3), people=1)
    own = registry.index({})
    page = b"\xff" * 4 + token("page") * 16
    assert find_omitted_access(own.get, lambda _: page, bytes(32)) is None


def test_honest_index_maps_each_tag_to_its_accesses(registry: Registry) -> None:
    grant_id = registry.grant()
    registry.answer(grant_id, range(30), people=7)
    store = registry.index({})
    assert registry.index({}) == store
    assert find_omitted_access(store.get, store.get, get_index_summary(store.get)[0]) is None
    root, _ = get_index_summary(store.get)
    for person, numbers in ((3, [3, 10, 17, 24]), (7, [])):
        shown = prove_access_list(store.get, grant_id + tag_of(grant_id, person))
        shown.check(root)
        assert [int.from_bytes(use[32:34], "big") for use in shown.accesses] == numbers
        with pytest.raises(ProofMismatch):
            msgspec.structs.replace(shown, accesses=shown.accesses[:-1] or (bytes(34),)).check(root)


@pytest.mark.parametrize("asked_about", [True, False])
def test_subject_gets_complete_access_list_or_absence_proof(
    registry: Registry, asked_about: bool
) -> None:
    grant_id = registry.grant()
    registry.answer(grant_id, range(30), people=7)
    key = VrfKey(bytes(32))
    if asked_about:
        tag = subject_tag(key, grant_id, "ada")
        registry.answer(grant_id, range(30, 32), people=7, tag=tag)
    store = registry.index({})
    root, _ = get_index_summary(store.get)
    found = prove_subject_accesses(store.get, key, grant_id, 1, "ada")
    found.check("ada", key=TAG_KEY, root=root)
    assert len(found.access_list.accesses) == (2 if asked_about else 0)
    other = prove_subject_accesses(store.get, key, grant_id, 1, "eve")
    with pytest.raises(ProofMismatch):
        other.check("ada", key=TAG_KEY, root=root)
    with pytest.raises(ProofMismatch):
        msgspec.structs.replace(found, access_list=other.access_list).check(
            "ada", key=TAG_KEY, root=root
        )


def test_incremental_and_full_builds_have_same_root(registry: Registry) -> None:
    grant_id = registry.grant()
    registry.answer(grant_id, range(20), people=7)
    grown = registry.index({})
    first = get_index_summary(grown.get)
    registry.answer(grant_id, range(20, 60), people=9)
    assert (
        get_index_summary(registry.index(grown).get)
        == get_index_summary(registry.index({}).get)
        != first
    )


def test_receipts_with_many_subjects_are_indexed_in_batches(
    registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    grant_id = registry.grant()
    registry.answer(grant_id, range(25), people=7)
    whole = get_index_summary(registry.index({}).get)
    monkeypatch.setattr("node.privacy.usage_index.tree.SUBJECTS_MAX", 40)
    store: Store = {}
    parts = [len(line.receipts) for line in registry.due(store)]
    assert parts == [4, 4, 4, 4, 4, 4, 1]
    line = next(registry.due(store))
    shown = registry.open_tags(line)
    index_batch(store, line, shown)
    assert len(list(registry.due(store))) == 6, "it goes on where it stopped"
    assert get_index_summary(registry.index(store).get) == whole


def test_root_is_independent_of_grant_indexing_order(
    registry: Registry,
) -> None:
    first, second = (
        registry.grant(),
        registry.grant(legal_basis=GRANT_TERMS[2], valid_from_ms=START_MS),
    )
    same = token("a tag that no honest provider shows under two grants")
    grown: Store = {}
    for start in (0, 4):
        registry.answer(first, range(start, start + 2), people=1, tag=same)
        registry.answer(second, range(start + 2, start + 4), people=1, tag=same)
        registry.index(grown)
    assert get_index_summary(grown.get) == get_index_summary(registry.index({}).get)


def test_access_with_unopened_tags_is_not_evidence(registry: Registry) -> None:
    grant_id = registry.grant()
    registry.answer(grant_id, range(2), people=2)
    opened = registry.opened.pop(bytes(32))
    assert find_omitted_access(registry.index({}).get, lambda _: None, bytes(32)) is not None
    registry.opened = {bytes(32): opened}
    found = find_omitted_access(registry.index({}).get, lambda _: None, bytes(32))
    assert found is not None and found[0][32:] == bytes(2), "only the one that is shown"
    registry.opened.clear()
    assert find_omitted_access(registry.index({}).get, lambda _: None, bytes(32)) is None


def test_provider_with_unavailable_tags_cannot_be_accused(registry: Registry) -> None:
    """The receipt is listed under its own key, even if another party obtains the tags later."""
    grant_id = registry.grant()
    registry.answer(grant_id, range(3), people=3)
    number = bytes(32)
    opened = registry.opened.pop(number)
    theirs = registry.index({})
    root, unopened = get_index_summary(theirs.get)
    assert unopened == 1
    registry.recorder.clock.time_ms = UNTIL_MS
    registry.write("health", ("subjects.index", SubjectsIndex(PERIOD, UNTIL_MS, root, unopened)))

    registry.opened[number] = opened
    own = registry.index({})
    assert get_index_summary(own.get) != (root, unopened)
    assert find_omitted_access(own.get, theirs.get, root) is None
    use = next(registry.due({})).receipts[0].access
    key = untagged_key(grant_id, use)
    assert [item[:34] for item in prove_access_list(theirs.get, key).accesses] == [use]
    tagged = prove_access_list(theirs.get, grant_id + opened.tags[0])
    absent = prove_access_list(theirs.get, grant_id + token("nobody"))
    for untagged, why in (
        (prove_access_list(theirs.get, key), "among its untagged entries"),
        (prove_access_list({}.get, key), "state proof"),
        (absent, "state proof"),
    ):
        accusation = OmittedAccess(use, tagged, untagged)
        with pytest.raises(Unprovable, match=why):
            registry.prover().omission("health", PERIOD, UNTIL_MS, accusation, opened)


def test_receipt_with_unopened_tags_is_counted_under_own_key(
    registry: Registry,
) -> None:
    grant_id = registry.grant()
    registry.answer(grant_id, range(5), people=5)
    lost, other = (1).to_bytes(32, "big"), (2).to_bytes(32, "big")
    del registry.opened[lost]
    registry.opened[other] = OpenedTags(
        token("other"), exchanges.group_tags({token("somebody else"): ()})
    )
    store = registry.index({})
    assert get_index_summary(store.get)[1] == 2
    [line] = registry.due({})
    keys = [untagged_key(grant_id, each.access) for each in line.receipts]
    assert [get_index_entry(store.get, key).accesses.count for key in keys] == [0, 1, 1, 0, 0]


def test_externally_transported_dataset_hides_no_access(registry: Registry) -> None:
    described = Description(
        "Carried", "", (Field("id_number", "text", "who"),), "id_number", resident("id_number")
    )
    offer = DatasetOffer("carried", "personal", "conditional", True, delivery="external")
    published = CITY.record("health", "dataset.publish", offer, document=encode(described))
    registry.write("health", published)
    wanted = grant_request(CITY, "housing", "health", "carried")
    body = CONTRACTS["grant.request"].body.decode(bytes(wanted.header.body))
    narrow = msgspec.structs.replace(body, fields=("id_number",))
    asked = CITY.record("housing", "grant.request", narrow)
    registry.write("housing", asked)
    registry.write("health", ("grant.approve", GrantApprove(asked.record_id, 1)))
    registry.answer(asked.record_id, range(3), people=3, epoch=0)
    registry.opened.clear()
    store = registry.index({})
    assert get_index_summary(store.get)[1] == 3


def test_deferred_accesses_are_indexed_when_deferral_ends(registry: Registry) -> None:
    ends_ms = UNTIL_MS + 5_000
    grant_id = registry.grant(disclosure="deferred", deferred_until_ms=ends_ms)
    disclosed_ms = ends_ms + PERIOD_MS // 4  # short periods shorten the margin
    registry.answer(grant_id, range(5), people=5)
    assert list(registry.due({}, UNTIL_MS)) == []
    assert list(registry.due({}, disclosed_ms - 1_000)) == []
    assert len(list(registry.due({}, disclosed_ms))) == 1
    later = GrantDefer(grant_id, ends_ms + 9_000, "a witness is still to be heard")
    registry.write("health", ("grant.defer", later))
    assert list(registry.due({}, disclosed_ms)) == []


def test_receipts_after_cutoff_belong_to_next_index(registry: Registry) -> None:
    grant_id = registry.grant()
    registry.answer(grant_id, range(5), people=5)
    registry.recorder.clock.time_ms = UNTIL_MS
    registry.answer(grant_id, range(5, 9), people=5)
    assert [len(batch.receipts) for batch in registry.due({})] == [5]
    assert [len(batch.receipts) for batch in registry.due({}, UNTIL_MS + 1_000)] == [9]


def test_subject_access_list_is_checked_against_indexed_grants(
    registry: Registry,
) -> None:
    """Detects a provider that omits a grant or returns another subject's accesses."""
    key = VrfKey(bytes(32))
    grants = [registry.grant(), registry.grant(description="another task")]
    for number, grant_id in enumerate(grants):
        tag = subject_tag(key, grant_id, "ada")
        registry.answer(grant_id, range(number, number + 1), people=1, tag=tag)
    store = registry.index({})
    ledger = registry.recorder.store
    store.update(finalize_index(ledger.get, LedgerView(ledger), store.get, "health", PERIOD))
    assert finalize_index(ledger.get, LedgerView(ledger), store.get, "health", PERIOD) == {}, (
        "nothing is new"
    )
    root, _ = get_index_summary(store.get)
    registry.recorder.clock.time_ms = UNTIL_MS
    registry.write("health", ("subjects.index", SubjectsIndex(PERIOD, UNTIL_MS, root, 0)))
    known = get_index(LedgerView(ledger), "health", PERIOD, UNTIL_MS)
    found = tuple(prove_subject_accesses(store.get, key, each, 1, "ada") for each in grants)
    covered, view = prove_access_list(store.get, COVERED_GRANTS_KEY), LedgerView(ledger)
    whole = VerifiableAccessLog(
        PERIOD, UNTIL_MS, covered, ("ada",), (found,), read_terms(store.get, found)
    )
    assert whole.evaluate(view, "health", ["ada"], known)
    less = msgspec.structs.replace(whole, accesses=(found[:1],))
    shorter = msgspec.structs.replace(covered, accesses=covered.accesses[:1])
    for wrong, people in (
        (less, ["ada"]),
        (msgspec.structs.replace(less, covered=shorter), ["ada"]),
        (msgspec.structs.replace(whole, accesses=((found[0], found[0]),)), ["ada"]),
        (msgspec.structs.replace(whole, terms=()), ["ada"]),
        (msgspec.structs.replace(whole, accesses=()), ["ada"]),
        (msgspec.structs.replace(whole, identifiers=("eve",)), ["eve"]),
        (whole, ["eve"]),
    ):
        with pytest.raises(ProofMismatch):
            wrong.evaluate(view, "health", people, known)
    for provider, published in (("health", None), ("housing", known)):
        with pytest.raises(ProofMismatch):
            whole.evaluate(view, provider, ["ada"], published)
    registry.write("health", ("subjects.key", SubjectsKey(grants[1], 2, TAG_KEY)))
    assert not less.evaluate(LedgerView(ledger), "health", ["ada"], known), "its key was lost"
    first = found[0].access_list.accesses[0][:34]
    assert read_access(ledger.get, grants[0], first).line.grant_id == grants[0]
    for grant_id, invented in (
        (grants[1], first),
        (grants[0], first[:32] + b"\x00\x07"),
        (grants[0], bytes(34)),
    ):
        with pytest.raises(Malformed):
            read_access(ledger.get, grant_id, invented)


def test_batches_span_records_and_grants(registry: Registry) -> None:
    grants = [registry.grant(), registry.grant(description="another task")]
    for number in range(10):
        registry.answer(grants[number % 2], range(number, number + 1), people=3)
    assert [len(batch.receipts) for batch in registry.due({})] == [10]


def test_receipt_belongs_to_the_period_of_its_block(registry: Registry) -> None:
    grant_id = registry.grant()
    registry.answer(grant_id, range(2), people=1)
    registry.recorder.clock.time_ms = END_MS
    registry.recorder.tick(60)
    registry.write("health", ("subjects.key", SubjectsKey(grant_id, 2, TAG_KEY, PERIOD + 1)))
    registry.answer(grant_id, range(2, 3), people=1, epoch=1)
    registry.answer(grant_id, range(3, 5), people=1, epoch=2)
    ledger, until_ms = registry.recorder.store, END_MS + 5_000
    stores = {}
    for period, accesses, epochs in ((PERIOD, 2, [1]), (PERIOD + 1, 3, [1, 2])):
        store = stores[period] = registry.index({}, until_ms=until_ms, period=period)
        store.update(finalize_index(ledger.get, LedgerView(ledger), store.get, "health", period))
        assert get_index_entry(store.get, grant_id + tag_of(grant_id, 0)).accesses.count == accesses
        keys = parse_tag_keys(prove_access_list(store.get, COVERED_GRANTS_KEY))
        assert [epoch for _, epoch in keys] == epochs

    registry.recorder.clock.time_ms = until_ms
    registry.recorder.tick(60)
    for period, other in ((PERIOD, PERIOD + 1), (PERIOD + 1, PERIOD)):
        root, _ = get_index_summary(stores[period].get)
        registry.write("health", ("subjects.index", SubjectsIndex(period, until_ms, root, 0)))
        found = find_omitted_access(stores[other].get, stores[period].get, root)
        assert found is not None
        opened = registry.opened[read_receipt(ledger.get, found.access).exchange_id]
        with pytest.raises(Unprovable, match="another period"):
            registry.prover().omission("health", period, until_ms, found, opened)


def test_staging_during_an_unfinished_merge_gives_the_same_store(
    registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    registry.answer(registry.grant(), range(300), people=40)
    expected = registry.index({})
    monkeypatch.setattr("node.privacy.usage_index.tree.RECEIPTS_MAX", 50)
    monkeypatch.setattr("node.privacy.usage_index.tree.MERGE_ITEMS_MAX", 7)
    store: Store = {}
    for batch in registry.due(store):
        store.update(stage_batch(store.get, batch, registry.open_tags(batch)))
        merge_step(store)
        assert has_staged(store.get)
    while has_staged(store.get):
        merge_step(store)
    assert store == expected
