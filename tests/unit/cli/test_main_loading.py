"""`concordat` imports commands lazily and can be interrupted while it does."""

import re
import subprocess
import sys

import pytest
from click.testing import CliRunner

from cli.main import SUMMARIES, audit, main

INTERRUPTED = """
import os, signal, sys

class Interrupting:
    def find_spec(self, name, path=None, target=None):
        if name == sys.argv[1]:
            os.kill(os.getpid(), signal.SIGINT)

signal.signal(signal.SIGINT, signal.default_int_handler)
sys.meta_path.insert(0, Interrupting())
from cli.main import main
main(sys.argv[2:])
"""
"""Script that interrupts `concordat` when it starts to import a module."""


@pytest.mark.parametrize(
    ("module", "words"),
    [
        ("rich", ["node", "status"]),
        ("httpx2", ["login", "--help"]),
        ("duckdb", ["audit", "sql", "--help"]),
        ("networkx", ["audit", "graph", "--help"]),
    ],
)
def test_interrupt_during_import_exits_without_traceback(module: str, words: list[str]) -> None:
    done = subprocess.run(
        [sys.executable, "-c", INTERRUPTED, module, *words],
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stderr.strip()) == (130, "Aborted!")


def list_imported_modules(entry_point: str, option: str) -> set[str]:
    """Return the modules that a program imports, except for click and the standard library."""
    program = (
        "import atexit, sys; atexit.register(lambda: print(*sys.modules, file=sys.stderr)); "
        f"from {entry_point} import main; main()"
    )
    done = subprocess.run(
        [sys.executable, "-c", program, option], capture_output=True, text=True, check=True
    )
    ignored = {"click", *sys.stdlib_module_names}
    return {name for name in done.stderr.split() if name.partition(".")[0] not in ignored}


@pytest.mark.parametrize("entry_point", ["cli.main", "node.admin.launcher"])
def test_help_imports_no_more_than_version_and_no_database(entry_point: str) -> None:
    imported = list_imported_modules(entry_point, "--help")
    assert entry_point in imported
    assert imported <= list_imported_modules(entry_point, "--version")
    assert imported.isdisjoint({"common.leveldb", "duckdb", "fastapi", "networkx", "sqlalchemy"})


def test_help_imports_no_command() -> None:
    imported = list_imported_modules("cli.main", "--help")
    ours = {name for name in imported if name.startswith("cli.")}
    assert ours == {"cli.context_option", "cli.lazy_group", "cli.main"}


def test_exchange_get_imports_no_contract_registry_and_no_translations() -> None:
    program = "import sys, cli.exchange; print(*sys.modules)"
    imported = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert {"babel", "contracts.registry", "pydantic", "rich.progress"}.isdisjoint(imported)


def test_summaries_are_the_first_lines_of_the_commands_help() -> None:
    assert {
        name: (main.commands[name].help or "").splitlines()[0] for name in SUMMARIES
    } == SUMMARIES


def test_audit_help_lists_every_command_in_a_section_without_importing_it() -> None:
    program = (
        "import sys; from cli.main import main; main(['audit', '--help'], standalone_mode=False); "
        "print([name for name in sys.modules if name.startswith('cli.audit')])"
    )
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    assert sorted(re.findall(r"^  ([a-z]+)  ", done.stdout, re.MULTILINE)) == sorted(audit.commands)
    assert " evidence:\n  prove " in done.stdout and "3  could not run" in done.stdout
    assert done.stdout.endswith("[]\n")


def test_shell_completion_includes_unloaded_commands() -> None:
    asked = {"_CONCORDAT_COMPLETE": "bash_complete", "COMP_WORDS": "concordat audit ve"}
    done = CliRunner().invoke(main, env=asked | {"COMP_CWORD": "2"}, prog_name="concordat")
    assert done.output == "plain,verify\n"
