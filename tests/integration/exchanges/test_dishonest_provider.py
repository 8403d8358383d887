"""A provider with a modified node cannot obtain a false acknowledgement."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from support.browser_verifier import verify_in_browser
from support.paths import PROJECT
from support.service_application import Application, run_application
from support.services import Reply

from audit.proofs.build import Prover
from audit.proofs.format import InvalidProof, parse_proof
from audit.proofs.verify import check_proof
from contracts.exchanges import Acknowledgement, Receipt, parse_item
from contracts.writes import WriteOutcome, get_write
from ledger.codec import encode
from node.gateway.exchange.provider.write_executor import WriteExecutor

pytestmark = pytest.mark.slow

BUNDLE_JS = PROJECT / "client" / "concordat_client" / "browser" / "bundle.js"

INVENTED = b"i" * 32

FALSE_VALUES: dict[str, Any] = {
    "exchange_id": INVENTED,
    "request": INVENTED,
    "response": INVENTED,
    "case": INVENTED,
    "rows": 1_000,
    "size_bytes": 1_000_000,
    "subjects": 1_000,
    "subjects_root": INVENTED,
    "actor": INVENTED,
    "application": "another-application",
}


@contextmanager
def altering_responses(app: Application, alter: Callable[[Any], None]) -> Iterator[None]:
    """Let the provider alter each prepared response before it submits the receipt."""
    certifier = app.pair.provider.provider._certifier
    certify = certifier.certify

    async def certify_altered(prepared: Any, *arguments: Any, **options: Any) -> Any:
        alter(prepared)
        return await certify(prepared, *arguments, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(certifier, "certify", certify_altered)
        yield


async def check_refused(app: Application, method: str, what: str = "") -> None:
    response = await app.call(method)
    assert response.is_error and "receipt-mismatch" in response.text, (method, what)
    assert not app.pair.consumer.consumer.acknowledger._pending
    assert app.pair.items("exchange.acknowledgements") == []


def test_no_false_field_of_a_receipt_is_acknowledged(tmp_path: Path) -> None:
    async def scenario(app: Application) -> None:
        app.set_reply(Reply({}))
        for name in Receipt.__struct_fields__:

            def alter(prepared: Any, name: str = name) -> None:
                prepared.receipt = replace(prepared.receipt, **{name: FALSE_VALUES[name]})

            with altering_responses(app, alter):
                for method in ("GET", "PUT"):
                    await check_refused(app, method, name)

    run_application(tmp_path, scenario)


def test_record_with_two_receipts_for_the_exchange_is_not_acknowledged(tmp_path: Path) -> None:
    """The acknowledgement would also fit the receipt with the invented case and official."""

    async def scenario(app: Application) -> None:
        app.set_reply(Reply({}))
        batcher = app.pair.provider.provider._certifier._batcher
        add = batcher.add

        def add_twice(grant_id: bytes, item: bytes, **options: Any) -> asyncio.Future[Any]:
            invented = replace(parse_item(item), case=INVENTED, actor=INVENTED)
            add(grant_id, encode(invented), **options)
            return add(grant_id, item, **options)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(batcher, "add", add_twice)
            for method in ("GET", "PUT"):
                await check_refused(app, method)

    run_application(tmp_path, scenario)


def test_outcome_of_another_request_is_not_acknowledged(tmp_path: Path) -> None:
    async def scenario(app: Application) -> None:
        app.set_reply(Reply({}))
        build = WriteExecutor._build_request
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(
                WriteExecutor,
                "_build_request",
                lambda *arguments: replace(build(*arguments), application=None),
            )
            await check_refused(app, "PUT")

    run_application(tmp_path, scenario)


def test_write_has_one_receipt_and_its_replay_the_same_acknowledgement(tmp_path: Path) -> None:
    async def scenario(app: Application) -> None:
        app.set_reply(Reply({"existing": {"ssn": "SYN-0300"}}))
        consumer = app.pair.consumer
        acknowledger = consumer.consumer.acknowledger
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(acknowledger, "acknowledge", lambda *_: None)  # lost in a crash
            first = await app.call("PUT", ("Idempotency-Key", "once"))
        for _ in range(2):
            assert (await app.call("PUT", ("Idempotency-Key", "once"))).content == first.content
        [receipt] = app.pair.receipts()
        await acknowledger.flush(receipt.exchange_id)
        await app.pair.provider.node.certified_barrier(timeout_s=10)
        state = (await app.http.get("/v1/writes/once")).json()
        write = get_write(consumer.node.view(), consumer.name, bytes.fromhex(state["write_id"]))
        assert write is not None
        record_id = bytes.fromhex(first.headers["Concordat-Receipt"])
        commitments = (receipt.request, receipt.response)
        assert app.pair.items("exchange.acknowledgements") == [
            Acknowledgement(receipt.exchange_id, record_id, *commitments, write.outcome_record)
        ]

    run_application(tmp_path, scenario)


def test_invented_outcome_is_not_shown_as_acknowledged(tmp_path: Path) -> None:
    async def scenario(app: Application) -> None:
        app.set_reply(Reply({}))
        consumer, executor = app.pair.consumer, app.pair.provider.provider._writes
        genesis = consumer.node.genesis
        responses = [await app.call("PUT", ("Idempotency-Key", "once")), await app.call("GET")]
        await app.call("GET")  # a grant cannot have more writes than receipts
        state = (await app.http.get("/v1/writes/once")).json()
        write = get_write(consumer.node.view(), consumer.name, bytes.fromhex(state["write_id"]))
        assert write is not None
        for response, true_status in zip(responses, (200, None), strict=True):
            exchange_id = bytes.fromhex(response.headers["Concordat-Exchange"])
            invented = replace(write.request, write_id=exchange_id, exchange_id=exchange_id)
            await executor._certify("write.request", invented)
            outcome = WriteOutcome(invented, "completed", 201, INVENTED)
            record_id = await executor._certify("write.outcome", outcome)
            await consumer.node.certified_barrier(timeout_s=10)
            bundle = (await app.http.get(f"/v1/exchanges/{exchange_id.hex()}/bundle")).content
            facts = check_proof(bundle, genesis).facts
            assert facts["is_acknowledged"]
            assert (facts["write"] or {}).get("status") == true_status

            proof: Any = parse_proof(bundle)
            prover = Prover(genesis, consumer.node.store)
            prover._size = proof.certificate.tree_size
            prover._nodes = prover._tree_reader(prover._size)
            statement = replace(proof.statement, outcome=prover._record_part(record_id))
            forged = replace(proof, statement=statement).to_json()
            with pytest.raises(InvalidProof, match="does not belong"):
                check_proof(forged, genesis)
            trusted = genesis.to_json().decode()
            files.extend({"proof": each.decode(), "genesis": trusted} for each in (bundle, forged))

    files: list[Any] = []
    run_application(tmp_path, scenario)
    verified = [shown is not None for shown in verify_in_browser(BUNDLE_JS, files)]
    assert verified == [True, False, True, False]
