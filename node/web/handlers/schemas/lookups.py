"""Schemas for preparing the lookups of many numbers."""

from typing import Annotated, Any

from pydantic import BaseModel, Field

from contracts.catalogue import VALUES_MAX
from node.web.handlers.schemas.exchanges import GrantSelectionBody
from node.web.handlers.schemas.sharing import (
    FieldName,
)


class LookupPlanBody(GrantSelectionBody):
    """Numbers to look up. The grant is chosen as for an exchange.

    Attributes:
        by: The field that holds the numbers. Null means the primary subject field.
        where: Conditions on other fields, which are only validated.
        fields: Null means all granted fields.
    """

    by: FieldName | None = None
    where: dict[str, Any] = Field(default_factory=dict)
    fields: list[FieldName] | None = Field(None, min_length=1, max_length=256)
    numbers: list[Annotated[str, Field(max_length=256)]] = Field(max_length=VALUES_MAX)


class LookupPlan(BaseModel):
    """What an application needs to know to look up these numbers in batches.

    Attributes:
        by: The field that holds the numbers.
        fields: The requested fields, or else all granted ones.
        is_number_granted: Whether rows may contain `by`. If not, only a request for a single number
            shows whose they are.
        rate_window_ms: The window of the grant's rate limit, or null if it has none.
        number_format: How to correct a malformed number.
        numbers: For each number, its spelling in a query, or null if it is malformed.
    """

    by: str
    fields: list[str]
    is_number_granted: bool
    rate_window_ms: int | None
    number_format: str
    numbers: list[str | None]
