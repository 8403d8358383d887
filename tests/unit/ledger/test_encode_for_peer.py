"""Tests for encoding a value under a rules version."""

from typing import Any, Literal

import pytest
from msgspec import msgpack

from ledger.codec import Decoder, Format, encode, encode_for_peer, restrict_to_rules
from ledger.errors import RulesNotInForce


class Part(Format, frozen=True):
    later = (2, 3)

    name: str
    count: int = 0
    note: str = ""


class Plain(Format, frozen=True, tag=1):
    pass


class Whole(Format, frozen=True, tag=2):
    later_values = {"colour": {"blue": 2}}

    parts: tuple[Part | None, ...]
    colour: Literal["red", "blue"] = "red"


class Later(Format, frozen=True, tag=3):
    since = 2


PART = Part("a", 5, "b")


@pytest.mark.parametrize(("rules", "sent"), [(1, ["a"]), (2, ["a", 5]), (3, ["a", 5, "b"])])
def test_fields_of_later_rules_are_left_out_at_any_depth(rules: int, sent: list[Any]) -> None:
    assert msgpack.decode(encode_for_peer(PART, rules)) == sent
    assert msgpack.decode(encode_for_peer((None, PART), rules)) == [None, sent]
    whole = Whole((None, PART))
    assert msgpack.decode(encode_for_peer(whole, rules)) == [2, [None, sent], "red"]
    assert restrict_to_rules(whole, rules) == Whole((None, Part(*sent)))


@pytest.mark.parametrize("value", [Later(), Whole((), "blue"), (Plain(), Later())])
def test_later_kind_or_value_cannot_be_sent(value: Any) -> None:
    with pytest.raises(RulesNotInForce, match="needs rules version 2, but 1 is in force"):
        encode_for_peer(value, 1)
    assert encode_for_peer(value, 2) == encode(value)


def test_older_tuple_is_canonical_whatever_its_first_item() -> None:
    parts = Decoder[Any](tuple[Part | None, ...], what="parts", bytes_max=99)
    assert parts.decode(msgpack.encode([None, ["a"]])) == (None, Part("a"))
    wholes = Decoder[Any](tuple[Plain | Whole, ...], what="wholes", bytes_max=99)
    assert wholes.decode(msgpack.encode([[1], [2, [["a"]], "red"]]))[1] == Whole((Part("a"),))
