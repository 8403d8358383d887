"""The grants on a withdrawn dataset have ended wherever they are listed or used."""

from pathlib import Path

import pytest
from support import grant_harness, id_tokens, node_pair
from support.consents import BY_CONSENT, give
from support.console_client import console_session
from support.residents import ADA

from audit.sql.tables import _grant_row
from contracts.catalogue import DatasetWithdraw
from contracts.emergencies import EmergencyConfirm
from contracts.grants import get_grant
from contracts.membership import AddIssuer
from node.admin.dev import _submit
from node.web.handlers.problems import Problem

pytestmark = pytest.mark.slow

WITHDRAWAL = DatasetWithdraw("residents", "closed")


def test_no_grant_is_in_force(tmp_path: Path) -> None:
    async def scenario(harness: grant_harness.Harness) -> None:
        provider, start = harness.provider, grant_harness.emergency(harness)
        grant_id = await harness.write(harness.consumer, "emergency.start", start)
        await harness.write(provider, "emergency.confirm", EmergencyConfirm(grant_id))
        async with console_session(provider, "steward") as visit:
            while "One emergency grant is in force" not in (await visit("/console/overview")).text:
                pass  # the statistics lag behind the ledger
            await harness.write(provider, "dataset.withdraw", WITHDRAWAL)
            assert "One emergency grant is in force" not in (await visit("/console/overview")).text
            page = await visit("/console/data-protection/processing")
            assert grant_id.hex() not in page.text and "2 grants in force" not in page.text
        grant = get_grant(provider.node.view(), grant_id)
        assert grant is not None and "ended" in _grant_row(provider.node.view(), grant)

    grant_harness.run(tmp_path, scenario)


def test_nobody_is_asked_for_consent(tmp_path: Path) -> None:
    async def scenario(pair: node_pair.Pair) -> None:
        await node_pair.pass_proposal(pair, AddIssuer(id_tokens.PORTAL, id_tokens.issuer()))
        grant_id = await node_pair.create_grant(pair, **BY_CONSENT)
        await _submit(pair.provider, "dataset.withdraw", WITHDRAWAL, None)
        with pytest.raises(Problem) as refused:
            await give(pair.consumer, grant_id, ADA)
        assert refused.value.code == "dataset-withdrawn"

    node_pair.run(tmp_path, scenario)
