"""What the backup timer runs."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.in_process_cluster import bootstrap_single_node

from node.admin.scheduled_backup import main


@pytest.mark.slow
def test_broken_department_fails_the_run_but_no_other_backup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(bootstrap_single_node(tmp_path))
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    for line in (
        "concordat-node enrol own --join genesis.json --department parks --title Parks",
        "concordat-node host own/parks.enrolment.json hosted/parks",
    ):
        subprocess.run(line.split(), check=True)
    with Path("node.toml").open("a") as file:
        file.write('\n[hosted_departments]\nlost = "hosted/lost"\nparks = "hosted/parks"\n')

    with pytest.raises(SystemExit, match="the backup of lost failed"):
        main("backups", tmp_path)
    assert {path.stem for path in tmp_path.glob("*.backup")} == {"housing", "parks"}
    assert not [*tmp_path.glob("*.ledger-copy")]

    with pytest.raises(SystemExit, match="the backup of lost failed"):
        main("ledger-copies", tmp_path)
    assert (tmp_path / "parks.ledger-copy").exists()


def test_missing_configuration_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    with pytest.raises(SystemExit, match=r"node\.toml"):
        main("backups", tmp_path)
