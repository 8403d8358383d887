"""Audit tables and named queries, computed from the ledger alone."""

import json
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from operator import itemgetter
from pathlib import Path
from zoneinfo import ZoneInfo

import msgspec
import pytest
from click.testing import CliRunner, Result
from conformance.vectors.proof_files import golden_branch, omission_proof
from integration.attacks.target_ledger import TargetLedger, make_target_ledger
from support.audit_tables import build_tables, query_results
from support.exchange_ledger import ExchangeLedger
from support.forged_ledgers import write_store
from support.ledger_checks import iter_blocks
from support.leveldb_ledger import grant_request
from support.mirrors import mirror_branch
from support.sample_ledger import SampleLedger, make_sample_ledger

from audit.mirror import sync_mirror
from audit.sources.directory import DirectorySource
from audit.sql.database import Database, QueryError
from audit.sql.queries import NAMED_QUERIES
from audit.sql.tables import SCHEMA, Tables, TableWriter
from audit.verify.verifier import Verifier
from cli.audit.query import previous_month
from cli.main import main
from contracts.calendars import DAY_MS
from contracts.exchanges import Denial, DenialLine, Denials
from contracts.grants import GrantAmend, GrantApprove, GrantDecision, PartialApproval
from contracts.limits import Limits
from contracts.periods import CLOCK_JUMP_MS_MAX
from contracts.policies import GrantPermit, PolicyPublish, PolicyReference
from contracts.registry import CONTRACTS
from contracts.writes import WriteOutcome, WriteRequest
from ledger.attachments import items_root
from ledger.codec import encode
from ledger.store_keys import attached_key
from ledger.timestamps import format_rfc3339
from ledger.types import LeafIndex


@pytest.fixture(scope="module")
def target() -> TargetLedger:
    return make_target_ledger()


@pytest.fixture(scope="module")
def tables(target: TargetLedger) -> Tables:
    return build_tables(target.branch, target.branch.genesis)


def test_tables_match_ledger(target: TargetLedger, tables: Tables) -> None:
    assert (tables.height, tables.root) == (
        target.branch.checkpoint.height,
        target.branch.checkpoint.root,
    )
    counts = {name: len(rows) for name, rows in tables.rows.items()}
    assert (counts["grants"], counts["receipts"], counts["datasets"]) == (3, 10, 2)
    assert (counts["departments"], counts["grant_versions"], counts["receipt_lines"]) == (5, 3, 1)
    assert all(len(row) == len(SCHEMA[name]) for name, rows in tables.rows.items() for row in rows)


def test_each_named_query_returns_expected_rows(target: TargetLedger, tables: Tables) -> None:
    (reader,) = query_results(tables, "readers", dataset="health/vaccinations")
    assert (reader["consumer"], reader["exchanges"], reader["rows_at_most"]) == ("housing", 10, 10)
    (reader,) = query_results(tables, "field-readers", dataset="health/vaccinations", field="name")
    assert reader["grant_id"] == target.used.hex()
    assert query_results(tables, "field-readers", dataset="health/vaccinations", field="nam") == []
    kinds = [row["kind"] for row in query_results(tables, "timeline", grant=target.used.hex())]
    assert kinds == [
        "grant.request",
        "grant.approve",
        "exchange.receipts",
        "exchange.acknowledgements",
    ]
    exchanges = query_results(tables, "exchanges", grant=target.used.hex())
    assert [row["outcome"] for row in exchanges] == ["complete"] * 10
    done = query_results(tables, "activity", department="housing")
    assert [row["kind"] for row in done] == [
        "dataset.publish",
        "grant.request",
        "exchange.acknowledgements",
    ]
    assert len(query_results(tables, "official", actor="tester")) == len(tables.rows["records"])
    assert [row["grant_id"] for row in query_results(tables, "unused")] == [target.limited.hex()]
    for name in ("emergencies", "refused", "overdue", "writes"):
        assert query_results(tables, name) == []


def test_readers_cite_the_law_and_purpose_of_each_version() -> None:
    network = SampleLedger()
    network.publish("health/patients", "id_number ward")
    network.grant("it", "housing", "health/patients", "ward")
    network.read("it", "health")
    words = {"description": "trade licences", "legal_reference": "Trade Act section 4"}
    amended = msgspec.structs.replace(network.request("health/patients", "ward"), **words)
    network.send("housing", "grant.amend", GrantAmend(network.grants["it"], amended))
    network.send("health", "grant.approve", GrantApprove(network.grants["it"], 2))
    network.read("it", "health", version=2)
    tables = build_tables(network.branch, network.branch.genesis)
    first, second = query_results(tables, "readers", dataset="health/patients")
    assert (first["description"], first["legal_reference"]) == ("a test", "none")
    assert (second["purpose"], second["legal_basis"]) == ("Service provision", "Legal obligation")
    assert words.items() <= second.items()
    assert words.items() <= next(tables.iter_dicts("grants")).items()


def test_approvals_name_officials_policies_and_partial_approvals() -> None:
    network = SampleLedger()
    network.publish("health/patients", "id_number name ward")
    request = network.request("health/patients", "name ward")
    grant_id = network.send("housing", "grant.request", request)
    part = PartialApproval(("ward",), request.valid_until_ms, Limits(), onward=False)
    network.send("health", "grant.approve", GrantApprove(grant_id, 1, part), actor="clerk-1")
    policy = b"permit(principal, action, resource);"
    network.send("health", "policy.publish", PolicyPublish("patients"), document=policy)
    network.send("housing", "grant.amend", GrantAmend(grant_id, request))
    citation = PolicyReference(sha256(policy).digest(), "cedar", ("policy0",))
    network.send("health", "grant.permit", GrantPermit(grant_id, 2, citation))
    tables = build_tables(network.branch, network.branch.genesis)
    assert [
        (row["version"], row["department"], row["official"], row["policy"], row["approved_part"])
        for row in query_results(tables, "approvals", grant=grant_id.hex())
    ] == [(1, "health", "clerk-1", None, "ward"), (2, "health", None, "policy0", None)]


@pytest.mark.slow
def test_exchange_in_flight_is_lawful_and_later_receipt_is_violation() -> None:
    book = ExchangeLedger()

    def decide(verb: str) -> None:
        decision = GrantDecision(book.grant, "a test")
        book.branch.block(book.record("health", f"grant.{verb}", decision, ()))

    decide("suspend")
    decide("resume")
    book.provide([1, 2, 3])
    book.acknowledge([1])
    decide("revoke")
    book.acknowledge([2])
    book.void([3])
    tables = build_tables(book.branch, book.branch.genesis)
    columns = ("event", "receipts_after", "in_flight_received", "in_flight_voided", "verdict")
    assert list(map(itemgetter(*columns), query_results(tables, "after-revocation"))) == [
        ("suspended", 0, 0, 0, "no access"),
        ("revoked", 0, 1, 1, "lawful: receipted before"),
    ]
    [reader] = query_results(tables, "readers", dataset="health/table")
    assert (reader["exchanges"], reader["voided"]) == (3, 1)
    # The contracts refuse such a receipt, so it can only be planted in the tables.
    last_record_id = tables.rows["records"][-1][0]
    tables.rows["receipt_lines"].append((last_record_id, *tables.rows["receipt_lines"][0][1:]))
    assert query_results(tables, "after-revocation")[1]["verdict"] == "violation"


def test_expiry_is_listed_once_for_each_used_grant_that_had_not_ended() -> None:
    network = make_sample_ledger()
    network.branch.block(time_ms=network.branch.replay.tip.time_ms + 2 * DAY_MS)
    rows = query_results(build_tables(network.branch, network.branch.genesis), "after-revocation")
    names = {grant_id.hex(): name for name, grant_id in network.grants.items()}
    expired = [names[row["grant_id"]] for row in rows if row["event"] == "expired"]
    assert sorted(expired) == ["back", "civil", "health", "housing", "tourism"]
    assert {row["verdict"] for row in rows} == {"no access"}


def test_writes_are_listed_with_their_outcomes(target: TargetLedger) -> None:
    tables = build_tables(target.branch, target.branch.genesis)
    writer, header = TableWriter(tables), next(iter_blocks(target.branch))[0]
    first, second = (
        WriteRequest(each, target.used, "housing", None, "persons", "move", each, each, each)
        for each in (b"1" * 32, b"2" * 32)
    )
    for kind, body in (
        ("write.request", first),
        ("write.request", second),
        ("write.outcome", WriteOutcome(first, "rejected", 409)),
    ):
        writer.add_record(header, 0, target.record("health", kind, body))
    rows = query_results(tables, "writes")
    assert [(row["outcome"], row["status"]) for row in rows] == [("rejected", 409), ("open", None)]


def test_deferred_grants_are_listed() -> None:
    branch, *_ = golden_branch()
    omission_proof(branch)
    asked = grant_request(branch.consortium, "housing", "health", "patients")
    body = CONTRACTS["grant.request"].body.decode(bytes(asked.header.body))
    now_ms = branch.replay.tip.time_ms
    deferred = {"disclosure": "deferred", "deferred_until_ms": now_ms + 1_000}
    body = msgspec.structs.replace(body, **deferred)
    request = branch.consortium.record("housing", "grant.request", body, created_ms=now_ms)
    branch.block(request, time_ms=now_ms)
    [grant] = query_results(build_tables(branch, branch.genesis), "deferred")
    assert (grant["grant_id"], grant["is_deferred"]) == (request.record_id.hex(), True)
    assert grant["disclosed_from_ms"] == now_ms + 1_000 + CLOCK_JUMP_MS_MAX


def test_invalid_query_reports_readable_error(tables: Tables) -> None:
    with Database(tables) as database, pytest.raises(QueryError, match="nothing"):
        database.query("SELECT nothing FROM records")


def test_queries_support_timestamps_in_utc(tables: Tables) -> None:
    with Database(tables) as database:
        [[at, zone]] = database.query("SELECT to_timestamp(1700000000), now()").rows
    assert at == datetime(2023, 11, 14, 22, 13, 20, tzinfo=UTC)
    assert zone.utcoffset() == timedelta(0)


@pytest.mark.slow
def test_period_includes_only_its_own_events(tables: Tables) -> None:
    every = query_results(tables, "activity", department="health")
    times = [int(str(row["time_ms"])) for row in every]
    middle = times[len(times) // 2]
    before = query_results(tables, "activity", department="health", to_ms=middle)
    after = query_results(tables, "activity", department="health", from_ms=middle)
    assert before + after == every and before and after
    reading = {"dataset": "health/vaccinations"}
    (reader,) = query_results(tables, "readers", **reading)
    at = int(str(reader["first_ms"]))
    assert query_results(tables, "readers", **reading, to_ms=at) == []
    assert query_results(tables, "readers", **reading, from_ms=at, to_ms=at + 1) == [reader]
    assert [name for name, asked in NAMED_QUERIES.items() if not asked.has_period] == [
        "unused",
        "over-broad",
        "approvals",
        "overdue",
        "deferred",
    ]


def test_field_readers_follow_grant_version_active_at_the_time() -> None:
    network = make_sample_ledger()
    tables = build_tables(network.branch, network.branch.genesis)
    found = query_results(tables, "field-readers", dataset="civil-affairs/residents", field="name")
    read = {(row["consumer"], row["version"]): row["granted"] for row in found}
    assert read == {("housing", 1): 40, ("health", 2): 2}


@pytest.fixture(scope="module")
def stripped(tmp_path_factory: pytest.TempPathFactory) -> tuple[TargetLedger, Path]:
    """Return a ledger with a denial, and a copy of its store without any items."""
    target, folder = make_target_ledger(), tmp_path_factory.mktemp("stripped")
    deny(target, 1)
    branch = target.branch
    branch.block(time_ms=branch.replay.tip.time_ms + 367 * DAY_MS)
    branch.certify(branch.consortium.departments)
    left = branch.copy()
    for _, records in iter_blocks(branch):
        for index, record in records:
            if record.header.attached is not None and record.header.attached.form == "items":
                del left.values[attached_key(LeafIndex(index))]
    return target, write_store(left, folder / "data")


def test_result_with_missing_items_is_not_reported_complete(
    stripped: tuple[TargetLedger, Path],
) -> None:
    target, data = stripped
    mirror = data.parent / "mirror"
    sync_mirror(mirror, str(data), genesis=target.branch.genesis)
    for words in (["query", "exchanges", "--grant", target.used.hex()], ["sql", "FROM receipts"]):
        done = CliRunner().invoke(main, ["audit", *words, f"--mirror={mirror}", "--format=json"])
        assert done.exit_code == 0, done.output
        answer = json.loads(done.stdout)
        assert (answer["rows"], answer["verified"]["missing_attachments"]) == ([], 3)
        assert "Incomplete" in answer["notes"][-1]


def test_verification_counts_missing_attachments(
    stripped: tuple[TargetLedger, Path],
) -> None:
    target, data = stripped
    with DirectorySource(data) as source:
        result = Verifier(target.branch.genesis, source).run()
    assert [finding.code for finding in result.findings] == ["key-missing"]
    assert "2 present, 3 missing" in result.failed_steps["leaves"].detail


def deny(target: TargetLedger, number: int) -> None:
    """Add a block in which health denies three requests."""
    denial = Denial(bytes([number]) * 32, "housing", bytes(32), "grant-revoked", 3)
    items = (encode(denial),)
    body = Denials((DenialLine(target.used, 1, items_root(items), 1),))
    target.branch.block(target.record("health", "exchange.denials", body, items=items))


# Commands.


@pytest.mark.slow
def test_every_format_says_how_far_it_is_verified(target: TargetLedger, tmp_path: Path) -> None:
    mirror = mirror_branch(target.branch, tmp_path)

    def audit(*words: str) -> Result:
        done = CliRunner().invoke(main, ["audit", *words, "--mirror", str(mirror)])
        assert done.exit_code == 0, done.output
        return done

    readers = ("query", "readers", "--dataset", "health/vaccinations")
    verified = f"Verified up to block {target.branch.checkpoint.height}"
    shown = json.loads(audit(*readers, "--format=json").stdout)
    assert shown["rows"][0]["consumer"] == "housing"
    assert shown["verified"]["root"] == target.branch.checkpoint.root.hex()
    assert verified in audit(*readers).stdout
    done = audit(*readers, "--format=csv")
    assert done.stdout.startswith("\ufeffconsumer,grant_id,version,") and verified in done.stderr
    counted = audit("sql", "SELECT count(*) AS n FROM receipts", "--format=json")
    assert json.loads(counted.stdout)["rows"] == [{"n": 10}]
    later = json.loads(audit(*readers, "--format=json", "--from", "2090-01-01").stdout)
    assert later["rows"] == [] and "The mirror ends earlier" in later["notes"][0]
    assert "Period: " in audit(*readers, "--last-month").stdout
    assert "approved" in audit("query", "approvals", "--grant", f"{target.used.hex()[:16]}…").stdout


def test_previous_month_crosses_the_year() -> None:
    start, end = (
        datetime(*day, tzinfo=UTC).timestamp() * 1000 for day in ((2026, 12, 1), (2027, 1, 1))
    )
    assert previous_month(datetime(2027, 1, 31, 23, 59, tzinfo=UTC)) == (start, end)


def test_previous_month_is_that_of_the_time_zone() -> None:
    now = datetime(2026, 11, 1, 0, 30, tzinfo=ZoneInfo("Europe/Berlin"))
    bounds = [format_rfc3339(time_ms) for time_ms in previous_month(now)]
    assert bounds == ["2026-09-30T22:00:00Z", "2026-10-31T23:00:00Z"]
