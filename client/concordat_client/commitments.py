"""Verifies a request and its rows against a receipt's commitments (formats.md, parts 2 and 11).

The provider sends rows in chunks, and the receipt commits to their media type and Merkle root.
The exchange result carries the blinding values that open the commitments.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgpack

from .errors import InvalidProof
from .hashing import digest, merkle_root
from .models import ExchangeResult, ExportResult, Value

ROWS_MEDIA_TYPE = "application/vnd.concordat.rows+msgpack"

CHUNK_BYTES = 262_144
"""A chunk ends with the first row that brings its size to at least this many bytes."""


def commit(first_ledger_id: bytes, role: str, blinding: bytes, content: bytes) -> bytes:
    """Compute the 32-byte commitment to `content` in a role, such as "request"."""
    prefix = f"concordat/commitment/v1\x00{role}\x00".encode()
    return digest(prefix, first_ledger_id, blinding, content)


def verify_response_commitment(result: ExchangeResult, receipt: dict[str, Any]) -> None:
    """Verify that a result has exactly the rows that its receipt commits to.

    Raises:
        InvalidProof: The rows differ, or the opening is malformed.
    """
    chunks = encode_rows(result.fields, result.rows)
    if not _opens_response(receipt, result.response_blinding, ROWS_MEDIA_TYPE, merkle_root(chunks)):
        raise InvalidProof("the rows do not match the receipt's commitment")


def encode_rows(fields: Sequence[str], rows: Iterable[Sequence[Value]]) -> list[bytes]:
    """Encode the result of a query as the chunks to which its receipt commits."""
    return [msgpack.packb([fields, part]) for part in _split_into_chunks(rows)]


def verify_file_commitment(result: ExportResult, receipt: dict[str, Any]) -> None:
    """Verify that a receipt commits to an export's `media_type` and `content_root`.

    The caller must check that the file has this root.

    Raises:
        InvalidProof: The receipt commits to other content, or the opening is malformed.
    """
    root = bytes.fromhex(result.content_root)
    if not _opens_response(receipt, result.response_blinding, result.media_type, root):
        raise InvalidProof("the file does not match the receipt's commitment")
    if not 0 <= result.rows <= receipt["rows"]:
        raise InvalidProof("the number of rows contradicts the receipt")


def _opens_response(receipt: dict[str, Any], opening: str, media_type: str, root: bytes) -> bool:
    try:
        blinding = bytes.fromhex(opening)
    except TypeError, ValueError:
        raise InvalidProof("the node sent no valid opening of the response commitment") from None
    first_ledger_id = bytes.fromhex(receipt["first_ledger_id"])
    content = msgpack.packb([media_type, root])
    return bool(commit(first_ledger_id, "response", blinding, content).hex() == receipt["response"])


def _split_into_chunks(rows: Iterable[Sequence[Value]]) -> list[list[Sequence[Value]]]:
    """Split rows as the provider does. An empty result has one empty chunk."""
    chunks: list[list[Sequence[Value]]] = [[]]
    size_bytes = 0
    for row in rows:
        if size_bytes >= CHUNK_BYTES:
            chunks.append([])
            size_bytes = 0
        chunks[-1].append(row)
        size_bytes += sum(len(value.encode()) + 3 if isinstance(value, str) else 9 for value in row)
    return chunks


def verify_request_commitment(
    result: ExchangeResult | ExportResult,
    query: Mapping[str, Any],
    fields: Sequence[str] | None,
    receipt: dict[str, Any],
) -> None:
    """Verify that a result and its receipt belong to this query and these fields.

    Args:
        fields: The requested fields. None or empty means all granted fields.

    Raises:
        InvalidProof: The receipt commits to a different request.
    """
    canonical_query = json.dumps(json.loads(json.dumps(query)), ensure_ascii=False, sort_keys=True)
    content = msgpack.packb([result.fields, canonical_query.encode("utf-8", "surrogatepass")])
    try:
        blinding = bytes.fromhex(result.request_blinding)
    except TypeError, ValueError:
        raise InvalidProof("the node sent no valid opening of the request commitment") from None
    first_ledger_id = bytes.fromhex(receipt["first_ledger_id"])
    has_other_fields = bool(fields) and list(fields or ()) != result.fields
    if (
        has_other_fields
        or commit(first_ledger_id, "request", blinding, content).hex() != receipt["request"]
    ):
        raise InvalidProof("the result belongs to another query")
