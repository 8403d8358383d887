"""`audit.attribution`: a sentence about what another party did names who states it."""

import re
from pathlib import Path
from typing import get_args

import pytest
from support.access_logs import PatientRegister

from audit.analysis.reconciliation import DISCREPANCIES
from audit.attribution import DISPUTE_REMEDY
from audit.proofs.format import Statement
from audit.proofs.verify import check_proof
from audit.sql.queries import NAMED_QUERIES
from ledger.genesis import parse_genesis_file

ROOT = Path(__file__).parents[3]
PROOFS = ROOT / "tests/conformance/vectors/proofs"
KINDS = [str(each.__struct_config__.tag) for each in get_args(Statement)]

SPEAKERS = {
    "record": "statement of housing",
    "receipt": "health (states|signed)",
    "receipts": "health (states|signed)|^housing signed 0 acknowledgements",
    "grant": "^health states|^housing (asked to read|states|signed)|at height .* by ",
    "consent": "^civil-affairs states",
    "access-log": "health states|^health: usage index",
    "omission": "health (states|signed|published)",
}
"""How each kind of proof names its speakers. Bundles are tested with the disputes."""

LEDGER_FACTS = (
    r"This (file|is the access log)|The ledger has|Record \w+ is in the ledger|Its kind is|"
    r"Grant \w+ is|Applications:|Period \d+ is|For these departments, the log|"
    r"A service call may have|Reported exchanges, .* not covered|To check whether"
)
"""The beginnings of sentences about the ledger or the file, which need nobody's word."""


def describe(kind: str) -> tuple[str, ...]:
    if kind != "access-log":
        genesis = parse_genesis_file((PROOFS / "genesis.json").read_bytes())
        return check_proof((PROOFS / f"{kind}.json").read_bytes(), genesis).sentences
    register = PatientRegister()
    table = register.add_grant(modes=("lookup", "search"))
    service = register.add_service_grant()
    register.exchange(table, {"ADA": ("name",)})
    register.exchange(table, {"ADA": ("name",)}, "search")
    register.exchange(service, {"ADA": ("get",)}, "read")
    register.exchange(service, {"ADA": ("move",)}, "write")
    register.publish_index()
    return check_proof(register.prove(register.build_log("ADA")), register.branch.genesis).sentences


@pytest.mark.parametrize("kind", [kind for kind in KINDS if kind != "bundle"])
def test_every_sentence_names_its_speaker_or_is_about_the_ledger(kind: str) -> None:
    claims = [each for each in describe(kind) if not re.match(LEDGER_FACTS, each)]
    assert claims
    assert [each for each in claims if not re.search(SPEAKERS[kind], each)] == []


def test_verify_page_names_the_speaker_wherever_a_consumer_acts() -> None:
    """The lines of an access log share one sentence, which `test_verify_log` expects."""
    paths = (ROOT / "node/web/console/templates").glob("verify*.html")
    page = "".join(path.read_text(encoding="utf-8") for path in paths)
    messages = re.findall(r'data-message="(?!bundle-|grant-)([\w-]+)">(.*\{consumers?\}.*)', page)
    attributed = {
        name: bool(re.search(r" states? that .*\{consumer", text)) for name, text in messages
    }
    assert attributed == {"consent": True, "log-consumers": True, "line-write": False}


def test_unacknowledged_receipt_blames_nobody_and_says_how_to_settle_it() -> None:
    explanation = DISCREPANCIES["unacknowledged"]
    assert explanation.meaning.startswith("The provider states that")
    assert explanation.remedy == DISPUTE_REMEDY == describe("receipt")[-1]


def test_only_queries_about_a_departments_own_records_lack_the_note() -> None:
    unnoted = {name for name, query in NAMED_QUERIES.items() if not query.reads_exchanges}
    assert unnoted == {"approvals", "overdue", "timeline", "activity", "official", "admin-events"}
