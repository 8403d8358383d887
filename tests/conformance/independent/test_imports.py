"""The independent verifiers import no product code.

Only fixtures and tests may import the product, to generate input. All other code in those modules
may use only the standard library, `msgpack` and `cryptography`.
"""

import ast
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

HERE = Path(__file__).resolve().parent
VERIFIERS = ("export_verifier.py", "test_record_proof.py", "test_usage_proofs.py")
ALLOWED = {"msgpack", "cryptography", "pytest"}
PRODUCT = ("ledger", "contracts", "common", "audit", "consensus", "node", "cli")


def imported_packages(tree: ast.AST) -> Iterator[str]:
    """Yield the top-level package of every import under an AST node."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name.split(".")[0] for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0 and node.module is not None
            yield node.module.split(".")[0]


def is_test_or_fixture(node: ast.stmt) -> bool:
    """Return whether a statement defines a test or a fixture."""
    if not isinstance(node, ast.FunctionDef):
        return False
    fixture = any("fixture" in ast.unparse(each) for each in node.decorator_list)
    return fixture or node.name.startswith("test_")


@pytest.mark.parametrize("name", VERIFIERS)
def test_verifier_imports_only_allowed_packages(name: str) -> None:
    tree = ast.parse((HERE / name).read_text(encoding="utf-8"))
    checking = [node for node in tree.body if not is_test_or_fixture(node)]
    names = {each for node in checking for each in imported_packages(node)}
    assert names, "it imports something"
    beyond = {each for each in names if each not in sys.stdlib_module_names} - ALLOWED
    assert beyond == set()


@pytest.mark.parametrize("name", VERIFIERS)
def test_importing_verifier_loads_no_product_module(name: str) -> None:
    lines = (
        "import sys",
        f"sys.path[:0] = [{str(HERE.parents[2])!r}, {str(HERE)!r}]",
        f"import {name.removesuffix('.py')}",
        f"print(*sorted({{each.split('.')[0] for each in sys.modules}} & set({PRODUCT!r})))",
    )
    done = subprocess.run(
        [sys.executable, "-c", "\n".join(lines)], capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stdout.strip()) == (0, ""), done.stderr
