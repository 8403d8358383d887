"""No signed text contains overrides or tag characters, and all decoders agree on which they are."""

import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from concordat_client import encoding
from concordat_client.errors import InvalidProof
from msgspec import inspect
from support.requirements import needs_tool

from common.cedar import find_policy_errors
from contracts import policies
from contracts.calendars import Calendar
from contracts.catalogue import Description
from contracts.consents import ConsentTerms
from contracts.exchanges import Item
from contracts.registry import CONTRACTS
from contracts.vocabularies import Vocabulary
from ledger.codec import DECEPTIVE_CHARACTER, Decoder, _build_validator, encode
from ledger.errors import InvalidText
from ledger.genesis import Enrolment, Genesis
from ledger.records import RecordHeader
from ledger.types import DataText
from node.gateway.drafting.interfaces import to_title

REFUSED = "\u202a\u202b\u202c\u202d\u202e\u2066\u2067\u2068\u2069\U000e0001\U000e0020\U000e007f"
ALLOWED = "\u200c\u200d\u200e\u200f\u061c"
DOCUMENTS = (
    Genesis,
    Enrolment,
    RecordHeader,
    Description,
    Calendar,
    Vocabulary,
    ConsentTerms,
    Item,
)


def build_values(info: inspect.Type, text: str) -> Iterator[tuple[str, Any]]:
    """Yield a harmless value, then (field, value) for each string that could be `text`."""
    match info:
        case inspect.Metadata():
            yield from build_values(info.type, text)
        case inspect.StrType():
            yield "", "a"
            for candidate in (text, f"/{text}", f"https://{text}"):
                if re.search(info.pattern or "", candidate):
                    yield ":", candidate
                    break
        case inspect.UnionType():
            for member in info.types:
                yield from build_values(member, text)
        case inspect.VarTupleType():
            yield from ((name, (item,)) for name, item in build_values(info.item_type, text))
        case inspect.TupleType():
            items = [next(build_values(each, text))[1] for each in info.item_types]
            for index, each in enumerate(info.item_types):
                for name, item in build_values(each, text):
                    yield name, (*items[:index], item, *items[index + 1 :])
        case inspect.StructType():
            values = {each.name: next(build_values(each.type, text))[1] for each in info.fields}
            yield "", info.cls(**values)
            for field in info.fields:
                for name, item in build_values(field.type, text):
                    if name:
                        yield field.name, info.cls(**values | {field.name: item})
        case _:
            yield "", None


def test_every_text_field_of_every_record_kind_and_document() -> None:
    bodies = [contract.body._decoder.type for contract in CONTRACTS.values()]
    tested = set()
    for info in map(inspect.type_info, (*bodies, *DOCUMENTS)):
        find_error = _build_validator(info) or (lambda _: None)
        for character in REFUSED + ALLOWED:
            for field, value in build_values(info, f"a{character}b"):
                error = find_error(value)
                if field and character in REFUSED:
                    assert error and field in error and f"U+{ord(character):04X}" in error, value
                    tested.add(field)
                else:
                    assert error is None
    assert {"reason", "actor", "translations", "row_filter", "service", "action"} <= tested


@pytest.mark.parametrize("character", REFUSED)
def test_node_and_client_refuse_text_but_not_data(character: str) -> None:
    with pytest.raises(InvalidText):
        Decoder(str, what="text", bytes_max=9).decode(encode(character))
    with pytest.raises(InvalidProof):
        encoding.text()(character)
    assert Decoder(DataText, what="data", bytes_max=9).decode(encode(character)) == character


def test_client_has_the_same_rule() -> None:
    assert encoding.DECEPTIVE_CHARACTER == DECEPTIVE_CHARACTER
    assert encoding.text()(ALLOWED) == ALLOWED


def test_browser_has_the_same_rule(tmp_path: Path) -> None:
    needs_tool("node")
    source = (Path(encoding.__file__).parent / "browser/verify.js").read_text()
    codes = [*range(0x3000), *range(0xDFF00, 0xE0200)]
    script = tmp_path / "check.mjs"
    script.write_text(f"""{source}
        console.log(JSON.stringify({codes}.filter((code) => {{
          const text = utf8.encode(String.fromCodePoint(code));
          const packed = Uint8Array.of(0xa0 + text.length, ...text);
          unpack(packed, {{ isData: true }});
          try {{ unpack(packed); }} catch {{ return true; }}
        }})));""")
    refused = json.loads(subprocess.check_output(["node", script]))
    assert refused == [code for code in codes if DECEPTIVE_CHARACTER.match(chr(code))]


def test_policy_is_signed_text(monkeypatch: pytest.MonkeyPatch) -> None:
    policy = "permit(principal, action, resource);\r\n// \u202e"
    assert find_policy_errors(policy)[0].startswith("line 2: it contains U+202E")
    monkeypatch.setattr(policies, "get_dataset", Mock())
    refusal = policies.publish(Mock(document=policy.encode()), policies.PolicyPublish("people"))
    assert "U+202E" in str(refusal)


def test_drafted_title_loses_only_what_the_ledger_refuses() -> None:
    assert to_title(f"a{ALLOWED}b{REFUSED}\U0001fae8c") == f"a{ALLOWED}b c"
