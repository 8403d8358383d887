"""Builds proofs from a store, as of its newest certificate.

Leaves, tiles and list items are append-only, so a store that is ahead of the certificate still has
them. It has only the newest state, though, so in that case the blocks up to the certificate are
replayed in memory. Every proof is verified before it is returned: a corrupt store causes an error,
never an invalid proof.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial, wraps
from itertools import chain, islice
from typing import Annotated, Concatenate, Literal

import msgspec
from msgspec import Meta

from audit.proofs.consistency import build_consistency_file
from audit.proofs.format import (
    PROOF_BYTES_MAX,
    AccessLogStatement,
    AnchorPart,
    BlockPart,
    BundleOpenings,
    BundleStatement,
    CertificatePart,
    ConsentStatement,
    ConsistencyPart,
    GrantStatement,
    ItemPart,
    JsonObject,
    ListedGrant,
    ListedIndex,
    ListedProvider,
    NeighbourLeafPart,
    NodePart,
    OmissionStatement,
    Path,
    Proof,
    ProofSigner,
    ReceiptsStatement,
    ReceiptStatement,
    RecordPart,
    RecordStatement,
    RequestSignaturePart,
    SignedItemPart,
    Statement,
    StatePart,
    UsageIndexEntries,
    VoterChain,
    VoterChange,
    parse_proof,
)
from audit.proofs.trust import TrustRoot
from audit.proofs.verify import check_proof, check_tlog_proof, receipt_lines
from audit.verify.replay import Replay
from contracts.consents import ConsentTerms, parse_consent
from contracts.exchanges import (
    Acknowledgement,
    Receipt,
    SubjectTree,
    Void,
    build_acknowledgement,
    parse_item,
)
from contracts.grants import Grant, get_grant
from contracts.ledger_reader import (
    NOT_INDEXED,
    IndexedLeaves,
    list_exchange_ids,
    read_item,
    read_items_by_line,
    with_attachment,
)
from contracts.periods import get_provider_periods
from contracts.registry import decode_body
from contracts.request_signatures import RequestSignature
from contracts.state import (
    PROVIDERS_LIST,
    consent_key,
    dataset_key,
    grant_events_list,
    grant_key,
    index_key,
    node_key,
    provider_periods_key,
    receipts_list,
    record_key_key,
    registration_key,
)
from contracts.state_machine import parse_tip
from contracts.usage_index_proofs import (
    AccessListProof,
    OmittedAccess,
    OpenedTags,
    VerifiableAccessLog,
)
from ledger import store_keys
from ledger.attachments import parse_items
from ledger.blocks import BlockHeader, VoterSets, parse_any_leaf, parse_block_header
from ledger.checkpoints import (
    Certificate,
    Checkpoint,
    parse_certificate,
    required_sets,
    signatures_needed,
)
from ledger.codec import encode
from ledger.errors import LedgerError, Malformed, NewerVersion
from ledger.genesis import GenesisFile
from ledger.records import Record, parse_leaf
from ledger.state_tree import StateTree, UnflushedPageCache, open_latest_tree
from ledger.store_keys import KeyValueReader, find_header, find_record, hash_key
from ledger.tlog_proofs import TlogProof
from ledger.tree import (
    EMPTY_LIST,
    ListHead,
    NodeReader,
    TileRoots,
    consistency_proof,
    hashes_of,
    inclusion_proof,
    leaf_hash,
    node_reader,
    parse_list_head,
    root_of,
)
from ledger.types import HASH_BYTES, Height, LeafIndex, TreeSize

BUNDLE_EVENTS_MAX = 1_000
"""A bundle omits a longer history of its grant, with which a party could make it too large."""

RECEIPTS_PER_ID_MAX = 100
"""The search for an exchange id ends at this many receipts. Honest providers write only one."""

_RECORD_PART_BYTES_MIN = 512
"""A receipt's record and its inclusion proof take more than this in a file."""

_CORRUPT_REMEDY = "Run `concordat audit verify` on the data directory to find out what is corrupt."


class Unprovable(Exception):
    """The statement is false, or this store cannot prove it. `remedy` tells the user what to do."""

    def __init__(self, message: str, remedy: str) -> None:
        super().__init__(message)
        self.remedy = remedy


class AmbiguousPrefix(Unprovable):
    """An abbreviated exchange id matches several."""


ExchangeKind = Literal["bundle", "receipt"]


class ExchangeProofs(JsonObject, frozen=True):
    """The proofs about one exchange id.

    Attributes:
        files: A proof file for each receipt, in ledger order. Honest providers write only one.
        key_state: The state of a requested key at the files' certificate. With it, the holder of
            the consumer's signature can add that to a bundle without disclosing it to the prover.
    """

    files: Annotated[tuple[str, ...], Meta(min_length=1, max_length=RECEIPTS_PER_ID_MAX)]
    key_state: StatePart | None


@dataclass(frozen=True, slots=True)
class _State:
    """The state at the certified block. `get` reads a value by key, like a contract's view."""

    get: Callable[[bytes], bytes | None]
    tree: StateTree


def _as_proof[**Arguments](
    build_statement: Callable[Concatenate[Prover, Arguments], Statement],
) -> Callable[Concatenate[Prover, Arguments], bytes]:
    """Decorate a method that builds a statement so that it returns a verified proof file."""

    @wraps(build_statement)
    def prove(prover: Prover, /, *args: Arguments.args, **kwargs: Arguments.kwargs) -> bytes:
        return prover._build_proof(lambda: build_statement(prover, *args, **kwargs))

    return prove


class Prover:
    """Builds proofs about one ledger.

    Public methods take 32-byte ids and return the content of a verified proof file. They raise
    Unprovable if there is no such proof, and SourceUnreadable if the source fails.
    """

    def __init__(
        self,
        genesis: GenesisFile,
        source: KeyValueReader,
        certificate: Certificate | None = None,
        *,
        include_departments: bool = True,
        roots: TileRoots | None = None,
        state_pages: UnflushedPageCache | None = None,
        find_indexed: Callable[[bytes], IndexedLeaves] = lambda _: NOT_INDEXED,
    ) -> None:
        """Choose the certificate that all proofs are based on.

        Args:
            certificate: A certificate for a block in the source, if the caller has a newer one than
                the source does.
            include_departments: Whether the voter chain proves the departments of nodes that joined
                after genesis. This requires replaying the ledger.
            roots: A cache of the roots of the source's full tiles, shared between provers. Without
                it, each prover hashes up to 255 tiles per level.
            state_pages: A cache of the source's unflushed state pages, shared likewise.
            find_indexed: Looks up an exchange id, or a prefix, in an index of the source.

        Raises:
            Unprovable: The source contains a different ledger, or has no certificate.
        """
        self._genesis = genesis
        self._source = source
        self._roots = roots
        self._state_pages = state_pages
        self._find_indexed = find_indexed
        if source.get(store_keys.GENESIS_MARK) != genesis.genesis_bytes:
            raise Unprovable(
                "the store does not belong to this genesis file",
                "Use the genesis file of the store's ledger.",
            )
        try:
            tip = parse_tip(self._read_required(store_keys.TIP_MARK, "its tip"))
            self._certificate = certificate or self._find_newest_certificate(tip.height)
            self._size = TreeSize(self._certificate.tree_size)
            self._nodes = self._tree_reader(self._size)
        except LedgerError as error:
            raise Unprovable(str(error), _CORRUPT_REMEDY) from None
        self._is_ahead = tip.height > self._certificate.height
        self._include_departments = include_departments
        self._cached_state: _State | None = None
        self._cached_voter_chain: bytes | None = None

    @property
    def certificate(self) -> Certificate:
        """The certificate that all proofs are based on."""
        return self._certificate

    @property
    def time_ms(self) -> int:
        """The Unix time of the certified block."""
        return self._read_header(self._certificate.height).time_ms

    def consistency(self, old_size: int, new_size: int) -> bytes:
        """Prove that one tree is a prefix of another (RFC 9162 §2.1.4), as JSON for other tools."""
        return prove_consistency(self._nodes, old_size, new_size, self._certificate.checkpoint)

    def tlog_proof(self, record_id: bytes) -> bytes:
        """Prove that a record is in the ledger, as a C2SP tlog-proof that includes its leaf."""
        trust = TrustRoot(self._genesis, self.voters())
        return convert_to_tlog_proof(self.record(record_id), trust)

    def voters(self, tree_size: int = 0) -> bytes:
        """Build the voter chain file, whose trust anchor is this prover's certificate.

        Args:
            tree_size: If this is the size of an earlier tree, include its consistency proof.
        """
        if tree_size:
            return self._build_voter_chain(TreeSize(tree_size))
        if self._cached_voter_chain is None:
            self._cached_voter_chain = self._build_voter_chain(TreeSize(0))
        return self._cached_voter_chain

    def _build_voter_chain(self, old_size: TreeSize) -> bytes:
        try:
            consistency = None
            if 0 < old_size < self._size:
                path = consistency_proof(self._nodes, old_size=old_size, new_size=self._size)
                consistency = ConsistencyPart(old_size, b"".join(path))
            data = VoterChain(
                format="concordat/voters/1",
                ledger_id=self._genesis.ledger_id.hex(),
                changes=tuple(self._voter_changes()),
                anchor=AnchorPart(self._certificate_part(self._certificate), self._block_part()),
                consistency=consistency,
            ).to_json()
            TrustRoot(self._genesis, data)
        except LedgerError as error:
            raise _invalid_proof_error(error) from None
        return data

    def _block_part(self) -> BlockPart:
        return BlockPart(self._read_leaf(self._size - 1), self._inclusion_path(self._size - 1))

    def _build_proof(
        self, build_statement: Callable[[], Statement], *, verify: bool = True
    ) -> bytes:
        certificate = self._certificate
        try:
            statement = build_statement()
            data = Proof(
                format="concordat/proof/1",
                ledger_id=certificate.ledger_id.hex(),
                certificate=self._certificate_part(certificate),
                block=self._block_part(),
                statement=statement,
            ).to_json()
            _check_size(len(data))
            if verify:
                check_proof(data, self._genesis, self.voters())
        except LedgerError as error:
            raise _invalid_proof_error(error) from None
        return data

    # Reading the store.

    def _read_required(self, key: bytes, description: str) -> bytes:
        value = self._source.get(key)
        if value is None:
            raise Unprovable(f"the store is missing {description}", _CORRUPT_REMEDY)
        return value

    def _read_leaf(self, index: int) -> bytes:
        return self._read_required(store_keys.leaf_key(LeafIndex(index)), f"leaf {index}")

    def _find_newest_certificate(self, height_max: int) -> Certificate:
        """Return the newest certificate of a block that the store has executed."""
        stop = store_keys.certificate_key(Height(height_max + 1))
        newest = None
        for _, value in self._source.scan(self._first_certificate_key, stop):
            newest = value
        if newest is None:
            raise Unprovable(
                "the store has no certificate", "Wait until enough voters have signed."
            )
        return parse_certificate(newest)

    @property
    def _first_certificate_key(self) -> bytes:
        return store_keys.certificate_key(Height(self._genesis.genesis.height + 1))

    def _tree_reader(self, size: TreeSize) -> NodeReader:
        return node_reader(
            size,
            leaf=self._read_leaf,
            tile=lambda level, index: self._read_required(
                store_keys.tile_key(level=level, index=index), f"tile {level}/{index}"
            ),
            roots=self._roots,
        )

    def _inclusion_path(self, index: int) -> Path:
        proof = inclusion_proof(self._nodes, leaf_index=LeafIndex(index), tree_size=self._size)
        return b"".join(proof)

    def _get_state(self) -> _State:
        if self._cached_state is None:
            self._cached_state = (
                self._replay_state(self._size) if self._is_ahead else self._newest_state()
            )
        return self._cached_state

    def _newest_state(self) -> _State:
        source = self._source
        return _State(
            get=lambda key: source.get(store_keys.state_key(key)),
            tree=open_latest_tree(source.get, Height(self._certificate.height), self._state_pages),
        )

    def _replay_state(self, size: int) -> _State:
        """Compute the state after `size` leaves, without verifying signatures."""
        replay = Replay(self._genesis, derive=False)
        records: list[Record] = []
        for index in range(size):
            leaf = parse_any_leaf(self._read_leaf(index))
            if isinstance(leaf, BlockHeader):
                replay.execute(leaf, records)
                records = []
                continue
            record = parse_leaf(self._read_leaf(index))
            attached = self._source.get(store_keys.attached_key(LeafIndex(index)))
            records.append(record if attached is None else with_attachment(record, attached))
        return _State(replay.state.get, StateTree(replay.pages.get))

    # The voter chain.

    def _header_index(self, height: int) -> LeafIndex:
        index = find_header(self._source.get, height)
        if index is None:
            raise Unprovable(f"the store is missing block {height}", _CORRUPT_REMEDY)
        return index

    def _read_header(self, height: int) -> BlockHeader:
        return parse_block_header(self._read_leaf(self._header_index(height)))

    def _voters_before(self, height: int) -> VoterSets:
        if height == self._genesis.genesis.height + 1:
            return VoterSets(self._genesis.genesis.voters)
        return self._read_header(height - 1).voters

    def _voter_changes(self) -> Iterator[VoterChange]:
        """Yield every voter change. Stores retain the certificates of such blocks."""
        known_nodes = {
            node.node_id for entry in self._genesis.genesis.departments for node in entry.nodes
        }
        stop = store_keys.certificate_key(Height(self._certificate.height + 1))
        for _, value in self._source.scan(self._first_certificate_key, stop):
            certificate = parse_certificate(value)
            header = self._read_header(certificate.height)
            if header.voters == self._voters_before(header.height):
                continue
            size = TreeSize(certificate.tree_size)
            proof = inclusion_proof(
                self._tree_reader(size), leaf_index=LeafIndex(size - 1), tree_size=size
            )
            new_nodes = sorted(
                {voter for voters in header.voters.sets() for voter in voters} - known_nodes
            )
            new_nodes = new_nodes if self._include_departments else []
            known_nodes.update(new_nodes)
            state = self._replay_state(size) if new_nodes else None
            yield VoterChange(
                certificate=self._certificate_part(certificate),
                block=BlockPart(self._read_leaf(size - 1), b"".join(proof)),
                nodes=tuple(
                    NodePart(node_id.hex(), _state_part(state, node_key(node_id)))
                    for node_id in new_nodes
                    if state is not None
                ),
            )

    def _certificate_part(self, certificate: Certificate) -> CertificatePart:
        """Encode a certificate with only as many signatures as its quorums need, to save space."""
        sets = required_sets(
            self._voters_before(certificate.height), self._read_header(certificate.height).voters
        )
        byzantine_voters = self._genesis.genesis.byzantine_voters
        signatures_missing = [
            signatures_needed(len(voters), byzantine_voters=byzantine_voters) for voters in sets
        ]
        chosen = []
        for entry in certificate.signers:
            contributes = [
                remaining > 0 and entry.node_id in voters
                for remaining, voters in zip(signatures_missing, sets, strict=True)
            ]
            if any(contributes):
                signatures_missing = [
                    remaining - counts
                    for remaining, counts in zip(signatures_missing, contributes, strict=True)
                ]
                chosen.append(ProofSigner(entry.node_id.hex(), entry.timestamp_s, entry.signature))
        return CertificatePart(
            height=certificate.height,
            tree_size=certificate.tree_size,
            root=certificate.root,
            signers=tuple(chosen),
        )

    # Parts of a proof.

    def _state_part(self, key: bytes) -> StatePart:
        return _state_part(self._get_state(), key)

    def _get_grant(self, grant_id: bytes) -> Grant:
        grant = get_grant(self._get_state(), grant_id)
        if grant is None:
            raise Unprovable(
                f"there is no grant {grant_id.hex()} at height {self._certificate.height}",
                "Check the id. A new grant can be proved once it is certified.",
            )
        return grant

    def _grant_part(self, grant_id: bytes) -> StatePart:
        return self._state_part(grant_key(self._get_grant(grant_id).grant_id))

    def _record_part(self, record_id: bytes) -> RecordPart:
        location = find_record(self._source.get, record_id)
        if location is None or location.leaf_index >= self._size:
            raise Unprovable(
                f"there is no record {record_id.hex()} up to height {self._certificate.height}",
                "Check the id. A new record can be proved once it is certified.",
            )
        index = location.leaf_index
        return RecordPart(self._read_leaf(index), index, self._inclusion_path(index))

    # Statements.

    @_as_proof
    def record(self, record_id: bytes) -> RecordStatement:
        """Prove that a record is in the ledger."""
        return RecordStatement(self._record_part(record_id))

    @_as_proof
    def grant(self, grant_id: bytes) -> GrantStatement:
        """Prove a grant's terms and status."""
        return GrantStatement(grant_id.hex(), self._grant_part(grant_id))

    @_as_proof
    def consent(self, terms: ConsentTerms) -> ConsentStatement:
        """Prove when the consent with these terms was given, and whether it has ended."""
        state = self._state_part(consent_key(terms.consent_id))
        if state.value is None:
            raise Unprovable(
                f"there is no consent {terms.consent_id.hex()}",
                "A new consent can be proved once it is certified.",
            )
        registration = self._state_part(registration_key(parse_consent(state.value).registration))
        return ConsentStatement(
            encode(terms), state, self._grant_part(terms.grant_id), registration
        )

    @_as_proof
    def receipt(self, exchange_id: bytes, record_id: bytes | None = None) -> ReceiptStatement:
        """Prove that an exchange has a receipt. It must have only one; see `find_receipts`."""
        return self._find_only_receipt(exchange_id, record_id)

    def exchange(
        self,
        kind: ExchangeKind,
        hex_prefix: str,
        *,
        record_id: bytes | None = None,
        request_key: bytes | None = None,
    ) -> ExchangeProofs:
        """Prove every receipt with an exchange id, from the ledger alone.

        Args:
            hex_prefix: The id, or at least `PREFIX_LENGTH_MIN` of its lower-case digits.
            record_id: As in `find_receipts`.
            request_key: A key whose state to prove too.
        """
        files: list[str] = []
        for receipt in self.find_receipts(self._resolve_exchange_id(hex_prefix), record_id):
            if len(files) > 1 and sum(map(len, files)) > PROOF_BYTES_MAX // 2:
                break  # two files show that the id is repeated
            files.append(self._prove_found_receipt(kind, receipt).decode())
        key_state = None if request_key is None else self._state_part(record_key_key(request_key))
        return ExchangeProofs(tuple(files), key_state)

    @_as_proof
    def _prove_found_receipt(self, kind: ExchangeKind, receipt: ReceiptStatement) -> Statement:
        return self._bundle_statement(receipt) if kind == "bundle" else receipt

    def _resolve_exchange_id(self, hex_prefix: str) -> bytes:
        if len(hex_prefix) == 2 * HASH_BYTES:
            return bytes.fromhex(hex_prefix)
        matches = set[bytes]()
        for _, data in self._iter_attachments(bytes.fromhex(hex_prefix[: len(hex_prefix) & ~1])):
            matches |= {id_ for id_ in list_exchange_ids(data) if id_.hex().startswith(hex_prefix)}
            if len(matches) > 1:
                raise AmbiguousPrefix(
                    f"more than one exchange matches {hex_prefix}", "Specify the full id."
                )
        if not matches:
            raise Unprovable(
                f"no exchange matches {hex_prefix}",
                "Check that this is the id of the exchange, and that the ledger's copy is up to "
                "date.",
            )
        return matches.pop()

    def _iter_attachments(self, prefix: bytes) -> Iterator[tuple[int, bytes]]:
        """Yield the leaf index and data of each attachment with the start of an exchange id."""
        leaves, indexed_count = self._find_indexed(prefix)
        keys = (store_keys.attached_key(LeafIndex(each)) for each in leaves if each < self._size)
        pairs: Iterator[tuple[bytes, bytes]] = ((key, self._source.get(key) or b"") for key in keys)
        if indexed_count < self._size:
            start, stop = map(store_keys.attached_key, map(LeafIndex, (indexed_count, self._size)))
            pairs = chain(pairs, self._source.scan(start, stop))
        return ((store_keys.read_number(key[1:]), data) for key, data in pairs if prefix in data)

    def find_receipts(
        self, exchange_id: bytes, record_id: bytes | None = None
    ) -> list[ReceiptStatement]:
        """Return the 1 to `RECEIPTS_PER_ID_MAX` receipts with an exchange id, in ledger order.

        Args:
            record_id: The record to search. Without it, the whole ledger is searched.
        """
        try:
            found = list(islice(self._iter_receipts(exchange_id, record_id), RECEIPTS_PER_ID_MAX))
        except LedgerError as error:
            raise _invalid_proof_error(error) from None
        if not found:
            raise Unprovable(
                f"the store contains no receipt for exchange {exchange_id.hex()} up to height "
                f"{self._certificate.height}",
                "Check the id, or try another department's copy of the ledger.",
            )
        return found

    def _find_only_receipt(self, exchange_id: bytes, record_id: bytes | None) -> ReceiptStatement:
        found = self.find_receipts(exchange_id, record_id)
        if len(found) > 1:
            raise Unprovable(
                f"at least {len(found)} receipts have the exchange id {exchange_id.hex()}",
                "Run `concordat audit prove`, which writes a file for each, and tell an auditor.",
            )
        return found[0]

    def _iter_receipts(
        self, exchange_id: bytes, record_id: bytes | None
    ) -> Iterator[ReceiptStatement]:
        if record_id is None:
            attachments = self._iter_attachments(exchange_id)
        else:
            index = self._record_part(record_id).leaf_index
            data = self._source.get(store_keys.attached_key(LeafIndex(index))) or b""
            attachments = iter([(index, data)] if exchange_id in data else [])
        for index, data in attachments:
            record = parse_leaf(self._read_leaf(index))
            if record.header.kind != "exchange.receipts":
                continue
            items = parse_items(data)
            for position, item in enumerate(map(read_item, items)):
                if isinstance(item, Receipt) and item.exchange_id == exchange_id:
                    yield self._receipt_statement(record, items, position)

    def _receipt_statement(
        self, record: Record, items: tuple[bytes, ...], position: int
    ) -> ReceiptStatement:
        """Build the statement about the receipt at a position among all of a record's items."""
        start = 0
        for line_index, line in enumerate(receipt_lines(record)):
            if position < start + line.count:
                return ReceiptStatement(
                    item=items[position],
                    line=line_index,
                    item_index=position - start,
                    path=_item_inclusion_path(items[start : start + line.count], position - start),
                    record=self._record_part(record.record_id),
                )
            start += line.count
        raise Malformed("items", "more items are attached than the lines count")

    @_as_proof
    def bundle(
        self,
        exchange_id: bytes,
        record_id: bytes | None = None,
        openings: BundleOpenings | None = None,
        *,
        signature: RequestSignature | None = None,
        leaves_max: int | None = None,
    ) -> BundleStatement:
        """Build the evidence bundle of an exchange. The first arguments are as for `receipt`.

        Args:
            signature: The consumer's signature on the request, from the provider's vault.
            leaves_max: How many leaves to read in search of the receipt's acknowledgement, void
                and outcome. By default, all.
        """
        found = self._find_only_receipt(exchange_id, record_id)
        return self._bundle_statement(found, openings, signature, leaves_max)

    def _bundle_statement(
        self,
        found: ReceiptStatement,
        openings: BundleOpenings | None = None,
        signature: RequestSignature | None = None,
        leaves_max: int | None = None,
    ) -> BundleStatement:
        receipt = ItemPart(*msgspec.structs.astuple(found))
        record = parse_leaf(receipt.record.leaf)
        line = receipt_lines(record)[receipt.line]
        grant = self._get_grant(line.grant_id)
        event_ids: Iterable[bytes] = ()
        if line.version != grant.version and grant.events.count <= BUNDLE_EVENTS_MAX:
            event_ids = self._read_list_items(grant_events_list(grant.grant_id), grant.events)
        acknowledgement, void, outcome = self._find_follow_ups(receipt, grant, leaves_max)
        return BundleStatement(
            receipt=self._signed_item_part(receipt),
            block=self._containing_block_part(record.record_id),
            grant=self._grant_part(grant.grant_id),
            events=tuple(map(self._record_part, event_ids)),
            dataset=self._state_part(dataset_key(grant.request.provider, grant.request.dataset)),
            request_signature=self._request_signature_part(signature) if signature else None,
            acknowledgement=self._signed_item_part(acknowledgement) if acknowledgement else None,
            void=void,
            outcome=outcome,
            openings=openings or BundleOpenings(),
        )

    def _signed_item_part(self, part: ItemPart) -> SignedItemPart:
        key_state = self._state_part(record_key_key(parse_leaf(part.record.leaf).header.key))
        return SignedItemPart(**msgspec.structs.asdict(part), key_state=key_state)

    def _request_signature_part(self, signature: RequestSignature) -> RequestSignaturePart:
        key_state = self._state_part(record_key_key(signature.key))
        return RequestSignaturePart(**msgspec.structs.asdict(signature), key_state=key_state)

    def _containing_block_part(self, record_id: bytes) -> BlockPart:
        location = find_record(self._source.get, record_id)
        assert location is not None, "the caller has read the record"
        index = self._header_index(location.height)
        return BlockPart(self._read_leaf(index), self._inclusion_path(index))

    def _find_follow_ups(
        self, part: ItemPart, grant: Grant, leaves_max: int | None
    ) -> tuple[ItemPart | None, ItemPart | None, RecordPart | None]:
        """Find the acknowledgement, the void and the write outcome that follow a receipt."""
        receipt, record_id = parse_item(part.item), parse_leaf(part.record.leaf).record_id
        assert isinstance(receipt, Receipt), "found as a receipt"
        ids = (receipt.exchange_id, record_id)
        line = receipt_lines(parse_leaf(part.record.leaf))[part.line]
        acknowledgement = void = None
        outcome_ids: list[bytes] = []
        start = part.record.leaf_index + 1
        leaves, indexed_count = self._find_indexed(receipt.exchange_id)
        candidates = chain(
            (each for each in leaves if start <= each < self._size),
            range(max(start, indexed_count), self._size),
        )
        for index in islice(candidates, leaves_max):
            if acknowledgement and (void or not grant.voided):
                break  # an outcome precedes the acknowledgement
            data = self._read_leaf(index)
            if grant.grant_id not in data or isinstance(parse_any_leaf(data), BlockHeader):
                continue
            record = parse_leaf(data)
            kind = record.header.kind
            if kind == "write.outcome" and line.mode == "write":
                write = decode_body(record.header).request
                if (write.grant_id, write.exchange_id) == (grant.grant_id, receipt.exchange_id):
                    outcome_ids.append(record.record_id)
            elif kind == "exchange.acknowledgements":
                named: Sequence[bytes | None] = outcome_ids or [None]
                expected = {encode(build_acknowledgement(receipt, record_id, id_)) for id_ in named}
                acknowledgement = acknowledgement or self._find_item(
                    index, record, grant.grant_id, expected.__contains__
                )
            elif kind == "exchange.voids":
                void = void or self._find_item(
                    index, record, grant.grant_id, partial(_is_void_of, ids)
                )
        outcome_id = outcome_ids[0] if outcome_ids else None
        if acknowledgement is not None:
            item = parse_item(acknowledgement.item)
            assert isinstance(item, Acknowledgement), "found as an acknowledgement"
            outcome_id = item.outcome_record
        return acknowledgement, void, None if outcome_id is None else self._record_part(outcome_id)

    def _find_item(
        self, index: int, record: Record, grant_id: bytes, matches: Callable[[bytes], bool]
    ) -> ItemPart | None:
        lines = read_items_by_line(self._source, index, record) or ()
        for line_index, (line, items) in enumerate(lines):
            for item_index, item in enumerate(items if line.grant_id == grant_id else ()):
                if matches(item):
                    path = _item_inclusion_path(tuple(items), item_index)
                    record_part = self._record_part(record.record_id)
                    return ItemPart(item, line_index, item_index, path, record_part)
        return None

    def _read_list(self, key: bytes) -> Iterator[bytes]:
        """Yield the items of an append-only list as of the certificate, in order."""
        value = self._get_state().get(key)
        return self._read_list_items(key, EMPTY_LIST if value is None else parse_list_head(value))

    def _read_list_items(self, key: bytes, head: ListHead) -> Iterator[bytes]:
        list_key_hash = hash_key(key)
        for position in range(head.count):
            yield self._read_required(
                store_keys.list_item_key(list_key_hash, number=position),
                f"item {position} of a list",
            )

    @_as_proof
    def receipts(self, grant_id: bytes) -> ReceiptsStatement:
        """Prove the complete list of a grant's receipts."""
        head, records, size_bytes = self._get_grant(grant_id).receipts, [], 0
        _check_size(head.count * _RECORD_PART_BYTES_MIN)
        for item in self._read_list_items(receipts_list(grant_id), head):
            records.append(part := self._record_part(item[:32]))
            size_bytes += (len(part.leaf) + len(part.path)) * 4 // 3  # in base64
            _check_size(size_bytes)
        return ReceiptsStatement(grant_id.hex(), self._grant_part(grant_id), tuple(records))

    def access_log(
        self, period: int | None, logs: Mapping[str, Sequence[VerifiableAccessLog]]
    ) -> bytes:
        """Prove a person's access log, and which parts of it are missing.

        The file is not verified, because that would repeat the costly check of the logs.

        Args:
            period: The period to cover, or None for all.
            logs: The verified logs that each department has supplied, newest period first.
        """
        return self._build_proof(lambda: self._access_log_statement(period, logs), verify=False)

    def _access_log_statement(
        self, period: int | None, logs: Mapping[str, Sequence[VerifiableAccessLog]]
    ) -> AccessLogStatement:
        providers, grant_ids = [], set[bytes]()
        for provider in (item.decode("ascii") for item in self._read_list(PROVIDERS_LIST)):
            retained = get_provider_periods(self._get_state(), provider).retained
            indexes = []
            for log in logs.get(provider, ()):
                if log.period in retained:  # it may have expired since it was fetched
                    state = self._state_part(index_key(provider, log.period, log.until_ms))
                    indexes.append(ListedIndex(state, encode(log)))
                    grant_ids.update(log.grant_ids)
            periods = self._state_part(provider_periods_key(provider))
            providers.append(ListedProvider(provider, periods, tuple(indexes)))
        return AccessLogStatement(
            period,
            self._state_part(PROVIDERS_LIST),
            tuple(providers),
            tuple(
                ListedGrant(each.hex(), self._state_part(grant_key(each)))
                for each in sorted(grant_ids)
            ),
        )

    @_as_proof
    def omission(
        self, provider: str, period: int, until_ms: int, missing: OmittedAccess, opened: OpenedTags
    ) -> OmissionStatement:
        """Prove that a provider's usage index omits an exchange.

        Args:
            opened: The opened subject tags of the exchange's receipt.
        """
        part = self._record_part(missing.access[:32])
        record, index = parse_leaf(part.leaf), part.leaf_index
        attached = self._read_required(
            store_keys.attached_key(LeafIndex(index)), f"items of leaf {index}"
        )
        items = parse_items(attached)
        position = int.from_bytes(missing.access[32:], "big")
        receipt = parse_item(items[position])
        if not isinstance(receipt, Receipt):
            raise Malformed("items", "the item at this index is not a receipt")
        receipt_statement = self._receipt_statement(record, items, position)
        tag = missing.tagged.key[HASH_BYTES:]
        if tag not in opened.tags:
            raise Malformed("tags", "the receipt does not contain this subject tag")
        tree = SubjectTree(
            self._genesis.first_ledger_id, opened.blinding, opened.groups, count=receipt.subjects
        )
        [leaf] = tree.open_leaves([tag])
        return OmissionStatement(
            provider=provider,
            period=period,
            until_ms=until_ms,
            index=self._state_part(index_key(provider, period, until_ms)),
            grant=self._grant_part(receipt_lines(record)[receipt_statement.line].grant_id),
            receipt=receipt_statement,
            block=self._containing_block_part(record.record_id),
            tag=tag,
            fields=leaf.group.fields,
            further_fields=leaf.group.further_fields,
            leaf=leaf.position,
            seed=leaf.seed,
            leaf_path=leaf.path,
            tagged=_index_entries_part(missing.tagged),
            untagged=_index_entries_part(missing.untagged),
        )


def prove_consistency(nodes: NodeReader, old_size: int, new_size: int, end: Checkpoint) -> bytes:
    """Like `Prover.consistency`, for the tree of any certified checkpoint."""
    if not 0 < old_size <= new_size <= end.tree_size:
        raise Unprovable(
            f"the sizes must be in ascending order, and the ledger has {end.tree_size} leaves",
            "Specify other sizes.",
        )
    try:
        return build_consistency_file(nodes, TreeSize(old_size), TreeSize(new_size), end)
    except LedgerError as error:
        raise _invalid_proof_error(error) from None


def convert_to_tlog_proof(record_proof: bytes, trust: TrustRoot) -> bytes:
    """Convert the verified proof file of a record to a verified C2SP tlog-proof."""
    proof = parse_proof(record_proof)
    assert isinstance(proof.statement, RecordStatement), "the caller has verified its kind"
    part, certificate = proof.statement.record, trust.build_certificate(proof.certificate)
    path = tuple(hashes_of(part.path))
    data = TlogProof(part.leaf_index, path, certificate.to_note(), part.leaf).to_bytes()
    try:
        check_tlog_proof(data, trust)
    except LedgerError as error:
        raise _invalid_proof_error(error) from None
    return data


def _check_size(size_bytes: int) -> None:
    if size_bytes > PROOF_BYTES_MAX:
        raise Unprovable(
            f"the proof has at least {size_bytes} bytes, at most {PROOF_BYTES_MAX} are allowed",
            "Prove its records individually.",
        )


def _invalid_proof_error(error: LedgerError) -> LedgerError | Unprovable:
    if isinstance(error, NewerVersion):
        return error
    return Unprovable(f"the store does not yield a valid proof: {error}", _CORRUPT_REMEDY)


def _state_part(state: _State, key: bytes) -> StatePart:
    proof = state.tree.prove(key)
    other = (
        None
        if proof.other is None
        else NeighbourLeafPart(proof.other.key_hash, proof.other.value_hash)
    )
    return StatePart(key, state.get(key), b"".join(proof.siblings), other)


def _index_entries_part(access_list: AccessListProof) -> UsageIndexEntries:
    other = access_list.proof.other
    return UsageIndexEntries(
        b"".join(access_list.accesses),
        b"".join(access_list.proof.siblings),
        None if other is None else NeighbourLeafPart(other.key_hash, other.value_hash),
    )


def _is_void_of(ids: tuple[bytes, bytes], data: bytes) -> bool:
    item = read_item(data)
    return isinstance(item, Void) and (item.exchange_id, item.receipt_record) == ids


def _item_inclusion_path(items: tuple[bytes, ...], index: int) -> Path:
    """Build an item's inclusion proof in the RFC 6962 tree over `items`."""
    hashes = [leaf_hash(item) for item in items]
    proof = inclusion_proof(
        lambda level, position: root_of(hashes[position << level : (position + 1) << level]),
        leaf_index=LeafIndex(index),
        tree_size=TreeSize(len(items)),
    )
    return b"".join(proof)
