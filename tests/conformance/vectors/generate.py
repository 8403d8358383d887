"""Adds new test vectors of the ledger's formats, or checks that none is missing.

    python tests/conformance/vectors/generate.py [--check]

`ledger.json` is a list with one vector per line: name, format, description, format-specific fields,
and the bytes as `hex`. A vector with a `refused` field must be refused for that reason. `proofs/`
contains one proof file of each kind, an evidence file and their genesis. `shown.json` contains the
expected verification result of each. Keys and times are fixed, so the output is deterministic.

Other implementations rely on the recorded vectors, so this never changes or removes one.
"""

import json
import sys
from pathlib import Path
from typing import Any

DIRECTORY = Path(__file__).resolve().parent
if str(DIRECTORY.parents[1]) not in sys.path:
    sys.path.insert(0, str(DIRECTORY.parents[1]))

from support.recorded_values import keeps  # noqa: E402

from conformance.vectors.accepted import accepted_vectors  # noqa: E402
from conformance.vectors.proof_files import golden_proofs, golden_results  # noqa: E402
from conformance.vectors.refused import refused_vectors  # noqa: E402

GOLDEN = DIRECTORY / "ledger.json"


class VectorsChanged(Exception):
    """The code no longer produces some recorded vectors."""

    def __init__(self, names: list[str]) -> None:
        super().__init__(
            f"These recorded vectors have changed or are gone: {', '.join(names[:10])}. Instead, "
            "keep them as they are, and add a vector under a new name for the new behaviour."
        )


def _merge(recorded: dict[str, Any], current: dict[str, Any]) -> dict[str, Any]:
    """Return the recorded values, followed by the new ones. Raises VectorsChanged."""
    changed = [name for name, value in recorded.items() if not keeps(value, current.get(name))]
    if changed:
        raise VectorsChanged(changed)
    return recorded | {name: value for name, value in current.items() if name not in recorded}


def _read(path: Path) -> bytes | None:
    return path.read_bytes() if path.exists() else None


def golden_text(directory: Path = DIRECTORY) -> str:
    """Return the content of `ledger.json` with any new vectors.

    Raises:
        ValueError: Two vectors share a name.
        VectorsChanged: A recorded vector would change.
    """
    vectors = json.loads(json.dumps([*accepted_vectors(), *refused_vectors()]))
    current = {vector["name"]: vector for vector in vectors}
    if len(current) != len(vectors):
        raise ValueError("two vectors share a name")
    recorded = {each["name"]: each for each in json.loads(_read(directory / GOLDEN.name) or "[]")}
    return "[\n" + ",\n".join(map(json.dumps, _merge(recorded, current).values())) + "\n]\n"


def golden_files(directory: Path) -> dict[Path, bytes]:
    """Return the content of every file by path. Raises VectorsChanged."""
    recorded = {path.name: path.read_bytes() for path in directory.glob("proofs/*.json")}
    proofs = _merge(recorded, golden_proofs())
    shown = _merge(
        json.loads(_read(directory / "shown.json") or "{}"), json.loads(golden_results(proofs))
    )
    return {
        directory / GOLDEN.name: golden_text(directory).encode("ascii"),
        directory / "shown.json": json.dumps(shown, indent=1).encode("ascii") + b"\n",
        **{directory / "proofs" / name: data for name, data in proofs.items()},
    }


def main(arguments: list[str], directory: Path = DIRECTORY) -> int:
    """Add the new vectors, or only look for some with `--check`. Returns 0 on success."""
    if arguments not in ([], ["--check"]):
        print(__doc__)
        return 2
    try:
        files = golden_files(directory)
    except VectorsChanged as error:
        print(error, file=sys.stderr)
        return 1
    incomplete = {path: data for path, data in files.items() if _read(path) != data}
    for path, data in incomplete.items():
        if arguments:
            print(f"{path.name} lacks new vectors: run generate.py to add them", file=sys.stderr)
        else:
            path.parent.mkdir(exist_ok=True)
            path.write_bytes(data)
    return 1 if arguments and incomplete else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
