"""`make setup`: the environment of a node that runs is replaced by a whole one, or stays."""

import importlib.util
import os
import shutil
import stat
import subprocess
import sys
from pathlib import Path

import pytest

SETUP = Path(__file__).resolve().parents[2] / "scripts" / "create_venv.py"


@pytest.mark.slow
def test_an_environment_stays_if_no_new_one_can_be_made(tmp_path: Path) -> None:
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


def test_the_user_of_a_service_can_enter_what_root_makes(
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
    monkeypatch.setattr(setup, "replace_venv", made.mkdir)
    os.umask(0o077)
    setup.main()
    assert stat.S_IMODE(made.stat().st_mode) == 0o755
