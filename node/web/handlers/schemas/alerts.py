"""The schema of an alert."""

from pydantic import BaseModel

from common.statistics.anomalies import Topic


class AlertView(BaseModel):
    """An anomaly in the last seven days, by the rules in `common/statistics/anomalies.py`.

    Attributes:
        responsible: The department that can explain it.
        observed: The measured value.
        baseline: The value that it is compared with. For `denials` and `unconfirmed`, a ratio of
            one in this many.
        total: The number of requests or responses that `observed` is part of, or 0.
        fields: The fields that were never requested before at this node. The provider's other
            nodes may have served them.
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
