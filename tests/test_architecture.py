"""Checks at run time the import rules described in docs/internals/architecture.md."""

import ast
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from support.golden_data import unpack_golden
from support.paths import PROJECT

RUNTIME = ("asyncio", "socket", "ssl", "audit.sources", "fastapi", "duckdb", "networkx", "node")
"""Modules that no core may import, directly or indirectly."""

CORES = ("ledger", "consensus", "contracts", "audit.verify.verifier", "audit.proofs.verify")

PACKAGES = {"ledger", "consensus", "contracts", "common", "audit", "node", "cli"}


def modules_of(package: str) -> list[str]:
    """Return the import name of every module in a package."""
    if "." in package:
        return [package]
    paths = sorted((PROJECT / package).rglob("*.py"))
    names = [".".join(path.relative_to(PROJECT).with_suffix("").parts) for path in paths]
    return [name.removesuffix(".__init__") for name in names]


@pytest.mark.parametrize("core", CORES)
def test_cores_import_no_runtime_modules(core: str) -> None:
    script = "import sys\n" + "".join(f"import {name}\n" for name in modules_of(core))
    script += f"print([name for name in {RUNTIME!r} if name in sys.modules])"
    result = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, check=True
    )
    assert result.stdout.strip() == "[]"


def test_replica_imports_no_runtime_modules() -> None:
    script = (
        "import sys; import node.replication.replica.replica; "
        "runtime = {'asyncio', 'socket', 'audit.sources', 'fastapi'}; "
        "print(sorted(runtime & set(sys.modules)))"
    )
    result = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, check=True
    )
    assert result.stdout.strip() == "[]"


def test_the_client_and_the_node_share_no_code() -> None:
    allowed = {"cryptography", "httpx2", "msgpack"}
    imported: set[str] = set()
    for path in (PROJECT / "client").rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            if isinstance(node, ast.Import):
                imported.update(alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
                imported.add(node.module)
    # Not even `concordat_client`: the server's wheel has a copy under another name.
    assert allowed <= {name.split(".")[0] for name in imported} <= allowed | sys.stdlib_module_names
    sources = [path for name in PACKAGES for path in (PROJECT / name).rglob("*.py")]

    def find_importers(module: str) -> set[str]:
        statement = re.compile(rf"^ *(from|import) {re.escape(module)}\b", re.M)
        users = [path for path in sources if statement.search(path.read_text(encoding="utf-8"))]
        return {str(path.relative_to(PROJECT)) for path in users}

    assert find_importers("concordat_client") == {"common/client.py"}, "the wheel has no such name"
    applications = {"cli/audit/bundle_content.py", "cli/export.py", "cli/python_client.py"}
    assert find_importers("common.client") == {*applications, "node/web/console/static_files.py"}, (
        "only these modules handle what an application receives, or serve the browser's verifier"
    )


def test_verifier_commands_run_without_the_node_the_web_stack_and_duckdb(tmp_path: Path) -> None:
    """The import contract sees neither imports by name nor those of a package's `__init__`."""
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text(encoding="utf-8"))
    [forbidden] = [
        contract["forbidden_modules"]
        for contract in project["tool"]["importlinter"]["contracts"]
        if "cli.audit.verify" in contract.get("source_modules", ())
    ]
    # A module that is None in `sys.modules` cannot be imported.
    script = f"import sys; sys.modules |= dict.fromkeys({forbidden!r}); "
    script += "from cli.main import main; main()"
    unpack_golden("current", tmp_path)
    for exit_code, *arguments in (
        (0, "verify", "every-kind/data", "--genesis", "every-kind/genesis.json"),
        (4, "check", "proofs/bundle.json", "--genesis", "proofs/genesis.json"),  # no trust anchor
    ):
        command = [sys.executable, "-c", script, "audit", *arguments]
        result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
        assert result.returncode == exit_code, result.stdout + result.stderr
