"""The browser accepts an access log only if it is complete, and computes tags like a node."""

import json
import random
import subprocess
from base64 import b64decode, b64encode
from pathlib import Path
from typing import Any

import pytest
from support.access_logs import dump_with_changes, make_access_log
from support.reference_vrf import (
    BASE,
    add,
    decode_point,
    encode_point,
    prove_with_gamma,
    secret_scalar,
)
from support.requirements import needs_tool

from ledger.vrf import VrfKey, verify_proof

VECTORS = Path(__file__).resolve().parent.parent / "vectors" / "ledger.json"


def run_scripts(project: Path, asked: list[dict[str, str]]) -> list[Any]:
    """Run the browser scripts on each input and return their results."""
    needs_tool("node")
    done = subprocess.run(
        [
            *("node", "--no-warnings", Path(__file__).with_name("verify_access_logs.mjs")),
            project / "client" / "browser",
        ],
        input="".join(f"{json.dumps(each)}\n" for each in asked),
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]


def test_browser_and_node_accept_same_vrf_proofs(project: Path) -> None:
    chance = random.Random(9381)
    asked: list[tuple[bytes, bytes, bytes]] = []
    for number in range(20):
        key, message = VrfKey(chance.randbytes(32)), chance.randbytes(number)
        proof = key.prove(message)
        flipped = int.from_bytes(proof, "big") ^ 1 << chance.randrange(640)
        asked += [
            (key.public_key, message, proof),
            (key.public_key, message + b"x", proof),
            (key.public_key, message, flipped.to_bytes(80, "big")),
            (chance.randbytes(32), message, proof),
        ]
    for low in ("01" + 31 * "00", 32 * "00", "ec" + 30 * "ff" + "7f"):
        asked += [
            (bytes.fromhex(low), b"", proof),
            (key.public_key, b"", bytes.fromhex(low) + proof[32:]),
        ]
    seed = bytes(range(32))
    gamma, order_two = (
        decode_point(VrfKey(seed).prove(b"ada")[:32]),
        decode_point(bytes.fromhex("ec" + 30 * "ff" + "7f")),
    )
    assert gamma is not None and order_two is not None and BASE is not None
    mixed = prove_with_gamma(secret_scalar(seed), b"ada", add(gamma, order_two))
    assert mixed[:32] == encode_point(add(gamma, order_two))
    asked.append((VrfKey(seed).public_key, b"ada", mixed))
    names = ("key", "message", "proof")
    texts = [dict(zip(names, (part.hex() for part in each), strict=True)) for each in asked]
    found = run_scripts(project, texts)
    for each, output in zip(asked, found, strict=True):
        expected = verify_proof(*each)
        assert output == (None if expected is None else expected.hex())
    assert sum(output is not None for output in found) == 20


def test_browser_computes_subject_tag_of_test_vectors(project: Path) -> None:
    vectors = json.loads(VECTORS.read_text())
    given = next(each for each in vectors if each["name"] == "subject-tag/person")
    message = b"concordat/subject/v1\0" + bytes.fromhex(given["grant_id"])
    message += given["identifier"].encode()
    asked = {"key": given["public_key"], "message": message.hex(), "proof": given["proof"]}
    [output] = run_scripts(project, [asked])
    assert output[:64] == given["hex"]


def drop_first(items: str, size: int) -> str:
    """Return a concatenated list without its first item."""
    return b64encode(b64decode(items)[size:]).decode()


INDEX = ("providers", 0, "index")


@pytest.fixture(scope="module")
def ada() -> tuple[dict[str, Any], str]:
    return make_access_log("ada", grants=5, uses=12)


def test_complete_log_is_valid_and_lists_every_provider(
    project: Path, ada: tuple[dict[str, Any], str]
) -> None:
    found, genesis = ada
    [shown] = run_scripts(project, [{"list": dump_with_changes(found), "genesis": genesis}])
    [office] = shown["offices"]
    assert (office["department"], office["uses"], office["is_whole"]) == ("health", 7, True)
    assert shown["identifiers"] == ["ada"]
    assert shown["is_complete"]


def test_log_is_incomplete_if_provider_cannot_prove_data_subjects(
    project: Path,
) -> None:
    found, genesis = make_access_log("ada", grants=2, uses=4, unopened=1)
    [shown] = run_scripts(project, [{"list": dump_with_changes(found), "genesis": genesis}])
    assert (shown["offices"][0]["uses"], shown["unopened"]) == (1, 1)
    assert not shown["is_complete"]


def test_log_is_complete_only_with_latest_confirmed_indexes(
    project: Path,
) -> None:
    lists = (
        make_access_log("ada", grants=1, uses=2, confirmed=False),
        make_access_log("ada", grants=1, uses=2, newer=True),
    )
    asked = [{"list": dump_with_changes(found), "genesis": genesis} for found, genesis in lists]
    for shown in run_scripts(project, asked):
        assert shown["is_whole"] and not shown["is_complete"]


def test_log_with_only_latest_entries_is_incomplete(
    project: Path, ada: tuple[dict[str, Any], str]
) -> None:
    found, genesis = ada
    newest = dump_with_changes(found, (("entries",), lambda uses: uses[1:]), (("has_more",), True))
    [shown] = run_scripts(project, [{"list": newest, "genesis": genesis}])
    assert shown["more"] and not shown["is_complete"]


def test_log_with_missing_part_is_invalid(project: Path, ada: tuple[dict[str, Any], str]) -> None:
    found, genesis = ada
    people = found["providers"][0]["index"]["people"]
    used = next(at for at, each in enumerate(people) if each["items"])
    unused = next(at for at, each in enumerate(people) if not each["items"])
    changes = {
        "a use": (("entries",), lambda uses: uses[1:]),
        "a use in the index": ((*INDEX, "people", used, "items"), lambda it: drop_first(it, 34)),
        "all uses under a grant": (
            (*INDEX, "people", used),
            lambda it: it | {name: people[unused][name] for name in ("items", "siblings", "other")},
        ),
        "a grant": ((*INDEX, "covered", "items"), lambda items: drop_first(items, 72)),
        "the person": (("person", "identifiers"), ["eve"]),
        "her tag": (
            (*INDEX, "people", used, "tag_proof"),
            people[unused]["tag_proof"],
        ),
        "an invented use": (("entries",), lambda uses: [*uses, uses[0]]),
        "the index of today": ((*INDEX, "until_ms"), 0),
        "the voters": (("proof",), lambda proof: proof.replace('"root": "', '"root": "A', 1)),
        "the format": (("format",), "concordat/uses/2"),
    }
    asked = [
        {"list": dump_with_changes(found, each), "genesis": genesis} for each in changes.values()
    ]
    for what, shown in zip(changes, run_scripts(project, asked), strict=True):
        assert "refused" in shown, what


def test_provider_without_response_is_reported(
    project: Path, ada: tuple[dict[str, Any], str]
) -> None:
    found, genesis = ada
    silent = dump_with_changes(found, ((*INDEX,), None), (("entries",), []))
    [shown] = run_scripts(project, [{"list": silent, "genesis": genesis}])
    assert [each["is_whole"] for each in shown["offices"]] == [False]


def test_provider_without_usage_index_is_reported(
    project: Path, ada: tuple[dict[str, Any], str]
) -> None:
    """The certified proof only covers providers that have an index."""
    found, genesis = ada
    late = {"code": "index-late", "detail": "", "remedy": ""}
    never = {"department": "housing", "title": "Housing", "index": None, "missing": late}
    lists = (
        dump_with_changes(found, (("providers", 0, "missing"), late)),
        dump_with_changes(found, (("providers",), lambda offices: [*offices, never])),
    )
    asked = [{"list": each, "genesis": genesis} for each in lists]
    whole = [
        {office["department"]: office["is_whole"] for office in shown["offices"]}
        for shown in run_scripts(project, asked)
    ]
    assert whole == [{"health": False}, {"health": True, "housing": False}]


def test_log_without_data_subject_is_invalid(
    project: Path, ada: tuple[dict[str, Any], str]
) -> None:
    found, genesis = ada
    nobody = dump_with_changes(found, (("person", "identifiers"), []), (("entries",), []))
    [shown] = run_scripts(project, [{"list": nobody, "genesis": genesis}])
    assert "refused" in shown
