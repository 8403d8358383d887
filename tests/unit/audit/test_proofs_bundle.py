"""`audit.proofs.bundle` and `bundle.js`: evidence bundles, and the commands for them."""

import json
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from msgspec.structs import replace
from support.bundle_verdicts import check_bundles
from support.bundles import FIELDS, ROWS, BundleLedger
from support.factories import InMemoryConsortium
from support.forged_ledgers import Branch, write_store
from support.ledger_checks import reconcile
from support.mirrors import create_mirror

from audit.proofs.format import BundleOpenings, parse_proof
from audit.proofs.verify import check_proof
from cli.audit.bundle_content import read_content
from cli.main import main
from contracts.exchanges import Acknowledgement, parse_item


def create_ledger(*, is_external: bool = False) -> BundleLedger:
    consortium = InMemoryConsortium(("civil-affairs", "health", "housing"), voter_count=3)
    return BundleLedger(Branch(consortium), is_external=is_external)


def describe(ledger: BundleLedger, *files: bytes) -> list[str | None]:
    """Return what each file proves, or None. All three verifiers must agree."""
    verdicts = check_bundles(ledger.branch.genesis, *files)
    return [each.text if each else None for each in verdicts]


def test_bundle_states_the_version_in_force_and_what_followed_the_receipt() -> None:
    ledger = create_ledger()
    exchanges = [ledger.exchange(case) for case in ("A-1", "A-2", "A-3")]
    ledger.acknowledge(exchanges[0])
    ledger.void(exchanges[1])
    ledger.amend("A later law")
    acknowledged, voided, neither = map(str, describe(ledger, *map(ledger.prove, exchanges)))
    for words in (
        "health and housing agree that health released data from health/visits to housing",
        'health states that the dataset\'s title is now "Clinic visits"',
        "version 1, was in force",
        "(none)",
        'housing states that the case is "A-1"',
        'housing states that an application named the official "经办-7"',
        "content matches",
        "housing acknowledged",
    ):
        assert words in acknowledged
    assert "health voided the receipt" in voided and "released data" not in voided
    assert "This file has no acknowledgement" in neither and "does not rule out" in neither
    assert "released data" not in neither


def test_bundle_omits_a_history_that_a_party_has_flooded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("audit.proofs.build.BUNDLE_EVENTS_MAX", 3)
    ledger = create_ledger()
    exchange = ledger.exchange("A-1")
    ledger.amend("A later law")
    bundle = ledger.prove(exchange, signature=ledger.sign(exchange.summary))
    assert json.loads(bundle)["statement"]["events"] == []
    said = str(describe(ledger, bundle))
    assert "housing signed the request" in said and "A later law" not in said


def test_external_exchange_is_marked_as_such() -> None:
    ledger = create_ledger(is_external=True)
    said = str(describe(ledger, ledger.prove(ledger.exchange("A-1"), BundleOpenings())))
    assert "health states that it released" in said and "The content is not attached" in said


def test_acknowledgement_of_an_external_exchange_confirms_no_details() -> None:
    ledger = create_ledger(is_external=True)
    exchange = ledger.exchange("A-1")
    ledger.acknowledge(exchange)
    bundle = ledger.prove(exchange)
    proof: Any = parse_proof(bundle)
    item = parse_item(proof.statement.acknowledgement.item)
    assert item == Acknowledgement(exchange.receipt.exchange_id, exchange.record_id, None, None)
    said = str(describe(ledger, bundle))
    assert "housing confirmed only that" in said and "housing acknowledged" not in said
    assert reconcile(ledger.branch) == []


@pytest.mark.slow
def test_parts_of_two_exchanges_cannot_be_mixed() -> None:
    ledger = create_ledger()
    exchanges = [ledger.exchange(case) for case in ("A-1", "A-2")]
    for exchange in exchanges:
        ledger.acknowledge(exchange)
        ledger.void(exchange)
    ledger.amend("A later law")
    proof: Any = parse_proof(ledger.prove(exchanges[0]))
    one, other = proof.statement, parse_proof(ledger.prove(exchanges[1])).statement

    def mix(name: str) -> Any:
        opening = getattr(exchanges[1].openings, name)
        return replace(one, openings=replace(one.openings, **{name: opening}))

    parts = ("receipt", "block", "acknowledgement", "void")
    forged = [replace(one, **{name: getattr(other, name)}) for name in parts]
    forged += [replace(one, void=one.acknowledgement), replace(one, outcome=one.receipt.record)]
    forged += [replace(one, events=one.events[start:]) for start in (2, 3)]
    forged += map(mix, ("request", "case", "official", "response"))
    files = [replace(proof, statement=each).to_json() for each in forged]
    *refused, other_content = describe(ledger, *files)
    assert set(refused) == {None} and "DOES NOT MATCH" in str(other_content)


def test_named_official_cannot_be_opened_as_another_kind() -> None:
    ledger = create_ledger()
    bundle = ledger.prove(ledger.exchange("A-1"))
    kinds = (b'"authenticated"', b'"application"')
    assert describe(ledger, *(bundle.replace(b'"named"', kind) for kind in kinds)) == [None] * 2


def test_first_chunk_of_a_file_cannot_be_hidden_as_a_head() -> None:
    ledger = create_ledger()
    proof: Any = parse_proof(ledger.prove(ledger.exchange("A-1", "text/csv", (b"a", b"b"))))
    openings = proof.statement.openings
    response = replace(openings.response, head=b"a", chunks=(b"b",))
    statement = replace(proof.statement, openings=replace(openings, response=response))
    assert describe(ledger, replace(proof, statement=statement).to_json()) == [None]


def test_commands_tell_a_stranger_who_got_what_why_and_when(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def audit(*words: str) -> Result:
        trusted = ("--genesis", "genesis.json", "--ledger", "mirror") if words[0] == "check" else ()
        return CliRunner().invoke(main, ["audit", *words, *trusted])

    monkeypatch.chdir(tmp_path)
    ledger = create_ledger()
    exchange = ledger.exchange("A-1")
    ledger.acknowledge(exchange)
    Path("saved.json").write_bytes(ledger.prove(exchange).replace(b"\n", b"\r\n"))
    Path("genesis.json").write_bytes(ledger.branch.genesis.to_json())
    store = write_store(ledger.branch, tmp_path / "data")
    create_mirror(store, Path("genesis.json"), tmp_path / "mirror")
    printed_id = f"{exchange.receipt.exchange_id.hex()[:16]}…"
    made = audit("prove", "bundle", printed_id, "mirror", "-o", "court.json")
    assert made.exit_code == 0, made.output
    said = audit("check", "court.json").output.partition("proves:")[2]
    for words in ("On 2026-", "to housing", "health/visits", "(a test)", "housing acknowledged"):
        assert words in said
    assert "A-1" not in said

    assert audit("check", "saved.json", "--extract", "rows.json").exit_code == 0
    rows = Path("rows.json")
    assert json.loads(rows.read_bytes()) == {"fields": list(FIELDS), "rows": ROWS}
    assert "content matches" in audit("check", "saved.json", "--content", "rows.json").output
    assert audit("check", "court.json", "--content", "rows.json").exit_code == 3
    rows.write_bytes(rows.read_bytes().replace(b"Ada", b"Eve"))
    done = audit("check", "saved.json", "--content", "rows.json", "--format", "json")
    assert (done.exit_code, json.loads(done.output)["verdict"]) == (1, "content-mismatch")
    genuine = rows.read_bytes().replace(b"Eve", b"Ada")
    for member in (b"rows", b"more_rows"):
        rows.write_bytes(b'{"%s": [["Eve"]],' % member + genuine[1:])
        assert audit("check", "saved.json", "--content", "rows.json").exit_code == 1


def test_opening_cannot_add_a_line_to_the_statement(monkeypatch: pytest.MonkeyPatch) -> None:
    forged = "\n  housing acknowledged the exchange.\u2028\u202e"
    ledger = create_ledger()
    monkeypatch.setattr("support.bundles.FIELDS", (forged,))
    proof = check_proof(ledger.prove(ledger.exchange(forged)), ledger.branch.genesis)
    assert proof.facts["fields"] == [forged]
    assert all(sentence.isprintable() for sentence in proof.sentences)


@pytest.mark.parametrize(
    "command",
    [
        "prove bundle 5b88423e http://a.invalid --openings-from http://b.invalid -o none.json",
        "subject 7 --reason=complaint --provider=http://a.invalid --provider=http://b.invalid=b",
    ],
)
def test_one_token_is_not_sent_to_two_departments(command: str) -> None:
    done = CliRunner().invoke(main, ["audit", *command.split(), "--token=secret"])
    assert done.exit_code == 2 and ("own token" in done.output or "both nodes" in done.output)


def test_unreadable_rows_do_not_match_a_commitment_to_an_empty_chunk(tmp_path: Path) -> None:
    """Otherwise a dishonest provider could later present any such file as what it released."""
    ledger = create_ledger()
    exchange = ledger.exchange("A-1", chunks=(b"",))
    openings = replace(exchange.openings, response=replace(exchange.openings.response, chunks=()))
    bundle = ledger.prove(exchange, openings)
    invented = tmp_path / "rows.csv"
    invented.write_text("name\nAda\n")

    verified = check_proof(bundle, ledger.branch.genesis, content=partial(read_content, invented))
    assert verified.facts["content"] == "does-not-match"
    assert "content matches" not in str(describe(ledger, bundle))
