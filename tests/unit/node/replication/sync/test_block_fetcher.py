"""`block_fetcher`: peer addresses that are known without the ledger."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from node.replication.sync.block_fetcher import MEMBERS_FILE, load_known_addresses


@pytest.mark.parametrize("damaged", [b"", b"\0\0", b'{"ab":"c\xff:7400"}', b'{"ab":1}', b"[]"])
def test_corrupt_members_file_falls_back_to_configured_peers(
    tmp_path: Path, damaged: bytes
) -> None:
    config: Any = SimpleNamespace(
        path=lambda name: tmp_path / name, node=SimpleNamespace(spool="."), peers={"cd": "d:7400"}
    )
    (tmp_path / MEMBERS_FILE).write_bytes(b'{"ab":"c:7400","cd":"old:7400"}')
    assert load_known_addresses(config) == {"ab": "c:7400", "cd": "d:7400"}
    (tmp_path / MEMBERS_FILE).write_bytes(damaged)
    assert load_known_addresses(config) == {"cd": "d:7400"}
