"""`init`: invalid input is rejected before anything is created."""

import errno
import os
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from node.admin.commands import main

VALID_OPTIONS = {
    "--department": "housing",
    "--title": "Housing Bureau",
    "--rpc-address": "a.example:7400",
}


def init(folder: Path, **changes: str) -> Result:
    options = VALID_OPTIONS | {
        f"--{name.replace('_', '-')}": value for name, value in changes.items()
    }
    return CliRunner().invoke(main, ["init", str(folder), *(x for y in options.items() for x in y)])


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("department", "Housing Bureau"),
        ("department", "housing-"),
        ("title", ""),
        ("title", "x" * 201),
        ("rpc_address", "127.0.0.1"),
        ("rpc_address", "127.0.0.1:70000"),
        ("rpc_address", "a b:7400"),
        ("rpc_listen", "7400"),
        ("http_listen", "localhost"),
    ],
)
def test_invalid_option_is_rejected_before_keys_are_generated(
    tmp_path: Path, name: str, value: str
) -> None:
    refused = init(tmp_path / "node", **{name: value})
    assert refused.exit_code == 1 and "what to do" in refused.output
    assert not (tmp_path / "node").exists()


@pytest.mark.parametrize("writes", [0, 1, 7, 14, 15, 16, 17])
def test_init_can_be_retried_after_full_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, writes: int
) -> None:
    with monkeypatch.context() as full:
        capacity = [None] * writes

        def fsync(_: int) -> None:
            if not capacity:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            capacity.pop()

        full.setattr(os, "fsync", fsync)
        refused = init(tmp_path / "node")
    assert refused.exit_code == 1, refused.output
    assert str(tmp_path / "node") in refused.output and "Free disk space" in refused.output
    made = init(tmp_path / "node")
    assert made.exit_code == 0, made.output


def test_uncreatable_directory_is_reported_with_remedy(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    refused = init(tmp_path / "file" / "node")
    assert refused.exit_code == 1
    assert str(tmp_path / "file") in refused.output and "what to do" in refused.output
