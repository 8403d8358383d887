"""Builds the table `requested_fields` from a provider's openings.

The ledger shows which fields were granted, and only an opening shows which were requested. The
table keeps neither identifiers nor tags. It is a separate database in the mirror's directory,
because unlike the other tables it cannot be rebuilt from the ledger. `requested_field_counts` has
its totals by grant, so that a report need not read it.
"""

# ruff: noqa: S608 (only constants are interpolated into SQL)

import json
import tempfile
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from audit.openings import Opening
from audit.sql.database import Database, QueryError
from audit.sql.derived_tables import IN_PERIOD

REQUESTED_FIELDS_FILE = Path("openings", "requested_fields.duckdb")
"""The table's path within a mirror."""

_MATCH_SQL = f"""
CREATE OR REPLACE TEMP TABLE matched AS
WITH receipted AS (
  -- Subject leaves also list the fields of a row filter, which nobody requested, and those of a
  -- reported exchange only repeat the provider's statement.
  SELECT exchange_id, grant_id, provider, l.version, r.time_ms, subjects_root,
         NOT reported AND v.row_filter = '' AS is_provable
  FROM (FROM receipts WHERE {IN_PERIOD} AND $grant IN (grant_id, '')) r
  JOIN (FROM receipt_lines WHERE {IN_PERIOD} AND $grant IN (grant_id, '')) l
    USING (record_id, grant_id)
  JOIN grant_versions v USING (grant_id, version) JOIN grants USING (grant_id))
SELECT exchange_id, grant_id, provider, version, time_ms,
       if(is_provable, all_fields, stated_fields) AS fields,
       CASE WHEN provider IS NULL THEN 'without_receipt'
            WHEN root NOT NULL -- see `Opening.opens`
             AND if(subjects_root = repeat('0', 64), has_tags, root <> subjects_root)
            THEN 'mismatched'
            WHEN stated_fields IS NULL THEN 'without_fields'
            WHEN is_provable AND is_committed THEN 'verified' ELSE 'stated' END AS result
FROM read_json($path, format = 'newline_delimited', columns = {{
       number: BIGINT, exchange_id: VARCHAR, grant_id: VARCHAR, root: VARCHAR, has_tags: BOOLEAN,
       stated_fields: VARCHAR, all_fields: VARCHAR, is_committed: BOOLEAN}})
LEFT JOIN receipted USING (exchange_id, grant_id)
QUALIFY row_number() OVER ( -- a dishonest provider can give several receipts one id
  PARTITION BY number ORDER BY result = 'mismatched', time_ms DESC) = 1"""

_SELECT_CHANGES_SQL = f"""
CREATE OR REPLACE TEMP TABLE changes AS
WITH best AS (
  SELECT exchange_id, grant_id, version, time_ms, fields, result = 'verified' AS verified
  FROM matched WHERE result IN ('verified', 'stated')
  QUALIFY row_number() OVER (
    PARTITION BY exchange_id, grant_id, time_ms ORDER BY verified DESC, len(fields) DESC) = 1)
SELECT best.*, known.row_id, known.fields AS old_fields, known.verified AS old_verified
FROM best LEFT JOIN (SELECT *, rowid AS row_id FROM openings.requested_fields WHERE {IN_PERIOD})
  known USING (exchange_id, grant_id, time_ms)
WHERE row_id IS NULL OR (best.verified, len(best.fields)) > (known.verified, len(known.fields))"""
"""The openings that are new, or better than the stored one: verified, or with more fields."""

_APPLY_CHANGES = (
    "BEGIN",
    "DELETE FROM openings.requested_fields WHERE rowid IN (SELECT row_id FROM changes)",
    """INSERT INTO openings.requested_fields
       SELECT exchange_id, grant_id, version, time_ms, fields, verified FROM changes
       ORDER BY time_ms""",
    """CREATE OR REPLACE TABLE openings.requested_field_counts AS
       SELECT grant_id, fields, verified, sum(opened)::BIGINT AS opened FROM (
         FROM openings.requested_field_counts
         UNION ALL SELECT grant_id, fields, verified, 1 FROM changes
         UNION ALL SELECT grant_id, old_fields, old_verified, -1 FROM changes WHERE row_id NOT NULL)
       GROUP BY ALL HAVING sum(opened) > 0""",
    "COMMIT",
)


class Selection(NamedTuple):
    """The receipts in the blocks of [from_ms, to_ms), under one grant or, if it is empty, all."""

    grant: str
    from_ms: int
    to_ms: int


@dataclass(slots=True)
class ImportSummary:
    """The result of `import_openings`.

    Attributes:
        provider: The provider of the opened exchanges, or None if there were none.
        counts: The number of openings by result. `verified`: the receipt commits to the stated
            fields. `stated`: they are only the provider's statement. `without_fields`: a gateway
            did not report them. `without_receipt`: no selected receipt matches. `mismatched`:
            the tags are not those of the receipt.
    """

    provider: str | None = None
    counts: Counter[str] = field(default_factory=Counter)


def import_openings(
    database: Database,
    first_ledger_id: bytes,
    openings: Iterator[Opening],
    path: Path,
    selection: Selection,
) -> ImportSummary:
    """Add one provider's openings of the selected receipts to the file `path`, atomically.

    Raises:
        QueryError: The openings are those of several providers, or the file cannot be written.
    """
    path.parent.mkdir(exist_ok=True)
    with tempfile.NamedTemporaryFile("w", encoding="utf-8", dir=path.parent) as file:
        for number, opening in enumerate(openings):
            file.write(json.dumps({"number": number, **_describe(opening, first_ledger_id)}) + "\n")
        file.flush()
        database.query(_MATCH_SQL, {"path": file.name, **selection._asdict()})
    sql = "SELECT DISTINCT provider FROM matched WHERE provider NOT NULL ORDER BY 1 LIMIT 2"
    providers = [provider for (provider,) in database.query(sql).rows]
    if len(providers) > 1:
        raise QueryError(f"the openings are those of both {' and '.join(providers)}")
    database.attach_requested_fields(path, read_only=False)
    database.query(_SELECT_CHANGES_SQL, {"from_ms": selection.from_ms, "to_ms": selection.to_ms})
    for statement in _APPLY_CHANGES:
        database.query(statement)
    counts = database.query("SELECT result, count(*) FROM matched GROUP BY ALL").rows
    return ImportSummary(providers[0] if providers else None, Counter(dict(counts)))


def _describe(opening: Opening, first_ledger_id: bytes) -> dict[str, Any]:
    """Return what `_MATCH_SQL` needs of an opening, which includes no tag."""
    root = opening.compute_root(first_ledger_id)
    groups = [] if root is None else [group for group in opening.subjects if group.tags]
    committed = {name for group in groups for name in group.fields}
    stated = set(opening.fields or ())
    return {
        "exchange_id": opening.exchange_id,
        "grant_id": opening.grant_id,
        "root": None if root is None else root.hex(),
        "has_tags": bool(groups),
        "stated_fields": None if opening.fields is None else ",".join(sorted(stated)),
        "all_fields": ",".join(sorted(committed | stated)),
        "is_committed": bool(committed) and committed >= stated,
    }
