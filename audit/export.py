"""Ledger export: a ledger as static files in the C2SP tlog-tiles layout.

    checkpoint                    the newest certificate as a signed note
    tile/<level>/<index>          hash tiles (c2sp.org/tlog-tiles); partial tiles end in .p/<width>
    tile/entries/<index>          entry bundles with the leaves, named the same way
    tile/attachments/<index>      the available attachments that match those leaves
    certificates/<height>         all retained certificates up to the checkpoint at that height
    genesis.json                  the genesis file

The last three are additions that full verification needs (`audit.export_files`). The checkpoint
determines every path, so any web server can serve an export. The tiles are computed from the
leaves, and the export fails unless they hash to the certified root.
"""

from collections.abc import Iterable, Iterator
from typing import TypeAlias

from audit.export_files import (
    attachments_path,
    certificates_path,
    encode_attachment_sizes,
    encode_certificate,
)
from audit.leaves import iter_all_leaves
from contracts.ledger_reader import read_attachment
from ledger import store_keys
from ledger.blocks import BlockHeader, parse_any_leaf
from ledger.checkpoints import Certificate, parse_certificate
from ledger.errors import Malformed
from ledger.genesis import GenesisFile
from ledger.records import parse_leaf
from ledger.store_keys import KeyValueReader
from ledger.tree import (
    LEVELS_MAX,
    TILE_WIDTH,
    CompactRange,
    RightEdge,
    encode_entries,
    entries_path,
    leaf_hash,
    tile_path,
)
from ledger.types import Height, LeafIndex, TreeSize

ExportFile: TypeAlias = tuple[str, Iterable[bytes]]
"""The path of a file, and its content in pieces."""


class ExportError(Exception):
    """The ledger cannot be exported. `remedy` tells the user what to do."""

    def __init__(self, message: str, remedy: str) -> None:
        super().__init__(message)
        self.remedy = remedy


def export_ledger(source: KeyValueReader, genesis: GenesisFile) -> Iterator[ExportFile]:
    """Yield the path and content of each file of a ledger export, with the checkpoint last.

    Raises:
        ExportError: No block is certified, or the genesis file or the root does not match.
        SourceUnreadable: The source cannot be read.
        Malformed: A leaf is missing.
    """
    certificates = list(_iter_certificates(source))
    if not certificates:
        raise ExportError("no block is certified", "Wait until enough voters have signed one.")
    newest = certificates[-1]
    if newest.ledger_id != genesis.ledger_id:
        raise ExportError(
            "the genesis file belongs to another ledger", "Pass this ledger's genesis file."
        )
    yield "genesis.json", [genesis.to_json()]
    yield from _iter_tiles(source, newest)
    yield certificates_path(newest.height), map(encode_certificate, certificates)
    yield "checkpoint", [newest.to_note().to_bytes()]


def _iter_certificates(source: KeyValueReader) -> Iterator[Certificate]:
    """Yield the stored certificates whose leaves are all present."""
    size = sum(1 for _ in iter_all_leaves(source))
    for _, value in source.scan(
        store_keys.certificate_key(Height(0)), store_keys.prefix_end(store_keys.CERTIFICATE)
    ):
        try:
            certificate = parse_certificate(value)
        except Malformed:
            continue
        if certificate.tree_size <= size:
            yield certificate


def _iter_tiles(source: KeyValueReader, certificate: Certificate) -> Iterator[ExportFile]:
    edge = RightEdge(TreeSize(0), [])
    tree = CompactRange()
    bundle: list[bytes] = []
    index = 0
    for leaf, _ in zip(iter_all_leaves(source), range(certificate.tree_size), strict=False):
        bundle.append(leaf)
        if len(bundle) < TILE_WIDTH:
            continue
        tree, files = _append_full_bundle(edge, tree, bundle)
        yield from files
        yield from _iter_bundles(source, index, bundle)
        bundle = []
        index += 1
    hashes = [leaf_hash(leaf) for leaf in bundle]
    tree = tree.extend(hashes)
    edge.extend(hashes)
    if tree.root() != certificate.root:
        raise ExportError(
            "its leaves do not hash to the certified root",
            "Run `concordat audit verify` on it to find the damage.",
        )
    if bundle:
        yield from _iter_bundles(source, index, bundle)
    for level in range(LEVELS_MAX):
        partial = edge.partial(level)
        if partial:
            tile_index = certificate.tree_size >> (8 * (level + 1))
            width = len(partial) // 32
            yield tile_path(level=level, index=tile_index, width=width), [partial]


def _iter_bundles(source: KeyValueReader, index: int, leaves: list[bytes]) -> Iterator[ExportFile]:
    width = len(leaves)
    yield entries_path(index=index, width=width), [encode_entries(leaves)]
    attachments = _encode_attachments(source, index * TILE_WIDTH, leaves)
    yield attachments_path(index=index, width=width), attachments


def _encode_attachments(source: KeyValueReader, first: int, leaves: list[bytes]) -> Iterator[bytes]:
    """Yield an attachment bundle in pieces. Reading twice keeps only one attachment in memory."""
    sizes = [_measure_attachment(source, index, leaf) for index, leaf in enumerate(leaves, first)]
    yield encode_attachment_sizes(sizes)
    for index, size in enumerate(sizes, first):
        if size is not None:
            attached = source.get(store_keys.attached_key(LeafIndex(index)))
            assert attached is not None, "the source is a snapshot"
            yield attached


def _measure_attachment(source: KeyValueReader, index: int, leaf: bytes) -> int | None:
    """Return the size of a leaf's attachment, or None unless the source has the right one."""
    if isinstance(parse_any_leaf(leaf), BlockHeader):
        return None
    attached = read_attachment(source, index, parse_leaf(leaf))
    return None if attached is None else len(attached)


def _append_full_bundle(
    edge: RightEdge, tree: CompactRange, bundle: list[bytes]
) -> tuple[CompactRange, list[ExportFile]]:
    hashes = [leaf_hash(leaf) for leaf in bundle]
    files: list[ExportFile] = [
        (tile_path(level=level, index=index), [tile]) for level, index, tile in edge.extend(hashes)
    ]
    return tree.extend(hashes), files
