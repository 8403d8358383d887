"""No format, rule or interface of a release has been broken. See `interfaces.py`."""

import re
from typing import Annotated, Any, Literal

import msgspec
import pytest
from msgspec import UNSET, UnsetType
from msgspec.inspect import multi_type_info, type_info
from support.golden_data import RELEASES, read_golden

from audit.proofs.format import JsonObject
from conformance.golden import formats, interfaces
from conformance.golden.advice import ADVICE
from conformance.golden.interfaces import (
    Snapshot,
    build_snapshot,
    find_breaking_changes,
    take_snapshot,
)
from ledger.codec import Format


@pytest.fixture(scope="module")
def current() -> Snapshot:
    return take_snapshot()


@pytest.mark.parametrize("release", RELEASES)
def test_released_formats_and_interfaces_are_kept(current: Snapshot, release: str) -> None:
    changes = list(find_breaking_changes(read_golden(release, "interfaces.json"), current))
    if changes:
        raise AssertionError("\n".join([f"These changes break {release}:", *changes]))


def test_removal_from_every_part_is_reported_with_advice(current: Snapshot) -> None:
    rules = {"rules": current["rules"]}
    for name, part in current.items():
        if part.get("offers"):
            changed = {name: {**part, "offers": part["offers"][1:]}}
            [message] = find_breaking_changes(rules | {name: part}, rules | changed)
            assert f"{name} no longer has {part['offers'][0]}" in message
            assert "Instead, " in message


def test_no_plain_encoder_writes_a_format_that_can_grow() -> None:
    """It would write an appended field's default, which the previous release refuses to read."""
    known = formats.find_formats()
    can_grow = {name for name in known if formats.get_kind(name) == "ledger"}
    holders = {
        known[name].cls
        for name in known
        if formats.get_kind(name) == "local" and can_grow & {*formats.find_nested([known[name]])}
    }
    faulty = []
    for module, source in formats.read_sources().items():
        if not re.search(r"msgpack\.(encode|Encoder)\b", source):
            continue
        used = [each for each in holders if vars(module).get(each.__name__) is each]
        used += formats.list_decoded_types(module)
        if can_grow & {*formats.find_nested(multi_type_info(used))}:
            faulty.append(module.__name__)
    assert holders
    assert not faulty, "Use ledger.codec.encode, which omits appended fields that are unused."


# The rules of evolution, on small examples.


class Local(msgspec.Struct, frozen=True, array_like=True):
    pass


class StrictLocal(Local, frozen=True, forbid_unknown_fields=True):
    pass


class One(Format, frozen=True, tag=1):
    pass


class Two(Format, frozen=True, tag=2):
    pass


class Undeclared(Format, frozen=True, tag=3):
    pass


class Declared(Format, frozen=True, tag=3):
    since = 2


FIELDS: dict[str, tuple[Any, ...]] = {
    "height": (int,),
    "kinds": (tuple[Literal["a", "b"], ...],),
    "single": (One | None,),
    "either": (One | Two,),
    "note": (str, ""),
}
THREE_KINDS = {"kinds": (tuple[Literal["a", "b", "c"], ...],)}
APPENDED = {"days": (int, 0)}
BASES = {"ledger": Format, "sealed": Format, "local": Local, "file": JsonObject}


def describe(
    kind: str, changes: dict[str, Any], *, rules: int, base: Any = None, **declared: Any
) -> Snapshot:
    """Describe a struct with changed FIELDS, in software that supports a rules version."""
    fields = [(name, *spec) for name, spec in (FIELDS | changes).items() if spec is not None]
    bases = (base or BASES[kind],)
    cls = msgspec.defstruct("Example", fields, bases=bases, namespace=declared, frozen=True)
    entries = formats.describe_struct("format ledger.Example", type_info(cls), kind)
    return build_snapshot([*entries, ("rules", "supported", str(rules))])


def compare(kind: str, changes: dict[str, Any], base: Any = None, **declared: Any) -> str:
    before = describe(kind, {}, rules=1, base=base)
    after = describe(kind, changes, rules=2, base=base, **declared)
    return "\n".join(find_breaking_changes(before, after))


ADDITIONS: dict[str, tuple[dict[str, Any], dict[str, Any], set[str]]] = {
    "field": (APPENDED, {}, {"local"}),
    "field of released rules": (APPENDED, {"later": (1,)}, {"local"}),
    "field of next rules": (APPENDED, {"later": (2,)}, {"ledger", "local"}),
    "field of unsupported rules": (APPENDED, {"later": (3,)}, {"local"}),
    "two fields, one declared": (APPENDED | {"more": (int, 0)}, {"later": (2,)}, {"local"}),
    "value": (THREE_KINDS, {}, {"file"}),
    "value of released rules": (THREE_KINDS, {"later_values": {"kinds": {"c": 1}}}, {"file"}),
    "value of next rules": (
        THREE_KINDS,
        {"later_values": {"kinds": {"c": 2}}},
        {"ledger", "local", "file"},
    ),
    "member": ({"either": (One | Two | Undeclared,)}, {}, {"file"}),
    "member of next rules": ({"either": (One | Two | Declared,)}, {}, {"ledger", "local", "file"}),
}
"""The changed fields, the declarations, and the kinds of format that allow the addition."""


@pytest.mark.parametrize("kind", BASES)
@pytest.mark.parametrize("name", ADDITIONS)
def test_addition_is_allowed_only_by_rules_of_its_kind(name: str, kind: str) -> None:
    changes, declared, allowed = ADDITIONS[name]
    message = compare(kind, changes, **declared)
    assert message == "" if kind in allowed else ADVICE[kind] in message


@pytest.mark.parametrize("kind", BASES)
@pytest.mark.parametrize(
    "changes",
    [
        {"note": None},
        {"note": (str,)},
        {"note": (str, "none")},
        {"height": None, "count": (int, 0)},
        {"height": (str,)},
        {"height": (int | None,)},
        {"height": (int | Literal["a"],)},
        {"height": (Annotated[int, msgspec.Meta(ge=1)],)},
        {"kinds": (tuple[Literal["a"], ...],)},
        {"single": (One | Declared | None,)},
        {"either": (One,)},
    ],
    ids=str,
)
def test_change_to_released_field_is_always_reported(changes: dict[str, Any], kind: str) -> None:
    assert ADVICE[kind] in compare(kind, changes)


def test_file_gains_only_members_that_are_omitted_while_unused() -> None:
    assert compare("file", {"days": (int | UnsetType, UNSET)}) == ""
    assert ADVICE["file"] in compare("file", {"days": (int | None, None)})


def test_sealed_format_gains_only_a_version_of_new_rules() -> None:
    before = describe("sealed", {"version": (Literal[1], 1)}, rules=1)
    raised = {"version": (Literal[1, 2], 1)}
    declared = describe("sealed", raised, rules=2, later_values={"version": {2: 2}})
    assert not list(find_breaking_changes(before, declared))
    assert list(find_breaking_changes(before, describe("sealed", raised, rules=2)))


def test_strict_local_struct_gains_no_field() -> None:
    assert ADVICE["local"] in compare("local", APPENDED, StrictLocal, later=(2,))


@pytest.mark.parametrize(
    "declared",
    [{"later": (2,)}, {"later": (1,)}, {"since": 2}, {"later_values": {"kinds": {"a": 2}}}],
)
def test_rules_version_of_what_was_released_cannot_change(declared: dict[str, Any]) -> None:
    assert ADVICE["ledger"] in compare("ledger", {}, **declared)
    released = describe("ledger", {}, rules=2, **declared)
    assert list(find_breaking_changes(released, describe("ledger", {}, rules=2)))


def test_moved_or_renamed_format_is_still_compared(monkeypatch: pytest.MonkeyPatch) -> None:
    def rename(changes: dict[str, Any], name: str) -> Snapshot:
        snapshot = describe("ledger", changes, rules=1)
        return {"rules": snapshot["rules"], name: snapshot["format ledger.Example"]}

    before = describe("ledger", {}, rules=1)
    assert not list(find_breaking_changes(before, rename({}, "format node.a.Example")))
    assert list(find_breaking_changes(before, rename(APPENDED, "format node.a.Example")))
    assert list(find_breaking_changes(before, rename({}, "format ledger.Sample")))
    monkeypatch.setattr(interfaces, "RENAMED", {"Example": "Sample"})
    assert not list(find_breaking_changes(before, rename({}, "format ledger.Sample")))
    assert list(find_breaking_changes(before, rename(APPENDED, "format ledger.Sample")))


@pytest.mark.parametrize("kind", BASES)
def test_only_local_format_can_be_migrated(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(interfaces, "MIGRATED", ("format ledger.Example",))
    assert (compare(kind, {"height": (str,)}) == "") == (kind == "local")
