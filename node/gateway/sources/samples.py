"""Reads the rows that the node's checks may see: the first of a table, or an API's test records."""

from collections.abc import Sequence

from contracts.catalogue import SourceField
from node.gateway.sources.base import (
    PROBE_TIMEOUT_S,
    SAMPLE_BYTES,
    SAMPLE_ROWS,
    SCAN_TIMEOUT_S,
    Row,
    Source,
)
from node.gateway.sources.files import FileSource


def read_sample(
    source: Source, fields: Sequence[SourceField], published: Sequence[SourceField] = ()
) -> list[Row]:
    """Read `fields` from a sample. `published` has all fields, if they differ. This call blocks."""
    rows: list[Row] = []
    # A file is slow because it is large or wide, never because a backend is down.
    timeout_s = SCAN_TIMEOUT_S if isinstance(source, FileSource) else PROBE_TIMEOUT_S
    for query in source.list_sample_queries(published or fields, SAMPLE_ROWS):
        rows += source.read(
            fields=fields,
            query=query,
            rows_max=SAMPLE_ROWS,
            bytes_max=SAMPLE_BYTES,
            timeout_s=timeout_s,
        ).rows
    return rows
