"""Streams the XML parts of an XLSX or ODS file, with a limit on everything that it unpacks.

Namespaces are not resolved, because expat would copy a long URI into every name that uses it.
"""

import io
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from xml.etree.ElementTree import Element, TreeBuilder
from xml.parsers import expat
from zipfile import ZIP_DEFLATED, ZIP_STORED, ZipFile

from common.bounded_files import format_size
from node.gateway.sources import file_limits
from node.gateway.sources.file_limits import (
    DEPTH_MAX,
    ELEMENT_BYTES_MAX,
    UNPACKED_BASE_BYTES,
    UNPACKED_BYTES_MAX,
    UNPACKED_PER_FILE_BYTE,
    USE_CSV,
    LimitExceeded,
)
from node.gateway.sources.workbooks.sheet import ITEM_BYTES, MemoryBudget, TooLargeUnpacked

NAME_CHARACTERS_MAX = 100_000
"""Maximum total length of a part's distinct element and attribute names, which expat keeps."""

_CHUNK_BYTES = 64 * 1024
_DIRECTORY_ENTRY = b"PK\1\2"


def read_workbook_file(path: Path) -> bytes:
    """Return the content of a workbook in any format. Raises LimitExceeded."""
    file_limits.check_size(path, file_limits.WORKBOOK_BYTES_MAX, USE_CSV)
    with path.open("rb") as file:
        return file.read(path.stat().st_size)


def open_zip(content: bytes) -> ZipFile:
    """Open a ZIP file, unless its directory is too long. Raises LimitExceeded or BadZipFile."""
    entries = sum(
        content.count(_DIRECTORY_ENTRY, start, start + _CHUNK_BYTES + len(_DIRECTORY_ENTRY) - 1)
        for start in range(0, len(content), _CHUNK_BYTES)
    )
    file_limits.check_count(entries, file_limits.PARTS_MAX, "parts", USE_CSV)
    return ZipFile(io.BytesIO(content))


class Archive:
    """A ZIP file of XML parts. `names` lists them."""

    def __init__(self, content: bytes, budget: MemoryBudget) -> None:
        self._zip = open_zip(content)
        self._budget = budget
        allowed_bytes = UNPACKED_BASE_BYTES + UNPACKED_PER_FILE_BYTE * len(content)
        self._allowed_bytes = self._remaining_bytes = min(allowed_bytes, UNPACKED_BYTES_MAX)
        self.names = self._zip.namelist()

    def iter_elements(
        self,
        part: str,
        *,
        whole: Collection[str] = (),
        empty: Collection[str] = (),
        keep_prefixes: bool = False,
    ) -> Iterator[Element]:
        """Yield the selected elements of a part in order.

        Args:
            whole: The names of the elements to yield with their content.
            empty: The names of the elements to yield for their attributes. Each is charged to the
                budget, whereas the caller charges what it keeps of the others.
            keep_prefixes: Whether element names keep their prefix, as attribute names always do.

        Raises:
            InvalidFile: A size limit is exceeded.
            ValueError, ExpatError: No spreadsheet program would write the part.
        """
        info = self._zip.getinfo(part)
        if info.compress_type not in (ZIP_STORED, ZIP_DEFLATED):
            raise ValueError("zipfile unpacks other methods without a limit")
        parser = _Parser(whole, empty, keep_prefixes)
        with self._zip.open(info) as file:
            is_final = False
            while not is_final:
                chunk = file.read(_CHUNK_BYTES)
                is_final = not chunk
                self._remaining_bytes -= len(chunk)
                if self._remaining_bytes < 0:
                    raise TooLargeUnpacked(self._allowed_bytes, "XML")
                for element in parser.feed(chunk):
                    if element.tag in empty:
                        characters = sum(map(len, element.attrib.values()))
                        self._budget.spend(ITEM_BYTES + 4 * characters)
                    yield element


class _Parser:
    """Builds the tree of one part without Python code, and takes the finished elements out of it.

    Only the last child of an element can be unfinished, so it waits for the next chunk.
    """

    def __init__(self, whole: Collection[str], empty: Collection[str], keep_prefixes: bool) -> None:
        self._whole, self._empty, self._keep_prefixes = whole, empty, keep_prefixes
        builder = TreeBuilder()
        self._root = builder.start("", {})
        self._entered: set[Element] = set()
        self._held_bytes = 0
        self._names: dict[str, str] = {}
        self._expat = expat.ParserCreate(intern=self._names)
        self._expat.buffer_text = True
        self._expat.StartDoctypeDeclHandler = self._refuse_dtd
        self._expat.StartElementHandler = builder.start
        self._expat.EndElementHandler = builder.end
        self._expat.CharacterDataHandler = builder.data

    def feed(self, chunk: bytes) -> list[Element]:
        """Parse the next chunk, which is empty at the end, and return the selected elements."""
        self._held_bytes += len(chunk)
        self._expat.Parse(chunk, not chunk)
        if sum(map(len, self._names)) > NAME_CHARACTERS_MAX:
            raise _describe_excess(f"{NAME_CHARACTERS_MAX:,} characters of distinct names")
        selected: list[Element] = []
        self._take(self._root, selected, depth=1, is_finished=not chunk)
        if self._held_bytes > ELEMENT_BYTES_MAX:
            limit = format_size(ELEMENT_BYTES_MAX)
            raise LimitExceeded(f"it has a row or string of more than {limit} of XML; {USE_CSV}")
        return selected

    def _refuse_dtd(self, *_: object) -> None:
        raise ValueError("a DTD can define entities and default attributes")

    def _take(
        self, parent: Element, selected: list[Element], *, depth: int, is_finished: bool
    ) -> None:
        if depth > DEPTH_MAX:
            raise _describe_excess(f"{DEPTH_MAX} levels of nesting")
        finished = len(parent) if is_finished else max(0, len(parent) - 1)
        for index, child in enumerate(parent):
            self._remove_prefixes([child])
            if child.tag in self._whole:
                if index < finished:
                    self._remove_prefixes(child.iter())
                    selected.append(child)
                continue
            if child.tag in self._empty and child not in self._entered:
                selected.append(child)
            if len(child):
                self._take(child, selected, depth=depth + 1, is_finished=index < finished)
            if index < finished:
                self._entered.discard(child)
            else:
                self._entered.add(child)
        if finished:
            del parent[:finished]
            self._held_bytes = 0

    def _remove_prefixes(self, elements: Iterable[Element]) -> None:
        for element in () if self._keep_prefixes else elements:
            if ":" in element.tag:
                element.tag = element.tag.rpartition(":")[2]


def _describe_excess(limit: str) -> LimitExceeded:
    return LimitExceeded(f"it cannot be opened: its XML has more than {limit}; save it again")
