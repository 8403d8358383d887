"""A ledger source that reads leaves, attachments and certificates from a ledger export."""

import os
import re
from collections.abc import Iterable, Iterator
from itertools import chain
from pathlib import Path

from audit.verify.verifier import SourceUnreadable
from common.safe_open import read_regular_file
from ledger import store_keys
from ledger.checkpoints import from_note
from ledger.errors import Malformed
from ledger.notes import parse_note
from ledger.text_files import normalize_text
from ledger.tree import TILE_WIDTH, entries_path, index_path, parse_entries

INDEX_GROUPS_MAX = 7
"""Maximum number of three-digit groups in the path of a leaf index."""

FILE_BYTES_MAX = TILE_WIDTH * (2 + 0xFFFF)
"""Maximum file size: that of the largest possible entry bundle."""

_EXPORT_AGAIN = "Download the export again, or create a new one with `concordat audit export`."


class ExportSource:
    """A directory written by `concordat audit export`. Use as a context manager.

    Every leaf that its checkpoint covers must be present: an incomplete export is an error, not a
    shorter ledger.
    """

    is_full_store = False

    def __init__(self, directory: Path) -> None:
        """Read the export's checkpoint. Raises SourceUnreadable if it is missing or malformed."""
        self._directory = directory
        try:
            data = read_regular_file(directory / "checkpoint", FILE_BYTES_MAX)
            checkpoint, _ = from_note(parse_note(normalize_text(data)))
        except (OSError, Malformed) as error:
            raise SourceUnreadable(
                f"{directory} is not a ledger export: invalid checkpoint: {error}", _EXPORT_AGAIN
            ) from None
        self._tree_size = checkpoint.tree_size
        self._cached_bundle: tuple[int, list[bytes]] = (-1, [])

    def __enter__(self) -> "ExportSource":
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None. Most kinds of store keys are not in an export."""
        prefix, suffix = key[:1], key[1:]
        if len(suffix) != 8:
            return None
        number = store_keys.read_number(suffix)
        if prefix == store_keys.LEAF:
            leaves = self._read_bundle(number // TILE_WIDTH)
            offset = number % TILE_WIDTH
            return leaves[offset] if offset < len(leaves) else None
        if prefix == store_keys.ATTACHED:
            return self._read(f"attached/{index_path(number)}")
        if prefix == store_keys.CERTIFICATE:
            return self._read(f"certificates/{number}")
        return None

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and values with start ≤ key < stop, in order."""
        for prefix in (store_keys.ATTACHED, store_keys.CERTIFICATE, store_keys.LEAF):
            if start < store_keys.prefix_end(prefix) and prefix < stop:
                first = store_keys.read_number(start[1:9].ljust(8, b"\0")) if start > prefix else 0
                for number in self._list_candidates(prefix, first):
                    key = prefix + number.to_bytes(8, "big")
                    if key >= stop:
                        break
                    value = self.get(key) if start <= key else None
                    if value is not None:
                        yield key, value

    def find_corruption(self) -> Iterable[tuple[str, str]]:
        """Return nothing, because an export has no checksums of its own."""
        return ()

    def _list_candidates(self, prefix: bytes, first: int) -> Iterable[int]:
        """Return the leaf indexes or heights to try for a key prefix, in order.

        Leaves start at `first`. The checkpoint's tree size is untrusted, so a missing leaf ends the
        scan with an error, and attachments are found by listing files instead of probing every
        index.
        """
        if prefix == store_keys.LEAF:
            return range(first, self._tree_size)
        if prefix == store_keys.ATTACHED:
            directory = self._directory / "attached"
            return chain.from_iterable(
                _list_indexes(directory, depth, first) for depth in range(INDEX_GROUPS_MAX)
            )
        directory = self._directory / "certificates"
        names = [path.name for path in directory.iterdir()] if directory.is_dir() else []
        return sorted(int(name) for name in names if re.fullmatch("[0-9]{1,19}", name))

    def _read_bundle(self, number: int) -> list[bytes]:
        cached_number, cached_leaves = self._cached_bundle
        if cached_number == number:
            return cached_leaves
        width = min(TILE_WIDTH, self._tree_size - number * TILE_WIDTH)
        if width <= 0:
            return []
        data = self._read(entries_path(index=number, width=width))
        if data is None and width < TILE_WIDTH:
            data = self._read(entries_path(index=number))
        if data is None:
            name = entries_path(index=number, width=width)
            raise SourceUnreadable(
                f"{self._directory} is incomplete: {name} is missing", _EXPORT_AGAIN
            )
        try:
            leaves = parse_entries(data)[:width]
        except Malformed as error:
            raise SourceUnreadable(f"{self._directory}: {error}", _EXPORT_AGAIN) from None
        if len(leaves) < width:
            raise SourceUnreadable(
                f"{self._directory}: a bundle has {len(leaves)} of {width} leaves", _EXPORT_AGAIN
            )
        self._cached_bundle = (number, leaves)
        return leaves

    def _read(self, name: str) -> bytes | None:
        try:
            return read_regular_file(self._directory / name, FILE_BYTES_MAX)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise SourceUnreadable(f"{self._directory / name}: {error.strerror}") from None


def _list_indexes(directory: Path, depth: int, first: int, parent_index: int = 0) -> Iterator[int]:
    """Yield, in order, the indexes encoded by file paths `depth` levels down (see `index_path`).

    Symbolic links to directories are not followed.

    Args:
        first: The lowest index to yield. Directories of lower ones are not read.
        parent_index: The leading digits of the index, which the path of `directory` encodes.
    """
    try:
        with os.scandir(directory) as listing:
            entries = sorted(listing, key=lambda entry: entry.name)
    except FileNotFoundError:
        return
    except OSError as error:
        raise SourceUnreadable(f"{directory}: {error.strerror}") from None
    for entry in entries:
        if re.fullmatch("x[0-9]{3}" if depth else "[0-9]{3}", entry.name) is None:
            continue
        index = 1_000 * parent_index + int(entry.name[-3:])
        if index < first // 1_000**depth:
            continue
        if depth and entry.is_dir(follow_symlinks=False):
            yield from _list_indexes(directory / entry.name, depth - 1, first, index)
        elif not depth:
            yield index
