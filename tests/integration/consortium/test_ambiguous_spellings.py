"""An added pattern never changes what a number in a declared spelling means."""

from pathlib import Path
from typing import Any

import msgspec
import pytest
import tomlkit
from support import id_tokens
from support.api_caller import Caller
from support.consents import BY_CONSENT, give, withdraw
from support.node_pair import Pair, catch_up, run
from support.subject_portal import enable_portal, fetch_access_log, pass_proposal
from support.table_sharing import Departments, describe

from contracts.governance import Propose
from contracts.membership import AddIssuer, SetResidentNumber
from ledger.genesis import ResidentNumber
from node.admin.dev import _submit

pytestmark = pytest.mark.slow

# The pair's own dataset has the tests' usual numbers.
PATTERNS = ("[1-8][0-9]{10}", "SYN-[0-9]{4}")
FOREIGN, SPELLING, HER = "[A-Z]{2}[0-9]{11}", "EE###########", "60001010001"
NUMBER = ResidentNumber("ID number", PATTERNS)
ADD_FOREIGN = SetResidentNumber(ResidentNumber("ID number", (*PATTERNS, FOREIGN)))
ISSUER = msgspec.structs.replace(id_tokens.issuer(), spelling=SPELLING)
AMBIGUITY = "one value could stand for two persons"


async def propose(pair: Pair, action: dict[str, Any]) -> str:
    await catch_up(pair)
    body = {"action": action, "reason": "foreign residents"}
    caller = Caller(pair.provider, "delegate")
    return (await caller.send("POST", "/v1/proposals?dry_run=true", json=body)).text


async def propose_patterns(pair: Pair, *added: str) -> str:
    number = {"title": "ID number", "patterns": [*PATTERNS, *added]}
    return await propose(pair, {"action": "set-resident-number", "resident_number": number})


def test_open_proposals_count(tmp_path: Path) -> None:
    issuer = {"url": "https://id.example", "person_claim": "number", "client_id": "portal"}
    action = {"action": "add-issuer", "portal": id_tokens.PORTAL}

    async def scenario(pair: Pair) -> None:
        assert '"allowed":true' in await propose_patterns(pair, FOREIGN)
        for proposed in (AddIssuer(id_tokens.PORTAL, ISSUER), ADD_FOREIGN):
            await _submit(pair.consumer, "consortium.propose", Propose(proposed, "a race"), None)
        assert AMBIGUITY in await propose_patterns(pair, "E[A-Z][0-9]{11}")
        assert AMBIGUITY in await propose(
            pair, action | {"issuer": issuer | {"spelling": "LV###########"}}
        )

    run(tmp_path, scenario, resident_number=NUMBER)


def test_pattern_is_refused_and_would_not_hide_a_resident(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(id_tokens, "issuer", lambda: ISSUER)

    def add_source(folder: Path) -> None:
        (folder / "registry" / "debts.csv").write_text(f"person,debt\nEE{HER},open\n")
        source = {"kind": "csv", "dataset": "debts", "path": "debts.csv", "spelling": SPELLING}
        with (folder / "registry" / "node.toml").open("a", encoding="utf-8") as file:
            file.write(tomlkit.dumps({"sources": {"debts": source}}))

    async def scenario(pair: Pair) -> None:
        departments, offer = Departments(pair), describe("debts", person="text", debt="text")
        await enable_portal(pair)
        await departments.publish(offer)
        grant = await departments.grant(offer, **BY_CONSENT | {"fields": ["debt", "person"]})
        consent = await give(pair.consumer, bytes.fromhex(grant), f"EE{HER}")
        await catch_up(pair)
        assert await departments.where(grant, "debt", person=HER) == ["open"]
        assert AMBIGUITY in await propose_patterns(pair, FOREIGN)
        assert '"allowed":true' in await propose_patterns(pair, "[F-Z][A-Z][0-9]{11}")

        await pass_proposal(pair, ADD_FOREIGN)  # as a node of an earlier release admits it
        assert '"allowed":true' in await propose_patterns(pair, FOREIGN, "X[0-9]{5}")
        assert await departments.where(grant, "debt", person=HER) == ["open"]
        await catch_up(pair)
        log = await fetch_access_log(pair, id_tokens.token(f"EE{HER}"))
        assert [each.grant_id for each in (*log.recent.entries, *log.entries)] == [grant, grant]
        await withdraw(pair.consumer, consent, f"EE{HER}")
        await catch_up(pair)
        assert await departments.where(grant, "debt", person=HER) == "consent-required"

    run(tmp_path, scenario, prepare=add_source, resident_number=NUMBER, timeout_s=180)
