"""`alert_lists`: a member cannot hide what the page must list."""

from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

from msgspec.structs import replace
from support.factories import START_MS
from support.usage_ledger import UsageLedger

from contracts.calendars import DAY_MS, MINUTE_MS
from contracts.emergencies import EmergencyConfirm, EmergencyReview, EmergencyStart
from contracts.limits import Limits
from node.replication.storage.ledger_view import LedgerView
from node.web.console.i18n import Translator
from node.web.console.views.alert_lists import AlertFilter, list_emergencies


def test_declarations_do_not_hide_a_verdict(tmp_path: Path) -> None:
    ledger = UsageLedger(tmp_path / "data")
    with closing(ledger.recorder):
        request = replace(
            ledger.grant_request("name"),
            valid_until_ms=START_MS + 60 * MINUTE_MS,
            limits=Limits(exchanges_max=1),
        )
        start = EmergencyStart(request, "a flood")
        grant_id = ledger.put("housing", "emergency.start", start)
        ledger.put("health", "emergency.confirm", EmergencyConfirm(grant_id))
        ledger.put("health", "emergency.review", EmergencyReview(grant_id, "unjustified", "dry"))
        for _ in range(2):
            ledger.put("housing", "emergency.start", start)
        translator = Translator("en", None)
        ctx = Mock(translator=translator, _=translator)
        ctx.department.usage_stats.lifetime_usage.return_value = {}
        selected = AlertFilter("", "", Mock(since_ms=0, until_ms=START_MS + DAY_MS))
        view = LedgerView(ledger.recorder.store)
        rows, _table = list_emergencies(ctx, view, selected, ledger.recorder.clock.time_ms)
    assert [(row.grant.grant_id, row.verdict) for row in rows[:1]] == [(grant_id, "unjustified")]
    assert len(rows) == 3
