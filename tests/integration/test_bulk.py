"""Streams of receipts and acknowledgements: idempotent, resumable, each refused entry explained."""

import asyncio
import json
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any

import httpx2
import msgpack
import pytest
import yaml
from demo.cluster import Cluster, free_ports
from support import event_loop
from support.in_process_cluster import found_here

from cli.xroad import Half, half_of, imported, records
from contracts.exchanges import TOTAL_MAX
from contracts.grants import Grant, GrantDecision, get_grant
from ledger.records import Record
from node.admin.dev import YEAR_MS, _create_consortium, _set_up_sample_grant, _submit
from node.config import load_config
from node.exchange import bulk
from node.exchange.bulk import BATCH_ITEMS_MAX, IN_FLIGHT_MAX
from node.http.routes.bulk import BATCH_ENTRIES, MALFORMED_MAX, MSGPACK, NDJSON
from node.replica import ports
from node.runtime.node import OutcomeUnknown
from node.server.app import make_app
from node.server.wiring import run_node
from node.tasks.department import Department

COUNT = 2 * BATCH_ITEMS_MAX + 7
SMALL = 100
"""Items in a batch, where it does not matter how many."""


def token(*parts: object) -> str:
    return sha256(repr(parts).encode()).hexdigest()


class Sides:
    """A provider's and a consumer's node with their HTTP interfaces, and a grant between them."""

    def __init__(self, provider: Department, consumer: Department, grant_id: str) -> None:
        self.provider, self.consumer, self.grant_id = provider, consumer, grant_id
        self.clients = {
            "receipts": self._client(provider),
            "acknowledgements": self._client(consumer),
        }

    @staticmethod
    def _client(
        department: Department, *datasets: str, name: str = "sidecar"
    ) -> httpx2.AsyncClient:
        department.tokens.revoke(name)
        secret = department.tokens.add(
            name=name,
            role="app",
            expires_at_ms=department.node.clock.now_ms() + YEAR_MS,
            datasets=datasets,
        )
        return httpx2.AsyncClient(
            transport=httpx2.ASGITransport(app=make_app(department)),
            base_url="http://node",
            headers={"Authorization": f"Bearer {secret}"},
            timeout=60,
        )

    def entries(self, numbers: Iterable[int], side: str = "receipts") -> list[dict[str, Any]]:
        made = []
        for number in numbers:
            entry: dict[str, Any] = {
                "exchange_id": token("exchange", number),
                "grant_id": self.grant_id,
                "request": token("request", number),
                "response": token("response", number),
            }
            if side == "receipts":
                entry |= {"case": token("case", number), "rows": 1, "size_bytes": 100}
            made.append(entry)
        return made

    async def send(self, side: str, body: bytes, form: str = NDJSON) -> dict[str, Any]:
        """Posts a stream in pieces that do not care where entries end."""

        async def pieces() -> Any:
            for start in range(0, len(body), 70_001):
                yield body[start : start + 70_001]

        answer = await self.clients[side].post(
            f"/v1/bulk/{side}", content=pieces(), headers={"Content-Type": form}
        )
        content: dict[str, Any] = answer.json()
        return content | {"status": answer.status_code}

    def known(self) -> Grant:
        found = get_grant(self.provider.node.view(), bytes.fromhex(self.grant_id))
        assert found is not None
        return found


def lines(entries: Iterable[object]) -> bytes:
    return b"".join(json.dumps(entry).encode() + b"\n" for entry in entries)


def counts(answer: dict[str, Any]) -> tuple[int, int, int, int]:
    return (answer["received"], answer["accepted"], answer["duplicates"], answer["refused"])


def run(folder: Path, scene: Callable[[Sides], Awaitable[None]]) -> None:
    """Two nodes, a scene, and an end in order."""
    port = free_ports(3)[0]
    names = ("registry", "service-desk")

    async def play() -> None:
        async with asyncio.timeout(120), AsyncExitStack() as stack:
            services = [
                await stack.enter_async_context(run_node(load_config(folder / name / "node.toml")))
                for name in names
            ]
            await scene(Sides(services[0], services[1], await _set_up_sample_grant(services)))

    if not (folder / names[0]).exists():
        _create_consortium(folder, names, f"127.0.0.1:{port}")
    event_loop.run(play())


def test_a_stream_is_written_once_however_often_it_is_sent(tmp_path: Path) -> None:
    async def scene(sides: Sides) -> None:
        entries = sides.entries(range(COUNT))
        answer = await sides.send("receipts", lines(entries))
        assert counts(answer) == (COUNT, COUNT, 0, 0)
        assert counts(await sides.send("receipts", lines(entries))) == (COUNT, 0, COUNT, 0)
        packed = b"".join(msgpack.packb(entry) for entry in sides.entries(range(5, COUNT + 5)))
        answer = await sides.send("receipts", packed, MSGPACK)
        assert counts(answer) == (COUNT, 5, COUNT - 5, 0)
        assert (sides.known().exchanges, sides.known().rows) == (COUNT + 5, 10 * (COUNT + 5))
        async for _ in sides.consumer.node.events.heights(-1, certified=True):
            if sides.consumer.node.events.height >= sides.provider.node.events.height:
                break
        halves = lines(sides.entries(range(COUNT + 6), "acknowledgements"))
        answer = await sides.send("acknowledgements", halves)
        assert counts(answer) == (COUNT + 6, COUNT + 5, 0, 1)
        assert answer["refusals"][0]["code"] == "no-receipt"
        assert sides.known().acknowledged == COUNT + 5

    run(tmp_path, scene)


def test_a_stream_can_be_sent_again_to_another_node_of_the_department(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first node ends before its record leaves, and would submit it again while it is valid."""
    titles = {"registry": "Registry", "desk": "Desk", "registry-2": "its second node"}

    cluster = Cluster(tmp_path, titles)
    found_here(cluster, seconds={"registry-2": "registry"})

    async def scene() -> None:
        async with asyncio.timeout(120), AsyncExitStack() as stack:
            one, desk, other = [
                await stack.enter_async_context(run_node(load_config(each.folder / "node.toml")))
                for each in map(cluster.__getitem__, titles)
            ]
            grant_id = await _set_up_sample_grant([one, desk])
            first, second = (Sides(each, desk, grant_id) for each in (one, other))
            submit_all = one.node.submit_all

            async def losing(records: Sequence[Record], **options: Any) -> Any:
                [header] = [record.header for record in records]
                if header.kind != "exchange.receipts":
                    return await submit_all(records, **options)
                assert header.valid_until_ms - header.created_ms == bulk.VALID_MS
                return [OutcomeUnknown(bytes(32))]

            with monkeypatch.context() as patched:
                patched.setattr(one.node, "submit_all", losing)
                answer = await first.send("receipts", lines(first.entries(range(3))))
                assert answer["status"] == 504
            for sides, count, known in ((second, 5, 0), (first, 8, 5), (second, 9, 8)):
                answer = await sides.send("receipts", lines(sides.entries(range(count))))
                assert counts(answer) == (count, count - known, known, 0)
            assert first.known().exchanges == 9

    event_loop.run(scene())


@pytest.mark.slow
def test_a_node_that_has_lost_its_journal_writes_no_exchange_twice(tmp_path: Path) -> None:
    async def scene(sides: Sides, known: int) -> None:
        for side in sides.clients:
            answer = await sides.send(side, lines(sides.entries(range(5), side)))
            assert counts(answer) == (5, 5 - known, known, 0)
            async for _ in sides.consumer.node.events.heights(-1, certified=True):
                if sides.consumer.node.events.height >= sides.provider.node.events.height:
                    break

    run(tmp_path, partial(scene, known=0))
    for journal in list(tmp_path.rglob("spool/bulk")):
        shutil.rmtree(journal)
    run(tmp_path, partial(scene, known=5))


def test_each_entry_that_is_refused_says_why_and_holds_up_no_other(tmp_path: Path) -> None:
    async def scene(sides: Sides) -> None:
        good = sides.entries(range(6))
        other = sides.entries([0])[0] | {"rows": 11}
        stranger = sides.entries([99])[0] | {"grant_id": token("no grant")}
        wrong = sides.entries([98])[0] | {"rows": -1, "colour": "red"}
        loud = sides.entries([97])[0] | {"case": token("case", 97).upper()}
        body = (
            lines([*good[:3], other, stranger, wrong, loud])
            + b"\n{broken\n"
            + b"x" * 5_000
            + b"\n"
            + lines(good[3:])
        )
        answer = await sides.send("receipts", body)
        assert counts(answer) == (12, 6, 0, 6)
        refused = {each["position"]: each["code"] for each in answer["refusals"]}
        malformed = dict.fromkeys((6, 7, 8, 9), "malformed-entry")
        assert refused == {4: "content-mismatch", 5: "unknown-grant"} | malformed
        answer = await sides.send("receipts", msgpack.packb(good[0]) + b"\xc1 damage", MSGPACK)
        assert counts(answer) == (2, 0, 1, 1)
        cut = b"".join(map(msgpack.packb, good))[:-1]
        for body, form in ((cut, MSGPACK), (lines(good)[:-2], NDJSON)):
            answer = await sides.send("receipts", body, form)
            assert counts(answer) == (6, 0, 5, 1)
            assert answer["refusals"][0] | {"detail": ""} == {
                "position": 6,
                "code": "malformed-entry",
                "detail": "",
            }
        answer = await sides.send("receipts", b"", "text/csv")
        assert answer["status"] == 422

    run(tmp_path, scene)


def test_entries_under_a_grant_that_was_revoked_cost_no_blocks(tmp_path: Path) -> None:
    async def scene(sides: Sides) -> None:
        decision = GrantDecision(bytes.fromhex(sides.grant_id), "as agreed")
        await _submit(sides.provider, "grant.revoke", decision, None)
        before = sides.provider.node.events.height
        answer = await sides.send("receipts", lines(sides.entries(range(COUNT))))
        assert counts(answer) == (COUNT, 0, 0, COUNT)
        assert {each["code"] for each in answer["refusals"]} == {"grant-revoked"}
        assert sides.provider.node.events.height <= before + 10

    run(tmp_path, scene)


def test_entries_whose_sum_no_record_can_hold_are_refused_by_name(tmp_path: Path) -> None:
    async def scene(sides: Sides) -> None:
        huge = [each | {"size_bytes": 2**53 - 1} for each in sides.entries(range(2_000))]
        answer = await sides.send("receipts", lines(huge))
        fitting = TOTAL_MAX // 10**16  # each is rounded up to that
        assert counts(answer) == (2_000, fitting, 0, 2_000 - fitting)
        assert {each["code"] for each in answer["refusals"]} == {"invalid-lines"}

    run(tmp_path, scene)


def test_a_stream_of_malformed_entries_is_soon_read_no_further(tmp_path: Path) -> None:
    async def scene(sides: Sides) -> None:
        for side in sides.clients:
            good = lines(sides.entries([0], side))
            for damage, form in ((b"x\n", NDJSON), (b"\x01", MSGPACK)):
                before = good if form == NDJSON else msgpack.packb(json.loads(good))
                answer = await sides.send(side, before + damage * 20_000, form)
                assert MALFORMED_MAX < answer["refused"] <= MALFORMED_MAX + BATCH_ENTRIES
                assert answer["received"] == answer["refusals"][-1]["position"]
                assert "the rest of the stream was not read" in answer["refusals"][-1]["detail"]
        assert sides.known().exchanges == 1

    run(tmp_path, scene)


def test_a_token_for_other_datasets_writes_neither_half(tmp_path: Path) -> None:
    async def scene(sides: Sides) -> None:
        for side, department in (
            ("receipts", sides.provider),
            ("acknowledgements", sides.consumer),
        ):
            entries = sides.entries(range(3), side)
            sides.clients[side] = sides._client(department, "registry/parking")
            answer = await sides.send(side, lines(entries))
            assert counts(answer) == (3, 0, 0, 3)
            assert {each["code"] for each in answer["refusals"]} == {"outside-scope"}
            sides.clients[side] = sides._client(
                department, "registry/parking", "registry/residents"
            )
            assert counts(await sides.send(side, lines(entries))) == (3, 3, 0, 0)
            stranger = sides.entries([9])[0] | {"grant_id": token("no grant")}
            if side == "receipts":
                answer = await sides.send(side, lines([stranger]))
                assert answer["refusals"][0]["code"] == "unknown-grant"
            async for _ in sides.consumer.node.events.heights(-1, certified=True):
                if sides.consumer.node.events.height >= sides.provider.node.events.height:
                    break
        assert (sides.known().exchanges, sides.known().acknowledged) == (3, 3)

    run(tmp_path, scene)


def test_a_node_indexes_no_receipts_of_grants_that_others_hold(tmp_path: Path) -> None:
    async def scene(sides: Sides) -> None:
        assert counts(await sides.send("receipts", lines(sides.entries(range(3))))) == (3, 3, 0, 0)
        sides.clients["acknowledgements"] = sides._client(sides.provider)
        halves = lines(sides.entries(range(3), "acknowledgements"))
        answer = await sides.send("acknowledgements", halves)
        assert counts(answer) == (3, 0, 0, 3)
        assert {each["code"] for each in answer["refusals"]} == {"not-the-consumer"}
        assert sides.provider.bulk_journal.indexed_line_count(bytes.fromhex(sides.grant_id)) == 0

    run(tmp_path, scene)


def test_a_slow_stream_leaves_turns_to_other_apps(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bulk, "TIME_SLICE_S", 0.1)

    async def scene(sides: Sides) -> None:
        begun, go_on = asyncio.Event(), asyncio.Event()

        async def slowly() -> AsyncIterator[bytes]:
            yield lines(sides.entries([0]))
            begun.set()
            await go_on.wait()
            yield lines(sides.entries([0, 1]))

        async with sides._client(sides.provider, name="slow") as client:
            slow = asyncio.create_task(
                client.post("/v1/bulk/receipts", content=slowly(), headers={"Content-Type": NDJSON})
            )
            await begun.wait()
            answer = await sides.send("receipts", lines(sides.entries(range(2, 5))))
            assert counts(answer) == (3, 3, 0, 0)
            go_on.set()
            assert counts((await slow).json()) == (3, 2, 1, 0)

    run(tmp_path, scene)


def test_a_stream_is_read_no_further_than_its_token_counts(tmp_path: Path) -> None:
    async def scene(sides: Sides) -> None:
        async def revoked() -> AsyncIterator[bytes]:
            yield lines(sides.entries([0]))
            sides.provider.tokens.revoke("leaving")
            yield lines(sides.entries([1]))

        async with sides._client(sides.provider, name="leaving") as client:
            headers = {"Content-Type": NDJSON}
            answer = await client.post("/v1/bulk/receipts", content=revoked(), headers=headers)
        assert answer.status_code == 401
        assert sides.known().exchanges <= 1

    run(tmp_path, scene)


@pytest.mark.slow
def test_a_stream_that_was_cut_off_within_a_batch_is_resumed_without_repeat(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bulk, "BATCH_ITEMS_MAX", SMALL)
    count = (IN_FLIGHT_MAX + 1) * SMALL + 7

    async def first(sides: Sides) -> None:
        submit_all = sides.provider.node.submit_all
        in_second = bytes.fromhex(token("exchange", SMALL))

        async def forgetful(records: Sequence[Record], **options: Any) -> Any:
            [outcome] = await submit_all(records, **options)
            assert isinstance(outcome, ports.Accepted)
            return [OutcomeUnknown(bytes(32)) if in_second in records[0].to_bytes() else outcome]

        with monkeypatch.context() as patched:
            patched.setattr(sides.provider.node, "submit_all", forgetful)
            answer = await sides.send("receipts", lines(sides.entries(range(count))))
        assert answer["status"] == 504
        # What was under way beside the lost one has landed, and nothing was sent after it.
        assert sides.known().exchanges == (IN_FLIGHT_MAX + 1) * SMALL

    async def second(sides: Sides) -> None:
        resumed = lines(sides.entries(range(SMALL - 3, count)))
        answer = await sides.send("receipts", resumed)
        assert counts(answer) == (count - SMALL + 3, 7, IN_FLIGHT_MAX * SMALL + 3, 0)
        assert sides.known().exchanges == count

    run(tmp_path, first)
    (pending,) = (tmp_path / "registry").rglob("bulk-pending")
    (lost,) = pending.iterdir()
    lost.with_name("r-" + token("torn")).write_bytes(lost.read_bytes()[:-1])
    run(tmp_path, second)
    assert not list(pending.iterdir())


def test_what_an_x_road_did_is_on_the_ledger_with_both_halves_and_once(tmp_path: Path) -> None:
    async def scene(sides: Sides) -> None:
        ledger_id = sides.provider.node.ledger_id
        values = [
            monitored(side, f"message-{number}")
            for number in range(3)
            for side in ("Client", "Producer", "Producer")
        ]
        values.append(monitored("Client", "timed-out", responseInTs=None))
        for side, route in (("producer", "receipts"), ("client", "acknowledgements")):
            found = imported(
                values,
                side=side,
                grants={("EE/GOV/1/desk", "EE/GOV/2/registry/people"): sides.grant_id},
                secret=bytes(range(32)),
                ledger_id=ledger_id,
            )
            assert (found.read, found.used, found.paired) == (10, 3, 3)
            assert dict(found.refused) == {"other-side": 3, "duplicate": 3, "failed": 1}
            body = lines(found.entries)
            assert counts(await sides.send(route, body)) == (3, 3, 0, 0)
            assert counts(await sides.send(route, body)) == (3, 0, 3, 0)
            async for _ in sides.consumer.node.events.heights(-1, certified=True):
                if sides.consumer.node.events.height >= sides.provider.node.events.height:
                    break
        assert (sides.known().exchanges, sides.known().acknowledged) == (3, 3)

    run(tmp_path, scene)


REAL = Path(__file__).resolve().parents[3] / "shared/data/xroad-metrics"


def real_records() -> list[object]:
    """Every record of an X-Road instance's logs and open data that is at hand."""
    texts = [file.read_text(encoding="utf-8") for file in sorted(REAL.rglob("*.json"))]
    for file in sorted(REAL.rglob("get_harvest_all.yaml")):
        recorded = yaml.safe_load(file.read_text(encoding="utf-8"))["interactions"]
        texts += [each["response"]["body"]["string"] for each in recorded]
    return [value for text in texts for value in records(text)]


@pytest.mark.skipif(not REAL.is_dir(), reason="../shared is not here")
def test_real_x_road_records_come_to_the_ledger_once_and_the_rest_is_explained(
    tmp_path: Path,
) -> None:
    values = real_records()
    halves = [half for half in map(half_of, values) if isinstance(half, Half)]
    refusals = {"failed": 10, "contradiction": 22}
    expected = {
        "receipts": ("producer", 137, refusals | {"other-side": 136}),
        "acknowledgements": ("client", 136, refusals | {"other-side": 137}),
    }

    async def scene(sides: Sides) -> None:
        grants = {(half.client, half.service): sides.grant_id for half in halves}
        for route, (side, used, refused) in expected.items():
            found = imported(
                values,
                side=side,
                grants=grants,
                secret=bytes(range(32)),
                ledger_id=sides.provider.node.ledger_id,
            )
            assert (found.read, found.used, found.paired) == (305, used, 136)
            assert dict(found.refused) == refused
            body = lines(found.entries)
            assert counts(await sides.send(route, body)) == (used, used, 0, 0)
            assert counts(await sides.send(route, body)) == (used, 0, used, 0)
            async for _ in sides.consumer.node.events.heights(-1, certified=True):
                if sides.consumer.node.events.height >= sides.provider.node.events.height:
                    break
        assert (sides.known().exchanges, sides.known().acknowledged) == (137, 136)

    run(tmp_path, scene)


def monitored(side: str, message: str, **changes: Any) -> dict[str, Any]:
    """A security server's record of one exchange."""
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


def test_an_entry_that_repeats_a_refused_one_is_not_called_known(tmp_path: Path) -> None:
    async def scene(sides: Sides) -> None:
        [good, bad] = sides.entries(range(2))
        bad["grant_id"] = token("grant", 0)
        answer = await sides.send("receipts", lines([good, bad, bad, good, bad]))
        assert counts(answer) == (5, 1, 1, 3)
        answer = await sides.send("receipts", lines([bad, bad | {"grant_id": sides.grant_id}]))
        assert {each["code"] for each in answer["refusals"]} == {
            "unknown-grant",
            "content-mismatch",
        }

    run(tmp_path, scene)
