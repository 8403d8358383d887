"""Small tables that spare a query from reading the whole history.

Rows are appended in the order of their block times, so DuckDB skips the row groups outside a
query's period. These tables have what such a query needs from other times:

    distant_outcomes   acknowledgements and voids without a receipt in the `SETTLEMENT_MS` before
                       them. The contracts accept both at any time, even before the receipt.
    used_versions      the grant versions and access modes that have receipts
    definitions        the records that define datasets, grants, tag keys and expiries
"""

# ruff: noqa: S608 (only constants are interpolated into SQL)

SETTLEMENT_MS = 3_600_000
"""Time within which nearly every receipt is acknowledged or voided."""

CREATE_STATEMENTS = (
    "CREATE TABLE IF NOT EXISTS distant_outcomes AS SELECT *, 0::BIGINT AS leaf_index "
    "FROM outcomes LIMIT 0",
    "CREATE TABLE IF NOT EXISTS used_versions (grant_id VARCHAR, version BIGINT, mode VARCHAR)",
    "CREATE TABLE IF NOT EXISTS definitions (leaf_index BIGINT, height BIGINT, kind VARCHAR)",
)

_NEW_RECORDS = "(FROM records WHERE leaf_index >= $leaf_index)"

UPDATE_STATEMENTS = (
    f"""INSERT INTO distant_outcomes
        SELECT o.*, leaf_index FROM outcomes o JOIN {_NEW_RECORDS} USING (record_id)
        ANTI JOIN (FROM receipts WHERE time_ms >= $time_ms - {SETTLEMENT_MS}) r
          ON r.exchange_id = o.exchange_id AND r.grant_id = o.grant_id
         AND r.time_ms BETWEEN o.time_ms - {SETTLEMENT_MS} AND o.time_ms
        WHERE o.kind <> 'denial' AND o.time_ms >= $time_ms""",
    """INSERT INTO used_versions
       SELECT grant_id, version, mode FROM receipt_lines WHERE leaf_index >= $leaf_index
       EXCEPT FROM used_versions""",
    f"""INSERT INTO definitions SELECT leaf_index, height, kind FROM {_NEW_RECORDS}
        WHERE split_part(kind, '.', 1) IN ('dataset', 'grant', 'emergency')
           OR kind IN ('subjects.key', 'retention.expire')""",
)
"""Add the rows for new records, the first of which has `$leaf_index` and `$time_ms`."""

IN_PERIOD = "time_ms >= $from_ms AND time_ms < $to_ms"

NEAR_PERIOD = f"""time_ms >= greatest($from_ms, 0)::BIGINT - {SETTLEMENT_MS}
                  AND time_ms < least($to_ms, {2**62})::BIGINT + {SETTLEMENT_MS}"""

PERIOD_OUTCOMES = f"""(
    SELECT o.*, leaf_index FROM (FROM outcomes WHERE kind <> 'denial' AND {NEAR_PERIOD}) o
    JOIN (FROM records WHERE {NEAR_PERIOD}) USING (record_id)
    UNION ALL FROM distant_outcomes WHERE NOT ({NEAR_PERIOD}))"""
"""A subquery that includes the acknowledgements and voids of the receipts in [$from_ms, $to_ms).

If an exchange was receipted twice, which is a finding, it may lack those of the other receipt.
"""
