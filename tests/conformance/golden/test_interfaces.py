"""No format or interface has been broken by accident. See `interfaces.py`."""

import json
from typing import Annotated, Any, Literal

import msgspec
import pytest
from support.golden_data import GOLDEN

from conformance.golden.interfaces import (
    Snapshot,
    describe_struct,
    find_breaking_changes,
    take_snapshot,
)
from ledger.codec import Format


@pytest.fixture(scope="module")
def current() -> Snapshot:
    return take_snapshot()


def test_recorded_interfaces_are_kept(current: Snapshot) -> None:
    recorded = json.loads((GOLDEN / "current" / "interfaces.json").read_bytes())
    changes = list(find_breaking_changes(recorded, current))
    advice = (
        "If this is deliberate, list it in CHANGELOG.md and run tests/conformance/golden/make.py:"
    )
    assert not changes, "\n".join([advice, *changes])


@pytest.mark.parametrize(
    ("part", "fact"),
    [
        ("format ledger.BlockHeader", "array with tag 2"),
        ("format consensus.Heartbeat", "0 "),
        ("format audit.Proof", "statement: BundleStatement"),
        ("format node._Manifest", "map with tag None"),
        ("record kind grant.approve", "body GrantApprove"),
        ("route GET /v1/grants", "query dataset: string"),
        ("command concordat audit sync", "--mirror"),
        ("settings [http]", "listen"),
        ("settings SqlSettings", "table"),
        ("error codes of the HTTP API", "no-leader with status 503"),
        ("client Client.exchange", "purpose"),
    ],
)
def test_removal_from_each_interface_is_reported(current: Snapshot, part: str, fact: str) -> None:
    kept = [each for each in current[part]["offers"] if not each.startswith(fact)]
    before = {part: current[part]}
    assert list(find_breaking_changes(before, {part: {**current[part], "offers": kept}}))
    assert list(find_breaking_changes(before, {})) == [f"{part} is gone"]


def describe(*fields: Any, tag: int = 1) -> Snapshot:
    part: dict[str, list[str]] = {"offers": [], "requires": []}
    cls = msgspec.defstruct("Example", fields, bases=(Format,), tag=tag)
    for _, relation, fact in describe_struct("Example", cls):
        part[relation].append(fact)
    return {"Example": part}


HEIGHT, KINDS, NOTE = ("height", int), ("kinds", tuple[Literal["a", "b"], ...]), ("note", str, "")


@pytest.mark.parametrize(
    ("changed", "is_breaking"),
    [
        (describe(HEIGHT, KINDS, NOTE, ("appended", int, 0)), False),
        (describe(HEIGHT, ("kinds", tuple[Literal["a", "b", "c"], ...]), NOTE), False),
        (describe(HEIGHT, KINDS), True),
        (describe(KINDS, HEIGHT, NOTE), True),
        (describe(("height", str), KINDS, NOTE), True),
        (describe(("height", Annotated[int, msgspec.Meta(ge=1)]), KINDS, NOTE), True),
        (describe(HEIGHT, ("kinds", tuple[Literal["a"], ...]), NOTE), True),
        (describe(HEIGHT, KINDS, ("note", str, "none")), True),
        (describe(HEIGHT, KINDS, ("note", str)), True),
        (describe(HEIGHT, KINDS, NOTE, tag=2), True),
    ],
)
def test_format_may_only_be_extended(changed: Snapshot, is_breaking: bool) -> None:
    assert any(find_breaking_changes(describe(HEIGHT, KINDS, NOTE), changed)) == is_breaking


def test_format_that_moved_to_another_package_is_still_compared() -> None:
    part = describe(("count", int))["Example"]
    changed = describe(("count", str))["Example"]
    before = {"format audit.Example": part}
    moved = {"format node.Example": part}
    assert not list(find_breaking_changes(before, moved))
    assert list(find_breaking_changes(before, {"format node.Example": changed}))
    assert list(find_breaking_changes(before | moved, moved)) == ["format audit.Example is gone"]
