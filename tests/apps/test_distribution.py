"""`concordat-client` works as a standalone distribution."""

import runpy
import subprocess
import sys
from pathlib import Path

import pytest


def test_generated_sync_client_is_up_to_date(project: Path) -> None:
    made = runpy.run_path(str(project / "client" / "generate.py"))
    text = made["to_synchronous"](made["SOURCE"].read_text(encoding="utf-8"))
    assert made["TARGET"].read_text(encoding="utf-8") == text, "run `python client/generate.py`"


@pytest.mark.slow
def test_client_installs_and_imports_without_node_packages(project: Path, tmp_path: Path) -> None:
    install = ("install", "--no-deps", "--no-build-isolation", "--no-index", "--target", tmp_path)
    command = (sys.executable, "-m", "pip", "--disable-pip-version-check", *install)
    done = subprocess.run(
        [*command, project / "client"], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    program = f"""
import sys
sys.path.insert(0, {str(tmp_path)!r})
import concordat_client
ours = {{"ledger", "contracts", "common", "audit", "consensus", "node", "cli"}}
print(concordat_client.__file__, sorted(ours.intersection(sys.modules)))
"""
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    assert done.stdout.split() == [str(tmp_path / "concordat_client" / "__init__.py"), "[]"]
    assert (tmp_path / "concordat_client" / "py.typed").is_file()
