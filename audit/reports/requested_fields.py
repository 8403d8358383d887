"""Builds the table `requested_fields` from a provider's openings.

The ledger shows which fields were granted, and only an opening shows which were requested. The
table keeps neither identifiers nor tags. It is a Parquet file in the mirror's directory, because
unlike the other tables it cannot be rebuilt from the ledger.
"""

import json
import shutil
import tempfile
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import Any

import duckdb

from audit.openings import Opening
from audit.reports.database import Database, QueryError
from audit.reports.tables import SCHEMA
from common.files import open_replacement

REQUESTED_FIELDS_FILE = Path("openings", "requested_fields.parquet")
"""The table's path within a mirror."""

BATCH_OPENINGS = 20_000

_RECEIPTS_SQL = """
SELECT exchange_id, r.grant_id, provider, l.version, r.time_ms, subjects_root,
       reported OR v.row_filter <> ''
FROM receipts r JOIN receipt_lines l USING (record_id, grant_id)
JOIN grant_versions v USING (grant_id, version) JOIN grants USING (grant_id)
WHERE exchange_id IN (SELECT unnest(string_split($ids, ',')))"""

_MERGE_SQL = """
COPY (FROM opened QUALIFY row_number() OVER (
        PARTITION BY exchange_id, grant_id ORDER BY verified DESC, len(fields) DESC) = 1)
TO $path (FORMAT parquet)"""


@dataclass(slots=True)
class ImportSummary:
    """The result of `import_openings`.

    Attributes:
        provider: The provider of the opened exchanges, or None if there were none.
        counts: The number of openings by result. `verified`: the receipt commits to the stated
            fields. `stated`: they are only the provider's statement. `without_fields`: a gateway
            did not report them. `without_receipt`: the mirror has no such exchange. `mismatched`:
            the tags are not those of the receipt.
    """

    provider: str | None = None
    counts: Counter[str] = field(default_factory=Counter)


def import_openings(
    database: Database, ledger_id: bytes, openings: Iterator[Opening], path: Path
) -> ImportSummary:
    """Add one provider's openings to the Parquet file `path`, which is replaced atomically.

    Raises:
        QueryError: The openings are those of several providers, or the file cannot be written.
    """
    summary = ImportSummary()
    path.parent.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=path.parent) as directory:
        added, merged = Path(directory, "added.json"), Path(directory, "merged.parquet")
        with added.open("w", encoding="utf-8") as file:
            while batch := tuple(islice(openings, BATCH_OPENINGS)):
                rows = _match_receipts(database, ledger_id, batch, summary)
                file.writelines(f"{json.dumps(row)}\n" for row in rows)
        columns = {name: sql_type for name, sql_type, _ in SCHEMA["requested_fields"]}
        try:
            with duckdb.connect(config={"memory_limit": "1GB", "temp_directory": directory}) as db:
                opened = db.read_json(str(added), columns=columns, format="newline_delimited")
                if path.exists():
                    opened = opened.union(db.read_parquet(str(path)))
                opened.create_view("opened")
                db.execute(_MERGE_SQL, {"path": str(merged)})
        except duckdb.Error as error:
            raise QueryError(str(error)) from None
        with merged.open("rb") as source, open_replacement(path) as target:
            shutil.copyfileobj(source, target)
    return summary


def _match_receipts(
    database: Database, ledger_id: bytes, openings: tuple[Opening, ...], summary: ImportSummary
) -> Iterator[dict[str, Any]]:
    ids = ",".join(opening.exchange_id for opening in openings)
    receipts = {row[:2]: row[2:] for row in database.query(_RECEIPTS_SQL, {"ids": ids}).rows}
    for opening in openings:
        receipt = receipts.get((opening.exchange_id, opening.grant_id))
        if receipt is None:
            summary.counts["without_receipt"] += 1
            continue
        provider, version, time_ms, root, is_unprovable = receipt
        if summary.provider not in (None, provider):
            raise QueryError(f"the openings are those of both {summary.provider} and {provider}")
        summary.provider = provider
        if opening.blinding is not None and not opening.opens(ledger_id, bytes.fromhex(root)):
            summary.counts["mismatched"] += 1
            continue
        if opening.fields is None:
            summary.counts["without_fields"] += 1
            continue
        # Subject leaves also list the fields of a row filter, which nobody requested, and those of
        # a reported exchange only repeat the provider's report.
        groups = () if is_unprovable or opening.blinding is None else opening.subjects
        committed = {name for group in groups if group.tags for name in group.fields}
        is_verified = bool(committed) and committed >= set(opening.fields)
        summary.counts["verified" if is_verified else "stated"] += 1
        yield {
            "exchange_id": opening.exchange_id,
            "grant_id": opening.grant_id,
            "version": version,
            "time_ms": time_ms,
            "fields": ",".join(sorted(committed.union(opening.fields))),
            "verified": is_verified,
        }
