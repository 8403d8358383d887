"""Schemas of alerts and inquiries."""

from pydantic import BaseModel, Field

from audit.reports.anomalies import Topic
from node.handlers.schemas.sharing import Hex32, Name, Reason, RequestModel


class AlertView(BaseModel):
    """An anomaly in the last seven days, by the rules in `audit/reports/anomalies.py`.

    Attributes:
        responsible: The department that can explain it.
        observed: The measured value.
        baseline: The value that it is compared with. For `denials` and `unconfirmed`, a ratio of
            one in this many.
        total: The number of requests or responses that `observed` is part of, or 0.
        fields: The fields that were never requested before.
    """

    topic: Topic
    responsible: str
    grant_id: str
    consumer: str
    provider: str
    dataset: str
    since_ms: int
    observed: int
    baseline: int
    total: int
    fields: list[str]


class InquiryBody(RequestModel):
    """An inquiry to a department.

    Attributes:
        topic: The topic of an alert from `GET /v1/alerts`, or any other name.
        grant_id: Null if the inquiry covers all grants with this anomaly.
        since_ms: When the anomaly began.
        reason: The question. Every member can read it, so it must not identify a person.
    """

    department: Name
    topic: Name
    grant_id: Hex32 | None = None
    since_ms: int = Field(ge=0, lt=2**53)
    reason: Reason


class InquiryReplyView(BaseModel):
    """The reply to an inquiry. `reason` is its text."""

    record_id: str
    reason: str
    actor: str
    time_ms: int


class InquiryView(BaseModel):
    """An inquiry between departments.

    Attributes:
        department: The department that it is addressed to.
        opened_by, actor, time_ms: Who opened it, and when.
        reply: Null until there is one.
    """

    inquiry_id: str
    department: str
    topic: str
    grant_id: str | None
    since_ms: int
    reason: str
    opened_by: str
    actor: str
    time_ms: int
    reply: InquiryReplyView | None


class InquiryPage(BaseModel):
    """A page of inquiries. `next` is the cursor of the next page, or null on the last."""

    items: list[InquiryView]
    next: str | None
