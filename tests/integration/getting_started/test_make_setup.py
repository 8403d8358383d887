"""`make setup` replaces a running node's virtual environment completely or not at all."""

import importlib.util
import os
import re
import shutil
import stat
import subprocess
import sys
from pathlib import Path

import pytest
from support.paths import PROJECT

SETUP = PROJECT / "scripts" / "create_venv.py"


@pytest.mark.slow
def test_existing_environment_is_kept_if_setup_fails(tmp_path: Path) -> None:
    (tmp_path / "scripts").mkdir()
    shutil.copy(SETUP, tmp_path / "scripts")
    (tmp_path / "requirements.lock").write_text(f"click==8.0.0 --hash=sha256:{'0' * 64}\n")
    present = tmp_path / ".venv"
    present.mkdir()
    (present / ".ready").touch()
    (present / "concordat-node").write_text("the program")
    done = subprocess.run(
        [sys.executable, tmp_path / "scripts" / "create_venv.py"],
        env=os.environ | {"PIP_NO_INDEX": "1"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 1
    assert "The package index lacks a file" in done.stderr
    assert (present / "concordat-node").read_text() == "the program"
    assert not (tmp_path / ".venv.previous").exists()


def test_service_user_can_access_environment_created_by_root(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    spec = importlib.util.spec_from_file_location("setup", SETUP)
    assert spec is not None and spec.loader is not None
    setup = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(setup)
    (tmp_path / "requirements.lock").touch()
    made = tmp_path / ".venv"
    monkeypatch.setattr(setup, "LOCK", tmp_path / "requirements.lock")
    monkeypatch.setattr(setup, "READY", made / ".ready")
    monkeypatch.setattr(setup, "replace_venv", lambda lock: made.mkdir())
    monkeypatch.setattr(setup, "DEMO_READY", made / ".demo-ready")
    os.umask(0o077)
    setup.main()
    assert stat.S_IMODE(made.stat().st_mode) == 0o755


def test_demo_installs_the_tested_versions_without_development_tools() -> None:
    def read_pins(name: str) -> set[tuple[str, str]]:
        text = (SETUP.parents[1] / name).read_text()
        return set(re.findall(r"^(\S+)==(\S+)", text, re.MULTILINE))

    demo = read_pins("examples/requirements.lock")
    assert demo < read_pins("requirements.lock")
    assert not dict(demo).keys() & {"distributed", "mypy", "playwright", "pytest", "ruff"}
