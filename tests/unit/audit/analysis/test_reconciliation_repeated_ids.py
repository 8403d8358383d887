"""If a dishonest provider writes two receipts with one exchange ID, the audit tools show both."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from msgspec.structs import replace
from support.exchange_ledger import ExchangeLedger, number
from support.forged_ledgers import write_store
from support.ledger_checks import reconcile, recount_all
from support.leveldb_ledger import GRANT_TERMS, dataset, grant_request
from support.mirrors import create_mirror

from audit.proofs.build import Prover, Unprovable
from audit.proofs.verify import check_proof
from cli.main import main
from contracts.exchanges import ReceiptLine, Receipts
from contracts.grants import GrantApprove
from ledger.attachments import items_root
from ledger.codec import encode
from unit.audit.analysis.fake_provider import Provider, people


@pytest.fixture(autouse=True)
def working_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def audit(*words: str) -> Result:
    return CliRunner().invoke(main, ["audit", *words])


def mirror(book: ExchangeLedger) -> None:
    book.branch.certify(book.consortium.departments[:1])
    Path("genesis.json").write_bytes(book.branch.genesis.to_json())
    store = write_store(book.branch, Path.cwd() / "data")
    create_mirror(store, Path("genesis.json"), Path.cwd() / "audit-mirror")


def write_two_receipts(where: str) -> ExchangeLedger:
    provider = Provider(exchanges_max=10)
    book = provider.book
    decoy, real = (encode(replace(book.receipt(1), application=name)) for name in ("decoy", "real"))
    if where == "one record":
        book.provide([1], items=(decoy, real))
    else:
        book.provide([1], items=(decoy,))
        if where == "two grants":
            provider.ask(exchanges_max=100)
        book.provide([1], items=(real,))
    return book


@pytest.mark.parametrize("where", ["one record", "two records", "two grants"])
def test_both_receipts_are_proved_and_are_a_finding(where: str) -> None:
    book = write_two_receipts(where)
    assert [(each.code, each.exchange_id) for each in reconcile(book.branch)] == [
        ("receipted-twice", number(1))
    ]
    mirror(book)
    genesis = book.branch.genesis
    for kind in ("bundle", "receipt"):
        result = audit("prove", kind, number(1).hex()[:16], "audit-mirror", "-o", f"{kind}.json")
        assert result.exit_code == 1 and "2 receipts" in result.output, result.output
        proofs = [check_proof(Path(f"{kind}-{n}.json").read_bytes(), genesis) for n in (1, 2)]
        assert [each.facts["application"] for each in proofs] == ["decoy", "real"]
        with pytest.raises(Unprovable, match="2 receipts"):
            getattr(Prover(genesis, book.branch), kind)(number(1))


def test_one_acknowledgement_does_not_complete_two_receipts() -> None:
    book = ExchangeLedger()
    book.provide([1, 1, 2])
    book.acknowledge([1, 2])
    mirror(book)
    result = audit("query", "exchanges", "--grant", book.grant.hex(), "--format", "json")
    outcomes = sorted(row["outcome"] for row in json.loads(result.stdout)["rows"])
    assert outcomes == ["complete", "receipted twice", "receipted twice"]


def test_recount_includes_the_persons_of_both_receipts() -> None:
    provider = Provider(subjects_max=2)
    openings = []
    for person in range(4):
        provider.answer(person // 2, people(person))
        openings.append(provider.shown[person // 2])
    for order in (openings, openings[::-1], [openings[0], *openings]):
        result = recount_all(provider.book.branch, order)
        [grant] = result.grants
        assert (grant.receipts, grant.opened, grant.subjects) == (4, 4, 4)
        assert [each.code for each in result.violations] == ["subjects-over-limit"]
    withheld = recount_all(provider.book.branch, openings[1::2])
    assert [each.code for each in withheld.violations] == ["subjects-unopened"]


def test_openings_of_both_receipts_are_imported() -> None:
    provider, lines = Provider(subjects_max=2), []
    for person in range(2):
        provider.answer(1, people(person))
        lines.append(replace(provider.shown[1], fields=["name"]).to_line())
    mirror(provider.book)
    Path("openings.ndjson").write_bytes(b"".join(lines))
    result = audit("openings", "openings.ndjson")
    assert result.exit_code == 0, result.output
    options = ("--dataset=health/table", "--field=name", "--format=json")
    [row] = json.loads(audit("query", "field-readers", *options).stdout)["rows"]
    assert (row["requested"], row["without_opening"]) == (2, 0)


def test_provider_is_not_blamed_if_another_uses_its_id_first() -> None:
    book = ExchangeLedger()
    book.add(dataset(book.consortium, "housing", "flats"))
    request = grant_request(book.consortium, "health", "housing", "flats")
    book.add(request)
    book.add(book.record("housing", "grant.approve", GrantApprove(request.record_id, 1), ()))
    items = (encode(book.receipt(1)),)
    line = ReceiptLine(request.record_id, *GRANT_TERMS, 1, 2, 30, items_root(items))
    book.add(book.record("housing", "exchange.receipts", Receipts((line,)), items))
    book.provide([1])
    assert [each.code for each in reconcile(book.branch)] == ["exchange-id-copied"]
