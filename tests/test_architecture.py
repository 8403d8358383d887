"""Checks at run time the import rules described in docs/internals/architecture.md."""

import ast
import re
import subprocess
import sys
from pathlib import Path

import pytest

RUNTIME = ("asyncio", "socket", "ssl", "audit.sources", "fastapi", "duckdb", "networkx", "node")
"""Modules that no core may import, directly or indirectly."""

CORES = ("ledger", "consensus", "contracts", "audit.verify.verifier")

PACKAGES = {"ledger", "consensus", "contracts", "common", "audit", "node", "cli"}


def modules_of(package: str) -> list[str]:
    """Return the import name of every module in a package."""
    root = Path(__file__).resolve().parent.parent
    if "." in package:
        return [package]
    paths = sorted((root / package).rglob("*.py"))
    names = [".".join(path.relative_to(root).with_suffix("").parts) for path in paths]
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
        "import sys; import node.replication.replica; "
        "runtime = {'asyncio', 'socket', 'audit.sources', 'fastapi'}; "
        "print(sorted(runtime & set(sys.modules)))"
    )
    result = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, check=True
    )
    assert result.stdout.strip() == "[]"


def test_no_unexpected_top_level_package_exists() -> None:
    root = Path(__file__).resolve().parent.parent
    packages = {path.parent.name for path in root.glob("*/__init__.py")}
    assert packages == {*PACKAGES, "benchmarks"}


def test_tests_have_six_folders() -> None:
    """docs/internals/testing.md says which of them a new test belongs in."""
    tests = Path(__file__).resolve().parent
    folders = {path.relative_to(tests).parts[0] for path in tests.glob("*/**/*.py")}
    assert folders == {"conformance", "integration", "simulation", "support", "system", "unit"}


def test_the_client_and_the_node_share_no_code() -> None:
    root = Path(__file__).resolve().parent.parent
    allowed = {"cryptography", "httpx2", "msgpack"}
    imported: set[str] = set()
    for path in (root / "client").rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            if isinstance(node, ast.Import):
                imported.update(alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
                imported.add(node.module)
    # Not even `concordat_client`: the server's wheel has a copy under another name.
    assert allowed <= {name.split(".")[0] for name in imported} <= allowed | sys.stdlib_module_names
    sources = [path for name in PACKAGES for path in (root / name).rglob("*.py")]

    def find_importers(module: str) -> set[str]:
        statement = re.compile(rf"^ *(from|import) {re.escape(module)}\b", re.M)
        users = [path for path in sources if statement.search(path.read_text(encoding="utf-8"))]
        return {str(path.relative_to(root)) for path in users}

    assert find_importers("concordat_client") == {"common/client.py"}, "the wheel has no such name"
    applications = {"cli/audit/bundle_content.py", "cli/export.py", "cli/python_client.py"}
    assert find_importers("common.client") == {*applications, "node/web/console/static_files.py"}, (
        "only these modules handle what an application receives, or serve the browser's verifier"
    )
