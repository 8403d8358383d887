"""`config_editor`: adding a source to node.toml, and undoing it."""

import tomllib
from pathlib import Path

import pytest

from node.errors import ConfigInvalid
from node.gateway.drafting.config_editor import add_source, remove_source

ORIGINAL = '# ours\n[sources.old]\ndataset = "older"  # keep\n\n[node]\ndepartment = "a"'
SETTINGS = {"kind": "csv", "dataset": "new", "path": 'a"\\.csv', "columns": {"column_1": "地区"}}


@pytest.fixture
def path(tmp_path: Path) -> Path:
    (tmp_path / "target.toml").write_text(ORIGINAL)
    (tmp_path / "target.toml").chmod(0o660)
    (tmp_path / "node.toml").symlink_to("target.toml")
    return tmp_path / "node.toml"


def test_adding_and_removing_keep_everything_else(path: Path) -> None:
    assert add_source(path, "new", SETTINGS) and not add_source(path, "new", SETTINGS)
    text = path.read_text(encoding="utf-8")
    assert text.startswith(ORIGINAL) and tomllib.loads(text)["sources"]["new"] == SETTINGS
    path.write_text(f"# meanwhile\n{text}", encoding="utf-8")
    assert remove_source(path, "new", SETTINGS)
    assert path.read_text() == f"# meanwhile\n{ORIGINAL}"
    assert path.is_symlink() and path.stat().st_mode & 0o777 == 0o660


@pytest.mark.parametrize(("name", "dataset"), [("old", "new"), ("new", "older")])
def test_other_source_is_never_replaced(path: Path, name: str, dataset: str) -> None:
    with pytest.raises(ConfigInvalid, match="already has"):
        add_source(path, name, SETTINGS | {"dataset": dataset})
    assert path.read_text() == ORIGINAL
