"""Reads the rows that the node's checks may see: the first of a table, or an API's test records."""

from collections.abc import Sequence

from contracts.catalogue import SourceField
from node.gateway.sources.base import PROBE_TIMEOUT_S, SAMPLE_BYTES, SAMPLE_ROWS, Row, Source


def read_sample(
    source: Source, fields: Sequence[SourceField], published: Sequence[SourceField] = ()
) -> list[Row]:
    """Read `fields` from a sample. `published` has all fields, if they differ. This call blocks."""
    rows: list[Row] = []
    for query in source.list_sample_queries(published or fields, SAMPLE_ROWS):
        rows += source.read(
            fields=fields,
            query=query,
            rows_max=SAMPLE_ROWS,
            bytes_max=SAMPLE_BYTES,
            timeout_s=PROBE_TIMEOUT_S,
        ).rows
    return rows
