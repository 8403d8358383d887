"""Adds an exchange's content to its evidence bundle (formats.md, part 15), and saves it."""

import base64
import json
from pathlib import Path
from typing import Any

import httpx2

from .commitments import encode_rows
from .downloads import FILE_CHUNK_BYTES, Download
from .encoding import read_file
from .models import ExchangeResult, ExportResult

EMBEDDED_BYTES_MAX = 16 * 1024 * 1024
"""Larger content stays in a separate file."""


def encode_document(document: Any) -> bytes:
    """Encode a proof file as canonical JSON."""
    return json.dumps(document, indent=1, ensure_ascii=False).encode() + b"\n"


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
