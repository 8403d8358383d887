"""Named audit queries: SQL over `audit.sql.tables`, which `audit.sql.database` runs."""

# ruff: noqa: S608 (only constants are interpolated into SQL)

from dataclasses import dataclass
from itertools import product
from typing import get_args

from audit.attribution import DISPUTE_REMEDY
from audit.sql.derived_tables import IN_PERIOD, NEAR_PERIOD, PERIOD_OUTCOMES
from common.error_codes import ERROR_CODES, RESPONSE_CODES, is_failure
from common.statistics.request_counter import (
    CALL_MODES,
    INTERRUPTIONS,
    ReceiptFacts,
    VoidClass,
    WriteClass,
)
from common.statistics.usage_stats import NUMBER_MAX
from contracts.limits import ROWS_MIN


@dataclass(frozen=True, slots=True)
class NamedQuery:
    """A predefined SQL query with its description.

    Attributes:
        parameters: Names of the parameters that the user must supply.
        optional_parameters: Names of those that are null unless the user supplies them.
        has_period: True if the query covers events in [$from_ms, $to_ms), False if it covers the
            current state.
        has_intervals: Whether the query takes the period's local intervals as $unit and $starts_ms.
        needs_openings: Whether the query reads the table `requested_fields`.
        caveat: Related facts that are not on the ledger, and where to find them.
    """

    description: str
    sql: str
    parameters: tuple[str, ...] = ()
    optional_parameters: tuple[str, ...] = ()
    has_period: bool = False
    has_intervals: bool = False
    needs_openings: bool = False
    caveat: str = ""

    @property
    def reads_exchanges(self) -> bool:
        """Whether the result rests on receipts or denials, which are the providers' statements."""
        return any(name in self.sql for name in ("receipt", "outcomes", "exchanges", "writes"))


ACTOR_HINT = (
    "the ledger does not record who read data: run `concordat exchange find --actor NAME` at the "
    "node that requested it"
)
"""Tells the user where to find an official's data requests."""


_WHY = """v.purpose_title AS purpose, v.description, v.legal_basis_title AS legal_basis,
          v.legal_reference"""
"""The purpose and the law of the grant or grant version `v`, in words."""

_DENIED_CODES = tuple(sorted(code for code in ERROR_CODES if not is_failure(code)))

_CODE_OUTCOME = f"if(code IN {_DENIED_CODES}, 'denied', 'failed')"


def _tabulate_outcomes() -> str:
    """Return `ReceiptFacts.outcome` as a table with a row for all facts. None becomes ''."""
    voids, writes = (None, *get_args(VoidClass)), (None, *get_args(WriteClass))
    rows = []
    for facts in product(voids, (False, True), (None, *RESPONSE_CODES), writes):
        values = (*facts, ReceiptFacts(*facts).outcome)
        rows.append(str(tuple("" if value is None else value for value in values)))
    return f"(VALUES {', '.join(rows)}) rules(void, is_acknowledged, response_code, write, outcome)"


_PROVIDER_DENIALS = f"""(
    SELECT o.*, leaf_index FROM (FROM outcomes WHERE kind = 'denial' AND {NEAR_PERIOD}) o
    JOIN (FROM records WHERE {NEAR_PERIOD}) r USING (record_id)
    JOIN (SELECT grant_id, provider FROM grants) USING (grant_id) WHERE r.department = provider)"""
"""The denials in and near the period that the provider of their grant recorded."""

_REQUESTS = f"""(
    WITH settled AS (
      SELECT grant_id, exchange_id, bool_or(kind = 'acknowledgement') AS is_acknowledged,
             arg_min(CASE WHEN kind = 'acknowledgement' THEN ''
                          WHEN code NOT IN {INTERRUPTIONS} AND delivered_bytes = 0 THEN 'has-denial'
                          ELSE {_CODE_OUTCOME} END, leaf_index) AS void
      FROM {PERIOD_OUTCOMES} GROUP BY ALL),
    receipted AS NOT MATERIALIZED (FROM receipts WHERE {IN_PERIOD}),
    responses AS (
      SELECT grant_id, exchange_id, arg_min(code, leaf_index) AS response_code
      FROM {_PROVIDER_DENIALS}
      SEMI JOIN (FROM receipt_lines WHERE mode IN {CALL_MODES} AND {IN_PERIOD}) USING (grant_id)
      WHERE code IN {RESPONSE_CODES} GROUP BY ALL),
    written AS (
      SELECT grant_id, exchange_id,
             max(if(outcome = 'rejected' AND status IS NULL, 'never-sent', outcome)) AS write
      FROM writes SEMI JOIN receipted USING (grant_id, exchange_id) GROUP BY ALL),
    facts AS (
      SELECT grant_id, time_ms, application, coalesce(is_acknowledged, false) AS is_acknowledged,
             coalesce(void, '') AS void, coalesce(response_code, '') AS response_code,
             coalesce(write, '') AS write
      FROM receipted LEFT JOIN settled USING (grant_id, exchange_id)
      LEFT JOIN responses USING (grant_id, exchange_id)
      LEFT JOIN written USING (grant_id, exchange_id))
    SELECT grant_id, time_ms, coalesce(application, '') AS named, outcome, 1 AS number
    FROM facts JOIN {_tabulate_outcomes()} USING (void, is_acknowledged, response_code, write)
    WHERE outcome <> ''
    UNION ALL
    SELECT grant_id, time_ms, NULL, {_CODE_OUTCOME}, least(count, {NUMBER_MAX})
    FROM {_PROVIDER_DENIALS} WHERE {IN_PERIOD} AND code NOT IN {RESPONSE_CODES})"""
"""The period's requests with their outcomes, as `common.statistics.request_counter` counts them.

`named` is the application, which is null for a denial.
"""

_EVIDENCE = """CASE WHEN opened IS NULL THEN 'no openings' WHEN verified THEN 'receipts'
                    ELSE 'provider''s statement' END AS evidence"""

_OPENINGS_CAVEAT = (
    "Requested fields come from the provider's openings (`concordat audit openings`). Unless "
    "evidence is `receipts`, they are only the provider's statement. Nothing is known about the "
    "exchanges in without_opening. The fields of a service are its operations."
)

_BY_MODE = """coalesce(sum(l.exchanges), 0)::BIGINT AS exchanges,
              coalesce(sum(l.exchanges) FILTER (mode = 'lookup'), 0)::BIGINT AS lookups,
              coalesce(sum(l.exchanges) FILTER (mode = 'search'), 0)::BIGINT AS searches,
              coalesce(sum(l.exchanges) FILTER (mode = 'export'), 0)::BIGINT AS exports,
              coalesce(sum(l.exchanges) FILTER (mode IN ('read', 'write')), 0)::BIGINT AS calls"""
"""The exchanges in the receipt lines `l`, in total and by access mode."""

_DATA_LINES = f"""(
    SELECT l.*, provider, consumer, dataset FROM receipt_lines l JOIN grants USING (grant_id)
    WHERE {IN_PERIOD} AND NOT my_data)"""
"""The receipt lines of the period, without residents' visits to My data."""

_MY_DATA_CAVEAT = "Residents' visits to My data are not counted."

_MEASURED_LINES = f"""(
    WITH voids AS (
      SELECT DISTINCT grant_id, exchange_id, true AS is_voided FROM {PERIOD_OUTCOMES}
      WHERE kind = 'void'),
    items AS (
      SELECT record_id, grant_id, count(is_voided) AS voided, min(rows_at_most) AS smallest,
             max(greatest(rows_at_most, subjects_at_most)) AS largest,
             sum(rows_at_most) AS released, sum(subjects_at_most) AS people
      FROM receipts LEFT JOIN voids USING (grant_id, exchange_id) WHERE {IN_PERIOD} GROUP BY ALL)
    SELECT l.*, coalesce(items.voided, 0) AS voided, largest, people,
           greatest(l.rows_at_most, items.released) AS released, -- no contract compares them
           NOT is_service AND coalesce(smallest, if(reported, 0, l.rows_at_most)) > 0 AS has_rows
    FROM receipt_lines l JOIN grants USING (grant_id) JOIN datasets USING (dataset)
    LEFT JOIN items USING (record_id, grant_id) WHERE {IN_PERIOD})"""
"""The receipt lines of the period, with what their receipts say about the amount of data.

A line's rows bound nothing for a service, where each call counts as one row whatever it returns,
nor if a gateway reported an exchange without its number of rows.
"""

_AMOUNTS = f"""coalesce(sum(l.exchanges), 0)::BIGINT AS exchanges,
              TRY_CAST(if(bool_and(has_rows), sum(released), NULL) AS BIGINT) AS rows_at_most,
              TRY_CAST(if(count(people) = count(*) AND bool_or(has_rows OR largest > {ROWS_MIN})
                          AND bool_and(l.mode <> 'export' OR people > {ROWS_MIN} * l.exchanges),
                          nullif(sum(people), 0), NULL) AS BIGINT) AS people_at_most,
              coalesce(sum(l.voided), 0)::BIGINT AS voided"""
"""How much was released in the lines `l` of `_MEASURED_LINES`.

A bound is null if it is unknown, or if forged counts overflow a 64-bit integer. Without
rows, the smallest bucket of people says nothing: a receipt that identifies nobody states it too,
such as that of an export through the nodes.
"""

NAMED_QUERIES: dict[str, NamedQuery] = {
    "readers": NamedQuery(
        "Who looked up, searched or exported data, for which purpose and under which law.",
        f"""SELECT g.consumer, l.grant_id, l.version, g.dataset, l.mode, g.emergency, {_AMOUNTS},
                   {_WHY}, v.fields AS granted_fields,
                   max(largest) FILTER (has_rows OR largest > {ROWS_MIN}) AS largest_at_most,
                   g.reported, min(l.time_ms) AS first_ms, max(l.time_ms) AS last_ms
            FROM {_MEASURED_LINES} l JOIN grant_versions v USING (grant_id, version)
            JOIN grants g USING (grant_id)
            WHERE coalesce(g.dataset = $dataset, NOT g.my_data)
            GROUP BY ALL ORDER BY first_ms, l.grant_id, l.version, l.mode""",
        optional_parameters=("dataset",),
        has_period=True,
        caveat="An export copies all rows that its grant covers, or those changed since a date. "
        "rows_at_most is empty for a service, and if a gateway did not report it. people_at_most "
        "counts identified people, once per exchange, and is empty if unknown. largest_at_most "
        "is the most rows or people in one exchange. A voided exchange was not delivered, or only "
        "in part. For the fields that were requested, see field-readers.",
    ),
    "field-readers": NamedQuery(
        "Who used a grant that allows a field, and how often each requested that field.",
        f"""WITH used AS (
              SELECT grant_id, version, {_BY_MODE} FROM receipt_lines l
              WHERE time_ms >= $from_ms AND time_ms < $to_ms GROUP BY ALL),
            openings AS (
              SELECT grant_id, version, count(*) AS opened, bool_and(verified) AS verified,
                     count(*) FILTER (list_contains(string_split(fields, ','), $field)) AS requested
              FROM requested_fields WHERE time_ms >= $from_ms AND time_ms < $to_ms GROUP BY ALL)
            SELECT g.consumer, v.grant_id, v.version, {_WHY}, used.exchanges AS granted, requested,
                   searches, exports,
                   used.exchanges - coalesce(opened, 0) AS without_opening, {_EVIDENCE}
            FROM grant_versions v JOIN used USING (grant_id, version)
            LEFT JOIN openings USING (grant_id, version) JOIN grants g USING (grant_id)
            WHERE g.dataset = $dataset AND list_contains(string_split(v.fields, ','), $field)
            ORDER BY g.consumer, v.grant_id, v.version""",
        ("dataset", "field"),
        has_period=True,
        needs_openings=True,
        caveat="granted counts the exchanges whose grant allowed the field, and requested those "
        "that asked for it or filtered on it. searches and exports are part of granted. "
        f"{_OPENINGS_CAVEAT}",
    ),
    "unused": NamedQuery(
        "Approved grants that were never used, apart from those behind My data.",
        f"""SELECT grant_id, consumer, dataset, {_WHY}, decided_ms, valid_until_ms,
                   valid_until_ms <= getvariable('now_ms') AS expired, reported
            FROM grants v WHERE status = 'approved' AND exchanges = 0 AND NOT my_data
            ORDER BY decided_ms, grant_id""",
    ),
    "over-broad": NamedQuery(
        "Grants in use that allow fields, operations or access modes that were never requested.",
        f"""WITH used AS (
              SELECT grant_id, list(DISTINCT if(mode IN ('read', 'write'), 'call', mode)) AS used
              FROM used_versions GROUP BY ALL),
            openings AS (
              SELECT grant_id, sum(opened)::BIGINT AS opened, bool_and(verified) AS verified,
                     flatten(list(string_split(fields, ','))) AS requested
              FROM requested_field_counts GROUP BY grant_id)
            SELECT grant_id, consumer, dataset, {_WHY},
                   CASE WHEN opened > 0 THEN array_to_string(list_filter(string_split(fields, ','),
                     lambda name: NOT list_contains(requested, name)), ',')
                   END AS unrequested_fields,
                   array_to_string(list_filter(string_split(modes, ','),
                     lambda name: NOT list_contains(used, name)), ',') AS unused_modes,
                   exchanges, exchanges - coalesce(opened, 0) AS without_opening, {_EVIDENCE}
            FROM grants v JOIN used USING (grant_id) LEFT JOIN openings USING (grant_id)
            WHERE status IN ('approved', 'suspended') AND valid_until_ms > getvariable('now_ms')
              AND (unrequested_fields <> '' OR unused_modes <> '') AND NOT my_data
            ORDER BY dataset, consumer, grant_id""",
        needs_openings=True,
        caveat=f"The ledger proves the access modes. {_OPENINGS_CAVEAT}",
    ),
    "after-revocation": NamedQuery(
        "What happened under grants after a revocation, withdrawal, suspension or expiry.",
        f"""WITH all_stops AS (
             SELECT grant_id, decision AS event, time_ms, leaf_index, NULL::BIGINT AS until_leaf
             FROM decisions WHERE decision IN ('revoked', 'withdrawn')
             UNION ALL -- A review can revoke an emergency grant.
             SELECT grant_id, 'revoked', time_ms, leaf_index, NULL
             FROM decisions JOIN grants USING (grant_id)
             WHERE decision = 'reviewed' AND status = 'revoked'
               AND grant_id NOT IN (SELECT grant_id FROM decisions WHERE decision = 'revoked')
             UNION ALL
             SELECT grant_id, decision, time_ms, leaf_index,
                    (SELECT min(leaf_index) FROM decisions r WHERE r.decision = 'resumed'
                       AND r.grant_id = s.grant_id AND r.leaf_index > s.leaf_index)
             FROM decisions s WHERE decision = 'suspended'
             UNION ALL -- A version expires unless it was replaced or the grant had ended.
             SELECT v.grant_id, 'expired', v.valid_until_ms, -1, min(d.leaf_index)
             FROM grant_versions v JOIN grants g USING (grant_id)
             LEFT JOIN decisions d ON d.grant_id = v.grant_id AND d.decision = 'approved'
               AND d.version > v.version AND d.version <= g.version
             WHERE v.valid_until_ms <= getvariable('now_ms')
               AND (v.grant_id, v.version) IN (SELECT (grant_id, version) FROM used_versions)
               AND (g.status IN ('approved', 'suspended', 'ended')
                    OR g.decided_ms >= v.valid_until_ms)
             GROUP BY v.grant_id, v.version, v.valid_until_ms
             HAVING coalesce(min(d.time_ms) >= v.valid_until_ms, true)),
           stops AS (FROM all_stops WHERE {IN_PERIOD}),
           events AS (
             SELECT grant_id, record_id, 'receipt' AS what, exchanges AS number FROM receipt_lines
             WHERE time_ms >= $from_ms
             UNION ALL SELECT grant_id, record_id, kind, count FROM outcomes
             WHERE time_ms >= $from_ms AND coalesce(code, '') NOT IN {RESPONSE_CODES}
             UNION ALL SELECT grant_id, record_id, 'write', 1 FROM writes
             WHERE outcome NOT NULL AND time_ms >= $from_ms),
           later AS (
             SELECT s.*, what, number FROM stops s JOIN events e USING (grant_id)
             JOIN grants g USING (grant_id) JOIN records r USING (record_id)
             WHERE (r.time_ms, r.leaf_index) > (s.time_ms, s.leaf_index) AND r.time_ms >= $from_ms
               AND r.leaf_index < coalesce(until_leaf, r.leaf_index + 1)
               AND (what <> 'denial' OR r.department = g.provider))
           SELECT grant_id, consumer, dataset, event, time_ms,
                  coalesce(sum(number) FILTER (what = 'receipt'), 0)::BIGINT AS receipts_after,
                  count(*) FILTER (what = 'acknowledgement') AS in_flight_received,
                  count(*) FILTER (what = 'void') AS in_flight_voided,
                  count(*) FILTER (what = 'write') AS in_flight_writes,
                  least(coalesce(sum(number) FILTER (what = 'denial'), 0), 9223372036854775807
                  )::BIGINT AS denied_after,
                  CASE WHEN receipts_after > 0 THEN 'violation'
                       WHEN in_flight_received + in_flight_voided + in_flight_writes > 0
                       THEN 'lawful: receipted before' ELSE 'no access' END AS verdict, reported
           FROM stops LEFT JOIN later USING (grant_id, event, time_ms, leaf_index)
           JOIN grants USING (grant_id)
           GROUP BY grant_id, consumer, dataset, event, time_ms, leaf_index, reported
           ORDER BY time_ms, leaf_index, grant_id""",
        has_period=True,
        caveat="An exchange in flight was receipted while its grant was valid and settled later, "
        "which is lawful. If exchanges are only reported, the ledger cannot show later ones.",
    ),
    "approvals": NamedQuery(
        "Who approved or otherwise decided on one grant, and when.",
        f"""SELECT d.time_ms, d.version, decision, department, official, policy,
                   approved_part NOT NULL AS partial, approved_part, reason, {_WHY}, d.record_id
            FROM decisions d LEFT JOIN grant_versions v ON v.grant_id = d.grant_id
              AND v.version = coalesce(d.version, CASE WHEN decision = 'confirmed' THEN 1 END)
            WHERE d.grant_id = $grant ORDER BY leaf_index""",
        ("grant",),
    ),
    "overdue": NamedQuery(
        "Decisions on grants and reviews of emergencies that are past their deadline.",
        f"""SELECT grant_id, consumer, dataset, next_action, next_action_by, due_ms, {_WHY},
                   (getvariable('now_ms') - due_ms) // 86400000 AS days_overdue
            FROM grants v
            WHERE next_action IN ('decide', 'review') AND due_ms <= getvariable('now_ms')
            ORDER BY due_ms, grant_id""",
    ),
    "writes": NamedQuery(
        "Each attempt to change something through a service, and its outcome.",
        f"""SELECT min(time_ms) AS time_ms, consumer, dataset, operation, application,
                  coalesce(max(outcome), 'open') AS outcome, max(w.status) AS status, grant_id,
                  write_id, exchange_id
           FROM writes w JOIN grants USING (grant_id)
           WHERE exchange_id IN (SELECT exchange_id FROM writes WHERE {IN_PERIOD}) GROUP BY ALL
           HAVING min(w.time_ms) >= $from_ms AND min(w.time_ms) < $to_ms
           ORDER BY time_ms, exchange_id""",
        has_period=True,
    ),
    "timeline": NamedQuery(
        "Every record about one grant, in ledger order.",
        """SELECT r.height, r.time_ms, r.kind, r.department, r.actor, r.record_id
           FROM records r JOIN record_grants USING (record_id, time_ms)
           WHERE grant_id = $grant AND r.time_ms >= $from_ms AND r.time_ms < $to_ms
           ORDER BY r.leaf_index""",
        ("grant",),
        has_period=True,
    ),
    "exchanges": NamedQuery(
        "Each exchange under one grant: receipt, acknowledgement, void and outcome.",
        f"""SELECT * EXCLUDE (copies, copy_number),
                    CASE WHEN copies > 1 THEN 'receipted twice'
                         WHEN void_ms IS NOT NULL THEN 'voided'
                         WHEN acknowledged_ms IS NULL THEN 'not acknowledged'
                         ELSE 'complete' END AS outcome
           FROM (SELECT exchange_id, l.mode, r.application, r.rows_at_most, r.subjects_at_most,
                   r.size_bytes_at_most, g.reported, r.time_ms AS receipt_ms, copies, copy_number,
                   min(o.time_ms) FILTER (WHERE kind = 'acknowledgement') AS acknowledged_ms,
                   min(o.time_ms) FILTER (WHERE kind = 'void') AS void_ms,
                   min(o.delivered_bytes) AS delivered_bytes,
                   min(o.code) FILTER (WHERE kind = 'void') AS void_reason
                 FROM (SELECT *, count(*) OVER id AS copies, row_number() OVER id AS copy_number
                       FROM receipts WHERE grant_id = $grant AND {NEAR_PERIOD}
                       WINDOW id AS (PARTITION BY exchange_id)) r
                   LEFT JOIN {PERIOD_OUTCOMES} o USING (grant_id, exchange_id)
                   JOIN grants g USING (grant_id)
                   JOIN (FROM receipt_lines WHERE {IN_PERIOD}) l
                     ON (l.record_id, l.grant_id) = (r.record_id, r.grant_id)
                 WHERE r.time_ms >= $from_ms AND r.time_ms < $to_ms
                 GROUP BY ALL) ORDER BY receipt_ms, exchange_id""",
        ("grant",),
        has_period=True,
        caveat="A service call counts as one row, whatever it returns. 0 stands for unknown. "
        + DISPUTE_REMEDY,
    ),
    "activity": NamedQuery(
        "Every record that one department wrote.",
        """SELECT height, time_ms, kind, actor, record_id FROM records
           WHERE department = $department AND time_ms >= $from_ms AND time_ms < $to_ms
           ORDER BY leaf_index""",
        ("department",),
        has_period=True,
    ),
    "official": NamedQuery(
        "Requests, decisions and other records of one pseudonymous actor.",
        """SELECT height, time_ms, kind, department, record_id FROM records
           WHERE actor = $actor AND time_ms >= $from_ms AND time_ms < $to_ms ORDER BY leaf_index""",
        ("actor",),
        has_period=True,
        caveat=ACTOR_HINT,
    ),
    "deferred": NamedQuery(
        "Grants with deferred disclosure to data subjects, now or in the past.",
        """SELECT grant_id, consumer, dataset, status, disclosed_from_ms,
                  disclosed_from_ms > getvariable('now_ms') AS is_deferred, exchanges,
                  (SELECT string_agg(DISTINCT mode, ',' ORDER BY mode) FROM used_versions u
                   WHERE u.grant_id = g.grant_id) AS used_modes
           FROM grants g WHERE disclosure = 'deferred' ORDER BY disclosed_from_ms, grant_id""",
    ),
    "refused": NamedQuery(
        "Denied and failed requests for data, and refused grant requests.",
        f"""SELECT time_ms, 'exchange' AS request_type, o.consumer, dataset, code AS reason,
                   -- Forged counts could overflow a 64-bit integer.
                   least(sum(count), 9223372036854775807)::BIGINT AS attempts,
                   {_CODE_OUTCOME} AS outcome,
                   grant_id, {_WHY}
            FROM outcomes o LEFT JOIN grants v USING (grant_id)
            WHERE kind = 'denial' AND {IN_PERIOD} AND my_data IS NOT true GROUP BY ALL
            UNION ALL
            SELECT time_ms, 'grant', consumer, dataset, reason, 1, 'refused', grant_id, {_WHY}
            FROM decisions JOIN grant_versions v USING (grant_id, version)
            JOIN grants USING (grant_id) WHERE decision = 'refused' AND {IN_PERIOD}
            ORDER BY time_ms, grant_id, reason""",
        has_period=True,
        caveat=_MY_DATA_CAVEAT,
    ),
    "emergencies": NamedQuery(
        "Emergency grants that were declared, used or reviewed in the period.",
        f"""WITH used AS (
              SELECT grant_id, string_agg(DISTINCT mode, ',' ORDER BY mode) AS used_modes,
                     {_AMOUNTS}
              FROM {_MEASURED_LINES} l SEMI JOIN emergencies USING (grant_id) GROUP BY grant_id)
            SELECT grant_id, consumer, dataset, requested_ms, situation, {_WHY}, started_by,
                   confirmed_by, status, coalesce(u.exchanges, 0) AS exchanges, used_modes,
                   u.rows_at_most, people_at_most, coalesce(u.voided, 0) AS voided,
                   CASE WHEN verdict NOT NULL THEN verdict WHEN confirmed_by IS NULL THEN 'declared'
                        WHEN review_due_ms <= getvariable('now_ms') THEN 'review-missing'
                        ELSE 'awaiting-review' END AS outcome,
                   review_due_ms, reviewed_by, reviewed_ms, findings
            FROM emergencies JOIN grants v USING (grant_id) LEFT JOIN used u USING (grant_id)
            WHERE requested_ms >= $from_ms AND requested_ms < $to_ms OR u.exchanges > 0
               OR reviewed_ms >= $from_ms AND reviewed_ms < $to_ms
            ORDER BY requested_ms, grant_id""",
        has_period=True,
        caveat="Only the exchanges in the period are counted.",
    ),
    "admin-events": NamedQuery(
        "The admin audit log: events at nodes, such as access to personal identifiers.",
        """SELECT height, time_ms, department, actor, act, about, reason, record_id
           FROM admin_events
           WHERE time_ms >= $from_ms AND time_ms < $to_ms ORDER BY height, record_id""",
        has_period=True,
    ),
    "totals": NamedQuery(
        "The totals behind the key figures, for each application, without visits to My data. The "
        "last row is the sum.",
        f"""WITH attributed AS (
              SELECT consumer, outcome, number,
                     coalesce(named, if(',' IN applications, '', applications), '') AS application
              FROM {_REQUESTS} JOIN grants USING (grant_id) WHERE NOT my_data)
            SELECT consumer, application,
                   coalesce(sum(number) FILTER (outcome = 'served'), 0) AS served,
                   coalesce(sum(number) FILTER (outcome = 'denied'), 0) AS denied,
                   coalesce(sum(number) FILTER (outcome = 'failed'), 0) AS failed
            FROM attributed GROUP BY GROUPING SETS ((consumer, application), ())
            ORDER BY grouping(consumer), served DESC, consumer, application""",
        has_period=True,
    ),
    "volumes": NamedQuery(
        "Exchanges per minute, hour, day or month, depending on the length of the period.",
        f"""WITH intervals AS (SELECT unnest($starts_ms::BIGINT[]) AS start_ms),
            used AS (FROM {_DATA_LINES} ASOF JOIN intervals ON time_ms >= start_ms)
            SELECT start_ms, $unit AS unit, {_BY_MODE}
            FROM intervals LEFT JOIN used l USING (start_ms) GROUP BY start_ms ORDER BY start_ms""",
        has_period=True,
        has_intervals=True,
        caveat=_MY_DATA_CAVEAT,
    ),
    "flows": NamedQuery(
        "The lookups, searches, exports and service calls from each provider to each consumer.",
        f"""SELECT provider, consumer, count(DISTINCT dataset) AS datasets, {_BY_MODE}
            FROM {_DATA_LINES} l GROUP BY ALL ORDER BY exchanges DESC, provider, consumer""",
        has_period=True,
        caveat=_MY_DATA_CAVEAT,
    ),
    "departments": NamedQuery(
        "The exchanges that each department provided and received, and the exports among them.",
        f"""WITH provided AS (
              SELECT provider AS department, {_BY_MODE} FROM {_DATA_LINES} l GROUP BY ALL),
            received AS (
              SELECT consumer AS department, {_BY_MODE} FROM {_DATA_LINES} l GROUP BY ALL)
            SELECT department, coalesce(p.exchanges, 0) AS provided,
                   coalesce(r.exchanges, 0) AS received, coalesce(p.exports, 0) AS exports_provided,
                   coalesce(r.exports, 0) AS exports_received
            FROM departments LEFT JOIN provided p USING (department)
            LEFT JOIN received r USING (department)
            WHERE status <> 'retired' ORDER BY department""",
        has_period=True,
        caveat=_MY_DATA_CAVEAT,
    ),
}
"""The queries that `concordat audit query` accepts, by name."""
