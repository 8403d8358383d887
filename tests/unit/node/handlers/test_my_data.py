"""`node.handlers.my_data`: departments that an access log does not cover."""

from types import SimpleNamespace
from typing import Any

from node.handlers.my_data import _ProviderResult, _report_unindexed_providers


def test_provider_without_first_index_is_reported_if_used_before_the_cutoff() -> None:
    first_use_ms = {"health": 1, "housing": 999, "transport": 1_001}
    indexer = SimpleNamespace(has_accesses=lambda name, until_ms: first_use_ms[name] < until_ms)
    portal: Any = SimpleNamespace(usage_indexer=indexer)
    log: Any = SimpleNamespace(until_ms=1_000)
    results = [_ProviderResult("health", log), *map(_ProviderResult, ("housing", "transport"))]
    _report_unindexed_providers(portal, results)
    assert [result.provider for result in results if result.missing] == ["housing"]
