"""A large body is refused quickly, or read with work that grows with its distinct persons."""

import json
import re
import sys
from pathlib import Path
from unittest.mock import Mock
from urllib.parse import unquote

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.capped import run_capped

from common.identifiers import derive_forwarded_identifier
from contracts.exchanges import QUERY_BYTES_MAX
from node.gateway.protocols import identifiers, responses, rest
from node.gateway.protocols.json import find_values, unescape_json
from node.gateway.protocols.messages import CallRefused
from unit.node.gateway.protocols import large_bodies
from unit.node.gateway.protocols.datasets import JSON
from unit.node.gateway.protocols.large_bodies import receive, send

ADA = "999000001"
DANGEROUS = re.compile(r"""(?i)(\A|[&;="'])[\s+]*[_.]method\b|<!(entity|doctype(?! html>))""")
PIECES = [*"&;=\"' +_.%\0\\aé\xa0", "%5F", "%6d", "%E2%80%83", "%E2", "%25", r"\u005f", r"\u0131"]
PIECES += ["_method", ".METHOD", "ethod", "<!", "<!Ent", "ity", "ty", "<!doctype", " html>"]


def encode(*numbers: object) -> bytes:
    return json.dumps([{"id": each} for each in numbers]).encode()


@pytest.fixture
def derive(monkeypatch: pytest.MonkeyPatch) -> Mock:
    spy = Mock(wraps=derive_forwarded_identifier)
    for module in (identifiers, responses):
        monkeypatch.setattr(module, "derive_forwarded_identifier", spy)
    return spy


def test_bodies_past_each_limit_need_little_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[4]))
    process = run_capped([sys.executable, "-m", large_bodies.__name__], memory_mb=250)
    assert process.returncode == 0, process.stdout
    outcomes = json.loads(process.stdout)
    for name, refusal in {
        "values": "more than 200000 values",
        "levels": "more than 200 levels",
        "elements": "more than 256",
        "fields": "at most 950",
        "form parts": "fewer than 950 parts",
        "attachments": "1 to 1000 parts",
        "persons": "name fewer persons",
    }.items():
        assert refusal in outcomes[name]
    assert outcomes["large response"] == outcomes["deep response"] == []
    assert outcomes["long response"] == [ADA]


def test_repeated_person_is_read_once(derive: Mock) -> None:
    body = encode(*[ADA] * 1_000)
    assert (send(JSON, body), receive(JSON, body)) == ((ADA,), [ADA])
    assert derive.call_count <= 4


def test_equal_numbers_in_other_spellings_are_all_read() -> None:
    assert "plain digits" in str(send(JSON, encode(int(ADA), float(ADA))))
    assert receive(JSON, encode(float(ADA), int(ADA))) == [ADA]


def test_request_is_refused_as_soon_as_it_names_too_many(derive: Mock) -> None:
    body = encode(*(str(999_000_000 + number) for number in range(20_000)))
    assert "name fewer persons" in str(send(JSON, body))
    assert derive.call_count <= 2 * (QUERY_BYTES_MAX // len(ADA) + 1)


@pytest.mark.parametrize(
    ("expression", "expected"),
    [("$..id", ["1", "2", "3"]), ("$.a[?@.id == $.id || @.kin].id", ["2"]), ("$.a[-1:].id", ["3"])],
)
def test_search_without_paths_selects_the_same(expression: str, expected: list[str]) -> None:
    document = {"id": "1", "a": [{"id": "2", "kin": None}, {"id": "3"}]}
    assert find_values(document, expression) == expected


@given(st.lists(st.sampled_from(PIECES), max_size=6))
def test_unparsed_body_is_refused_as_one_plain_pattern_would(pieces: list[str]) -> None:
    text = "".join(pieces)
    if DANGEROUS.search(unescape_json(unquote(text.replace("\0", "")))):
        with pytest.raises(CallRefused):
            rest._check_unparsed_body(text.encode("latin-1"))
    else:
        rest._check_unparsed_body(text.encode("latin-1"))
