"""A ledger source that reads leaves, attachments and certificates from a ledger export."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from os.path import lexists
from pathlib import Path
from typing import BinaryIO

from audit.export_files import (
    ATTACHMENT_BUNDLE_BYTES_MAX,
    CERTIFICATES_BYTES_MAX,
    attachments_path,
    certificates_path,
    read_attachments,
    read_certificates,
)
from audit.leaves import compute_roots
from audit.verify.verifier import SourceUnreadable
from common.safe_open import open_regular_file, read_regular_file
from ledger import store_keys
from ledger.attachments import attachment_error
from ledger.checkpoints import Certificate, from_note
from ledger.errors import LedgerError, Malformed, NewerVersion
from ledger.genesis import parse_genesis_file
from ledger.notes import parse_note
from ledger.records import parse_leaf
from ledger.text_files import normalize_text
from ledger.tree import (
    LEVELS_MAX,
    TILE_BYTES,
    TILE_WIDTH,
    RightEdge,
    entries_path,
    leaf_hash,
    parse_entries,
    tile_path,
)
from ledger.types import HASH_BYTES, Height, TreeSize

FILE_BYTES_MAX = TILE_WIDTH * (2 + 0xFFFF)
"""Maximum size of a file that is read whole: that of the largest possible entry bundle."""

_EXPORT_AGAIN = "Download the export again, or create a new one with `concordat audit export`."


class ExportSource:
    """A directory written by `concordat audit export`. Use as a context manager.

    Every file that its checkpoint implies must be present: an incomplete export is an error, not a
    shorter ledger or a withheld attachment. That also ends a scan if the tree size is forged.
    """

    is_full_store = False

    def __init__(self, directory: Path) -> None:
        """Read the export's checkpoint. Raises SourceUnreadable if it is missing or malformed."""
        self._directory = directory
        try:
            data = read_regular_file(directory / "checkpoint", FILE_BYTES_MAX)
            checkpoint, cosignatures = from_note(parse_note(normalize_text(data)))
        except (OSError, Malformed) as error:
            raise SourceUnreadable(
                f"{directory} is not a ledger export: invalid checkpoint: {error}", _EXPORT_AGAIN
            ) from None
        self._certificate = Certificate.of(checkpoint, cosignatures)
        self._height = checkpoint.height
        self._tree_size = checkpoint.tree_size
        self._cached_bundle: tuple[int, list[bytes]] = (-1, [])

    def __enter__(self) -> ExportSource:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None. Most kinds of store keys are not in an export."""
        return dict(self.scan(key, key + b"\0")).get(key)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and values with start ≤ key < stop, in order."""
        for prefix, read, end in (
            (store_keys.ATTACHED, self._iter_attachments, self._tree_size),
            (store_keys.CERTIFICATE, self._iter_certificates, self._height + 1),
            (store_keys.LEAF, self._iter_leaves, self._tree_size),
        ):
            if numbers := range(_count_below(start, prefix, end), _count_below(stop, prefix, end)):
                for number, value in read(numbers):
                    yield prefix + number.to_bytes(8, "big"), value

    def find_corruption(self) -> Iterator[tuple[str, str]]:
        """Yield the name and fault of each file that contradicts the checkpoint.

        Other tools rely on files that an audit has no use for, such as the hash tiles. The audit
        verifies the certificates, and with the last of them the checkpoint.
        """
        last_certificate = self.get(store_keys.certificate_key(Height(self._height)))
        if last_certificate != self._certificate.to_bytes():
            yield "checkpoint", f"it differs from the end of {certificates_path(self._height)}"
        yield from self._check_genesis()
        root = compute_roots(self, [self._tree_size]).get(self._tree_size)
        for level, number, hashes in self._compute_tiles():
            fault = self._check_tile(level, number, hashes)
            if root == self._certificate.root:
                yield from fault
                if level == 0:
                    yield from self._check_attachments(number)
            elif fault and level == 0:  # the leaves are wrong, and the tiles show which
                yield self._find_bundle(entries_path, number)[0], "its leaves are not certified"

    def _check_genesis(self) -> Iterator[tuple[str, str]]:
        try:
            data = read_regular_file(self._directory / "genesis.json", FILE_BYTES_MAX)
            genesis = parse_genesis_file(data)
            genesis.check()
        except NewerVersion:
            raise
        except (OSError, LedgerError) as error:
            yield "genesis.json", str(error)
        else:
            if genesis.ledger_id != self._certificate.ledger_id:
                yield "genesis.json", "it belongs to another ledger than the checkpoint"

    def _compute_tiles(self) -> Iterator[tuple[int, int, bytes]]:
        """Yield the level, index and content of each tile over the export's leaves."""
        edge = RightEdge(TreeSize(0), [])
        for _, leaf in self._iter_leaves(range(self._tree_size)):
            yield from edge.extend([leaf_hash(leaf)])
        for level in range(LEVELS_MAX):
            if hashes := edge.partial(level):
                yield level, self._tree_size // TILE_WIDTH ** (level + 1), hashes

    def _check_tile(self, level: int, number: int, hashes: bytes) -> list[tuple[str, str]]:
        name, width = self._find_bundle(partial(tile_path, level=level), number, level)
        try:
            tile = read_regular_file(self._directory / name, TILE_BYTES)
        except OSError as error:
            return [(name, str(error.strerror))]
        is_intact = len(tile) == width * HASH_BYTES and tile.startswith(hashes)
        return [] if is_intact else [(name, "it does not have the hashes of the leaves")]

    def _check_attachments(self, number: int) -> Iterator[tuple[str, str]]:
        indexes = range(number * TILE_WIDTH, min((number + 1) * TILE_WIDTH, self._tree_size))
        leaves = dict(self._iter_leaves(indexes))
        for index, attached in self._iter_attachments(indexes):
            try:
                declared = parse_leaf(leaves[index]).header.attached
            except NewerVersion:
                continue
            except Malformed:  # a block header
                declared = None
            if declared is None or attachment_error(declared, attached) is not None:
                name, _ = self._find_bundle(attachments_path, number)
                yield name, f"it has a wrong attachment for leaf {index}"
                return

    def _iter_leaves(self, indexes: range) -> Iterator[tuple[int, bytes]]:
        for index in indexes:
            yield index, self._read_entry_bundle(index // TILE_WIDTH)[index % TILE_WIDTH]

    def _iter_attachments(self, indexes: range) -> Iterator[tuple[int, bytes]]:
        for number in range(indexes[0] // TILE_WIDTH, indexes[-1] // TILE_WIDTH + 1):
            first = number * TILE_WIDTH
            wanted = range(indexes.start - first, indexes.stop - first)
            name, width = self._find_bundle(attachments_path, number)
            with self._open(name, ATTACHMENT_BUNDLE_BYTES_MAX) as file:
                for position, attached in read_attachments(file, width=width, wanted=wanted):
                    yield first + position, attached

    def _iter_certificates(self, heights: range) -> Iterator[tuple[int, bytes]]:
        with self._open(certificates_path(self._height), CERTIFICATES_BYTES_MAX) as file:
            for height, certificate in read_certificates(file, last_height=self._height):
                if height in heights:
                    yield height, certificate

    def _read_entry_bundle(self, number: int) -> list[bytes]:
        cached_number, leaves = self._cached_bundle
        if cached_number != number:
            name, width = self._find_bundle(entries_path, number)
            with self._open(name, FILE_BYTES_MAX) as file:
                leaves = parse_entries(file.read(FILE_BYTES_MAX))
                if len(leaves) != width:
                    raise Malformed("entry bundle", f"it has {len(leaves)} of {width} leaves")
            self._cached_bundle = (number, leaves)
        return leaves

    def _find_bundle(
        self, get_path: Callable[..., str], number: int, level: int = 0
    ) -> tuple[str, int]:
        """Return a bundle's or tile's path and width. A later export may replace a partial one."""
        width = min(TILE_WIDTH, self._tree_size // TILE_WIDTH**level - number * TILE_WIDTH)
        name, full = get_path(index=number, width=width), get_path(index=number)
        if not lexists(self._directory / name) and lexists(self._directory / full):
            return full, TILE_WIDTH
        return name, width

    @contextmanager
    def _open(self, name: str, bytes_max: int) -> Iterator[BinaryIO]:
        """Open a file, and report any failure to read or parse it as SourceUnreadable."""
        try:
            with open_regular_file(self._directory / name, bytes_max) as file:
                yield file
        except FileNotFoundError:
            raise SourceUnreadable(
                f"{self._directory} is incomplete: {name} is missing", _EXPORT_AGAIN
            ) from None
        except OSError as error:
            raise SourceUnreadable(f"{self._directory / name}: {error.strerror}") from None
        except Malformed as error:
            raise SourceUnreadable(f"{self._directory / name}: {error}", _EXPORT_AGAIN) from None


def _count_below(key: bytes, prefix: bytes, end: int) -> int:
    """Return how many of the keys `prefix` ‖ n, for 0 ≤ n < `end`, sort before `key`."""
    if not key.startswith(prefix):
        return 0 if key < prefix else end
    number = store_keys.read_number(key[1:9].ljust(8, b"\0"))
    return min(end, number + 1 if len(key) > 9 else number)
