"""Runs the browser's proof verifier in Node.js, and compares it with the Python client."""

import json
import subprocess
from pathlib import Path
from typing import Any

from concordat_client import InvalidProof, NewerVersion, TrustRoot, VerifiedProof, check_proof

from support.requirements import needs_tool


def is_same(one: Any, other: Any) -> bool:
    """Compare two statements, allowing `one` to use tuples in place of named fields."""
    if isinstance(one, dict) and isinstance(other, dict):
        return one.keys() == other.keys() and all(is_same(one[k], other[k]) for k in one)
    if isinstance(other, dict):
        # An array omits the appended fields that have their defaults.
        other = list(other.values())[: len(one) if isinstance(one, list | tuple) else None]
    if isinstance(one, list | tuple) and isinstance(other, list):
        return len(one) == len(other) and all(map(is_same, one, other, strict=True))
    return bool(one == other)


def verify_in_browser(verify_js: Path, files: list[dict[str, str | None]]) -> list[Any]:
    """Return what verify.js reports for each proof: facts, "newer", "unconfirmed" or None."""
    needs_tool("node")
    done = subprocess.run(
        ["node", "--no-warnings", Path(__file__).with_name("verify_all.mjs"), verify_js],
        input="".join(f"{json.dumps(each)}\n" for each in files),
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]


def verify_with_client(proof: bytes, genesis: bytes, voters: bytes | None) -> VerifiedProof | None:
    """Return the facts that the client reports for a proof, or None if it rejects it."""
    try:
        return check_proof(proof, TrustRoot(genesis, voters))
    except InvalidProof, NewerVersion:
        return None


def compare(verify_js: Path, files: list[tuple[bytes, bytes, bytes | None]]) -> int:
    """Assert that both verifiers agree on each proof, and return how many they accept."""
    expected = [verify_with_client(*each) for each in files]
    texts = [
        [None if part is None else part.decode(errors="replace") for part in each] for each in files
    ]
    names = ("proof", "genesis", "voters")
    found = verify_in_browser(verify_js, [dict(zip(names, each, strict=True)) for each in texts])
    assert len(found) == len(files)
    for text, one, other in zip(texts, expected, found, strict=True):
        assert (one is None) == (other in (None, "newer")), text
        if one is not None:
            signed = sorted(each["department"] for each in other["voters"] if each["signed"])
            assert (other["kind"], signed) == (one.kind, list(one.signers))
            assert (other["time_ms"], len(other["voters"])) == (one.time_ms, one.voters)
            assert is_same(other["facts"], one.facts)
    accepted = sum(each is not None for each in expected)
    print(f"browser and client agree on {len(files)} files, {accepted} of them accepted")
    return accepted
