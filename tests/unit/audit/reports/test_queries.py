"""Audit tables and named queries, computed from the ledger alone."""

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path

import duckdb
import msgspec
import pytest
from attacks.world import World, make_world
from click.testing import CliRunner
from support.forged_ledgers import write_store
from support.leveldb_ledger import grant_request
from support.sample_ledger import SampleLedger, make_sample_ledger
from vectors.proof_files import golden_branch, omission_proof

from audit.ledger_reader import iter_blocks
from audit.proofs.verify import check_proof
from audit.reports import tables as table_builder
from audit.reports.queries import ALL_TIME, NAMED_QUERIES, Database, QueryError
from audit.reports.tables import SCHEMA, Tables, build_tables
from audit.sources.directory import DirectorySource
from audit.verify.verifier import Verifier
from cli.main import main
from contracts.calendars import DAY_MS
from contracts.exchanges import Denial, DenialLine, Denials
from contracts.grants import GrantAmend, GrantApprove, GrantRequest
from contracts.limits import Limits
from contracts.registry import CONTRACTS
from ledger.attachments import items_root
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.store_keys import attached_key
from ledger.types import LeafIndex


@pytest.fixture(scope="module")
def world() -> World:
    return make_world()


@pytest.fixture(scope="module")
def tables(world: World) -> Tables:
    return build_tables(world.branch, world.branch.genesis)


PERIOD = {"from_ms": ALL_TIME[0], "to_ms": ALL_TIME[1]}


def query_results(tables: Tables, name: str, **parameters: str | int) -> list[dict[str, object]]:
    asked = NAMED_QUERIES[name]
    with Database(tables) as database:
        answer = database.query(asked.sql, (PERIOD if asked.has_period else {}) | parameters)
    return [dict(zip(answer.columns, row, strict=True)) for row in answer.rows]


def test_tables_match_ledger(world: World, tables: Tables) -> None:
    assert (tables.height, tables.root) == (
        world.branch.checkpoint.height,
        world.branch.checkpoint.root,
    )
    counts = {name: len(rows) for name, rows in tables.rows.items()}
    assert (counts["grants"], counts["receipts"], counts["datasets"]) == (3, 10, 2)
    assert (counts["departments"], counts["grant_versions"], counts["receipt_lines"]) == (5, 3, 1)
    assert all(len(row) == len(SCHEMA[name]) for name, rows in tables.rows.items() for row in rows)


def test_each_named_query_returns_expected_rows(world: World, tables: Tables) -> None:
    (reader,) = query_results(tables, "readers", dataset="health/vaccinations")
    assert (reader["consumer"], reader["exchanges"], reader["rows_at_most"]) == ("housing", 10, 10)
    (reader,) = query_results(tables, "field-readers", dataset="health/vaccinations", field="name")
    assert reader["grant_id"] == world.used.hex()
    assert query_results(tables, "field-readers", dataset="health/vaccinations", field="nam") == []
    kinds = [row["kind"] for row in query_results(tables, "timeline", grant=world.used.hex())]
    assert kinds == [
        "grant.request",
        "grant.approve",
        "exchange.receipts",
        "exchange.acknowledgements",
    ]
    exchanges = query_results(tables, "exchanges", grant=world.used.hex())
    assert [row["outcome"] for row in exchanges] == ["complete"] * 10
    done = query_results(tables, "activity", department="housing")
    assert [row["kind"] for row in done] == [
        "dataset.publish",
        "grant.request",
        "exchange.acknowledgements",
    ]
    assert len(query_results(tables, "official", actor="tester")) == len(tables.rows["records"])
    assert [row["grant_id"] for row in query_results(tables, "unused")] == [world.limited.hex()]
    assert query_results(tables, "over-used") == query_results(tables, "emergencies") == []
    assert query_results(tables, "membership") == query_results(tables, "refused") == []
    assert len(query_results(tables, "expiring", days="2")) == 2
    assert query_results(tables, "expiring", days="0") == []


def test_grant_usage_is_compared_with_limits_of_active_version() -> None:
    network = SampleLedger()
    network.publish("health/patients", "id_number ward")
    asked = network.request("health/patients", "ward")

    def limited(**limits: int) -> GrantRequest:
        return msgspec.structs.replace(asked, limits=Limits(**limits))

    def over_used() -> list[tuple[object, ...]]:
        found = query_results(build_tables(network.branch, network.branch.genesis), "over-used")
        return [tuple(row.values())[3:] for row in found]

    grant_id = network.grants["it"] = network.send(
        "housing", "grant.request", limited(exchanges_max=10)
    )
    network.key("it", "health")
    network.send("health", "grant.approve", GrantApprove(grant_id, 1))
    network.read("it", "health", 9)
    assert over_used() == [(9, 10, 0, 0, 0, 0)]
    again = GrantAmend(grant_id, limited(exchanges_max=10, size_bytes_max=10_000))
    network.send("housing", "grant.amend", again)
    network.send("health", "grant.approve", GrantApprove(grant_id, 2))
    assert over_used() == []
    last = GrantAmend(grant_id, limited(size_bytes_max=10_000))
    network.send("housing", "grant.amend", last)
    network.send("health", "grant.approve", GrantApprove(grant_id, 3))
    network.read("it", "health", 400, version=3)
    assert over_used() == [], "small receipts prove nothing about the bytes"


def test_deferred_grants_and_usage_indexes_are_listed() -> None:
    branch, *_ = golden_branch()
    omission_proof(branch)
    [index] = query_results(build_tables(branch, branch.genesis), "indexes")
    assert (index["provider"], index["unopened"], index["confirmed"]) == ("health", 1, "")
    asked = grant_request(branch.consortium, "housing", "health", "patients")
    body = CONTRACTS["grant.request"].body.decode(bytes(asked.header.body))
    now_ms = branch.replay.tip.time_ms
    deferred = {"disclosure": "deferred", "deferred_until_ms": now_ms + 1_000}
    body = msgspec.structs.replace(body, **deferred)
    request = branch.consortium.record("housing", "grant.request", body, created_ms=now_ms)
    branch.block(request, time_ms=now_ms)
    [grant] = query_results(build_tables(branch, branch.genesis), "deferred")
    assert (grant["grant_id"], grant["is_deferred"]) == (request.record_id.hex(), True)
    assert grant["disclosed_from_ms"] == now_ms + 1_000


def test_rows_streamed_to_sink_match_in_memory_rows(
    world: World, tables: Tables, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(table_builder, "BUFFERED_ROWS_MAX", 2)
    with Database(path=tmp_path / "tables.duckdb") as stored, Database(tables) as held:
        left = build_tables(world.branch, world.branch.genesis, sink=stored.insert)
        assert left.row_count() == 0 and left.root == tables.root
        for name in SCHEMA:
            everything = f"SELECT * FROM {name} ORDER BY ALL"
            assert stored.query(everything) == held.query(everything)
    few = build_tables(world.branch, world.branch.genesis, exchanges=False)
    assert few.rows["receipts"] == [] and few.rows["receipt_lines"] == tables.rows["receipt_lines"]


def test_invalid_query_reports_readable_error(tables: Tables) -> None:
    with Database(tables) as database, pytest.raises(QueryError, match="nothing"):
        database.query("SELECT nothing FROM records")


def test_queries_support_timestamps_in_utc(tables: Tables) -> None:
    with Database(tables) as database:
        [[at, zone]] = database.query("SELECT to_timestamp(1700000000), now()").rows
    assert at == datetime(2023, 11, 14, 22, 13, 20, tzinfo=UTC)
    assert zone.utcoffset() == timedelta(0)


def test_inconsistent_ledger_produces_no_tables(world: World) -> None:
    broken = world.branch.copy()
    key = max(key for key in broken.values if key[:1] == b"l")
    broken.values[key] = b"\xc1"
    with pytest.raises(Malformed, match="cannot be read"):
        build_tables(broken, broken.genesis)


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
        "over-used",
        "expiring",
        "deferred",
        "indexes",
    ]


def test_field_readers_follow_grant_version_active_at_the_time() -> None:
    network = make_sample_ledger()
    tables = build_tables(network.branch, network.branch.genesis)
    found = query_results(tables, "field-readers", dataset="civil-affairs/residents", field="name")
    read = {(row["consumer"], row["version"]): row["exchanges"] for row in found}
    assert read == {("housing", 1): 40, ("health", 2): 2}


@pytest.fixture(scope="module")
def stripped(tmp_path_factory: pytest.TempPathFactory) -> tuple[World, Path]:
    """Return a ledger with a denial, and a copy of its store without any items."""
    world, folder = make_world(), tmp_path_factory.mktemp("stripped")
    deny(world, 1)
    branch = world.branch
    branch.block(time_ms=branch.replay.tip.time_ms + 367 * DAY_MS)
    branch.certify(branch.consortium.departments)
    left = branch.copy()
    for _, records in iter_blocks(branch):
        for index, record in records:
            if record.header.attached is not None and record.header.attached.form == "items":
                del left.values[attached_key(LeafIndex(index))]
    return world, write_store(left, folder / "data")


def test_result_with_missing_items_is_not_reported_complete(stripped: tuple[World, Path]) -> None:
    world, data = stripped
    genesis = data.parent / "genesis.json"
    genesis.write_bytes(world.branch.genesis.to_json())
    of = [str(data), "--genesis", str(genesis)]
    lacks = "the exchanges in 3 records are missing"
    exchanges = ["ask", "exchanges", *of, "--grant", world.used.hex()]
    for words, count, unheld in (
        (exchanges, 0, 3),
        (["sql", "FROM receipts", *of], 0, 3),
    ):
        done = CliRunner().invoke(main, ["audit", *words, "--as", "json"])
        assert done.exit_code == 0, done.output
        answer = json.loads(done.output)
        assert (len(answer["rows"]), answer["incomplete_records"]) == (count, unheld)
        assert (lacks in answer["complete"]) == (unheld > 0)
    proved = ["audit", "ask", "refused", *of, "--proof", str(data.parent / "proof")]
    refused = CliRunner().invoke(main, proved)
    assert refused.exit_code == 1 and "a result would prove nothing" in refused.output
    assert not (data.parent / "proof").exists()


def test_verification_counts_missing_attachments(
    stripped: tuple[World, Path],
) -> None:
    world, data = stripped
    with DirectorySource(data) as source:
        report = Verifier(world.branch.genesis, source).run()
    assert [finding.code for finding in report.findings] == ["key-missing"]
    assert "2 attachments, 3 missing" in str(report.steps["leaves"])


def deny(world: World, number: int) -> None:
    """Add a block in which health denies three requests."""
    denial = Denial(bytes([number]) * 32, "housing", bytes(32), "grant-revoked", 3)
    items = (encode(denial),)
    body = Denials((DenialLine(world.used, 1, items_root(items), 1),))
    world.branch.block(world.record("health", "exchange.denials", body, items=items))


# Commands.


def test_commands_output_table_json_csv_and_parquet(world: World, tmp_path: Path) -> None:
    folder, genesis = write_store(world.branch, tmp_path / "data"), tmp_path / "genesis.json"
    genesis.write_bytes(world.branch.genesis.to_json())
    of = [str(folder), "--genesis", str(genesis)]
    run = CliRunner().invoke
    readers = ["audit", "ask", "readers", *of, "--dataset", "health/vaccinations"]
    shown = json.loads(run(main, [*readers, "--as", "json"]).output)
    assert shown["rows"][0]["consumer"] == "housing"
    assert shown["root"] == world.branch.checkpoint.root.hex()
    done = run(main, readers)
    assert done.exit_code == 0 and "1 row;" in done.output and shown["root"] in done.output
    done = run(main, [*readers, "--as", "csv"])
    assert done.stdout.startswith("consumer,grant_id,version,")
    assert shown["root"] in done.stderr
    assert run(main, ["audit", "ask", "readers", *of]).exit_code == 2
    query = ["audit", "sql", "SELECT count(*) AS n FROM receipts", *of, "--as", "json"]
    assert json.loads(run(main, query).output)["rows"] == [{"n": 10}]
    assert run(main, ["audit", "sql", "SELECT", *of]).exit_code == 1
    done = run(main, ["audit", "tables", *of, "-o", str(tmp_path / "tables")])
    assert done.exit_code == 0, done.output
    written = tmp_path / "readers.parquet"
    done = run(main, [*readers, "--as", "parquet", "-o", str(written)])
    assert done.exit_code == 0, done.output
    assert duckdb.sql(f"SELECT consumer, rows_at_most FROM '{written}'").fetchall() == [
        ("housing", 10)
    ]
    metadata = f"SELECT key, value FROM parquet_kv_metadata('{written}')"
    said = {key.decode(): value.decode() for key, value in duckdb.sql(metadata).fetchall()}
    assert said["root"] == shown["root"] and said["complete"] == shown["complete"]
    assert run(main, [*readers, "--as", "parquet"]).exit_code == 2
    assert run(main, [*readers, "--as", "parquet", "-o", str(written)]).exit_code == 1
    assert (
        json.loads(run(main, [*readers, "--as", "json", "--from", "2090-01-01"]).output)["rows"]
        == []
    )
    for wrong in (["--from", "soon"], ["--to", "12"]):
        assert run(main, [*readers, *wrong]).exit_code == 2
    assert run(main, ["audit", "ask", "unused", *of, "--from", "2026-01-01"]).exit_code == 2
    path = tmp_path / "tables" / "grants.parquet"
    assert duckdb.sql(f"SELECT count(*) FROM '{path}'").fetchall() == [(3,)]


def test_proof_shows_result_is_complete(tmp_path: Path) -> None:
    network = make_sample_ledger()
    branch = network.branch
    branch.block()  # executed, but not certified
    folder, genesis = write_store(branch, tmp_path / "data"), tmp_path / "genesis.json"
    genesis.write_bytes(branch.genesis.to_json())
    of = [str(folder), "--genesis", str(genesis), "--as", "json"]
    run = CliRunner().invoke
    proof = tmp_path / "proof"
    readers = ["audit", "ask", "readers", *of, "--dataset", "civil-affairs/residents"]
    done = run(main, [*readers, "--proof", str(proof)])
    assert done.exit_code == 0, done.output
    answer = json.loads(done.output)
    assert answer["height"] == branch.checkpoint.height - 1
    assert "complete by list proofs" in answer["complete"]
    kinds: dict[str, list[dict[str, object]]] = {}
    for path in sorted(proof.iterdir()):
        if path.name != "voters.json":
            shown = check_proof(path.read_bytes(), branch.genesis)
            kinds.setdefault(shown.kind, []).append(shown.facts)
    assert len(kinds["receipts"]) == 3
    asked = [each["record_kind"] for each in kinds["record"]]
    assert (asked.count("grant.approve"), len(asked)) == (4, 8)
    total = sum(row["exchanges"] for row in answer["rows"])
    assert total == sum(int(str(facts["exchanges"])) for facts in kinds["receipts"]) == 45
    done = run(main, ["audit", "ask", "official", *of, "--actor", "tester", "--proof", str(proof)])
    assert done.exit_code == 1, "the directory already exists"
    other = str(tmp_path / "other")
    done = run(main, ["audit", "ask", "official", *of, "--actor", "tester", "--proof", other])
    complete = json.loads(done.output)["complete"]
    assert complete.startswith("complete by full verification up to height")
    assert (Path(other) / "checkpoint").is_file()


def test_corrupt_ledger_gets_no_proof(world: World, tmp_path: Path) -> None:
    broken = world.branch.copy()
    key = next(
        key for key, value in broken.values.items() if key[:1] == b"l" and b"a test" in value
    )
    broken.values[key] = broken.values[key].replace(b"a test", b"a jest")
    folder, genesis = write_store(broken, tmp_path / "data"), tmp_path / "genesis.json"
    genesis.write_bytes(broken.genesis.to_json())
    asking = ["audit", "ask", "unused", str(folder), "--genesis", str(genesis)]
    done = CliRunner().invoke(main, [*asking, "--proof", str(tmp_path / "proof")])
    assert done.exit_code == 1 and "is invalid" in done.output
