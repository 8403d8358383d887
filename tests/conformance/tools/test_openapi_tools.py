"""Runs third-party client generators and a fuzzer against the OpenAPI description.

The tools have a separate environment, which `make test-interop` builds from
`tests/conformance/tools/generated/`.
"""

import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import httpx2
import pytest
from concordat_client import Client, ExchangeResult
from support.dev_consortium import ADA, PURPOSE, DevConsortium, run_dev_consortium
from support.interop_tools import NODE_MODULES, OPENAPI_GENERATOR, QUICK_JVM, TOOLS
from support.openapi import OPENAPI_DOCUMENT
from support.paths import PROJECT
from support.requirements import needs_file, needs_tool

from node.roles import ROLES

pytestmark = [pytest.mark.interop, pytest.mark.timeout(900)]

GENERATED = PROJECT / "tests/conformance/tools/generated"

EXCLUDED = (
    "--exclude-path=/v1/events",  # an endless stream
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
    described = httpx2.get(f"{node.url}/v1/openapi.json", trust_env=False, timeout=60)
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
    program = (TOOLS / "python", GENERATED / "exchanging.py")
    done = run(program, tmp_path, PYTHONPATH="client", **given)
    assert done.stdout == "[['SYN-0001', 'Ada Example', True]]\n", done.stderr


def test_generated_typescript_types_compile_and_exchange_data(
    node: DevConsortium, tmp_path: Path
) -> None:
    needs_file(str(NODE_MODULES / ".bin" / "openapi-typescript"))
    (tmp_path / "node_modules").symlink_to(NODE_MODULES)
    (tmp_path / "package.json").write_text('{"type": "module"}')
    given = write_openapi(node, tmp_path)
    generator = NODE_MODULES / ".bin" / "openapi-typescript"
    options = ("--default-non-nullable", "false")
    made = run((generator, "openapi.json", *options, "-o", "api.d.ts"), tmp_path)
    assert made.returncode == 0, made.stderr
    source = (GENERATED / "exchanging.ts").read_text(encoding="utf-8")
    (tmp_path / "exchanging.ts").write_text(source, encoding="utf-8")
    wrong = source.replace("where:", "were:").replace("error.remedy", "error.remady")
    (tmp_path / "wrong.ts").write_text(wrong, encoding="utf-8")
    options = ("--strict", "--target", "es2022", "--module", "nodenext", "--skipLibCheck")
    told = run(
        (NODE_MODULES / ".bin" / "tsc", *options, "exchanging.ts", "wrong.ts"), tmp_path
    ).stdout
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


def run_openapi_generator(node: DevConsortium, generator: str, folder: Path) -> dict[str, str]:
    """Generate a client with default options. Returns the same as `write_openapi`."""
    needs_tool("java")
    needs_file(str(OPENAPI_GENERATOR))
    given = write_openapi(node, folder)
    command = ("java", QUICK_JVM, "-jar", OPENAPI_GENERATOR / "cli.jar", "generate")
    made = run((*command, "-g", generator, "-i", "openapi.json"), folder)
    assert made.returncode == 0, made.stderr
    return given


def test_generated_typescript_fetch_client_exchanges_data(
    node: DevConsortium, tmp_path: Path
) -> None:
    compiler = NODE_MODULES / ".bin" / "tsc"
    needs_file(str(compiler))
    given = run_openapi_generator(node, "typescript-fetch", tmp_path)
    shutil.copy(GENERATED / "exchanging-fetch.ts", tmp_path)
    options = ("--strict", "--target", "es2022", "--module", "commonjs")
    built = run((compiler, *options, "exchanging-fetch.ts"), tmp_path)
    assert built.returncode == 0, built.stdout
    done = run((TOOLS / "node", "exchanging-fetch.js"), tmp_path, **given)
    assert done.stdout == '[["SYN-0001","Ada Example",true]]\n', done.stderr


@pytest.fixture(scope="module")
def java_project(node: DevConsortium, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The Java client that OpenAPI Generator makes by default, compiled with its own pom.xml."""
    needs_tool("javac", "mvn")
    folder = tmp_path_factory.mktemp("java")
    run_openapi_generator(node, "java", folder)
    repository = f"-Dmaven.repo.local={OPENAPI_GENERATOR / 'repository'}"
    built = run(("mvn", "-q", "-B", "--offline", repository, "compile"), folder)
    assert built.returncode == 0, built.stdout
    return folder


def run_java(project: Path, program: str, *arguments: str, **given: str) -> list[str]:
    """Run a program of `generated/` with the generated client, and return its output lines."""
    class_path = f"target/classes:{OPENAPI_GENERATOR}/lib/*"
    command = ("java", QUICK_JVM, "-cp", class_path, GENERATED / program, *arguments)
    done = run(command, project, **given)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def test_generated_java_client_exchanges_data(node: DevConsortium, java_project: Path) -> None:
    lines = run_java(java_project, "Exchanging.java", **write_openapi(node, java_project))
    headers = {"Authorization": f"Bearer {node.token}"}
    grant = httpx2.get(
        f"{node.url}/v1/grants/{node.grant_id}", headers=headers, trust_env=False, timeout=60
    )
    assert lines == ["Ada Example, true", str(grant.json()["valid_until_ms"]), "true", "422"]


def test_generated_java_models_decode_responses_without_loss(
    node: DevConsortium, java_project: Path
) -> None:
    """Covers every GET route that returns a model and needs no parameter."""
    action = {"action": "change-setting", "name": "release-window-ms", "value": 2**40}
    responses = {"ProposalBody.json": {"action": action, "reason": "A tagged union"}}
    headers = {"Authorization": f"Bearer {node.token}"}
    with httpx2.Client(base_url=node.url, headers=headers, trust_env=False, timeout=60) as client:
        body = {"grant_id": node.grant_id, "purpose": PURPOSE, "case": "A-2", "query": ADA}
        result = client.post("/v1/exchanges", json=body).json()
        responses["ExchangeResult.json"] = result | {"rows": [[2**63 - 1, None, "7", False]]}
        responses["ExchangePage.json"] = client.get("/v1/exchanges?case=A-2").json()
        for path, operations in OPENAPI_DOCUMENT["paths"].items():
            success = operations.get("get", {}).get("responses", {}).get("200", {})
            schema = success.get("content", {}).get("application/json", {}).get("schema", {})
            if "$ref" in schema and "{" not in path and (response := client.get(path)).is_success:
                responses[f"{schema['$ref'].rpartition('/')[2]}.json"] = response.json()
    assert {"DatasetPage.json", "GrantPage.json", "NodeStatus.json"} < set(responses)
    for name, content in responses.items():
        (java_project / name).write_text(json.dumps(content))
    lines = run_java(java_project, "Decoding.java", *responses)
    for (name, content), line in zip(responses.items(), lines, strict=True):
        assert without_empty(json.loads(line)) == without_empty(content), name


def without_empty(value: Any) -> Any:
    """Remove null and empty members, which the Java client does not tell from absent ones."""
    if isinstance(value, dict):
        members = {name: without_empty(each) for name, each in value.items()}
        return {name: each for name, each in members.items() if each not in (None, [], {})}
    return [without_empty(each) for each in value] if isinstance(value, list) else value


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
    # The default list, and 413: too many `accepted_warnings` exceed the body's limit first.
    refusals = [400, 401, 403, 404, 405, 406, 409, 413, 415, 422, 428, 429, "5xx"]
    (tmp_path / "schemathesis.toml").write_text(
        "[[operations]]\n"
        'include-name = ["POST /v1/datasets", "PUT /v1/datasets/{name}"]\n'
        f"checks.negative_data_rejection.expected-statuses = {refusals}"
    )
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
