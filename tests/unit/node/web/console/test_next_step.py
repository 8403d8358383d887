"""`next_step`: the step follows from the whole catalogue."""

from unittest.mock import Mock

import pytest

from node.web.console import next_step
from node.web.console.next_step import NextStep, find_next_step


def test_many_own_datasets_do_not_hide_those_of_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(next_step, "get_active_departments", lambda _: ("health", "housing"))
    monkeypatch.setattr(next_step, "is_internal", lambda *_: False)
    ctx, view = Mock(), Mock()
    ctx.token.role, ctx.department.name, ctx.department.sources.datasets = "steward", "health", ()
    ctx.open_grants.involving.return_value = ()
    own, other = Mock(publisher="health"), Mock(publisher="housing")
    view.iter_offered_datasets.return_value = [*[own] * 1_000, other]
    assert find_next_step(ctx, view) == NextStep("request")
