"""The tags of a large response are stored in batches, between which other exchanges go on."""

import asyncio
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from ledger.vrf import VrfKey
from node.gateway.exchange.vault import Vault, subjects
from node.gateway.exchange.vault.subjects import TagKey
from node.replication.credentials.identity import identity_for_vault

KEY = TagKey(bytes(32), 1, VrfKey(bytes(32)), 1)
EXCHANGE = b"e" * 32


def test_all_batches_are_stored_and_refunded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subjects, "STORED_TAGS_MAX", 4)
    with closing(Vault(tmp_path, identity_for_vault(bytes(32)))) as vault:
        store, scoped = vault.subjects, vault._storage.scoped
        stage = Mock(wraps=store._stage_tags)
        monkeypatch.setattr(store, "_stage_tags", stage)
        tags = store.tag(KEY, list("0123456789"), proofs=False, exchange_id=EXCHANGE)
        assert [len(call.args[1]) for call in stage.call_args_list] == [4, 4, 2]
        scoped.write({})
        assert store.list_tags(KEY.scope) == {each.tag for each in tags}
        asyncio.run(store.refund(EXCHANGE))
        scoped.write({})
        assert not store.list_tags(KEY.scope)
