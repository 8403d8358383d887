"""Checks the style rules that ruff does not cover. Each ban suggests an alternative."""

import ast
import re
import subprocess
from functools import cache
from pathlib import Path

from support.paths import PROJECT
from support.requirements import needs_tool

PACKAGES = ("ledger", "consensus", "contracts", "common", "audit", "node", "cli")
CORES = ("ledger", "consensus", "contracts")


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


def source_files(*packages: str) -> list[Path]:
    return [path for package in packages for path in sorted((PROJECT / package).rglob("*.py"))]


def relative(path: Path) -> str:
    return str(path.relative_to(PROJECT))


SOURCES = source_files(*PACKAGES, "client")


@cache
def parse(path: Path) -> ast.Module:
    return ast.parse(path.read_text(encoding="utf-8"))


def test_functions_that_return_a_refusal_are_not_named_like_checks() -> None:
    """A check raises. Otherwise `if not check_grant(grant)` could mean valid or invalid."""
    check_name = re.compile(r"_?(check|verify|validate)(_|$)")
    predicate_name = re.compile(r"_?(is|has|can|may|would)(_|$)")
    problem_type = re.compile(
        r"(Refusal|Refused|Rejected|Problem|Error|Reason|Corruption|Verdict|Finding)\b"
    )
    violations = []
    for path in SOURCES:
        for node in ast.walk(parse(path)):
            if not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) or node.returns is None:
                continue
            is_check, returns = check_name.match(node.name), ast.unparse(node.returns)
            if (is_check or predicate_name.match(node.name)) and problem_type.search(returns):
                violations.append(f"{relative(path)}: {node.name}: start its name with find_")
            elif is_check and returns in ("bool", "list[bool]"):
                violations.append(f"{relative(path)}: {node.name}: start its name with is_ or has_")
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


def test_no_error_is_taken_for_a_missing_file() -> None:
    """These methods of `Path` return False after any error. `common.paths` has replacements."""
    call = re.compile(
        r"(?<!probe)\.(exists|is_file|is_dir)\(\)|\bPath\.(exists|is_file|is_dir)[,)]"
    )
    paths = source_files(*PACKAGES)
    assert [relative(each) for each in paths if call.search(each.read_text("utf-8"))] == []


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
