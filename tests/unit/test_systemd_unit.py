"""docker/concordat.service: systemd accepts the unit."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.requirements import needs_tool

from node.admin.commands import main

UNIT = Path(__file__).resolve().parents[2] / "docker" / "concordat.service"


def verified(path: Path) -> str:
    """Return what systemd finds wrong with a unit; nothing if it is right."""
    done = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", "--recursive-errors=no", str(path)],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    return done.stderr + ("" if done.returncode == 0 else f"exit code {done.returncode}")


def test_systemd_accepts_the_unit(tmp_path: Path) -> None:
    """The program is taken from this environment, as it need not be installed here."""
    needs_tool("systemd-analyze")
    program = Path(sys.executable).with_name("concordat-node")
    text = UNIT.read_text(encoding="utf-8")
    unit = tmp_path / UNIT.name
    unit.write_text(text.replace("=concordat-node ", f"={program} "))
    assert verified(unit) == ""
    unit.write_text(text.replace("PrivateTmp", "PrivateTemp"))
    assert "PrivateTemp" in verified(unit)


def test_a_reload_during_the_start_stops_no_node(monkeypatch: pytest.MonkeyPatch) -> None:
    """systemd takes an end by SIGHUP for a clean one, unless the unit says otherwise."""
    assert "\nRestartForceExitStatus=SIGHUP\n" in UNIT.read_text(encoding="utf-8")
    before = signal.getsignal(signal.SIGHUP)
    monkeypatch.setitem(sys.modules, "uvloop", None)  # the first import of the server fails
    try:
        done = CliRunner().invoke(main, ["run"])
        assert isinstance(done.exception, ImportError)
        assert signal.getsignal(signal.SIGHUP) == signal.SIG_IGN
    finally:
        signal.signal(signal.SIGHUP, before)
