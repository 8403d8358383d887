"""Streams of reports and acknowledgements: idempotency, resumption and per-entry errors."""

import asyncio
import json
import shutil
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
import yaml
from support import event_loop
from support.bulk_pair import BulkPair, counts, run, to_ndjson
from support.cluster import Cluster
from support.forensics import list_exchanges
from support.in_process_cluster import bootstrap_cluster
from support.mailed_files import MAILINGS

from cli.xroad import MonitoringRecord, convert_records, iter_records, parse_record
from contracts.access_modes import TABLE_MODES
from contracts.exchanges import TOTAL_MAX
from contracts.external_exchanges import external_exchange_id
from contracts.grants import GrantDecision
from ledger.records import Record
from node.admin.dev import _set_up_sample_grant, _submit
from node.admin.server.wiring import run_node
from node.config import load_config
from node.gateway.exchange.external import bulk
from node.gateway.exchange.external.bulk import BATCH_ITEMS_MAX, IN_FLIGHT_MAX
from node.replication.replica import ports
from node.replication.runtime.node import OutcomeUnknown
from node.web.http.routes.external_exchanges import (
    BATCH_ENTRIES,
    ENTRY_BYTES_MAX,
    MALFORMED_MAX,
    NDJSON,
)

pytestmark = pytest.mark.slow

COUNT = 2 * BATCH_ITEMS_MAX + 7
SMALL_BATCH = 100
"""Batch size for tests that do not depend on it."""


def fake_digest(*parts: object) -> str:
    return sha256(repr(parts).encode()).hexdigest()


def test_repeated_stream_is_written_once(tmp_path: Path) -> None:
    async def scenario(sides: BulkPair) -> None:
        entries = sides.entries(range(COUNT))
        entries[1]["subjects"] = entries[3]["subjects"] = []
        answer = await sides.send("receipts", to_ndjson(entries))
        assert counts(answer) == (COUNT, COUNT, 0, 0)
        assert counts(await sides.send("receipts", to_ndjson(entries))) == (COUNT, 0, COUNT, 0)
        answer = await sides.send("receipts", to_ndjson(sides.entries(range(5, COUNT + 5))))
        assert counts(answer) == (COUNT, 5, COUNT - 5, 0)
        assert sides.get_grant().searches == 2
        assert (sides.get_grant().exchanges, sides.get_grant().rows) == (
            COUNT + 5,
            10 * (COUNT + 5),
        )
        async for _ in sides.consumer.node.events.heights(-1, certified=True):
            if sides.consumer.node.events.height >= sides.provider.node.events.height:
                break
        halves = to_ndjson(sides.entries(range(COUNT + 6), "acknowledgements"))
        answer = await sides.send("acknowledgements", halves)
        assert counts(answer) == (COUNT + 6, COUNT + 5, 0, 1)
        assert answer["refusals"][0]["code"] == "no-receipt"
        assert sides.get_grant().acknowledged == COUNT + 5

    run(tmp_path, scenario)


def test_reports_may_have_a_byte_order_mark(tmp_path: Path) -> None:
    async def scenario(sides: BulkPair) -> None:
        for index, mail in enumerate(MAILINGS.values()):
            *lines, single, checked = sides.entries(range(4 * index, 4 * index + 4))
            assert counts(await sides.send("receipts", mail(to_ndjson(lines)))) == (2, 2, 0, 0)
            answer = await sides.send("receipts", mail(to_ndjson([single])), "application/json")
            assert counts(answer) == (1, 1, 0, 0)
            checked["application"] = "developer-app"
            del checked["id"]
            response = await sides.clients["receipts"].post(
                "/v1/reports/check", content=mail(to_ndjson([checked]))
            )
            assert response.status_code == 200, response.text
        files = [MAILINGS["bom"](to_ndjson([entry])) for entry in sides.entries([100, 101])]
        assert counts(await sides.send("receipts", b"".join(files))) == (2, 2, 0, 0)

    run(tmp_path, scenario)


def test_stream_can_be_resent_to_another_node_of_department(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first node stops before sending its record, and would resubmit it until it expires."""
    titles = {"registry": "Registry", "desk": "Desk", "registry-2": "its second node"}

    cluster = Cluster(tmp_path, titles)
    bootstrap_cluster(cluster, second_nodes={"registry-2": "registry"})

    async def scenario() -> None:
        async with asyncio.timeout(120), AsyncExitStack() as stack:
            one, desk, other = [
                await stack.enter_async_context(run_node(load_config(each.folder / "node.toml")))
                for each in map(cluster.__getitem__, titles)
            ]
            grant_id = await _set_up_sample_grant([one, desk], "external", modes=TABLE_MODES)
            first, second = (BulkPair(each, desk, grant_id) for each in (one, other))
            submit_all = one.node.submit_all

            async def losing(records: Sequence[Record], **options: Any) -> Any:
                [header] = [record.header for record in records]
                if header.kind != "exchange.receipts":
                    return await submit_all(records, **options)
                assert header.valid_until_ms - header.created_ms == bulk.VALID_MS
                return [OutcomeUnknown(bytes(32))]

            with monkeypatch.context() as patched:
                patched.setattr(one.node, "submit_all", losing)
                answer = await first.send("receipts", to_ndjson(first.entries(range(3))))
                assert answer["status"] == 504
            for sides, count, known in ((second, 5, 0), (first, 8, 5), (second, 9, 8)):
                answer = await sides.send("receipts", to_ndjson(sides.entries(range(count))))
                assert counts(answer) == (count, count - known, known, 0)
            assert first.get_grant().exchanges == 9

    event_loop.run(scenario())


def test_node_that_lost_its_journal_writes_no_duplicate_exchange(tmp_path: Path) -> None:
    async def scenario(sides: BulkPair, known: int) -> None:
        for side in sides.clients:
            answer = await sides.send(side, to_ndjson(sides.entries(range(5), side)))
            assert counts(answer) == (5, 5 - known, known, 0)
            async for _ in sides.consumer.node.events.heights(-1, certified=True):
                if sides.consumer.node.events.height >= sides.provider.node.events.height:
                    break

    run(tmp_path, partial(scenario, known=0))
    for journal in list(tmp_path.rglob("spool/bulk")):
        shutil.rmtree(journal)
    run(tmp_path, partial(scenario, known=5))


def test_refused_entries_report_reason_and_do_not_block_others(tmp_path: Path) -> None:
    async def scenario(sides: BulkPair) -> None:
        good = sides.entries(range(6))
        other = sides.entries([0])[0] | {"rows": 11}
        stranger = sides.entries([99])[0] | {"grant_id": fake_digest("no grant")}
        wrong = sides.entries([98])[0] | {"rows": -1, "colour": "red"}
        loud = sides.entries([97])[0] | {"grant_id": sides.grant_id.upper()}
        body = (
            to_ndjson([*good[:3], other, stranger, wrong, loud])
            + b"\n{broken\n"
            + b"x" * (ENTRY_BYTES_MAX + 1)
            + b"\n"
            + to_ndjson(good[3:])
        )
        answer = await sides.send("receipts", body)
        assert counts(answer) == (12, 6, 0, 6)
        refused = {each["position"]: each["code"] for each in answer["refusals"]}
        malformed = dict.fromkeys((6, 7, 8, 9), "malformed-entry")
        assert refused == {4: "content-mismatch", 5: "unknown-grant"} | malformed
        answer = await sides.send("receipts", to_ndjson(good)[:-2])
        assert counts(answer) == (6, 0, 5, 1)
        assert answer["refusals"][0] | {"detail": ""} == {
            "position": 6,
            "code": "malformed-entry",
            "detail": "",
        }
        answer = await sides.send("receipts", b"", "text/csv")
        assert answer["status"] == 422

    run(tmp_path, scenario)


def test_entries_under_revoked_grant_create_no_blocks(tmp_path: Path) -> None:
    async def scenario(sides: BulkPair) -> None:
        decision = GrantDecision(bytes.fromhex(sides.grant_id), "as agreed")
        await _submit(sides.provider, "grant.revoke", decision, None)
        before = sides.provider.node.events.height
        answer = await sides.send("receipts", to_ndjson(sides.entries(range(COUNT))))
        assert counts(answer) == (COUNT, 0, 0, COUNT)
        assert {each["code"] for each in answer["refusals"]} == {"grant-revoked"}
        assert sides.provider.node.events.height <= before + 10

    run(tmp_path, scenario)


def test_entries_whose_total_overflows_record_are_refused_individually(tmp_path: Path) -> None:
    async def scenario(sides: BulkPair) -> None:
        huge = [each | {"size_bytes": 2**53 - 1} for each in sides.entries(range(2_000))]
        answer = await sides.send("receipts", to_ndjson(huge))
        fitting = TOTAL_MAX // 10**16  # each value is rounded up to this
        assert counts(answer) == (2_000, fitting, 0, 2_000 - fitting)
        assert {each["code"] for each in answer["refusals"]} == {"invalid-lines"}

    run(tmp_path, scenario)


def test_stream_of_malformed_entries_is_aborted_early(tmp_path: Path) -> None:
    async def scenario(sides: BulkPair) -> None:
        for side in sides.clients:
            good = to_ndjson(sides.entries([0], side))
            answer = await sides.send(side, good + b"x\n" * 20_000)
            assert MALFORMED_MAX < answer["refused"] <= MALFORMED_MAX + BATCH_ENTRIES
            assert answer["received"] == answer["refusals"][-1]["position"]
            assert "the rest of the stream was not read" in answer["refusals"][-1]["detail"]
        assert sides.get_grant().exchanges == 1

    run(tmp_path, scenario)


def test_token_for_other_datasets_writes_no_receipts_or_acknowledgements(tmp_path: Path) -> None:
    async def scenario(sides: BulkPair) -> None:
        for side, department in (
            ("receipts", sides.provider),
            ("acknowledgements", sides.consumer),
        ):
            entries = sides.entries(range(3), side)
            sides.clients[side] = sides._client(department, "registry/parking")
            answer = await sides.send(side, to_ndjson(entries))
            assert counts(answer) == (3, 0, 0, 3)
            assert {each["code"] for each in answer["refusals"]} == {"outside-scope"}
            sides.clients[side] = sides._client(
                department, "registry/parking", "registry/residents"
            )
            assert counts(await sides.send(side, to_ndjson(entries))) == (3, 3, 0, 0)
            stranger = sides.entries([9])[0] | {"grant_id": fake_digest("no grant")}
            if side == "receipts":
                answer = await sides.send(side, to_ndjson([stranger]))
                assert answer["refusals"][0]["code"] == "unknown-grant"
            async for _ in sides.consumer.node.events.heights(-1, certified=True):
                if sides.consumer.node.events.height >= sides.provider.node.events.height:
                    break
        assert (sides.get_grant().exchanges, sides.get_grant().acknowledged) == (3, 3)

    run(tmp_path, scenario)


def test_node_does_not_index_receipts_of_other_departments_grants(tmp_path: Path) -> None:
    async def scenario(sides: BulkPair) -> None:
        assert counts(await sides.send("receipts", to_ndjson(sides.entries(range(3))))) == (
            3,
            3,
            0,
            0,
        )
        sides.clients["acknowledgements"] = sides._client(sides.provider)
        halves = to_ndjson(sides.entries(range(3), "acknowledgements"))
        answer = await sides.send("acknowledgements", halves)
        assert counts(answer) == (3, 0, 0, 3)
        assert {each["code"] for each in answer["refusals"]} == {"not-the-consumer"}
        assert (
            sides.provider.bulk_imports.journal.indexed_line_count(bytes.fromhex(sides.grant_id))
            == 0
        )

    run(tmp_path, scenario)


def test_slow_stream_does_not_starve_other_applications(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bulk, "TIME_SLICE_S", 0.1)

    async def scenario(sides: BulkPair) -> None:
        begun, go_on = asyncio.Event(), asyncio.Event()

        async def slowly() -> AsyncIterator[bytes]:
            yield to_ndjson(sides.entries([0]))
            begun.set()
            await go_on.wait()
            yield to_ndjson(sides.entries([0, 1]))

        async with sides._client(sides.provider, name="slow") as client:
            slow = asyncio.create_task(
                client.post("/v1/reports", content=slowly(), headers={"Content-Type": NDJSON})
            )
            await begun.wait()
            answer = await sides.send("receipts", to_ndjson(sides.entries(range(2, 5))))
            assert counts(answer) == (3, 3, 0, 0)
            go_on.set()
            assert counts((await slow).json()) == (3, 2, 1, 0)

    run(tmp_path, scenario)


def test_stream_stops_when_its_token_becomes_invalid(tmp_path: Path) -> None:
    async def scenario(sides: BulkPair) -> None:
        async def revoked() -> AsyncIterator[bytes]:
            yield to_ndjson(sides.entries([0]))
            sides.provider.tokens.revoke("leaving")
            yield to_ndjson(sides.entries([1]))

        async with sides._client(sides.provider, name="leaving") as client:
            headers = {"Content-Type": NDJSON}
            answer = await client.post("/v1/reports", content=revoked(), headers=headers)
        assert answer.status_code == 401
        assert sides.get_grant().exchanges <= 1

    run(tmp_path, scenario)


def test_stream_interrupted_mid_batch_resumes_without_duplicates(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bulk, "BATCH_ITEMS_MAX", SMALL_BATCH)
    count = (IN_FLIGHT_MAX + 1) * SMALL_BATCH + 7

    async def first(sides: BulkPair) -> None:
        submit_all = sides.provider.node.submit_all
        in_second = external_exchange_id(bytes.fromhex(sides.grant_id), f"message-{SMALL_BATCH}")

        async def forgetful(records: Sequence[Record], **options: Any) -> Any:
            [outcome] = await submit_all(records, **options)
            assert isinstance(outcome, ports.Accepted)
            return [OutcomeUnknown(bytes(32)) if in_second in records[0].to_bytes() else outcome]

        with monkeypatch.context() as patched:
            patched.setattr(sides.provider.node, "submit_all", forgetful)
            answer = await sides.send("receipts", to_ndjson(sides.entries(range(count))))
        assert answer["status"] == 504
        # Batches in flight alongside the lost one were committed, and none was sent after it.
        assert sides.get_grant().exchanges == (IN_FLIGHT_MAX + 1) * SMALL_BATCH

    async def second(sides: BulkPair) -> None:
        resumed = to_ndjson(sides.entries(range(SMALL_BATCH - 3, count)))
        answer = await sides.send("receipts", resumed)
        assert counts(answer) == (count - SMALL_BATCH + 3, 7, IN_FLIGHT_MAX * SMALL_BATCH + 3, 0)
        assert sides.get_grant().exchanges == count

    run(tmp_path, first)
    (pending,) = (tmp_path / "registry").rglob("bulk-pending")
    (lost,) = pending.iterdir()
    lost.with_name("r-" + fake_digest("torn")).write_bytes(lost.read_bytes()[:-1])
    run(tmp_path, second)
    assert not list(pending.iterdir())


def test_x_road_exchanges_are_receipted_and_acknowledged_once(tmp_path: Path) -> None:
    async def scenario(sides: BulkPair) -> None:
        values = [
            monitoring_record(side, f"message-{number}")
            for number in range(3)
            for side in ("Client", "Producer", "Producer")
        ]
        values.append(monitoring_record("Client", "timed-out", responseInTs=None))
        for side, route in (("producer", "receipts"), ("client", "acknowledgements")):
            found = convert_records(
                values,
                side=side,
                grants={
                    ("EE/GOV/1/desk", "EE/GOV/2/registry/people"): {"grant_id": sides.grant_id}
                },
            )
            assert (found.read, found.used, found.paired) == (10, 3, 3)
            assert dict(found.refused) == {"other-side": 3, "duplicate": 3, "failed": 1}
            body = to_ndjson(found.entries)
            assert counts(await sides.send(route, body)) == (3, 3, 0, 0)
            assert counts(await sides.send(route, body)) == (3, 0, 3, 0)
            async for _ in sides.consumer.node.events.heights(-1, certified=True):
                if sides.consumer.node.events.height >= sides.provider.node.events.height:
                    break
        assert (sides.get_grant().exchanges, sides.get_grant().acknowledged) == (3, 3)

    run(tmp_path, scenario)


def real_records(directory: Path) -> list[object]:
    """Return all available records from an X-Road instance's logs and open data."""
    texts = [file.read_text(encoding="utf-8") for file in sorted(directory.rglob("*.json"))]
    for file in sorted(directory.rglob("get_harvest_all.yaml")):
        recorded = yaml.safe_load(file.read_text(encoding="utf-8"))["interactions"]
        texts += [each["response"]["body"]["string"] for each in recorded]
    return [value for text in texts for value in iter_records(text)]


def test_real_x_road_records_are_imported_once_or_rejected_with_reason(
    tmp_path: Path, external_data: Path
) -> None:
    values = real_records(external_data / "data/xroad-metrics")
    halves = [half for half in map(parse_record, values) if isinstance(half, MonitoringRecord)]
    refusals = {"failed": 10, "contradiction": 22}
    expected = {
        "receipts": ("producer", 137, refusals | {"other-side": 136}),
        "acknowledgements": ("client", 136, refusals | {"other-side": 137}),
    }

    async def scenario(sides: BulkPair) -> None:
        grants = {(half.client, half.service): {"grant_id": sides.grant_id} for half in halves}
        for route, (side, used, refused) in expected.items():
            found = convert_records(
                values,
                side=side,
                grants=grants,
            )
            assert (found.read, found.used, found.paired) == (305, used, 136)
            assert dict(found.refused) == refused
            body = to_ndjson(found.entries)
            assert counts(await sides.send(route, body)) == (used, used, 0, 0)
            assert counts(await sides.send(route, body)) == (used, 0, used, 0)
            async for _ in sides.consumer.node.events.heights(-1, certified=True):
                if sides.consumer.node.events.height >= sides.provider.node.events.height:
                    break
        assert (sides.get_grant().exchanges, sides.get_grant().acknowledged) == (137, 136)

    run(tmp_path, scenario)


def monitoring_record(side: str, message: str, **changes: Any) -> dict[str, Any]:
    """Build an X-Road security server's monitoring record of one exchange."""
    parties = {
        "clientXRoadInstance": "EE",
        "clientMemberClass": "GOV",
        "clientMemberCode": "1",
        "clientSubsystemCode": "desk",
        "serviceXRoadInstance": "EE",
        "serviceMemberClass": "GOV",
        "serviceMemberCode": "2",
        "serviceSubsystemCode": "registry",
        "serviceCode": "people",
    }
    times = {"requestInTs": 1_000, "responseInTs": 2_000}
    sizes = {"requestMimeSize": 10, "responseMimeSize": 20}
    said = {"securityServerType": side, "messageId": message, "succeeded": True}
    return parties | times | sizes | said | changes


def test_duplicate_of_refused_entry_is_not_reported_as_known(tmp_path: Path) -> None:
    async def scenario(sides: BulkPair) -> None:
        [good, bad] = sides.entries(range(2))
        pending = await _submit(sides.consumer, "grant.request", sides.get_grant().request, None)
        await sides.provider.node.read_barrier(timeout_s=20)
        bad["grant_id"] = pending.hex()
        answer = await sides.send("receipts", to_ndjson([good, bad, bad, good, bad]))
        assert counts(answer) == (5, 1, 1, 3)
        answer = await sides.send("receipts", to_ndjson([bad, bad | {"rows": 2}]))
        assert {each["code"] for each in answer["refusals"]} == {
            "grant-not-active",
            "content-mismatch",
        }

    run(tmp_path, scenario)


def test_report_is_converted_to_the_official_spelling_before_it_is_committed(
    tmp_path: Path,
) -> None:
    async def scenario(sides: BulkPair) -> None:
        [entry] = sides.entries([1])
        stream = to_ndjson([entry | {"subjects": [" syn-0001", "unknown"]}])
        assert counts(await sides.send("receipts", stream)) == (1, 1, 0, 0)
        assert counts(await sides.send("receipts", stream)) == (1, 0, 1, 0)
        [(_, stored)] = list_exchanges(sides.provider.vault)
        assert json.loads(stored.query)["subjects"] == ["SYN-0001", "not-a-number:unknown"]

    run(tmp_path, scenario)
