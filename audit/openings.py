"""Openings of receipt commitments, which a provider discloses to an auditor.

A receipt hides its data subjects behind a Merkle root over their blinded tags (pseudonyms), and the
request behind a hash commitment to the fields and the query. An opening states the requested
fields. It can also reveal the tags, the fields about each, and the blinding factor, a random salt,
so that the auditor can recompute the root. If the auditor may see personal identifiers, it also
reveals the query and, for each identifier in it, a VRF proof that the tag belongs to it.

Tags are pseudonymous but linkable: they show whether two exchanges under one grant concerned the
same person, which can help to re-identify that person.

The format is JSON Lines. Any exchange software can write it, including a department's own
(docs/reference/formats.md, "Openings").
"""

from collections.abc import Iterable, Iterator
from typing import Annotated

import msgspec
from msgspec import Meta

from audit.proofs.format import HexId, JsonObject
from contracts.catalogue import FIELDS_MAX, FieldName
from contracts.exchanges import TagGroup, list_tags, subjects_root
from contracts.limits import round_up_count
from ledger.errors import Malformed

OPENING_BYTES_MAX = 16 * 1024 * 1024
"""Maximum length of one line."""


HexProof = Annotated[str, Meta(pattern=r"\A[0-9a-f]{160}\Z")]


class RequestOpening(JsonObject, frozen=True):
    """The opening of a receipt's request commitment.

    Attributes:
        proofs: For each identifier that the query names, the VRF proof of its tag
            (`contracts.subjects`).
    """

    fields: list[str]
    query: str
    request_blinding: HexId
    proofs: dict[str, HexProof]


class OpenedGroup(JsonObject, frozen=True):
    """Subject tags, in any order, and the sorted names of the fields about each of them.

    Attributes:
        further_fields: As in `TagGroup`.
    """

    fields: list[str]
    tags: list[HexId]
    further_fields: list[str] = []

    @classmethod
    def from_group(cls, group: TagGroup) -> OpenedGroup:
        """Convert a group to its JSON form."""
        tags = [tag.hex() for tag in group.tags]
        return cls(list(group.fields), tags, list(group.further_fields))

    def to_group(self) -> TagGroup:
        """Convert to the form from which a receipt's root is computed."""
        tags = tuple(map(bytes.fromhex, self.tags))
        return TagGroup(tuple(self.fields), tags, tuple(self.further_fields))


class Opening(JsonObject, frozen=True):
    """The opening of one exchange, disclosed by its provider.

    Attributes:
        subjects: The subject tags, without duplicates, grouped by the fields about them.
        blinding: The blinding factor of the receipt's tags, or None if they are not disclosed.
        request: The opened request, if the auditor may see personal identifiers.
        fields: The fields or operations that were requested or filtered on, or None if the provider
            does not know them.
    """

    exchange_id: HexId
    grant_id: HexId
    subjects: list[OpenedGroup]
    blinding: HexId | None
    request: RequestOpening | None = None
    fields: Annotated[list[FieldName], Meta(max_length=FIELDS_MAX)] | None = None

    def opens(self, first_ledger_id: bytes, root: bytes) -> bool:
        """Return True if a receipt's `subjects_root` commits to the tags and their fields."""
        if root == bytes(32):
            return not any(group.tags for group in self.subjects)
        return root == self.compute_root(first_ledger_id)

    def compute_root(self, first_ledger_id: bytes) -> bytes | None:
        """Return the 32-byte root of the tags and their fields, or None if they are undisclosed."""
        if self.blinding is None:
            return None
        groups = [group.to_group() for group in self.subjects]
        count = round_up_count(len(list_tags(groups)))
        return subjects_root(first_ledger_id, bytes.fromhex(self.blinding), groups, count=count)

    def to_line(self) -> bytes:
        """Encode the opening as one JSON line, including the newline."""
        return msgspec.json.encode(self) + b"\n"


_DECODER = msgspec.json.Decoder(Opening)


def parse_opening(line: bytes) -> Opening:
    """Parse one JSON line, or raise Malformed."""
    if len(line) > OPENING_BYTES_MAX:
        raise Malformed("opening", f"more than {OPENING_BYTES_MAX} bytes in a line")
    try:
        return _DECODER.decode(line)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise Malformed("opening", str(error)) from None


def parse_openings(lines: Iterable[bytes]) -> Iterator[Opening]:
    """Parse JSON lines, skipping blank ones. Raises Malformed with the line number."""
    for number, line in enumerate(lines, start=1):
        if not line.strip():
            continue
        try:
            yield parse_opening(line)
        except Malformed as error:
            raise Malformed("opening", f"line {number}: {error.why}") from None
