"""Programs of others that read the interface's description: generators of clients, a fuzzer.

They have an environment of their own, which `make test-interop` makes (`tests/generated/`).
"""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import httpx2
import pytest
from concordat_client import Client, ExchangeResult
from support.requirements import needs_file

from apps.developing import PURPOSE, Developing, developing
from node.roles import ROLES

pytestmark = [pytest.mark.interop, pytest.mark.timeout(900)]

TOOLS = Path(sys.prefix) / "api-tools" / "bin"
PACKAGES = TOOLS.parent / "node_modules"
GENERATED = Path(__file__).parent.parent / "generated"

MODELS_MAX = 150
"""Model files that a generated client has at most. It had 711 when routes shared no schema."""

EXCLUDED = (
    "--exclude-path=/v1/events",  # it never ends
    "--exclude-path=/v1/records/batch",  # GET asks for a record of that name: 422, not 405
    # Contracts refuse what is well-formed, too. Allow names all methods of an address, which may
    # fit two routes: GET /v1/policies/0/simulate asks for the policy of a dataset so named.
    "--exclude-checks=positive_data_acceptance,allow_header_conformance",
)


def run(
    command: Sequence[str | Path], folder: Path, **given: str
) -> subprocess.CompletedProcess[str]:
    """Runs a program in this folder, with these variables beside the usual ones."""
    path = f"{TOOLS}:{os.environ['PATH']}"
    return subprocess.run(
        command,
        cwd=folder,
        env=os.environ | {"PATH": path} | given,
        capture_output=True,
        text=True,
        check=False,
    )


def describe(node: Developing, folder: Path) -> dict[str, str]:
    """Writes the description into `openapi.json`; what an app needs, as variables."""
    headers = {"Authorization": f"Bearer {node.token}"}
    described = httpx2.get(
        f"{node.url}/v1/openapi.json", headers=headers, trust_env=False, verify=False
    )
    (folder / "openapi.json").write_bytes(described.content)
    return {"URL": node.url, "TOKEN": node.token, "GRANT": node.grant_id, "PURPOSE": PURPOSE}


def test_a_generated_client_has_every_route_and_exchanges_data(
    node: Developing, tmp_path: Path
) -> None:
    needs_file(str(TOOLS / "openapi-python-client"))
    given = describe(node, tmp_path)
    command = ("openapi-python-client", "generate", "--path", "openapi.json")
    made = run((*command, "--output-path", "client"), tmp_path)
    assert made.returncode == 0 and "not be generated" not in made.stdout, made.stdout
    assert len(list(tmp_path.glob("client/*/models/*.py"))) <= MODELS_MAX
    program = (TOOLS / "python", GENERATED / "exchanging.py")
    done = run(program, tmp_path, PYTHONPATH="client", **given)
    assert done.stdout == "[['SYN-0001', 'Ada Example', True]]\n", done.stderr


def test_a_program_on_generated_types_compiles_and_exchanges_data(
    node: Developing, tmp_path: Path
) -> None:
    needs_file(str(PACKAGES / ".bin" / "openapi-typescript"))
    (tmp_path / "node_modules").symlink_to(PACKAGES)
    (tmp_path / "package.json").write_text('{"type": "module"}')
    given = describe(node, tmp_path)
    generator = PACKAGES / ".bin" / "openapi-typescript"
    options = ("--default-non-nullable", "false")
    made = run((generator, "openapi.json", *options, "-o", "api.d.ts"), tmp_path)
    assert made.returncode == 0, made.stderr
    source = (GENERATED / "exchanging.ts").read_text(encoding="utf-8")
    (tmp_path / "exchanging.ts").write_text(source, encoding="utf-8")
    wrong = source.replace("where:", "were:").replace("error.remedy", "error.remady")
    (tmp_path / "wrong.ts").write_text(wrong, encoding="utf-8")
    options = ("--strict", "--target", "es2022", "--module", "nodenext", "--skipLibCheck")
    told = run((PACKAGES / ".bin" / "tsc", *options, "exchanging.ts", "wrong.ts"), tmp_path).stdout
    faults = re.findall(r"^(\w+)\.ts.* '(\w+)' does not exist", told, re.MULTILINE)
    assert faults == [("wrong", "were"), ("wrong", "remady")] and "exchanging.ts" not in told, told
    done = run((TOOLS / "node", "exchanging.js"), tmp_path, **given)
    assert done.returncode == 0, done.stderr
    answer = ExchangeResult(**json.loads(done.stdout))
    assert answer.rows == [["SYN-0001", "Ada Example", True]]
    with Client(node.url, node.token, genesis=node.genesis) as client:
        assert client.verify_receipt(answer)["grant_id"] == node.grant_id


@pytest.fixture(scope="module")
def questioned(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Developing]:
    """A node for random requests. They may end every grant that other tests use."""
    with developing(tmp_path_factory.mktemp("questioned")) as found:
        yield found


@pytest.mark.parametrize("role", ROLES)
def test_no_request_violates_the_description(
    questioned: Developing, role: str, tmp_path: Path
) -> None:
    """A steward may do most, and tries each combination of wrong values as well."""
    phases = "examples,coverage,fuzzing" if role == "steward" else "examples,fuzzing"
    needs_file(str(TOOLS / "schemathesis"))
    token = f"cct_dev-service-desk-{role}"
    done = subprocess.run(
        [
            *(TOOLS / "schemathesis", "run", f"{questioned.url}/v1/openapi.json"),
            *("--header", f"Authorization: Bearer {token}", *EXCLUDED),
            *("--phases", phases, "--max-examples", "5", "--no-color"),
            *("--seed", "1"),
        ],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout
    print(f"{role}: {done.stdout.partition('SUMMARY')[2]}")  # `pytest -rP` shows it
