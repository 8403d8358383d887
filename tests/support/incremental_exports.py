"""Runs an incremental export of a source, for tests of its warning."""

from pathlib import Path

from contracts.catalogue import Condition, Query, SourceField
from node.gateway.exchange.provider.export_adapter import ExportAdapter
from node.gateway.exchange.spool import Spool
from node.gateway.sources.base import Source

SINCE = {"integer": 9, "date": "2024-06-01", "timestamp": "2024-06-01T00:00:00"}


def export_warning(source: Source, field_type: str, *row_filter: Condition) -> str:
    """Export the rows in which the field `changed` is at least SINCE. Return the warning, or ""."""
    changed = SourceField("changed", field_type, is_change_field=True)
    adapter = ExportAdapter(
        source,
        fields=[SourceField("id", "integer")],
        query=Query(
            (Condition(changed, ">=", SINCE[field_type]),),
            select_all=True,
            published=(SourceField("id", "integer"), changed),
        ),
        row_filter=row_filter,
        file_format="csv",
        timeout_s=60,
    )
    result = Spool(Path(), bytes_max=2**26).begin(owner=("tests",))  # a small file stays in memory
    adapter.fetch(result)
    result.discard()
    return "".join(adapter.warnings)
