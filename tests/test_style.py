"""Checks the style rules that ruff does not cover. Each ban suggests an alternative."""

import ast
import re
import subprocess
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from support.paths import PROJECT
from support.requirements import needs_tool

PACKAGES = ("ledger", "consensus", "contracts", "common", "audit", "node", "cli")
CORES = ("ledger", "consensus", "contracts")

FUNCTION_LINES_MAX = 70
"""Maximum length of a function, not counting its docstring."""

BANNED_CALLS = {
    "print": "structlog in the node, click.echo in commands",
    "eval": "a parser",
    "exec": "a function",
    "input": "click.prompt",
    "breakpoint": "a test",
}

BANNED_IN_CORES = {
    "hash": "hashlib",
    "id": "a domain identifier",
    "float": "integers with a unit",
    "open": "bytes from the caller",
}

BANNED_NAMES = {"utils", "common", "helpers", "misc", "manager", "stuff"}


def source_files(*packages: str) -> list[Path]:
    return [path for package in packages for path in sorted((PROJECT / package).rglob("*.py"))]


def relative(path: Path) -> str:
    return str(path.relative_to(PROJECT))


SOURCES = source_files(*PACKAGES, "client")


@cache
def parse(path: Path) -> ast.Module:
    return ast.parse(path.read_text(encoding="utf-8"))


def test_modules_and_functions_are_short_and_documented() -> None:
    violations = []
    for path in SOURCES:
        tree = parse(path)
        if not ast.get_docstring(tree):
            violations.append(f"{relative(path)} has no module docstring")
        for node in definitions(tree):
            length = line_count(node) - (line_count(node.body[0]) if ast.get_docstring(node) else 0)
            if not isinstance(node, ast.ClassDef) and length > FUNCTION_LINES_MAX:
                violations.append(f"{relative(path)}: {node.name} has {length} lines: split it")
            if not node.name.startswith("_") and not ast.get_docstring(node):
                violations.append(f"{relative(path)}: {node.name} has no docstring")
    assert violations == []


def line_count(node: ast.stmt) -> int:
    assert node.end_lineno is not None
    return node.end_lineno - node.lineno + 1


def definitions(
    tree: ast.AST,
) -> Iterator[ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef]:
    """Yield functions, classes and methods, except those nested in functions or private classes."""
    for node in ast.iter_child_nodes(tree):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield node
        elif isinstance(node, ast.ClassDef):
            yield node
            if not node.name.startswith("_"):
                yield from definitions(node)


def test_functions_that_return_a_refusal_are_not_named_like_checks() -> None:
    """`if not check_grant(grant)` would mean that the grant is valid."""
    check_name = re.compile(r"_?(check|verify|validate|is|has|can|may|would)(_|$)")
    problem_type = re.compile(r"(Refusal|Refused|Rejected|Problem|Error|Reason|Corruption)\b")
    violations = []
    for path in SOURCES:
        if path.relative_to(PROJECT).parts[0] in CORES:
            continue
        for node in ast.walk(parse(path)):
            if not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) or node.returns is None:
                continue
            if check_name.match(node.name) and problem_type.search(ast.unparse(node.returns)):
                violations.append(f"{relative(path)}: {node.name}: start its name with find_")
    assert violations == []


def test_banned_calls_are_absent() -> None:
    violations = []
    for path in SOURCES:
        is_core = path.relative_to(PROJECT).parts[0] in CORES
        may_sleep = relative(path).startswith(("node/", "cli/", "client/"))
        banned = BANNED_CALLS | (BANNED_IN_CORES if is_core else {})
        for node in ast.walk(parse(path)):
            if isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
                if alternative := banned.get(node.func.id):
                    violations.append(
                        f"{relative(path)}:{node.lineno}: {node.func.id}(): use {alternative}"
                    )
            elif isinstance(node, ast.Attribute) and node.attr == "sleep" and not may_sleep:
                violations.append(
                    f"{relative(path)}:{node.lineno}: cores must count ticks, not sleep"
                )
    assert violations == []


def test_blocking_work_outside_the_http_layer_uses_in_thread() -> None:
    """The alternatives abandon their thread on cancellation; see `node.system.threads`."""
    http_layer = ("node/web/http/", "node/web/console/", "node/admin/server/http_server.py")
    exempt = (
        *http_layer,
        "node/system/threads.py",
        "node/replication/runtime/signature_pool.py",  # uses callbacks: no caller to cancel
        "node/gateway/sources/base.py",  # a source that hangs must not delay the shutdown
    )
    alternatives = re.compile(r"\b(to_thread|run_sync|run_in_executor|run_in_threadpool)\b")
    violations = [
        relative(path)
        for path in source_files("node")
        if not relative(path).startswith(exempt) and alternatives.search(path.read_text("utf-8"))
    ]
    assert violations == []


def test_cores_never_iterate_over_unsorted_sets() -> None:
    violations = []
    for path in source_files(*CORES):
        for node in ast.walk(parse(path)):
            if not isinstance(node, ast.For | ast.comprehension):
                continue
            iterable = node.iter
            is_literal = isinstance(iterable, ast.Set | ast.SetComp)
            is_call = (
                isinstance(iterable, ast.Call)
                and isinstance(iterable.func, ast.Name)
                and iterable.func.id in ("set", "frozenset")
            )
            if is_literal or is_call:
                violations.append(f"{relative(path)}:{iterable.lineno}: sort the set first")
    assert violations == []


def test_no_module_has_a_generic_name() -> None:
    for path in SOURCES:
        assert path.stem not in BANNED_NAMES, f"{relative(path)}: name it after what it defines"
        subpackages = path.relative_to(PROJECT).parts[1:]
        assert not BANNED_NAMES.intersection(subpackages), relative(path)


def test_no_todo_markers_remain() -> None:
    marker = re.compile(r"\b(TODO|FIXME|XXX|HACK)\b")
    for path in [*SOURCES, *sorted((PROJECT / "docs").rglob("*.md"))]:
        assert not marker.search(path.read_text(encoding="utf-8")), relative(path)


def test_lock_files_have_hashes_and_no_urls() -> None:
    lock = (PROJECT / "requirements.lock").read_text(encoding="utf-8")
    assert "://" not in lock and "--hash=sha256:" in lock
    packages = (PROJECT / "tests/conformance/tools/generated/npm-shrinkwrap.json").read_text(
        encoding="utf-8"
    )
    assert '"resolved"' not in packages and '"integrity": "sha512-' in packages


def test_no_index_urls_keys_databases_or_logs_are_committed() -> None:
    needs_tool("git")
    tracked = subprocess.run(
        ["git", "ls-files"], cwd=PROJECT, capture_output=True, text=True, check=False
    ).stdout.splitlines()
    forbidden = {"uv.lock", "pylock.toml", "package-lock.json"}
    assert not [name for name in tracked if Path(name).name in forbidden]
    assert not [name for name in tracked if name.endswith((".key", ".db", ".log"))]


def test_test_paths_in_the_makefile_and_its_installer_exist() -> None:
    paths = []
    for name in ("Makefile", "scripts/install_interop_tools.sh"):
        paths += re.findall(r"\btests/[\w/.]+", (PROJECT / name).read_text(encoding="utf-8"))
    assert paths
    assert not [path for path in paths if not (PROJECT / path).exists()]


WHOLE_PACKAGE = {
    "cli/audit/test_errors.py",
    "consensus/test_driver.py",
    "contracts/test_golden.py",
    "contracts/test_workload.py",
    "ledger/test_vectors.py",
}
"""Unit test files that cover a whole package instead of one module."""


def test_unit_tests_mirror_the_source_tree() -> None:
    """The tests of `node/system/logs.py` are `tests/unit/node/system/test_logs[_topic].py`."""
    unit = PROJECT / "tests" / "unit"
    unmatched = set()
    for path in unit.glob("*/**/test_*.py"):
        test_path = path.relative_to(unit)
        modules = [entry.stem.strip("_") for entry in (PROJECT / test_path.parent).iterdir()]
        if not any(f"{path.stem}_".startswith(f"test_{module}_") for module in modules):
            unmatched.add(str(test_path))
    assert unmatched == WHOLE_PACKAGE


IMPORT_STATEMENT = re.compile(
    r"""
    (?: ^ | ["';] ) [ ]*                  # at the start of a line, a string or a statement
    (?: from [ ] [\w.]+ [ ] )? import [ ]
    (?: \( [^)]* \) | [\w., ]+ )
    """,
    re.MULTILINE | re.VERBOSE,
)
"""Matches source text instead of a syntax tree, to include scripts that are held in strings."""


def test_no_module_imports_a_test_module() -> None:
    paths = source_files("tests", "benchmarks", "docs/generate", "scripts")
    test_modules = {path.stem for path in paths if path.stem.startswith("test_")}
    violations = []
    for path in paths:
        for statement in IMPORT_STATEMENT.findall(path.read_text(encoding="utf-8")):
            for name in test_modules.intersection(re.findall(r"\w+", statement)):
                violations.append(f"{relative(path)} imports {name}: use a module in tests/support")
    assert violations == []


def find_importers(paths: list[Path], packages: set[str]) -> set[str]:
    """Return the files that import from any of these top-level packages."""
    importers = set()
    for path in paths:
        for statement in IMPORT_STATEMENT.findall(path.read_text(encoding="utf-8")):
            _keyword, *names = re.findall(r"\w+", statement)
            if names and names[0] in packages:
                importers.add(relative(path))
    return importers


DEMO_IMPORTERS = {
    "tests/integration/getting_started/test_demo.py",
    "tests/support/cluster.py",
    "tests/support/demo_scenes.py",
    "tests/support/ports.py",
    "tests/unit/examples/demo/test_cluster.py",
    "tests/unit/examples/demo/test_sources.py",
}
"""The demo's own tests, and the modules through which all other tests use its code."""


def test_tests_use_the_demo_only_through_support_modules() -> None:
    importers = find_importers(
        source_files("tests", "benchmarks", "docs/generate", "scripts"), {"demo"}
    )
    assert importers == DEMO_IMPORTERS, "use support.cluster, support.ports or support.demo_scenes"


def test_examples_do_not_import_test_code() -> None:
    packages = {path.parent.name for path in (PROJECT / "tests").glob("*/__init__.py")}
    assert find_importers(source_files("examples"), {"tests", "benchmarks", *packages}) == set()


def test_annotations_with_duckdb_classes_are_not_evaluated() -> None:
    """An evaluated annotation keeps the class alive, which DuckDB reports as a leak at exit.

    Python does not free every function at exit. Hypothesis's garbage collector callback, for
    example, still refers to the pytest session, and through it to every test.
    """
    violations = []
    for path in source_files(*PACKAGES, "examples", "tests", "benchmarks"):
        source = path.read_text(encoding="utf-8")
        is_postponed = "from __future__ import annotations" in source
        if re.search(r"\bDuckDBPy[A-Z]", source) and not is_postponed:
            violations.append(f"{relative(path)}: add `from __future__ import annotations`")
    assert violations == []
