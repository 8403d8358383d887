"""Converts between files and the chunks of content to which an evidence bundle commits."""

import hashlib
import json
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec

from audit.proofs.format import BundleStatement, InvalidProof, parse_proof
from audit.proofs.verify import VerifiedProof
from cli.output import CommandError
from common.client import concordat_client
from contracts.exchanges import ROWS_MEDIA_TYPE
from contracts.services import parse_call
from ledger.errors import Malformed

ROWS_BYTES_MAX = 128 * 1024 * 1024
"""Maximum size of a query's result as JSON. By default, a provider releases at most 16 MiB."""

ROWS_ARRAYS_MAX = 2_000_000
"""Maximum number of rows in it, counting any array or object. The default is 10,000 rows."""


def read_content(path: Path, media_type: str) -> Iterator[bytes]:
    """Yield a file's chunks. For rows, it must be a JSON object of only `fields` and `rows`."""
    if media_type != ROWS_MEDIA_TYPE:
        with path.open("rb") as file:
            yield from iter(lambda: file.read(concordat_client.downloads.FILE_CHUNK_BYTES), b"")
        return
    with path.open("rb") as file:
        data = file.read(ROWS_BYTES_MAX + 1)
    if len(data) > ROWS_BYTES_MAX or sum(map(data.count, b"[{")) > ROWS_ARRAYS_MAX:
        raise CommandError(
            f"{path} exceeds {ROWS_BYTES_MAX} bytes or {ROWS_ARRAYS_MAX} rows, the limits for a "
            "query's result",
            "Pass the `fields` and `rows` of this exchange only.",
        )
    with suppress(ValueError, LookupError, TypeError, OverflowError, RecursionError):
        # Anything else yields nothing, and does not match.
        result = json.loads(data, object_pairs_hook=_parse_result)
        yield from concordat_client.commitments.encode_rows(result["fields"], result["rows"])


def _parse_result(members: list[tuple[str, Any]]) -> dict[str, Any]:
    """Reject other and repeated members, which a reader would take for released content."""
    if sorted(name for name, _ in members) != ["fields", "rows"]:
        raise ValueError("the members must be `fields` and `rows`")
    return dict(members)


def extract_content(data: bytes) -> bytes:
    """Return the content in a verified bundle as a file that `read_content` accepts."""
    bundle = parse_proof(data).statement
    assert isinstance(bundle, BundleStatement) and bundle.openings.response is not None
    chunks = bundle.openings.response.chunks or ()
    if bundle.openings.response.media_type != ROWS_MEDIA_TYPE:
        return b"".join(chunks)
    parts = [msgspec.msgpack.decode(chunk) for chunk in chunks]
    return concordat_client.bundles.encode_document(
        {"fields": parts[0][0], "rows": [row for _, rows in parts for row in rows]}
    )


def verify_body(bundle: VerifiedProof, path: Path) -> VerifiedProof:
    """Add to a verified bundle that a file was its call's request body, or raise InvalidProof."""
    try:
        call = parse_call((bundle.facts["query"] or "").encode())
    except Malformed:
        raise CommandError("the bundle discloses no call of a service", "Omit --body.") from None
    with path.open("rb") as file:
        if hashlib.file_digest(file, "sha256").hexdigest() != call.body_sha256:
            raise InvalidProof("call", "it had another body", remedy="Pass the exact bytes sent.")
    sentences = (*bundle.sentences, f"{path} is exactly the body of the request.")
    return replace(bundle, sentences=sentences, facts=bundle.facts | {"body": "matches"})
