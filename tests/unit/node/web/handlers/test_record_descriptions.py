"""Every record kind has a sentence in every language."""

import re
from typing import Any

import pytest
from support.viewed_scenario import ViewedScenario

from common.i18n import LOCALES, Language
from contracts.registry import CONTRACTS
from ledger.blocks import parse_any_leaf
from ledger.records import RecordLeaf, parse_leaf
from node.replication.storage.ledger_view import StoredRecord
from node.web.console.views.ledger import KIND_LABELS
from node.web.handlers.ledger_search import KIND_GROUPS
from node.web.handlers.record_descriptions import SENTENCES, VARIANTS, RecordDescriber
from node.web.tokens import Token
from unit.contracts.golden import golden_ledger


@pytest.fixture(scope="module")
def ledger() -> Any:
    return golden_ledger(ViewedScenario())


def summarize(ledger: Any, kind: str, language: str = "en") -> list[str]:
    describer = RecordDescriber(ledger.view, Token("a", "auditor", "", 0), "", Language(language))
    leaves = [leaf for leaf in ledger.leaves if isinstance(parse_any_leaf(leaf), RecordLeaf)]
    records = [StoredRecord(parse_leaf(leaf), 1, 0) for leaf in leaves]
    return [describer.serialize(each).summary for each in records if each.header.kind == kind]


@pytest.mark.parametrize("kind", CONTRACTS)
def test_every_kind_has_a_sentence_in_both_languages(ledger: Any, kind: str) -> None:
    english, chinese = summarize(ledger, kind), summarize(ledger, kind, "zh-Hans")
    assert english and all(sentence.endswith(".") for sentence in english)
    assert chinese and all(sentence.endswith("。") for sentence in chinese)


@pytest.mark.parametrize("language", LOCALES)
def test_sentences_differ_and_variants_have_the_placeholders_of_their_kind(language: str) -> None:
    translated = {key: Language(language)(text) for key, text in SENTENCES.items()}
    assert len(set(translated.values())) == len(SENTENCES)
    for key, text in translated.items():
        kind, _, variant = key.partition("/")
        assert kind in (VARIANTS if variant else CONTRACTS)
        assert set(re.findall(r"%\(\w+\)", text)) == set(re.findall(r"%\(\w+\)", SENTENCES[kind]))


def test_records_about_another_partys_request_are_their_authors_statements() -> None:
    for key, text in SENTENCES.items():
        if key.startswith(("exchange.", "write.", "consent.")):
            assert text.startswith("%(by)s states that") == (key != "exchange.acknowledgements")


def test_denial_under_an_unknown_grant_says_so(ledger: Any) -> None:
    known, unknown = summarize(ledger, "exchange.denials")
    assert " not serve 2 data requests by " in known
    assert unknown.endswith(" not serve 1 data request under an unknown grant.")


def test_filter_offers_every_group_and_selects_no_other_kind() -> None:
    """Filters compare prefixes, so no kind may be the start of another."""
    assert set(KIND_GROUPS) <= set(KIND_LABELS) <= {*KIND_GROUPS, *CONTRACTS}
    for name in (*KIND_GROUPS, *CONTRACTS):
        for kind in CONTRACTS:
            assert kind.startswith(name) == (name in (kind, kind.partition(".")[0]))
