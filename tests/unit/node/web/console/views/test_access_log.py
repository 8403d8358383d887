"""`access_log`: the page keeps to the datasets of the user's token."""

from unittest.mock import Mock

import pytest

from common.statistics.usage_stats import GrantNames, GrantUsage, Usage
from node.web.console.views import access_log


def test_failing_grants_are_limited_to_the_tokens_datasets(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("get_period_choice", "build_usage_table"):
        monkeypatch.setattr(access_log, name, Mock())
    monkeypatch.setattr(access_log, "get_breakdown", Mock(return_value=[]))
    usages = [
        GrantUsage(GrantNames("00", "housing", "health", dataset), (), Usage(failed=1), {})
        for dataset in ("health/beds", "health/patients")
    ]
    ctx = Mock(query={})
    ctx.token.covers = lambda dataset: dataset == "health/beds"
    ctx.department.usage_stats.summary.return_value = usages
    access_log.PAGES[0].handler(ctx)
    assert list(ctx.render.call_args.kwargs["failing"]) == usages[:1]
