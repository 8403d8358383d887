"""The systemd units in docker/: the node and its backup timer."""

import subprocess
import sys
from pathlib import Path

import pytest
from support.paths import PROJECT
from support.requirements import needs_tool

UNIT = PROJECT / "docker" / "concordat.service"
BACKUP_UNIT = UNIT.with_name("concordat-backup@.service")
COPY_UNIT = UNIT.with_name("concordat-backup-copy@.service")


def verify_unit(path: Path) -> str:
    """Return the problems that systemd finds in a unit; empty if it is valid."""
    done = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", "--recursive-errors=no", str(path)],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    return done.stderr + ("" if done.returncode == 0 else f"exit code {done.returncode}")


def test_systemd_accepts_the_unit(tmp_path: Path) -> None:
    """Uses the executable of this environment, because it may not be installed system-wide."""
    needs_tool("systemd-analyze")
    program = Path(sys.executable).with_name("concordat-node")
    text = UNIT.read_text(encoding="utf-8")
    unit = tmp_path / UNIT.name
    unit.write_text(text.replace("=concordat-node ", f"={program} "))
    assert verify_unit(unit) == ""
    unit.write_text(text.replace("PrivateTmp", "PrivateTemp"))
    assert "PrivateTemp" in verify_unit(unit)


@pytest.mark.parametrize("name", sorted(path.name for path in UNIT.parent.glob("*@.*")))
def test_systemd_accepts_the_backup_units(name: str, tmp_path: Path) -> None:
    needs_tool("systemd-analyze")
    for unit in UNIT.parent.glob("*@.*"):
        text = unit.read_text(encoding="utf-8")
        text = text.replace("/opt/concordat/bin/python3", sys.executable)
        (tmp_path / unit.name).write_text(text)
    assert verify_unit(tmp_path / name.replace("@", "@mnt-backups")) == ""


def test_backup_has_the_sandbox_of_the_node() -> None:
    def read_sandbox(unit: Path) -> list[str]:
        text = unit.read_text(encoding="utf-8").partition("[Install]")[0]
        lines = text[text.index("UMask=") :].splitlines()
        return [line for line in lines if line and not line.startswith("#")]

    assert read_sandbox(BACKUP_UNIT) == read_sandbox(COPY_UNIT) == read_sandbox(UNIT)


def test_exposure_is_low() -> None:
    """systemd rates a unit from 0 to 10. The threshold is in tenths."""
    needs_tool("systemd-analyze")
    command = ["systemd-analyze", "security", "--offline=true", "--threshold=15", str(UNIT)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_reload_during_startup_does_not_stop_node() -> None:
    """By default, systemd treats termination by SIGHUP as a clean exit."""
    assert "\nRestartForceExitStatus=SIGHUP\n" in UNIT.read_text(encoding="utf-8")
