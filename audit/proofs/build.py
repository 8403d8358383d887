"""Construction of proofs from a store, as of its newest certificate.

Leaves, tiles and list items are only added. So a store ahead of the certificate still has those of
that time. It has only the newest state. If the store is ahead, the blocks up to the certificate are
executed again in memory. Every proof is checked before it is returned, so a damaged store causes an
error and never a wrong proof.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import wraps
from typing import Concatenate, ParamSpec

from audit.evidence.forks import Readable
from audit.proofs.check import check_proof, check_tlog_proof, receipt_lines
from audit.proofs.format import (
    PROOF_BYTES_MAX,
    AbsenceStatement,
    BlockPart,
    CertificatePart,
    DatasetsStatement,
    EmergenciesStatement,
    GrantsStatement,
    GrantStatement,
    HeldGrant,
    IndexesStatement,
    LeftOutStatement,
    ListedDataset,
    ListedIndex,
    ListedUses,
    NodePart,
    OtherKey,
    Path,
    Proof,
    ProofRefused,
    ProofSigner,
    ReceiptsStatement,
    ReceiptStatement,
    RecordPart,
    RecordStatement,
    Statement,
    StatePart,
    TimelineStatement,
    VoterChain,
    VoterChange,
)
from audit.proofs.timelines import line_about
from audit.proofs.trust import Trust
from audit.usage_index import LeftOut, OpenedTags, ProvenUses
from audit.verify.replay import Replay
from audit.verify.segment_reader import with_attached
from contracts.exchanges import Receipt, parse_item, subject_blinding, subject_leaves
from contracts.grants import Grant, ended, grant
from contracts.state import (
    INDEXES_LIST,
    acts_list,
    dataset_key,
    datasets_list,
    department_key,
    emergencies_list,
    grant_key,
    grants_list,
    held_list,
    index_key,
    newest_index_key,
    node_key,
    receipts_list,
)
from contracts.state_machine import parse_tip
from contracts.usage_index import newest_index
from ledger import store_keys
from ledger.attachments import parse_items
from ledger.blocks import BlockHeader, VoterSets, parse_any_leaf, parse_block_header
from ledger.checkpoints import Certificate, parse_certificate, required_sets, signatures_needed
from ledger.errors import LedgerError, Malformed
from ledger.genesis import GenesisFile
from ledger.records import Record, parse_leaf
from ledger.state_tree import StateTree, newest_tree
from ledger.store_keys import find_header, find_record, place_of
from ledger.tlog_proofs import TlogProof
from ledger.tree import (
    EMPTY_LIST,
    ListHead,
    NodeReader,
    TileRoots,
    hashes_of,
    inclusion_proof,
    leaf_hash,
    node_reader,
    parse_list_head,
    root_of,
)
from ledger.types import HASH_BYTES, Height, LeafIndex, TreeSize

_DAMAGED = "Run `concordat audit verify` on the data directory; it names what is damaged."


class Unprovable(Exception):
    """There is nothing to prove, or this store cannot prove it. remedy: what to do now."""

    def __init__(self, text: str, remedy: str) -> None:
        super().__init__(text)
        self.remedy = remedy


@dataclass(frozen=True, slots=True)
class _State:
    """The state at the certified block. get: reads a value by its key, as contracts do."""

    get: Callable[[bytes], bytes | None]
    tree: StateTree


_Arguments = ParamSpec("_Arguments")


def _proof(
    state: Callable[Concatenate["Prover", _Arguments], Statement],
) -> Callable[Concatenate["Prover", _Arguments], bytes]:
    """Turn a method that makes a statement into one that returns its checked proof file."""

    @wraps(state)
    def prove(prover: "Prover", /, *given: _Arguments.args, **named: _Arguments.kwargs) -> bytes:
        return prover._proved(lambda: state(prover, *given, **named))

    return prove


class Prover:
    """Maker of proofs about one ledger.

    Public methods return the bytes of a checked proof file. They raise Unprovable with what to do,
    or Unreadable if the source fails. Ids are 32 bytes.
    """

    def __init__(
        self,
        genesis: GenesisFile,
        source: Readable,
        certificate: Certificate | None = None,
        *,
        names_voters: bool = True,
        roots: TileRoots | None = None,
    ) -> None:
        """Raise Unprovable if the source holds another ledger, or none with a certificate.

        certificate: of a block in the source, if the caller has a newer one than the source.
        names_voters: whether the voter chain names the departments of nodes that are not in
        genesis. For that the ledger is executed again. roots: of the source's full tiles, for
        several provers: without them each hashes up to 255 tiles a level.
        """
        self._genesis = genesis
        self._source = source
        self._roots = roots
        if source.get(store_keys.GENESIS_MARK) != genesis.genesis_bytes:
            raise Unprovable("the store is not this genesis' ledger", "Give the ledger's genesis.")
        try:
            tip = parse_tip(self._stored(store_keys.TIP_MARK, "its tip"))
            self._certificate = certificate or self._newest(tip.height)
            self._size = TreeSize(self._certificate.tree_size)
            self._nodes = self._reader(self._size)
        except LedgerError as error:
            raise Unprovable(str(error), _DAMAGED) from None
        self._ahead = tip.height > self._certificate.height
        self._names_voters = names_voters
        self._known_state: _State | None = None
        self._known_chain: bytes | None = None

    @property
    def certificate(self) -> Certificate:
        """The certificate on which every proof rests."""
        return self._certificate

    def tlog_proof(self, record_id: bytes) -> bytes:
        """Prove that a record is in the ledger, by a C2SP tlog-proof with the record's leaf."""
        try:
            part = self._record_part(record_id)
            data = TlogProof(
                part.leaf_index,
                tuple(hashes_of(part.path)),
                self._certificate.to_note(),
                part.leaf,
            ).to_bytes()
            check_tlog_proof(data, Trust(self._genesis, self.voters()))
        except LedgerError as error:
            raise Unprovable(f"the store does not prove it: {error}", _DAMAGED) from None
        return data

    def voters(self) -> bytes:
        """Make the ledger's voter chain. Checkers need it once the voters have changed."""
        if self._known_chain is None:
            try:
                chain = VoterChain(
                    format="concordat/voters/1",
                    ledger_id=self._genesis.ledger_id.hex(),
                    changes=tuple(self._changes()),
                ).to_json()
                Trust(self._genesis, chain)
            except LedgerError as error:
                raise Unprovable(f"the store does not prove it: {error}", _DAMAGED) from None
            self._known_chain = chain
        return self._known_chain

    def _proved(self, make: Callable[[], Statement]) -> bytes:
        certificate = self._certificate
        try:
            statement = make()
            data = Proof(
                format="concordat/proof/1",
                ledger_id=certificate.ledger_id.hex(),
                certificate=self._certificate_part(certificate),
                block=BlockPart(self._leaf(self._size - 1), self._path(self._size - 1)),
                statement=statement,
            ).to_json()
            if len(data) > PROOF_BYTES_MAX:
                raise Unprovable(
                    f"the proof has {len(data)} bytes, at most {PROOF_BYTES_MAX} are allowed",
                    "Prove its records one by one.",
                )
            check_proof(data, self._genesis, self.voters())
        except LedgerError as error:
            raise Unprovable(f"the store does not prove it: {error}", _DAMAGED) from None
        return data

    # The store.

    def _stored(self, key: bytes, what: str) -> bytes:
        value = self._source.get(key)
        if value is None:
            raise Unprovable(f"the store lacks {what}", _DAMAGED)
        return value

    def _leaf(self, index: int) -> bytes:
        return self._stored(store_keys.leaf_key(LeafIndex(index)), f"leaf {index}")

    def _newest(self, height_max: int) -> Certificate:
        """Return the newest certificate of a block that the store has executed."""
        stop = store_keys.certificate_key(Height(height_max + 1))
        newest = None
        for _, value in self._source.scan(self._first_certificate, stop):
            newest = value
        if newest is None:
            raise Unprovable(
                "the store has no certificate", "Wait until enough voters have signed."
            )
        return parse_certificate(newest)

    @property
    def _first_certificate(self) -> bytes:
        return store_keys.certificate_key(Height(self._genesis.genesis.height + 1))

    def _reader(self, size: TreeSize) -> NodeReader:
        return node_reader(
            size,
            leaf=self._leaf,
            tile=lambda level, index: self._stored(
                store_keys.tile_key(level=level, index=index), f"tile {level}/{index}"
            ),
            roots=self._roots,
        )

    def _path(self, index: int) -> Path:
        proof = inclusion_proof(self._nodes, leaf_index=LeafIndex(index), tree_size=self._size)
        return b"".join(proof)

    def _state(self) -> _State:
        if self._known_state is None:
            self._known_state = self._replayed(self._size) if self._ahead else self._newest_state()
        return self._known_state

    def _newest_state(self) -> _State:
        source = self._source
        return _State(
            get=lambda key: source.get(store_keys.state_key(key)),
            tree=newest_tree(source.get, Height(self._certificate.height)),
        )

    def _replayed(self, size: int) -> _State:
        """Compute the state after `size` leaves. Signatures are not checked again."""
        replay = Replay(self._genesis, derive=False)
        records: list[Record] = []
        for index in range(size):
            leaf = parse_any_leaf(self._leaf(index))
            if isinstance(leaf, BlockHeader):
                replay.execute(leaf, records)
                records = []
                continue
            record = parse_leaf(self._leaf(index))
            attached = self._source.get(store_keys.attached_key(LeafIndex(index)))
            records.append(record if attached is None else with_attached(record, attached))
        return _State(replay.state.get, StateTree(replay.pages.get))

    # Voters.

    def _header_index(self, height: int) -> LeafIndex:
        index = find_header(self._source.get, height)
        if index is None:
            raise Unprovable(f"the store lacks block {height}", _DAMAGED)
        return index

    def _header(self, height: int) -> BlockHeader:
        return parse_block_header(self._leaf(self._header_index(height)))

    def _voters_before(self, height: int) -> VoterSets:
        if height == self._genesis.genesis.height + 1:
            return VoterSets(self._genesis.genesis.voters)
        return self._header(height - 1).voters

    def _changes(self) -> Iterator[VoterChange]:
        """Yield every change of the voters. The block of each has kept its certificate."""
        known = {
            node.node_id for entry in self._genesis.genesis.departments for node in entry.nodes
        }
        stop = store_keys.certificate_key(Height(self._certificate.height + 1))
        for _, value in self._source.scan(self._first_certificate, stop):
            certificate = parse_certificate(value)
            header = self._header(certificate.height)
            if header.voters == self._voters_before(header.height):
                continue
            size = TreeSize(certificate.tree_size)
            proof = inclusion_proof(
                self._reader(size), leaf_index=LeafIndex(size - 1), tree_size=size
            )
            new = sorted({each for voters in header.voters.sets() for each in voters} - known)
            new = new if self._names_voters else []
            known.update(new)
            state = self._replayed(size) if new else None
            yield VoterChange(
                certificate=self._certificate_part(certificate),
                block=BlockPart(self._leaf(size - 1), b"".join(proof)),
                nodes=tuple(
                    NodePart(node_id.hex(), _state_part(state, node_key(node_id)))
                    for node_id in new
                    if state is not None
                ),
            )

    def _certificate_part(self, certificate: Certificate) -> CertificatePart:
        """Choose only as many of the certificate's signatures as are needed, for a small file."""
        sets = required_sets(
            self._voters_before(certificate.height), self._header(certificate.height).voters
        )
        lying = self._genesis.genesis.lying_voters
        missing = [signatures_needed(len(voters), lying_voters=lying) for voters in sets]
        chosen = []
        for entry in certificate.signers:
            counts = [
                left > 0 and entry.node_id in voters
                for left, voters in zip(missing, sets, strict=True)
            ]
            if any(counts):
                missing = [left - hit for left, hit in zip(missing, counts, strict=True)]
                chosen.append(ProofSigner(entry.node_id.hex(), entry.timestamp_s, entry.signature))
        return CertificatePart(
            height=certificate.height,
            tree_size=certificate.tree_size,
            root=certificate.root,
            signers=tuple(chosen),
        )

    # Parts of a proof.

    def _state_part(self, key: bytes) -> StatePart:
        return _state_part(self._state(), key)

    def _grant(self, grant_id: bytes) -> Grant:
        value = grant(self._state(), grant_id)
        if value is None:
            raise Unprovable(
                f"there is no grant {grant_id.hex()} at height {self._certificate.height}",
                "Compare the id; a new grant is provable once it is certified.",
            )
        return value

    def _grant_part(self, grant_id: bytes) -> StatePart:
        return self._state_part(grant_key(self._grant(grant_id).grant_id))

    def _record_part(self, record_id: bytes) -> RecordPart:
        place = find_record(self._source.get, record_id)
        if place is None or place.leaf_index >= self._size:
            raise Unprovable(
                f"there is no record {record_id.hex()} up to height {self._certificate.height}",
                "Compare the id; a new record is provable once it is certified.",
            )
        index = place.leaf_index
        return RecordPart(self._leaf(index), index, self._path(index))

    # Statements.

    @_proof
    def record(self, record_id: bytes) -> RecordStatement:
        """Prove that a record is in the ledger."""
        return RecordStatement(self._record_part(record_id))

    @_proof
    def grant(self, grant_id: bytes) -> GrantStatement:
        """Prove a grant's terms and status."""
        return GrantStatement(grant_id.hex(), self._grant_part(grant_id))

    @_proof
    def receipt(self, exchange_id: bytes, record_id: bytes | None = None) -> ReceiptStatement:
        """Prove that an exchange has a receipt. If there are several, the first one is taken.

        record_id: the record that holds it. Without it, all attachments of the ledger are searched.
        """
        if record_id is None:
            stop = store_keys.attached_key(LeafIndex(self._size))
            pairs = self._source.scan(store_keys.ATTACHED, stop)
        else:
            place = store_keys.attached_key(LeafIndex(self._record_part(record_id).leaf_index))
            found_here = self._source.get(place)
            pairs = iter(() if found_here is None else ((place, found_here),))
        for key, data in pairs:
            if exchange_id not in data:
                continue
            index = store_keys.read_number(key[1:])
            record = parse_leaf(self._leaf(index))
            if record.header.kind != "exchange.receipts":
                continue
            found = self._item(exchange_id, record, parse_items(data))
            if found is not None:
                return found
        raise Unprovable(
            f"the store holds no receipt of exchange {exchange_id.hex()} up to height "
            f"{self._certificate.height}",
            "Check the id, or try another department's copy of the ledger.",
        )

    def _item(
        self, exchange_id: bytes, record: Record, items: tuple[bytes, ...]
    ) -> ReceiptStatement | None:
        """Find the exchange's receipt among one record's items. Returns None if it is not there."""
        start = 0
        for number, line in enumerate(receipt_lines(record)):
            part = items[start : start + line.count]
            start += line.count
            for place, data in enumerate(part):
                item = parse_item(data)
                if not isinstance(item, Receipt) or item.exchange_id != exchange_id:
                    continue
                return ReceiptStatement(
                    item=data,
                    line=number,
                    item_index=place,
                    path=_path_within(part, place),
                    record=self._record_part(record.record_id),
                )
        return None

    def _list(self, key: bytes) -> list[bytes]:
        """Return the items of a growing list as of the certificate, in order."""
        value = self._state().get(key)
        return self._items(key, EMPTY_LIST if value is None else parse_list_head(value))

    def _items(self, key: bytes, head: ListHead) -> list[bytes]:
        list_place = place_of(key)
        return [
            self._stored(
                store_keys.list_item_key(list_place, number=number), f"item {number} of a list"
            )
            for number in range(head.count)
        ]

    def _member_part(self, department: str) -> StatePart:
        if self._state().get(department_key(department)) is None:
            raise Unprovable(
                f"{department} is no department of this ledger", "Check the short name."
            )
        return self._state_part(department_key(department))

    def _offered_part(self, publisher: str, dataset: str) -> StatePart:
        if self._state().get(dataset_key(publisher, dataset)) is None:
            raise Unprovable(
                f"there is no dataset {publisher}/{dataset}", "`concordat dataset list` shows all."
            )
        return self._state_part(dataset_key(publisher, dataset))

    @_proof
    def absence(self, consumer: str, publisher: str, dataset: str) -> AbsenceStatement:
        """Prove that no grant lets the consumer read the dataset at the certified block's time."""
        state = self._state()
        member = self._member_part(consumer)
        offered = self._offered_part(publisher, dataset)
        if consumer == publisher:
            raise Unprovable(
                f"{consumer} publishes {publisher}/{dataset} and needs no grant to read it",
                "Name another consumer.",
            )
        held = held_list(consumer, publisher, dataset)
        ids = self._list(held)
        header = parse_block_header(self._leaf(self._size - 1))
        for grant_id in ids:
            value = grant(state, grant_id)
            if value is None:
                raise Malformed("state", f"grant {grant_id.hex()} is listed and not there")
            if ended(state, value, time_ms=header.time_ms) is None:
                raise Unprovable(
                    f"grant {grant_id.hex()} lets {consumer} read {publisher}/{dataset}",
                    f"Prove that grant instead: `concordat audit prove grant {grant_id.hex()}`.",
                )
        return AbsenceStatement(
            consumer=consumer,
            publisher=publisher,
            dataset=dataset,
            consumer_state=member,
            publisher_state=self._state_part(department_key(publisher)),
            offered=offered,
            held=self._state_part(held),
            grants=tuple(HeldGrant(grant_id.hex(), self._grant_part(grant_id)) for grant_id in ids),
        )

    @_proof
    def grants(self, publisher: str, dataset: str) -> GrantsStatement:
        """Prove the complete list of a dataset's grants."""
        key = grants_list(publisher, dataset)
        return GrantsStatement(
            publisher=publisher,
            dataset=dataset,
            offered=self._offered_part(publisher, dataset),
            head=self._state_part(key),
            grants=tuple(
                HeldGrant(grant_id.hex(), self._grant_part(grant_id))
                for grant_id in self._list(key)
            ),
        )

    @_proof
    def datasets(self, department: str) -> DatasetsStatement:
        """Prove the complete list of a department's datasets."""
        member = self._member_part(department)
        key = datasets_list(department)
        names = [item.decode("ascii") for item in self._list(key)]
        return DatasetsStatement(
            department=department,
            member=member,
            head=self._state_part(key),
            datasets=tuple(
                ListedDataset(name, self._state_part(dataset_key(department, name)))
                for name in names
            ),
        )

    @_proof
    def receipts(self, grant_id: bytes) -> ReceiptsStatement:
        """Prove the complete list of a grant's receipts."""
        items = self._items(receipts_list(grant_id), self._grant(grant_id).receipts)
        return ReceiptsStatement(
            grant_id=grant_id.hex(),
            state=self._grant_part(grant_id),
            records=tuple(self._record_part(item[:32]) for item in items),
        )

    @_proof
    def timeline(self, grant_id: bytes) -> TimelineStatement:
        """Prove the complete list of records about a grant."""
        value = self._grant(grant_id)
        acted = frozenset(self._items(acts_list(grant_id), value.acts))
        return TimelineStatement(
            grant_id=grant_id.hex(),
            state=self._grant_part(grant_id),
            records=tuple(self._about(value, acted)),
        )

    def _about(self, value: Grant, acted: frozenset[bytes]) -> Iterator[RecordPart]:
        """Yield the records of a grant's timeline. acted: ids of those on its list of acts."""
        asked = self._record_part(value.grant_id)
        yield asked
        for index in range(asked.leaf_index + 1, self._size):
            data = self._leaf(index)
            if value.grant_id not in data or isinstance(parse_any_leaf(data), BlockHeader):
                continue
            record = parse_leaf(data)
            if record.header.kind.startswith("exchange."):
                try:
                    line_about(value, record)
                except ProofRefused:
                    continue
            elif record.record_id not in acted:
                continue
            yield RecordPart(data, index, self._path(index))

    @_proof
    def emergencies(self) -> EmergenciesStatement:
        """Prove the complete list of grants that began as an emergency."""
        return EmergenciesStatement(
            head=self._state_part(emergencies_list()),
            grants=tuple(
                HeldGrant(grant_id.hex(), self._grant_part(grant_id))
                for grant_id in self._list(emergencies_list())
            ),
        )

    @_proof
    def indexes(self, until_ms: Mapping[str, int]) -> IndexesStatement:
        """Prove the complete list of departments with an index of uses, and one index of each.

        until_ms: of the index by department. Of all others it is the newest one.
        """
        found = []
        for provider in (item.decode("ascii") for item in self._list(INDEXES_LIST)):
            newest = newest_index(self._state(), provider)
            assert newest is not None, "a listed department has published one"
            at_ms = until_ms.get(provider, newest.index.until_ms)
            state = self._state_part(index_key(provider, at_ms))
            part = self._state_part(newest_index_key(provider))
            found.append(ListedIndex(provider, at_ms, state, part))
        return IndexesStatement(self._state_part(INDEXES_LIST), tuple(found))

    @_proof
    def left_out(
        self, provider: str, until_ms: int, missing: LeftOut, opened: OpenedTags
    ) -> LeftOutStatement:
        """Prove that a provider's index of uses lacks a use. opened: the tags of its receipt."""
        part = self._record_part(missing.use[:32])
        record, index = parse_leaf(part.leaf), part.leaf_index
        attached = self._stored(store_keys.attached_key(LeafIndex(index)), f"items of leaf {index}")
        items = parse_items(attached)
        receipt = parse_item(items[int.from_bytes(missing.use[32:], "big")])
        found = None
        if isinstance(receipt, Receipt):
            found = self._item(receipt.exchange_id, record, items)
        if not isinstance(receipt, Receipt) or found is None:
            raise Malformed("items", "there is no receipt at this place")
        place = find_record(self._source.get, record.record_id)
        assert place is not None, "its part is proved"
        header = self._header_index(place.height)
        tag = missing.tagged.key[HASH_BYTES:]
        if tag not in opened.tags:
            raise Malformed("tags", "the receipt is not about this one")
        leaf = sorted(opened.tags).index(tag)
        leaves = subject_leaves(
            record.header.ledger_id, opened.blinding, opened.tags, count=receipt.subjects
        )
        return LeftOutStatement(
            provider=provider,
            until_ms=until_ms,
            index=self._state_part(index_key(provider, until_ms)),
            grant=self._grant_part(receipt_lines(record)[found.line].grant_id),
            receipt=found,
            block=BlockPart(self._leaf(header), self._path(header)),
            tag=tag,
            leaf=leaf,
            blinding=subject_blinding(opened.blinding, leaf),
            leaf_path=_path_within(tuple(leaves), leaf),
            tagged=_listed_uses(missing.tagged),
            untagged=_listed_uses(missing.untagged),
        )


def _state_part(state: _State, key: bytes) -> StatePart:
    proof = state.tree.prove(key)
    other = None if proof.other is None else OtherKey(proof.other.place, proof.other.value_hash)
    return StatePart(state.get(key), b"".join(proof.siblings), other)


def _listed_uses(shown: ProvenUses) -> ListedUses:
    other = shown.proof.other
    return ListedUses(
        b"".join(shown.uses),
        b"".join(shown.proof.siblings),
        None if other is None else OtherKey(other.place, other.value_hash),
    )


def _path_within(items: tuple[bytes, ...], index: int) -> Path:
    """Make an item's inclusion proof under the RFC 6962 root over `items`."""
    hashes = [leaf_hash(item) for item in items]
    proof = inclusion_proof(
        lambda level, place: root_of(hashes[place << level : (place + 1) << level]),
        leaf_index=LeafIndex(index),
        tree_size=TreeSize(len(items)),
    )
    return b"".join(proof)
