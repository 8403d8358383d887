"""The route that lists alerts about unusual exchanges."""

from fastapi import APIRouter

from common.statistics.anomalies import Alert
from node.web.handlers.alerts import find_alerts
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.schemas.alerts import AlertView
from node.web.http.authorization import DepartmentDep, Reader
from node.web.http.routing import StrictRoute

router = APIRouter(tags=["audit"], route_class=StrictRoute)


@router.get("/alerts")
def list_alerts(department: DepartmentDep, token: Reader) -> list[AlertView]:
    """List the anomalies of the last seven days, newest first.

    The rule `new-field` covers only the exchanges that this node served. The others cover all.
    """
    with open_snapshot(department) as view:
        anomalies = find_alerts(department, view)
    return [_alert_view(alert) for alert in anomalies if token.covers(alert.grant.dataset)]


def _alert_view(alert: Alert) -> AlertView:
    return AlertView(
        topic=alert.topic,
        responsible=alert.responsible,
        since_ms=alert.since_ms,
        observed=alert.number,
        baseline=alert.usual,
        total=alert.total,
        fields=list(alert.fields),
        **alert.grant._asdict(),
    )
