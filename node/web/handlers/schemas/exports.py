"""Schemas for export jobs."""

from typing import Annotated, Literal

from pydantic import BaseModel, Field

from node.web.handlers.schemas.exchanges import ExchangeFailure, GrantSelectionBody
from node.web.handlers.schemas.sharing import (
    FieldName,
    Hex32,
)

_SinceText = Annotated[str, Field(min_length=1, max_length=200)]
_SinceInteger = Annotated[int, Field(ge=-(2**63), lt=2**63)]


class ExportRequestBody(GrantSelectionBody):
    """A request for all rows that a grant covers, as one file.

    Attributes:
        fields: Null means all granted fields.
        since: A value of the dataset's change column. Exports only the rows changed since then.
        actor: Pseudonym of the acting official. Only an `app` token may state one.
    """

    case: str = Field(min_length=1, max_length=200)
    format: Literal["parquet", "csv"]
    fields: list[FieldName] | None = Field(None, min_length=1, max_length=256)
    since: _SinceText | _SinceInteger | None = None
    actor: str | None = Field(None, min_length=1, max_length=200)


class ExportFile(BaseModel):
    """A verified file, and the location of its receipt.

    Attributes:
        rows: The exact number of rows, as the provider states it. The receipt rounds it up.
        content_root: Merkle root of the file's chunks (docs/reference/formats.md).
        response_blinding: Opens the receipt's commitment to the media type and the file.
        request_blinding: Opens its commitment to the fields and the query.
    """

    exchange_id: Hex32
    media_type: str
    fields: list[str]
    rows: int = Field(json_schema_extra={"format": "int64"})
    size_bytes: int = Field(json_schema_extra={"format": "int64"})
    content_root: Hex32
    receipt_record: Hex32
    height: int
    leaf_index: int
    response_blinding: Hex32
    request_blinding: Hex32


class ExportView(BaseModel):
    """An export job.

    Attributes:
        grant_version: The version under which the provider served the file. Null unless the job
            is ready.
        row_filter_digest: The digest of that version's row filter. Null unless the job is ready.
        state: `preparing` while the provider reads its source and has the receipt certified,
            `transferring` while this node receives the file, then `ready` or `failed`.
        received_bytes: How much of the file this node has received.
        total_bytes: Size of the file. Null until the provider releases it.
        expires_at_ms: When this node deletes the job. Null until it is ready or has failed.
        file: Null unless the job is ready.
        error: Null unless the job has failed.
        warnings: What the file leaves out, as the provider states it: with `since`, rows whose
            change column is null. Empty unless the job is ready.
    """

    export_id: Hex32
    grant_id: Hex32
    grant_version: int | None
    row_filter_digest: Hex32 | None
    state: Literal["preparing", "transferring", "ready", "failed"]
    received_bytes: int = Field(json_schema_extra={"format": "int64"})
    total_bytes: int | None = Field(json_schema_extra={"format": "int64"})
    expires_at_ms: int | None = Field(json_schema_extra={"format": "int64"})
    file: ExportFile | None
    error: ExchangeFailure | None
    warnings: list[str]
