"""Atomic replacement of files."""

from pathlib import Path

import pytest

from common.files import find_temporary_files, open_replacement, replace_file


@pytest.mark.parametrize("name", ["a[1].json", "表" * 85], ids=["pattern", "longest"])
def test_failure_leaves_only_the_old_file(tmp_path: Path, name: str) -> None:
    path = tmp_path / name
    replace_file(path, b"old")
    with pytest.raises(KeyError), open_replacement(path) as file:
        file.write(b"new")
        assert len(find_temporary_files(path)) == 1
        raise KeyError
    assert list(tmp_path.iterdir()) == [path]
    assert path.read_bytes() == b"old"


def test_symbolic_link_is_not_followed(tmp_path: Path) -> None:
    target, link = tmp_path / "target", tmp_path / "link"
    target.write_bytes(b"old")
    link.symlink_to(target)
    replace_file(link, b"new")
    assert (target.read_bytes(), link.read_bytes()) == (b"old", b"new")


def test_error_names_the_requested_file(tmp_path: Path) -> None:
    path = tmp_path / "missing" / "file"
    with pytest.raises(FileNotFoundError) as raised:
        replace_file(path, b"")
    assert raised.value.filename == str(path)
