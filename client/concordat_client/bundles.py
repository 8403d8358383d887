"""Verifies an exchange's evidence bundle (formats.md, part 15), and saves it with the content."""

import base64
import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import httpx2

from .commitments import encode_rows
from .downloads import FILE_CHUNK_BYTES, Download
from .encoding import read_file
from .errors import InvalidProof, NewerVersion
from .models import ExchangeResult, ExportResult
from .proofs import check_proof, verify_bundle_receipt
from .trust import Anchor, TrustRoot

EMBEDDED_BYTES_MAX = 16 * 1024 * 1024
"""Larger content stays in a separate file."""


def encode_document(document: Any) -> bytes:
    """Encode a proof file as canonical JSON."""
    return json.dumps(document, indent=1, ensure_ascii=False).encode() + b"\n"


def check_bundle(
    proof: bytes, exchange_id: str | None, trust: TrustRoot, trusted: Sequence[Anchor]
) -> NewerVersion | None:
    """Verify a node's bundle of an exchange, or of any write if `exchange_id` is None.

    Returns:
        None, or the error if only a newer client can verify more than the exchange's receipt.

    Raises:
        ConcordatError: As in `check_proof`.
    """
    newer = None
    try:
        found = check_proof(proof, trust, trusted).facts["exchange_id"]
    except NewerVersion as error:
        match bundle := json.loads(proof):
            case {"statement": {"openings": {"response": dict()}}} if exchange_id is not None:
                found, newer = verify_bundle_receipt(bundle, trust)["exchange_id"].hex(), error
            case _:
                raise
    if exchange_id not in (None, found):
        raise InvalidProof("it is not about the requested exchange")
    return newer


def write_bundle(
    path: Path, bundle: Any, result: ExchangeResult | ExportResult | httpx2.Response | None
) -> Path | None:
    """Write a bundle with the content of `result`. Return the content's file if it is separate."""
    separate, chunks = None, None
    if isinstance(result, ExportResult) and result.size_bytes > EMBEDDED_BYTES_MAX:
        separate = result.path
    elif isinstance(result, ExchangeResult):
        chunks = encode_rows(result.fields, result.rows)
        data = encode_document({"fields": result.fields, "rows": result.rows})
    elif result is not None:
        data = read_file(result.path) if isinstance(result, ExportResult) else result.content
        chunks = [data[i : i + FILE_CHUNK_BYTES] for i in range(0, len(data), FILE_CHUNK_BYTES)]
    if chunks is not None and sum(map(len, chunks)) > EMBEDDED_BYTES_MAX:
        separate = path.with_name(f"{path.name}.content")
        _write_file(separate, data)
    elif chunks is not None:
        encoded = [base64.b64encode(chunk).decode() for chunk in chunks]
        bundle["statement"]["openings"]["response"]["chunks"] = encoded
    _write_file(path, encode_document(bundle))
    return separate


def _write_file(path: Path, data: bytes) -> None:
    with Download(path) as file:
        file.write(data)
        file.commit()
