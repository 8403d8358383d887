"""Schemas for requests for data, their results and their history."""

from typing import Any

from pydantic import BaseModel, Field

from contracts.exchanges import ActorKind
from node.gateway.exchange.vault.restore_state import VaultGap
from node.web.handlers.schemas.sharing import (
    DatasetName,
    FieldName,
    Hex32,
    InclusionView,
    RequestModel,
    ShortId,
    TermName,
)


class GrantSelectionBody(RequestModel):
    """The members with which a request for data selects its grant."""

    # OpenAPI has only a subclass's own docstring, so these fields describe themselves.
    dataset: DatasetName | None = Field(
        default=None, description="As publisher/name. The node chooses the application's grant."
    )
    grant_id: ShortId | None = Field(
        default=None, description="An ID or an unambiguous prefix, instead of the node's choice."
    )
    purpose: TermName | None = Field(
        default=None, description="Selects among the grants. One for another purpose is denied."
    )
    description: str | None = Field(
        default=None, max_length=300, description="Selects only a grant with this description."
    )
    row_filter_digest: Hex32 | None = Field(
        default=None, description="The request is refused under any other row filter."
    )


class ExchangeRequestBody(GrantSelectionBody):
    """A request for data under a grant.

    Attributes:
        query: See docs/reference/http-api.md.
        fields: Null means all granted fields.
        actor: Pseudonym of the acting official. Only an `app` token may state one.
    """

    case: str = Field(min_length=1, max_length=200)
    query: dict[str, Any] = Field(default_factory=dict)
    fields: list[FieldName] | None = Field(None, min_length=1, max_length=256)
    actor: str | None = Field(None, min_length=1, max_length=200)


class SubtreeRoots(BaseModel):
    """Complete subtrees that cover a Merkle tree from left to right.

    Attributes:
        levels: A subtree of level n has 2^n leaves.
        hashes: Their roots, in Base64.
    """

    levels: list[int]
    hashes: list[str]


class ReceiptProof(BaseModel):
    """What a client needs to verify that a receipt is on the certified ledger.

    Attributes:
        raw: The signed bytes of the receipt's record with its attachment, in Base64.
        inclusion: The record's inclusion proof in the checkpoint's tree.
        checkpoint: The latest certificate as a signed note.
        subtrees: They prove that the checkpoint extends the client's.
    """

    raw: str
    inclusion: InclusionView
    checkpoint: str
    subtrees: SubtreeRoots


class ExchangeResult(BaseModel):
    """Verified data, and the location of its receipt.

    Attributes:
        grant_version: The version under which the provider served the rows.
        row_filter_digest: The digest of that version's row filter, even if it is empty.
        next: `start` for the next page of a large result, under the same receipt.
        response_blinding: Opens the receipt's commitment to the rows.
        request_blinding: Opens its commitment to the fields and the query.
        proof: Only in the first page, if the request has the header `Concordat-Proof-From`.
    """

    exchange_id: Hex32
    grant_id: Hex32
    grant_version: int
    row_filter_digest: Hex32
    fields: list[str]
    rows: list[list[str | int | bool | None]]
    receipt_record: Hex32
    height: int
    leaf_index: int
    next: int | None = None
    response_blinding: Hex32
    request_blinding: Hex32
    proof: ReceiptProof | None = Field(default=None, exclude_if=lambda proof: proof is None)


class ExchangeFailure(BaseModel):
    """Why an exchange returned no data. See docs/reference/errors.md for `code`."""

    code: str
    detail: str
    remedy: str


class ExchangeSummary(BaseModel):
    """An exchange that this node requested.

    Attributes:
        receipt_record: Null if the exchange was denied without a receipt.
        height: The receipt's block, or 0.
        time_ms: Time of the receipt's record, or else of the request.
        actor: The official whom an application named, or else the name of the token.
        actor_kind: `authenticated` if the official used her own token, `named` if an application
            named her, or `application` if it named nobody.
        application: The requesting application, or null for a steward.
        blindings: Open the receipt's commitments to the request, response, case and actor.
        failure: Null if the data was received.
    """

    exchange_id: Hex32
    grant_id: Hex32
    dataset: str
    receipt_record: Hex32 | None
    height: int
    time_ms: int
    case: str
    actor: str
    actor_kind: ActorKind
    application: str | None
    fields: list[str]
    query: dict[str, Any]
    blindings: dict[str, Hex32]
    failure: ExchangeFailure | None = None


class ExchangePage(BaseModel):
    """A page of exchanges. `next` is the cursor of the next page, or null on the last.

    Attributes:
        gaps: The list is incomplete for these times, because the node was restored from a backup.
        other_nodes: The department's other nodes. The list lacks the exchanges that they requested.
    """

    gaps: list[VaultGap]
    other_nodes: list[Hex32]
    items: list[ExchangeSummary]
    next: str | None
