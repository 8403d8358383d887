"""Openings: the content of receipts' commitments, which a provider shows to an auditor.

They come as one JSON object a line. A receipt commits to its data subjects (a root over blinded
tags) and to the request (a commitment to fields and query). An opening shows the tags and their
blinding. If the auditor may see people's identifiers, it also shows the query, with the proofs of
the tags of the persons whom it names. A tag has no name in it, but it can help somebody to guess
the person: it shows if two exchanges under one grant were about the same one. Any exchange software
can write this format, a node's or a department's own (docs/reference/formats.md, "Openings").
"""

from collections.abc import Iterable, Iterator
from typing import Annotated

import msgspec
from msgspec import Meta

from audit.proofs.format import HexId, JsonObject
from ledger.errors import Malformed

OPENING_BYTES_MAX = 16 * 1024 * 1024
"""Limit of one line, in bytes."""


HexProof = Annotated[str, Meta(pattern=r"\A[0-9a-f]{160}\Z")]


class Asked(JsonObject, frozen=True):
    """The request, as its commitment contains it.

    proofs: of the tags of the subjects whom the query names, by identifier (`contracts.subjects`).
    """

    fields: list[str]
    query: str
    request_blinding: HexId
    proofs: dict[str, HexProof]


class Opening(JsonObject, frozen=True):
    """One exchange of the provider that shows it.

    tags: each once, in any order. blinding: of the receipt's tags.
    """

    exchange_id: HexId
    grant_id: HexId
    tags: list[Annotated[str, Meta(pattern=r"\A[0-9a-f]{64}\Z")]]
    blinding: HexId
    asked: Asked | None = None

    def to_line(self) -> bytes:
        """Return the opening as a line with its line feed."""
        return msgspec.json.encode(self) + b"\n"


_OPENING = msgspec.json.Decoder(Opening)


def parse_opening(line: bytes) -> Opening:
    """Parse an opening from its line. Raises Malformed."""
    if len(line) > OPENING_BYTES_MAX:
        raise Malformed("opening", f"more than {OPENING_BYTES_MAX} bytes in a line")
    try:
        return _OPENING.decode(line)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise Malformed("opening", str(error)) from None


def parse_openings(lines: Iterable[bytes]) -> Iterator[Opening]:
    """Parse openings from lines, without empty ones. Raises Malformed with the line's number."""
    for number, line in enumerate(lines, start=1):
        if not line.strip():
            continue
        try:
            yield parse_opening(line)
        except Malformed as error:
            raise Malformed("opening", f"line {number}: {error.why}") from None
