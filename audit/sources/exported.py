"""A static export as a source (`audit.export`): leaves, attachments and certificates."""

import os
import re
from collections.abc import Iterable, Iterator
from itertools import chain
from pathlib import Path

from audit.sources.safe_open import read_regular
from audit.verify.verifier import Unreadable
from ledger import store_keys
from ledger.checkpoints import from_note
from ledger.errors import Malformed
from ledger.notes import parse_note
from ledger.tree import TILE_WIDTH, entries_path, index_path, parse_entries

INDEX_GROUPS_MAX = 7
"""Groups of three digits in the longest index of a leaf."""

FILE_BYTES_MAX = TILE_WIDTH * (2 + 0xFFFF)
"""Limit of a file in bytes: the longest bundle of leaves."""

_AGAIN = "Fetch the folder again, or let `concordat audit export` write another."


class ExportSource:
    """A folder that `concordat audit export` wrote. Use as a context manager.

    All leaves that its checkpoint covers must be there: an incomplete export is no shorter ledger.
    """

    whole = False

    def __init__(self, folder: Path) -> None:
        """Read the checkpoint. Raises Unreadable if there is none."""
        self._folder = folder
        try:
            data = read_regular(folder / "checkpoint", FILE_BYTES_MAX)
            checkpoint, _ = from_note(parse_note(data))
        except (OSError, Malformed) as error:
            raise Unreadable(f"{folder} is no export: its checkpoint: {error}", _AGAIN) from None
        self._size = checkpoint.tree_size
        self._bundle: tuple[int, list[bytes]] = (-1, [])

    def __enter__(self) -> "ExportSource":
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None. An export lacks many kinds of keys."""
        prefix, rest = key[:1], key[1:]
        if len(rest) != 8:
            return None
        number = store_keys.read_number(rest)
        if prefix == store_keys.LEAF:
            found = self._leaves(number // TILE_WIDTH)
            place = number % TILE_WIDTH
            return found[place] if place < len(found) else None
        if prefix == store_keys.ATTACHED:
            return self._read(f"attached/{index_path(number)}")
        if prefix == store_keys.CERTIFICATE:
            return self._read(f"certificates/{number}")
        return None

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and values with start ≤ key < stop."""
        for prefix in (store_keys.ATTACHED, store_keys.CERTIFICATE, store_keys.LEAF):
            if start < bytes([prefix[0] + 1]) and prefix < stop:
                first = store_keys.read_number(start[1:9].ljust(8, b"\0")) if start > prefix else 0
                for number in self._numbers(prefix, first):
                    key = prefix + number.to_bytes(8, "big")
                    if key >= stop:
                        break
                    value = self.get(key) if start <= key else None
                    if value is not None:
                        yield key, value

    def damage(self) -> Iterable[tuple[str, str]]:
        """Return nothing: an export has no checksums of its own."""
        return ()

    def _numbers(self, prefix: bytes, first: int) -> Iterable[int]:
        """Return leaf indexes or heights that may exist, in order. Leaves begin with `first`.

        The checkpoint may claim any size. So a missing leaf ends the scan with an error, and only
        attachments that exist are looked for.
        """
        if prefix == store_keys.LEAF:
            return range(first, self._size)
        if prefix == store_keys.ATTACHED:
            folder = self._folder / "attached"
            return chain.from_iterable(_indexes(folder, depth) for depth in range(INDEX_GROUPS_MAX))
        folder = self._folder / "certificates"
        names = [path.name for path in folder.iterdir()] if folder.is_dir() else []
        return sorted(int(name) for name in names if re.fullmatch("[0-9]{1,19}", name))

    def _leaves(self, number: int) -> list[bytes]:
        if self._bundle[0] == number:
            return self._bundle[1]
        width = min(TILE_WIDTH, self._size - number * TILE_WIDTH)
        if width <= 0:
            return []
        data = self._read(entries_path(index=number, width=width))
        if data is None and width < TILE_WIDTH:
            data = self._read(entries_path(index=number))
        if data is None:
            name = entries_path(index=number, width=width)
            raise Unreadable(f"{self._folder} is incomplete: it lacks {name}", _AGAIN)
        try:
            found = parse_entries(data)[:width]
        except Malformed as error:
            raise Unreadable(f"{self._folder}: {error}", _AGAIN) from None
        if len(found) < width:
            raise Unreadable(f"{self._folder}: {len(found)} of {width} leaves in a bundle", _AGAIN)
        self._bundle = (number, found)
        return found

    def _read(self, name: str) -> bytes | None:
        try:
            return read_regular(self._folder / name, FILE_BYTES_MAX)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise Unreadable(f"{self._folder / name}: {error.strerror}") from None


def _indexes(folder: Path, depth: int, before: int = 0) -> Iterator[int]:
    """Yield the indexes that files spell so many folders below a folder (`index_path`), in order.

    before: the index that the folder's own path spells. Links to folders are not followed.
    """
    try:
        with os.scandir(folder) as found:
            entries = sorted(found, key=lambda entry: entry.name)
    except FileNotFoundError:
        return
    except OSError as error:
        raise Unreadable(f"{folder}: {error.strerror}") from None
    for entry in entries:
        if re.fullmatch("x[0-9]{3}" if depth else "[0-9]{3}", entry.name) is None:
            continue
        index = 1_000 * before + int(entry.name[-3:])
        if depth and entry.is_dir(follow_symlinks=False):
            yield from _indexes(folder / entry.name, depth - 1, index)
        elif not depth:
            yield index
