"""Streams the XML parts of an XLSX or ODS file, with a limit on everything that it unpacks.

Namespaces are not resolved, because expat would copy a long URI into every name that uses it.
"""

import io
from collections.abc import Collection, Iterator
from xml.etree.ElementTree import Element, TreeBuilder
from xml.parsers import expat
from zipfile import ZIP_DEFLATED, ZIP_STORED, ZipFile

from node.gateway.sources.file_tables import InvalidFile
from node.gateway.sources.workbooks.sheet import ITEM_BYTES, TOO_LARGE, MemoryBudget

UNPACKED_BASE_BYTES, UNPACKED_PER_FILE_BYTE = 16 * 1024 * 1024, 200
"""The XML that any workbook may have, and what each byte of its file adds to that."""

UNPACKED_BYTES_MAX = 1024 * 1024 * 1024
"""Upper limit on the XML of any workbook. A part counts each time that it is read."""

ELEMENT_BYTES_MAX = 2 * 1024 * 1024
"""Maximum size of the XML that is held at once, such as a row or a shared string."""

DEPTH_MAX = 100
"""Maximum nesting of elements."""

NAME_CHARACTERS_MAX = 100_000
"""Maximum total length of a part's distinct element and attribute names, which expat keeps."""

_CHUNK_BYTES = 64 * 1024


class Archive:
    """A ZIP file of XML parts. `names` lists them."""

    def __init__(self, content: bytes, budget: MemoryBudget) -> None:
        self._zip = ZipFile(io.BytesIO(content))
        self._budget = budget
        allowed_bytes = UNPACKED_BASE_BYTES + UNPACKED_PER_FILE_BYTE * len(content)
        self._remaining_bytes = min(allowed_bytes, UNPACKED_BYTES_MAX)
        self.names = self._zip.namelist()

    def iter_elements(
        self,
        part: str,
        *,
        whole: Collection[str] = (),
        empty: Collection[str] = (),
        keep_prefixes: bool = False,
    ) -> Iterator[Element]:
        """Yield the selected elements of a part in order, and charge each to the budget.

        Args:
            whole: The names of the elements to yield with their content.
            empty: The names of the elements to yield with only their attributes.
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
                    raise InvalidFile(TOO_LARGE)
                for element in parser.feed(chunk):
                    characters = sum(map(len, element.attrib.values()))
                    self._budget.spend(ITEM_BYTES + 4 * characters)
                    yield element


class _Parser:
    """Builds the selected elements of one part, and drops everything else."""

    def __init__(self, whole: Collection[str], empty: Collection[str], keep_prefixes: bool) -> None:
        self._whole, self._empty, self._keep_prefixes = whole, empty, keep_prefixes
        self._finished: list[Element] = []
        self._builder: TreeBuilder | None = None
        self._depth = self._builder_depth = self._held_bytes = 0
        self._names: dict[str, str] = {}
        self._expat = expat.ParserCreate(intern=self._names)
        self._expat.buffer_text = True
        self._expat.StartDoctypeDeclHandler = self._refuse_dtd
        self._expat.StartElementHandler = self._start
        self._expat.EndElementHandler = self._end
        self._expat.CharacterDataHandler = self._add_text

    def feed(self, chunk: bytes) -> list[Element]:
        """Parse the next chunk, which is empty at the end, and return the finished elements."""
        self._held_bytes += len(chunk)
        self._expat.Parse(chunk, not chunk)
        if self._held_bytes > ELEMENT_BYTES_MAX:
            raise InvalidFile(
                f"it has a row or string of more than {ELEMENT_BYTES_MAX} bytes of XML; save the "
                "table as CSV"
            )
        if sum(map(len, self._names)) > NAME_CHARACTERS_MAX:
            raise ValueError("too many names")
        finished, self._finished = self._finished, []
        return finished

    def _refuse_dtd(self, *_: object) -> None:
        raise ValueError("a DTD can define entities and default attributes")

    def _start(self, name: str, attributes: dict[str, str]) -> None:
        self._depth += 1
        if self._depth > DEPTH_MAX:
            raise ValueError("nested too deeply")
        tag = name if self._keep_prefixes else name.rpartition(":")[2]
        if self._builder is None and tag in self._whole:
            self._builder, self._builder_depth = TreeBuilder(), self._depth
        if self._builder is not None:
            self._builder.start(tag, attributes)
        elif tag in self._empty:
            self._finished.append(Element(tag, attributes))

    def _add_text(self, text: str) -> None:
        if self._builder is not None:
            self._builder.data(text)

    def _end(self, name: str) -> None:
        if self._builder is not None:
            element = self._builder.end(name if self._keep_prefixes else name.rpartition(":")[2])
            if self._depth == self._builder_depth:
                self._finished.append(element)
                self._builder = None
        if self._builder is None:
            self._held_bytes = 0
        self._depth -= 1
