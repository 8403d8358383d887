"""A node that was no party gives an auditor every kind of proof, without serving its ledger."""

import asyncio
import json
from pathlib import Path

import httpx2
import pytest
from click.testing import CliRunner, Result
from support.node_pair import Pair, run
from support.pair_servers import bearer, serve_node

from audit.proofs.build import Prover
from audit.proofs.verify import check_proof
from cli.main import main
from common.exchange_index import ExchangeIndex
from node.web.handlers import exchange_proofs


def test_bystander_proves_without_a_replay(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cli.audit.prove.ACKNOWLEDGEMENT_WAIT_S", 10)  # ends with the event
    monkeypatch.setattr(
        "audit.sources.live_source.LiveSource.fetch", lambda *_: pytest.fail("it was downloaded")
    )

    CliRunner().invoke(main, ["audit", "--help"])  # only the main thread can set signal handlers

    async def scenario(pair: Pair) -> None:
        [bystander] = pair.others
        genesis = bystander.node.genesis
        (tmp_path / "trusted.json").write_bytes(genesis.to_json())

        def add_token(name: str, role: str = "auditor", *datasets: str) -> str:
            return bystander.tokens.add(
                name=name, role=role, expires_at_ms=2**50, datasets=datasets
            )

        options = [f"--token={add_token('audit')}", f"--genesis={tmp_path}/trusted.json"]

        async def audit(*words: str, exit_code: int = 0) -> Result:
            done = await asyncio.to_thread(CliRunner().invoke, main, ["audit", *words, *options])
            assert done.exit_code == exit_code, done.output
            return done

        async with serve_node(Pair(bystander, pair.consumer, pair.grant_id)) as port:
            url, grant = f"http://127.0.0.1:{port}", pair.grant_id.hex()[:12]
            (await pair.exchange({"name": "Ada Example"})).close()
            exchange = pair.receipts()[0].exchange_id.hex()
            for kind, *arguments in (
                *(("bundle", exchange[:9]), ("receipt", exchange), ("voters",)),
                *((each, grant) for each in ("record", "tlog-proof", "grant", "receipts")),
                ("consistency", "4", "7"),
            ):
                await audit("prove", kind, *arguments, url, f"--output={tmp_path / kind}")
                if kind not in ("voters", "consistency"):
                    await audit("check", str(tmp_path / kind), f"--ledger={url}")
            assert check_proof((tmp_path / "bundle").read_bytes(), genesis).facts["is_acknowledged"]
            local = Prover(genesis, bystander.node.store, bystander.node.certificate)
            assert (tmp_path / "consistency").read_bytes() == local.consistency(4, 7)
            unknown = await audit("prove", "bundle", "0" * 9, url, "-onever", "--json", exit_code=3)
            assert "no exchange matches" in json.dumps(unknown.output)

            async with httpx2.AsyncClient(base_url=url, trust_env=False) as http:
                paths = (
                    f"/v1/exchanges/{exchange}/proofs",
                    f"/v1/grants/{pair.grant_id.hex()}/receipts-proof",
                )
                for token in (add_token("a", "operator"), add_token("b", "auditor", "registry/x")):
                    for path in paths:
                        response = await http.get(path, headers=bearer(token))
                        assert response.status_code == 403, response.text
                monkeypatch.setattr(exchange_proofs, "UNINDEXED_LEAVES_MAX", 3)
                monkeypatch.setattr(ExchangeIndex, "count_leaves", lambda _: 0)
                response = await http.get(paths[0], headers=bearer(add_token("c")))
                assert response.json()["type"].endswith("index-not-ready")

    run(tmp_path / "nodes", scenario, others=("tax-office",), timeout_s=120)
