"""A ledger as static files: C2SP tlog-tiles, and the files that full verification needs.

    checkpoint                    the newest certificate as a signed note
    tile/<level>/<index>          hashes (c2sp.org/tlog-tiles), partial ones with .p/<width>
    tile/entries/<index>          leaves, likewise
    genesis.json                  the genesis file
    certificates/<height>         every kept certificate up to that, in its own bytes
    attached/<leaf index>         attachments that fit their records, as far as they are held

Any web server can serve it. The tiles are made from the leaves, and nothing is written unless they
lead to the certified root.
"""

from collections.abc import Iterator

from audit.evidence.forks import KeyValueReader, iter_all_leaves
from audit.ledger_reader import attachment
from ledger import store_keys
from ledger.blocks import BlockHeader, parse_any_leaf
from ledger.checkpoints import Certificate, parse_certificate
from ledger.errors import Malformed
from ledger.genesis import GenesisFile
from ledger.records import parse_leaf
from ledger.tree import (
    LEVELS_MAX,
    TILE_WIDTH,
    CompactRange,
    RightEdge,
    encode_entries,
    entries_path,
    index_path,
    leaf_hash,
    tile_path,
)
from ledger.types import Height, LeafIndex, TreeSize


class Unexportable(Exception):
    """The ledger cannot be exported. remedy: what to do now."""

    def __init__(self, text: str, remedy: str) -> None:
        super().__init__(text)
        self.remedy = remedy


def exported(source: KeyValueReader, genesis: GenesisFile) -> Iterator[tuple[str, bytes]]:
    """Yield paths and contents of files, the checkpoint last.

    Raises Unexportable, SourceUnreadable, and Malformed if a leaf is missing.
    """
    certificates = list(_certificates(source))
    if not certificates:
        raise Unexportable("no block is certified", "Wait until enough voters have signed one.")
    newest = certificates[-1]
    if newest.ledger_id != genesis.ledger_id:
        raise Unexportable("it is another ledger than this genesis'", "Give the ledger's genesis.")
    yield "genesis.json", genesis.to_json()
    yield from _tree(source, newest)
    for certificate in certificates:
        yield f"certificates/{certificate.height}", certificate.to_bytes()
    stop = store_keys.attached_key(LeafIndex(newest.tree_size))
    for key, _ in source.scan(store_keys.ATTACHED, stop):
        index = store_keys.read_number(key[1:])
        leaf = source.get(store_keys.leaf_key(LeafIndex(index)))
        if leaf is None or isinstance(parse_any_leaf(leaf), BlockHeader):
            continue
        attached = attachment(source, index, parse_leaf(leaf))
        if attached is not None:
            yield f"attached/{index_path(index)}", attached
    yield "checkpoint", newest.to_note().to_bytes()


def _certificates(source: KeyValueReader) -> Iterator[Certificate]:
    """Yield the certificates that the leaves cover."""
    size = sum(1 for _ in iter_all_leaves(source))
    for _, value in source.scan(
        store_keys.certificate_key(Height(0)), bytes([store_keys.CERTIFICATE[0] + 1])
    ):
        try:
            certificate = parse_certificate(value)
        except Malformed:
            continue
        if certificate.tree_size <= size:
            yield certificate


def _tree(source: KeyValueReader, certificate: Certificate) -> Iterator[tuple[str, bytes]]:
    edge = RightEdge(TreeSize(0), [])
    tree = CompactRange()
    bundle: list[bytes] = []
    index = 0
    for leaf, _ in zip(iter_all_leaves(source), range(certificate.tree_size), strict=False):
        bundle.append(leaf)
        if len(bundle) < TILE_WIDTH:
            continue
        tree, files = _full(edge, tree, bundle)
        yield from files
        yield entries_path(index=index), encode_entries(bundle)
        bundle = []
        index += 1
    hashes = [leaf_hash(leaf) for leaf in bundle]
    tree = tree.extend(hashes)
    edge.extend(hashes)
    if tree.root() != certificate.root:
        raise Unexportable(
            "its leaves do not lead to the certified root",
            "Run `concordat audit verify` on it; it names what is damaged.",
        )
    if bundle:
        yield entries_path(index=index, width=len(bundle)), encode_entries(bundle)
    for level in range(LEVELS_MAX):
        partial = edge.partial(level)
        if partial:
            number = certificate.tree_size >> (8 * (level + 1))
            width = len(partial) // 32
            yield tile_path(level=level, index=number, width=width), partial


def _full(
    edge: RightEdge, tree: CompactRange, bundle: list[bytes]
) -> tuple[CompactRange, list[tuple[str, bytes]]]:
    hashes = [leaf_hash(leaf) for leaf in bundle]
    files = [
        (tile_path(level=level, index=index), tile) for level, index, tile in edge.extend(hashes)
    ]
    return tree.extend(hashes), files
