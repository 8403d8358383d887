"""Schemas of writes to a service."""

from typing import Literal

from pydantic import BaseModel, Field

from contracts.writes import Outcome
from node.web.handlers.schemas.sharing import Hex32


class WriteStatus(BaseModel):
    """The state of a write, according to the ledger."""

    write_id: Hex32
    grant_id: Hex32
    exchange_id: Hex32
    operation: str
    state: Literal["in-progress"] | Outcome
    status: int | None = Field(description="the service's HTTP status code, if it responded")
    may_repeat: bool = Field(description="whether a retry with the same key calls the service")
    requested_ms: int
    request_record: Hex32
    outcome_record: Hex32 | None
