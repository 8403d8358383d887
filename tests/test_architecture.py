"""Checks the import rules of architecture.md at run time."""

import ast
import subprocess
import sys
from pathlib import Path

import pytest

SHELL = ("asyncio", "socket", "ssl", "audit.sources", "fastapi", "duckdb", "networkx", "node")

CORES = ("ledger", "consensus", "contracts", "audit.verify.verifier")

OURS = {"ledger", "consensus", "contracts", "audit", "node", "cli"}


def modules_of(package: str) -> list[str]:
    """Return every module below a package, by its import name."""
    root = Path(__file__).resolve().parent.parent
    if "." in package:
        return [package]
    paths = sorted((root / package).rglob("*.py"))
    names = [".".join(path.relative_to(root).with_suffix("").parts) for path in paths]
    return [name.removesuffix(".__init__") for name in names]


@pytest.mark.parametrize("core", CORES)
def test_importing_a_core_pulls_in_no_shell(core: str) -> None:
    program = "import sys\n" + "".join(f"import {name}\n" for name in modules_of(core))
    program += f"print([name for name in {SHELL!r} if name in sys.modules])"
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    assert done.stdout.strip() == "[]"


def test_the_simulator_runs_without_the_shell() -> None:
    program = (
        "import sys; import node.replica; "
        "shell = {'asyncio', 'socket', 'audit.sources', 'fastapi'}; "
        "print(sorted(shell & set(sys.modules)))"
    )
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    assert done.stdout.strip() == "[]"


def test_the_packages_are_ours_and_no_others_stand_beside_them() -> None:
    root = Path(__file__).resolve().parent.parent
    found = {path.parent.name for path in root.glob("*/__init__.py")}
    assert found == OURS


def test_the_client_and_the_node_share_no_code() -> None:
    root = Path(__file__).resolve().parent.parent
    allowed = {"concordat_client", "cryptography", "httpx2", "msgpack"}
    imported: set[str] = set()
    for path in (root / "client").rglob("*.py"):
        for each in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            if isinstance(each, ast.Import):
                imported.update(alias.name for alias in each.names)
            elif isinstance(each, ast.ImportFrom) and each.module:
                imported.add(each.module)
    assert allowed <= {name.split(".")[0] for name in imported} <= allowed | sys.stdlib_module_names
    ours = [path for name in OURS for path in (root / name).rglob("*.py")]
    assert not [path for path in ours if "concordat_client" in path.read_text(encoding="utf-8")]
