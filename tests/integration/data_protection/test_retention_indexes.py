"""Retention between real nodes: tag epochs, legal holds, and usage indexes without expired tags."""

import asyncio
from functools import partial
from pathlib import Path

import pytest
from support.grants import grant_seen_by
from support.node_pair import Pair, run
from support.residents import ADA, EVE
from support.usage_indexes import exchange_about, get_index

from contracts.catalogue import DatasetOffer
from contracts.grants import Grant, GrantDecision
from contracts.periods import get_provider_periods
from contracts.retention import get_due_ms, list_unconfirmed_custodians
from contracts.subjects import subject_tag
from contracts.usage_index import COVERED_GRANTS_KEY
from contracts.usage_index_proofs import parse_tag_keys
from integration.data_protection.retention_settings import SETTINGS
from node.admin import dev
from node.admin.dev import _submit
from node.privacy.usage_index import indexer
from node.privacy.usage_index.tree import prove_access_list
from node.replication.storage.scope_schedule import Scope


def has_file_with(directory: Path, content: bytes) -> bool:
    return any(content in path.read_bytes() for path in directory.rglob("*") if path.is_file())


async def advance(pair: Pair) -> Grant:
    """Run an exchange and let both nodes index and recount. Return the grant."""
    await exchange_about(pair, EVE)
    for department in (pair.provider, pair.consumer):
        await department.usage_indexer.poll()
    await asyncio.sleep(0.1)
    return grant_seen_by(pair.provider, pair.grant_id)


@pytest.mark.slow
def test_expired_tags_leave_both_indexes_once_the_hold_is_released(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(indexer, "POLL_INTERVAL_S", 3_600.0)
    monkeypatch.setattr(dev, "DatasetOffer", partial(DatasetOffer, retention_ms=3_000))

    async def scenario(pair: Pair) -> None:
        provider, both = pair.provider, (pair.provider, pair.consumer)
        hold = GrantDecision(pair.grant_id, "a lawsuit")
        await _submit(provider, "retention.hold", hold, None)
        await exchange_about(pair, ADA)
        grant = grant_seen_by(provider, pair.grant_id)
        key = provider.provider.tag_keys._cache[pair.grant_id]
        tag = subject_tag(key.prover, pair.grant_id, ADA)
        scope = Scope(pair.grant_id, grant.tag_epochs[-1].period)
        await provider.vault.documents.put("note", b"1", b"about Ada", scope=scope)
        directories = [each.usage_indexer._stores.directory for each in both]

        view = provider.node.view()
        while provider.usage_indexer.settled_ms() < get_due_ms(view, grant, scope.period):
            grant = await advance(pair)
        await provider.retention.poll()
        assert (await advance(pair)).expiry is None and grant.subjects_epoch > key.epoch
        while not has_file_with(directories[0], tag):
            await advance(pair)

        await _submit(provider, "retention.release", hold, None)
        while grant.expiry is None:
            grant = await advance(pair)
        await _submit(provider, "retention.hold", hold, None)  # keeps the expiry as it is
        grant = await advance(pair)
        assert grant.expiry is not None
        while list_unconfirmed_custodians(view, grant):
            await advance(pair)
        while (index := get_index(provider)) is None or not index.confirmed + index.differing:
            await advance(pair)

        assert (index.confirmed, index.index.unopened) == (("service-desk",), 0)
        assert not any(has_file_with(each, tag) for each in directories)
        assert provider.vault.documents.get("note", b"1") is None
        oldest = min(get_provider_periods(view, "registry").retained)
        with provider.usage_indexer.publisher.open_published(oldest) as published:
            covered = prove_access_list(published.get, COVERED_GRANTS_KEY)
        epochs = [each for _, each in parse_tag_keys(covered)]
        assert min(epochs) == grant.expiry.epoch + 1 > key.epoch
        assert not pair.consumer.node.alarms.get_details("usage-index-mismatch")

    run(tmp_path, scenario, settings=SETTINGS)
