"""Generates the golden vectors of the ledger's formats, or checks that they are up to date.

    python tests/conformance/vectors/generate.py [--check]

`ledger.json` is a list with one vector per line: name, format, description, format-specific fields,
and the bytes as `hex`. A vector with a `refused` field must be refused for that reason. `proofs/`
contains one proof file of each kind, an evidence file and their genesis. `shown.json` contains the
expected verification result of each. Keys and times are fixed, so the output is deterministic.
"""

import json
import sys
from pathlib import Path

DIRECTORY = Path(__file__).resolve().parent
if str(DIRECTORY.parents[1]) not in sys.path:
    sys.path.insert(0, str(DIRECTORY.parents[1]))

from conformance.vectors.accepted import accepted_vectors  # noqa: E402
from conformance.vectors.proof_files import golden_proofs, golden_results  # noqa: E402
from conformance.vectors.refused import refused_vectors  # noqa: E402

GOLDEN = DIRECTORY / "ledger.json"
PROOFS = DIRECTORY / "proofs"
SHOWN = DIRECTORY / "shown.json"


def golden_text() -> str:
    """Return the content of `ledger.json`, or raise ValueError if two vectors share a name."""
    vectors = [*accepted_vectors(), *refused_vectors()]
    names = [vector["name"] for vector in vectors]
    if len(names) != len(set(names)):
        raise ValueError("two vectors share a name")
    return "[\n" + ",\n".join(json.dumps(vector) for vector in vectors) + "\n]\n"


def golden_files() -> dict[Path, bytes]:
    """Return the content of every golden file by path."""
    proofs = golden_proofs()
    files = {PROOFS / name: data for name, data in proofs.items()}
    return {GOLDEN: golden_text().encode("ascii"), SHOWN: golden_results(proofs), **files}


def main(arguments: list[str]) -> int:
    """Write the golden files, or compare them with `--check`. Return 1 if any differs."""
    if arguments not in ([], ["--check"]):
        print(__doc__)
        return 2
    files = golden_files()
    if not arguments:
        PROOFS.mkdir(exist_ok=True)
        for path, data in files.items():
            path.write_bytes(data)
        return 0
    differing = [
        path for path, data in files.items() if not path.is_file() or path.read_bytes() != data
    ]
    for path in differing:
        print(f"{path.name} differs from what generate.py would write", file=sys.stderr)
    return 1 if differing else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
