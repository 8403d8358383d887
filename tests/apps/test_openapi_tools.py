"""Runs third-party client generators and a fuzzer against the OpenAPI description.

The tools have a separate environment, which `make test-interop` builds from `tests/generated/`.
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

from apps.dev_consortium import PURPOSE, DevConsortium, run_dev_consortium
from node.roles import ROLES

pytestmark = [pytest.mark.interop, pytest.mark.timeout(900)]

TOOLS = Path(sys.prefix) / "api-tools" / "bin"
PACKAGES = TOOLS.parent / "node_modules"
GENERATED = Path(__file__).parent.parent / "generated"

MODELS_MAX = 160
"""Maximum number of model files in a generated client. Without shared schemas there were 711."""

EXCLUDED = (
    "--exclude-path=/v1/events",  # an endless stream
    # GET is routed as a lookup of a record with that name: 422, not 405
    "--exclude-path=/v1/records/batch",
    # Contracts also refuse well-formed requests. The Allow header lists all methods of a URL, which
    # can match two routes: GET /v1/policies/0/simulate requests the policy of a dataset with that
    # name.
    "--exclude-checks=positive_data_acceptance,allow_header_conformance",
)


def run(
    command: Sequence[str | Path], folder: Path, **given: str
) -> subprocess.CompletedProcess[str]:
    """Run a command in the given directory with additional environment variables."""
    path = f"{TOOLS}:{os.environ['PATH']}"
    return subprocess.run(
        command,
        cwd=folder,
        env=os.environ | {"PATH": path} | given,
        capture_output=True,
        text=True,
        check=False,
    )


def write_openapi(node: DevConsortium, folder: Path) -> dict[str, str]:
    """Write `openapi.json` and return the environment variables that an application needs."""
    headers = {"Authorization": f"Bearer {node.token}"}
    described = httpx2.get(
        f"{node.url}/v1/openapi.json", headers=headers, trust_env=False, verify=False
    )
    (folder / "openapi.json").write_bytes(described.content)
    return {"URL": node.url, "TOKEN": node.token, "GRANT": node.grant_id, "PURPOSE": PURPOSE}


def test_generated_python_client_covers_all_routes_and_exchanges_data(
    node: DevConsortium, tmp_path: Path
) -> None:
    needs_file(str(TOOLS / "openapi-python-client"))
    given = write_openapi(node, tmp_path)
    command = ("openapi-python-client", "generate", "--path", "openapi.json")
    made = run((*command, "--output-path", "client"), tmp_path)
    assert made.returncode == 0 and "not be generated" not in made.stdout, made.stdout
    assert len(list(tmp_path.glob("client/*/models/*.py"))) <= MODELS_MAX
    program = (TOOLS / "python", GENERATED / "exchanging.py")
    done = run(program, tmp_path, PYTHONPATH="client", **given)
    assert done.stdout == "[['SYN-0001', 'Ada Example', True]]\n", done.stderr


def test_generated_typescript_types_compile_and_exchange_data(
    node: DevConsortium, tmp_path: Path
) -> None:
    needs_file(str(PACKAGES / ".bin" / "openapi-typescript"))
    (tmp_path / "node_modules").symlink_to(PACKAGES)
    (tmp_path / "package.json").write_text('{"type": "module"}')
    given = write_openapi(node, tmp_path)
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
    page = json.loads(done.stdout)
    assert page.pop("next") is None
    del page["height"]
    answer = ExchangeResult(**page)
    assert answer.rows == [["SYN-0001", "Ada Example", True]]
    with Client(node.url, node.token, genesis=node.genesis) as client:
        assert client.verify_receipt(answer)["grant_id"] == node.grant_id


@pytest.fixture(scope="module")
def fuzzed_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevConsortium]:
    """A separate node for fuzzing, because random requests can revoke any grant."""
    with run_dev_consortium(tmp_path_factory.mktemp("fuzzed_node")) as found:
        yield found


@pytest.mark.parametrize("role", ROLES)
def test_fuzzed_responses_conform_to_openapi_description(
    fuzzed_node: DevConsortium, role: str, tmp_path: Path
) -> None:
    """The steward role has the most permissions, so it also tries combinations of bad values."""
    phases = "examples,coverage,fuzzing" if role == "steward" else "examples,fuzzing"
    needs_file(str(TOOLS / "schemathesis"))
    token = f"cct_dev-service-desk-{role}"
    done = subprocess.run(
        [
            *(TOOLS / "schemathesis", "run", f"{fuzzed_node.url}/v1/openapi.json"),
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
    print(f"{role}: {done.stdout.partition('SUMMARY')[2]}")  # shown by `pytest -rP`
