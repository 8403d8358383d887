"""`editions`: which edition is served while a file is written, renamed and loaded."""

import os
import threading
from pathlib import Path

import pytest

from node.gateway.sources import editions
from node.gateway.sources.editions import EditionLoader, EditionPending
from node.gateway.sources.file_tables import InvalidFile


class Register:
    def __init__(self, folder: Path, *, is_read_in_place: bool = False) -> None:
        self.path = folder / "register"
        self.may_load = threading.Event()
        self.may_load.set()
        self.loads = 0
        self.loader = EditionLoader[str](self.path, is_read_in_place=is_read_in_place)
        self.rename("first")
        assert self.get() == "first"

    def rename(self, text: str) -> None:
        self.path.with_name("new").write_text(text)
        self.path.with_name("new").replace(self.path)

    def get(self, timeout_s: float | None = 30) -> str:
        return self.loader.get(self._load, timeout_s=timeout_s)

    def _load(self) -> str:
        self.loads += 1
        text = self.path.read_text()
        assert self.may_load.wait(30)
        if text == "invalid":
            raise InvalidFile("it is invalid", InvalidFile.QUOTES)
        return text


def test_renamed_file_is_loaded_at_once_and_only_once(tmp_path: Path) -> None:
    register = Register(tmp_path)
    for text in ("second", "third"):  # The third could get the inode of the first.
        register.rename(text)
    assert (register.get(), register.get(), register.loads) == ("third", "third", 2)


def test_file_that_is_written_in_place_is_loaded_once_it_is_unchanged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    register = Register(tmp_path)
    register.path.write_text("half")
    assert (register.get(), register.loads) == ("first", 1)
    register.path.write_text("whole")
    os.utime(register.path, (0, 0))  # as a file server with a wrong clock would
    assert register.get() == "first"
    monkeypatch.setattr(editions, "SETTLE_S", 0)
    assert register.get() == "whole"


def test_previous_edition_is_served_for_a_limited_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(editions, "QUICK_LOAD_BYTES", 0)
    register = Register(tmp_path)
    register.may_load.clear()
    register.rename("second")
    assert register.get() == "first"
    monkeypatch.setattr(editions, "OUTDATED_MAX_S", 0)
    with pytest.raises(EditionPending, match="being loaded"):
        register.get(timeout_s=0.01)
    register.may_load.set()
    assert register.get(timeout_s=None) == "second"
    register.path.write_text("half")
    with pytest.raises(EditionPending, match="being written"):
        register.get()


def test_previous_edition_is_not_served_instead_of_an_invalid_one(tmp_path: Path) -> None:
    register = Register(tmp_path)
    register.rename("invalid")
    for _ in range(2):
        with pytest.raises(InvalidFile) as caught:
            register.get()
        assert caught.value.fault == InvalidFile.QUOTES
    register.path.write_text("half")
    with pytest.raises(EditionPending):
        register.get()
    assert register.loads == 2


def test_file_that_changes_while_it_is_loaded_is_not_served(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(editions, "QUICK_LOAD_BYTES", 0)
    register = Register(tmp_path)
    register.may_load.clear()
    register.rename("half")
    assert register.get() == "first"
    with register.path.open("a") as file:
        file.write(" and more")
    register.may_load.set()
    assert register.get(timeout_s=None) == "first"


def test_overwritten_file_has_no_previous_edition_if_it_is_read_in_place(tmp_path: Path) -> None:
    register = Register(tmp_path, is_read_in_place=True)
    register.path.write_text("overwritten")
    assert register.get() == "overwritten"


def test_file_that_is_replaced_during_each_load_is_served(tmp_path: Path) -> None:
    register = Register(tmp_path)

    def load() -> str:
        text = register.path.read_text()
        register.rename(f"after {text}")
        return text

    register.rename("second")
    assert register.loader.get(load, timeout_s=None).endswith("second")
