"""A provider's node proves the requests that it served, whatever the consumer's node does."""

import asyncio
import secrets
from functools import partial
from pathlib import Path
from typing import Any, get_args

import httpx2
import pytest
from click.testing import CliRunner
from msgspec.structs import replace
from support.bundle_verdicts import check_bundles
from support.factories import signer
from support.node_pair import Pair, catch_up, run
from support.pair_servers import bearer, serve_node
from support.service_application import NAMED, Application, run_application
from support.services import Reply

from cli.main import main
from contracts.catalogue import ReceiptMode
from contracts.exchanges import ExchangeRequest, SignedRequest
from contracts.keys import KeyAdd, KeyRevoke
from contracts.request_signatures import summarize_request
from ledger.codec import encode
from ledger.genesis import RecordKey
from ledger.signatures import Signer
from ledger.statements import record_key_statement
from node.admin.dev import _submit
from node.replication.peers.rpc import RpcError
from node.replication.runtime.prover import CertifiedSnapshot, create_prover
from node.web.handlers.proofs import wait_until_certified

pytestmark = pytest.mark.slow


def add_token(pair: Pair, role: Any = "auditor", *datasets: str) -> str:
    """Return a new token of the provider's node."""
    name = f"test-{secrets.token_hex(4)}"
    return pair.provider.tokens.add(name=name, role=role, expires_at_ms=2**50, datasets=datasets)


async def prove(pair: Pair, exchange_id: bytes, url: str, path: Path, *options: str) -> str:
    """Write a bundle with `concordat audit prove`, and return the command's output."""
    genesis = path.with_name("trusted.json")
    genesis.write_bytes(pair.provider.node.genesis.to_json())
    command = ["audit", "prove", "bundle", exchange_id.hex(), url, f"--output={path}", *options]
    command += [f"--token={add_token(pair)}", f"--genesis={genesis}"]
    done = await asyncio.to_thread(CliRunner().invoke, main, command)
    assert done.exit_code == 0, done.output
    return done.output


def test_provider_proves_every_denied_request_but_no_invented_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cli.audit.prove.ACKNOWLEDGEMENT_WAIT_S", 0)

    async def withhold_acknowledgements(app: Application) -> None:
        pair = app.pair
        monkeypatch.setattr(pair.consumer.consumer.acknowledger, "acknowledge", lambda *_: None)
        app.set_reply(Reply({}))
        for method in ("GET", "PUT"):
            (await app.call(method)).raise_for_status()
        for where in ({"id_number": NAMED}, {"name": "Ada Example"}):
            (await pair.exchange(where)).close()
        export = replace(pair.build_request(), query=b'{"all": true, "format": "csv"}')
        assert await send(pair, pair.consumer.consumer._fetcher.sign(export)) == "served"

    async def fetch_bundles(app: Application) -> None:
        pair = app.pair
        async with serve_node(pair) as port, httpx2.AsyncClient(trust_env=False) as http:
            bundles = []
            for receipt in pair.receipts():
                url = f"http://127.0.0.1:{port}/v1/exchanges/{receipt.exchange_id.hex()}/bundle"
                response = await http.get(url, headers=bearer(add_token(pair)))
                bundles.append(response.raise_for_status().content)
            for token in (add_token(pair, "app"), add_token(pair, "auditor", "registry/other")):
                assert (await http.get(url, headers=bearer(token))).status_code == 404
        modes = set()
        for verdict in check_bundles(pair.provider.node.genesis, *bundles):
            assert verdict and "service-desk signed the request" in verdict.text
            assert verdict.facts["is_request_proven"] and not verdict.facts["is_delivery_proven"]
            assert [verdict.facts[name] for name in ("query", "case", "official")] == [None] * 3
            modes.add(verdict.facts["mode"])
        assert modes == set(get_args(ReceiptMode))

    async def compare_index_with_scan(app: Application) -> None:
        node, index = app.pair.provider.node, app.pair.provider.shared.exchange_index
        await wait_until_certified(node)
        certified = CertifiedSnapshot(node)

        def compare() -> None:
            with certified as reader:
                assert not index.update(reader)
                create = partial(create_prover, node, reader, certified.certificate)
                for receipt in app.pair.receipts():  # one has the outcome of a write
                    indexed = create(index.find).bundle(receipt.exchange_id)
                    assert indexed == create().bundle(receipt.exchange_id)

        await asyncio.to_thread(compare)

    async def invent_request(app: Application) -> None:
        pair, builder = app.pair, app.pair.provider.provider._builder
        real, honest = pair.receipts()[0].exchange_id, builder._build_response

        def build(request: ExchangeRequest, *arguments: Any, **options: Any) -> Any:
            return honest(replace(request, actor=bytes(32)), *arguments, **options)

        monkeypatch.setattr(builder, "_build_response", build)
        assert await pair.refused({"id_number": NAMED}) == "receipt-mismatch"
        paths = [tmp_path / f"{name}.json" for name in ("real", "opened", "invented")]
        auditor = pair.consumer.tokens.add(name="audit", role="auditor", expires_at_ms=2**50)
        async with serve_node(pair) as port:
            url = f"http://127.0.0.1:{port}"
            assert "warning" not in await prove(pair, real, url, paths[0])
            both = (f"--openings-from={url}", f"--openings-from={app.http.base_url}={auditor}")
            await prove(pair, real, url, paths[1], *both, "--reason=a dispute")
            said = await prove(pair, pair.receipts()[-1].exchange_id, url, paths[2])
            assert "lacks the consumer's signature" in said
            assert "the request's signature does not match the receipt" in said
        verdicts = check_bundles(pair.provider.node.genesis, *map(Path.read_bytes, paths))
        proven = [each and each.facts["is_request_proven"] for each in verdicts]
        assert proven == [True, True, False]
        assert [each and NAMED in each.text for each in verdicts] == [False, True, False]

    run_application(
        tmp_path, withhold_acknowledgements, fetch_bundles, compare_index_with_scan, invent_request
    )


async def send(pair: Pair, signed: bytes) -> str:
    """Send a signed request from the consumer's node, and return "served" or the error code."""
    try:
        async for part in pair.provider.provider.serve(pair.consumer.node.identity.node_id, signed):
            assert callable(part)
            part()
    except RpcError as error:
        return error.code
    return "served"


async def add_key(pair: Pair, key: Signer, host: str | None = None) -> None:
    statement = record_key_statement(
        pair.consumer.node.ledger_id, department=pair.consumer.name, key=key.public_key
    )
    body = KeyAdd(RecordKey(key.public_key, "the node"), key.sign(statement), host)
    await _submit(pair.consumer, "key.add", body, None)
    await catch_up(pair)


def sign(pair: Pair, key: Signer, **later_changes: Any) -> bytes:
    request, ledger_id = pair.build_request(), pair.consumer.node.ledger_id
    statement = summarize_request(ledger_id, request, encode(request)).statement(ledger_id)
    sent = encode(replace(request, **later_changes))
    return encode(SignedRequest(sent, key.public_key, key.sign(statement)))


def test_consumer_gets_no_data_for_a_signature_that_would_not_bind_it(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        own, delegated = signer("own"), signer("delegated")
        await add_key(pair, own)
        assert await send(pair, sign(pair, own)) == "served"
        assert await send(pair, sign(pair, own, timeout_ms=60_000)) == "bad-signature"

        builder = pair.provider.provider._builder
        prepare = builder.prepare

        async def revoke_during_read(*arguments: Any) -> Any:
            await _submit(pair.consumer, "key.revoke", KeyRevoke(own.public_key, "lost"), None)
            return await prepare(*arguments)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(builder, "prepare", revoke_during_read)
            assert await send(pair, sign(pair, own)) == "bad-signature"
        assert (await pair.wait_for_void()).delivered_bytes == 0

        await add_key(pair, delegated, host=pair.provider.name)
        assert await send(pair, sign(pair, delegated)) == "bad-signature"

    run(tmp_path, scenario)
