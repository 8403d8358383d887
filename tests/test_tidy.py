"""Checks of style rules. Each ban names an alternative."""

import ast
import re
import subprocess
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from support.requirements import needs_tool

ROOT = Path(__file__).resolve().parent.parent
PACKAGES = ("ledger", "consensus", "contracts", "audit", "node", "cli")
CORES = ("ledger", "consensus", "contracts")

FUNCTION_LINES_MAX = 70

BANNED_CALLS = {
    "print": "structlog in the node, cli.show in the command line",
    "eval": "a parser",
    "exec": "a function",
    "input": "click.prompt",
    "breakpoint": "a test",
}

BANNED_IN_CORES = {
    "hash": "hashlib",
    "id": "an identifier of the domain",
    "float": "integers with a unit",
    "open": "bytes from the caller",
}

BANNED_NAMES = {"utils", "common", "helpers", "misc", "manager", "stuff"}


def sources(*packages: str) -> list[Path]:
    return [path for package in packages for path in sorted((ROOT / package).rglob("*.py"))]


def named(path: Path) -> str:
    return str(path.relative_to(ROOT))


ALL = sources(*PACKAGES, "client")


@cache
def parsed(path: Path) -> ast.Module:
    return ast.parse(path.read_text(encoding="utf-8"))


def test_modules_and_functions_are_short_and_documented() -> None:
    faults = []
    for path in ALL:
        tree = parsed(path)
        if not ast.get_docstring(tree):
            faults.append(f"{named(path)} does not open with what it is for")
        for node in definitions(tree):
            assert node.end_lineno is not None
            length = node.end_lineno - node.lineno + 1
            if not isinstance(node, ast.ClassDef) and length > FUNCTION_LINES_MAX:
                faults.append(f"{named(path)}: {node.name} has {length} lines: split it")
            if not node.name.startswith("_") and not ast.get_docstring(node):
                faults.append(f"{named(path)}: {node.name} has no docstring")
    assert faults == []


def definitions(
    tree: ast.AST,
) -> Iterator[ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef]:
    """Yield functions, classes and methods, but none inside functions or private classes."""
    for node in ast.iter_child_nodes(tree):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield node
        elif isinstance(node, ast.ClassDef):
            yield node
            if not node.name.startswith("_"):
                yield from definitions(node)


def test_banned_calls_are_absent() -> None:
    faults = []
    for path in ALL:
        core = path.relative_to(ROOT).parts[0] in CORES
        in_loop_shell = named(path).startswith(("node/", "cli/", "client/"))
        banned = BANNED_CALLS | (BANNED_IN_CORES if core else {})
        for node in ast.walk(parsed(path)):
            if isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
                if instead := banned.get(node.func.id):
                    faults.append(f"{named(path)}:{node.lineno}: {node.func.id}(): use {instead}")
            elif isinstance(node, ast.Attribute) and node.attr == "sleep" and not in_loop_shell:
                faults.append(f"{named(path)}:{node.lineno}: cores count ticks")
    assert faults == []


def test_cores_iterate_no_set_unsorted() -> None:
    faults = []
    for path in sources(*CORES):
        for node in ast.walk(parsed(path)):
            if not isinstance(node, ast.For | ast.comprehension):
                continue
            over = node.iter
            literal = isinstance(over, ast.Set | ast.SetComp)
            made = (
                isinstance(over, ast.Call)
                and isinstance(over.func, ast.Name)
                and over.func.id in ("set", "frozenset")
            )
            if literal or made:
                faults.append(f"{named(path)}:{over.lineno}: sort it: a set has no order")
    assert faults == []


def test_no_module_is_named_for_nothing() -> None:
    for path in ALL:
        assert path.stem not in BANNED_NAMES, f"{named(path)}: name it for its one job"
        assert not BANNED_NAMES.intersection(path.parts), named(path)


def test_no_work_is_left_as_a_note() -> None:
    note = re.compile(r"\b(TODO|FIXME|XXX|HACK)\b")
    for path in [*ALL, *sorted((ROOT / "docs").rglob("*.md"))]:
        assert not note.search(path.read_text(encoding="utf-8")), named(path)


def test_no_lock_holds_an_address() -> None:
    lock = (ROOT / "requirements.lock").read_text(encoding="utf-8")
    assert "://" not in lock and "--hash=sha256:" in lock
    packages = (ROOT / "tests" / "generated" / "npm-shrinkwrap.json").read_text(encoding="utf-8")
    assert '"resolved"' not in packages and '"integrity": "sha512-' in packages


def test_what_records_addresses_of_an_index_is_not_committed() -> None:
    needs_tool("git")
    tracked = subprocess.run(
        ["git", "ls-files"], cwd=ROOT, capture_output=True, text=True, check=False
    ).stdout.splitlines()
    forbidden = {"uv.lock", "pylock.toml", "package-lock.json"}
    assert not [name for name in tracked if Path(name).name in forbidden]
    assert not [name for name in tracked if name.endswith((".key", ".db", ".log"))]


def test_every_path_of_tests_that_the_makefile_names_is_there() -> None:
    named_paths = re.findall(r"\btests/[\w/.]+", (ROOT / "Makefile").read_text(encoding="utf-8"))
    assert named_paths
    assert not [path for path in named_paths if not (ROOT / path).exists()]


WHOLE_PACKAGE = {
    "consensus/test_driver.py",
    "contracts/test_golden.py",
    "contracts/test_month.py",
    "ledger/test_vectors.py",
}
"""Unit tests that are about a whole package."""


def test_unit_tests_mirror_the_tree() -> None:
    """The tests of `node/http/routes/bulk.py` are `tests/unit/node/http/test_bulk[_topic].py`."""
    unit = ROOT / "tests" / "unit"
    astray = set()
    for path in unit.glob("*/**/test_*.py"):
        place = path.relative_to(unit)
        modules = [each.stem.strip("_") for each in (ROOT / place.parent).iterdir()]
        if not any(f"{path.stem}_".startswith(f"test_{module}_") for module in modules):
            astray.add(str(place))
    assert astray == WHOLE_PACKAGE
