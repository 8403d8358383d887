"""What ended after the block from which a successor ledger starts stays ended.

The service desk misses those blocks, and the registry returns with them as a suspended department.
"""

import asyncio
import json
import shutil
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import pytest
from click.testing import CliRunner
from msgspec.structs import replace
from support import event_loop, id_tokens
from support.consents import BY_CONSENT, give, withdraw
from support.in_process_cluster import get_recovery_key
from support.node_pair import Pair, catch_up, create_grant, exchange_for_case, pass_proposal, run
from support.residents import ADA, BEN, CLEO

from contracts.admin_events import AdminEvent
from contracts.calendars import DAY_MS
from contracts.catalogue import DatasetWithdraw, get_dataset
from contracts.consents import get_consent
from contracts.governance import Propose
from contracts.grants import (
    GrantAmend,
    GrantApprove,
    GrantDecision,
    GrantDefer,
    GrantReply,
    get_grant,
)
from contracts.keys import KeyAdd, KeyRevoke
from contracts.membership import AddIssuer, ResumeDepartment
from contracts.policies import PolicyPublish, PolicyWithdraw, get_policy
from integration.recovery.hosting import host_transport
from ledger.genesis import RecordKey
from ledger.statements import record_key_statement
from node.admin import disaster_recovery
from node.admin.commands import main
from node.admin.dev import _set_up_sample_grant, _submit
from node.admin.lost_endings import ACTOR
from node.admin.server.wiring import run_node
from node.config import load_config
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.provider.revocations import RevocationSubmitter
from node.replication.credentials.identity import load_signer

pytestmark = pytest.mark.slow

NAMES = ("registry", "service-desk")
STOPPED = ("revoked", "suspended", "narrowed", "withdrawn")


@dataclass
class Recovery:
    """The grants and consents by what happened to them, and what was observed after migrating."""

    ids: dict = field(default_factory=dict)
    carried: list = field(default_factory=list)
    early: dict = field(default_factory=dict)
    late: dict = field(default_factory=dict)
    state: dict = field(default_factory=dict)


@asynccontextmanager
async def start(folder):
    registry, desk = (run_node(load_config(folder / name / "node.toml")) for name in NAMES)
    async with asyncio.timeout(90), registry as provider, desk as consumer:
        await asyncio.gather(*(each.node.wait_until_caught_up() for each in (provider, consumer)))
        try:
            yield Pair(provider, consumer, b"")
        finally:
            sides = [
                side for each in (provider, consumer) for side in (each.consumer, each.provider)
            ]
            await asyncio.gather(*(side.stop() for side in sides))


async def wait_until_stored(pair):
    """Wait until both nodes have the latest certificate on disk."""
    nodes = [pair.provider.node, pair.consumer.node]
    height = max(node.events.certified_height for node in nodes)
    while any(disaster_recovery.newest_certificate(node.store).height < height for node in nodes):
        await asyncio.sleep(0.02)


async def share(pair, ids):
    for name in (*STOPPED, "resumed", "held"):
        ids[name] = await create_grant(pair, description=name)
    until_ms = pair.provider.node.ledger_clock.now_ms() + DAY_MS
    ids["deferred"] = await create_grant(pair, disclosure="deferred", deferred_until_ms=until_ms)
    ids["by consent"] = await create_grant(pair, **BY_CONSENT)
    await pass_proposal(pair, AddIssuer(id_tokens.PORTAL, id_tokens.issuer()))
    for person in (ADA, BEN, CLEO):
        ids[person] = await give(pair.consumer, ids["by consent"], person)
    sides = [pair.provider, pair.consumer]
    ids["closed"] = bytes.fromhex(await _set_up_sample_grant(sides, dataset="closed"))
    terms = get_grant(pair.consumer.node.view(), pair.grant_id).request
    ids["refused"] = await _submit(pair.consumer, "grant.request", terms, None)
    policy = b'@id("never") permit (principal, action, resource) when { false };'
    await _submit(pair.provider, "policy.publish", PolicyPublish("closed"), None, document=policy)
    await wait_until_stored(pair)


async def end(folder, ids):
    async with start(folder) as pair:
        registry, desk = pair.provider, pair.consumer
        terms = get_grant(desk.node.view(), ids["narrowed"]).request
        until_ms = get_grant(desk.node.view(), ids["deferred"]).deferred_until_ms + DAY_MS
        for author, kind, body in (
            (registry, "grant.defer", GrantDefer(ids["deferred"], until_ms, "the inquiry goes on")),
            (registry, "grant.revoke", GrantDecision(ids["revoked"], "misuse")),
            (registry, "grant.suspend", GrantDecision(ids["suspended"], "under review")),
            (registry, "grant.suspend", GrantDecision(ids["resumed"], "under review")),
            (registry, "grant.resume", GrantDecision(ids["resumed"], "reviewed")),
            (registry, "grant.refuse", GrantReply(ids["refused"], "no basis", 1)),
            (registry, "retention.hold", GrantDecision(ids["held"], "a lawsuit")),
            (registry, "policy.withdraw", PolicyWithdraw("closed", "too wide")),
            (registry, "dataset.withdraw", DatasetWithdraw("closed", "closed")),
            (desk, "grant.withdraw", GrantDecision(ids["withdrawn"], "done")),
            (desk, "grant.amend", GrantAmend(ids["narrowed"], replace(terms, fields=("name",)))),
            (registry, "grant.approve", GrantApprove(ids["narrowed"], 2)),
        ):
            await _submit(author, kind, body, None)
        await withdraw(desk, ids[ADA], ADA)
        await give(desk, ids["by consent"], CLEO)
        await wait_until_stored(pair)


async def try_lookups(pair, ids):
    lookups = {name: (ids[name], ADA) for name in (*STOPPED, "resumed", "closed")}
    lookups |= {person: (ids["by consent"], person) for person in (ADA, BEN, CLEO)}
    outcomes = {}
    for name, (grant_id, person) in lookups.items():
        try:
            await exchange_for_case(pair, person, case="A-1", by=grant_id)
            outcomes[name] = "released"
        except ExchangeRefused as error:
            outcomes[name] = error.code
    return outcomes


async def observe(folder, found):
    submit = RevocationSubmitter._submit_in_order

    async def submit_unless_blocking(self, blocked_id, records):
        if blocked_id not in found.ids.values() and records[0].header.kind != "dataset.withdraw":
            await submit(self, blocked_id, records)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RevocationSubmitter, "_submit_in_order", submit_unless_blocking)
        async with start(folder) as pair:
            await pass_resumption(pair)
            found.early = await try_lookups(pair, found.ids)
    async with start(folder) as pair:
        while pair.provider.vault.revocation_journal.list_unfinished():
            await asyncio.sleep(0.02)
        await catch_up(pair)
        found.late = await try_lookups(pair, found.ids)
        view = pair.consumer.node.view()
        for name, each in found.ids.items():
            found.state[name] = get_grant(view, each) or get_consent(view, each)
        found.state["dataset"] = get_dataset(view, "registry", "closed")
        found.state["policy"] = get_policy(view, "registry", "closed")


async def pass_resumption(pair):
    proposal = Propose(ResumeDepartment("registry"), "its node is back")
    await _submit(pair.consumer, "consortium.propose", proposal, None)
    await catch_up(pair)


@pytest.fixture(scope="module")
def issuer():
    """Like `published_keys`, which applies only after a module's fixtures."""

    async def fetch_keys(*_):
        return id_tokens.public_keys()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("node.privacy.oidc.issuer_keys.fetch_keys", fetch_keys)
        yield


@pytest.fixture(scope="module")
def recovery(tmp_path_factory, issuer):
    folder, found = tmp_path_factory.mktemp("city"), Recovery()
    run(folder, lambda pair: share(pair, found.ids))
    registry, desk = (load_config(folder / name / "node.toml") for name in NAMES)
    file = disaster_recovery.draft_genesis(desk, suspended=["registry"])
    file = disaster_recovery.sign(desk, file)
    signer = load_signer(folder / "registry" / "keys" / "record.key")
    (folder / "successor.json").write_bytes(
        file.merged([file.signed("registry", signer)]).to_json()
    )
    shutil.copytree(desk.base, folder / "earlier")
    event_loop.run(end(folder, found.ids))
    shutil.rmtree(desk.base)
    (folder / "earlier").rename(desk.base)
    for config in (desk, registry):
        command = ["recover-ledger", "--json", f"--config={config.base / 'node.toml'}"]
        result = CliRunner().invoke(main, [*command, str(folder / "successor.json")])
        assert result.exit_code == 0, result.output
        found.carried += json.loads(result.stdout)["carried_over"]
    event_loop.run(observe(folder, found))
    return found


def test_nothing_that_ended_is_released_before_the_successor_records_it(recovery):
    assert recovery.early == {
        **dict.fromkeys((*STOPPED, "closed"), "grant-revoked"),
        **dict.fromkeys((ADA, CLEO), "consent-required"),
        **dict.fromkeys(("resumed", BEN), "released"),
    }


def test_longer_deferral_is_repeated(recovery):
    grant = recovery.state["deferred"]
    assert grant.deferred_until_ms == grant.request.deferred_until_ms + DAY_MS


def test_successor_refuses_what_had_ended(recovery):
    assert recovery.late == {
        "revoked": "grant-revoked",
        **dict.fromkeys(("suspended", "narrowed", "withdrawn"), "grant-suspended"),
        "closed": "dataset-withdrawn",
        **dict.fromkeys((ADA, CLEO), "consent-required"),
        **dict.fromkeys(("resumed", BEN), "released"),
    }


def test_own_decisions_are_repeated_with_their_reasons(recovery):
    state = recovery.state
    assert (state["revoked"].reason, state["suspended"].reason) == ("misuse", "under review")
    assert (state["refused"].status, state["refused"].reason) == ("refused", "no basis")
    assert [hold.reason for hold in state["held"].holds] == ["a lawsuit"]
    assert state["dataset"].status == "withdrawn" and state["policy"].document is None


def test_provider_repeats_withdrawal_of_a_portal_that_lost_it(recovery):
    consent = recovery.state[ADA]
    assert (consent.withdrawn.department, consent.withdrawal_reason) == ("registry", "requested")
    assert recovery.state[CLEO].withdrawal_reason == "lost", "her later consent is gone"


def test_operator_is_told_what_is_carried_over(recovery):
    short = {name: each.hex()[:16] for name, each in recovery.ids.items()}
    assert f"grant.revoke by registry: {short['revoked']}" in recovery.carried
    assert f"grant.suspend by registry: {short['narrowed']}" in recovery.carried
    assert recovery.carried.count("dataset.withdraw by registry: closed") == 1
    assert not any(short["resumed"] in each or "service-desk" in each for each in recovery.carried)


def test_keys_and_tokens_stay_revoked_also_for_a_hosted_department(tmp_path):
    spare = get_recovery_key("spare").signer

    async def prepare(pair):
        await host_transport(pair, tmp_path)
        ledger_id = pair.provider.node.ledger_id
        statement = record_key_statement(ledger_id, department="registry", key=spare.public_key)
        body = KeyAdd(RecordKey(spare.public_key, "a laptop"), spare.sign(statement), None)
        await _submit(pair.provider, "key.add", body, None)
        await wait_until_stored(pair)

    async def revoke():
        async with start(tmp_path) as pair:
            await _submit(pair.provider, "key.revoke", KeyRevoke(spare.public_key, "stolen"), None)
            event = AdminEvent("token-ended", ("00" * 32, "1", "0"), "")
            await _submit(pair.provider.hosted_departments[0], "node.admin-event", event, None)
            await wait_until_stored(pair)

    async def list_repeated():
        async with start(tmp_path) as pair:
            for department in pair.provider.departments:
                while department.vault.revocation_journal.list_unfinished():
                    await asyncio.sleep(0.02)
            view = pair.provider.node.view()
            headers = [each.header for each in view.iter_records(range(view.count_leaves()))]
            return {(each.kind, each.department) for each in headers if each.actor == ACTOR}

    run(tmp_path, prepare)
    with (tmp_path / "registry" / "node.toml").open("a") as settings:
        settings.write(f'\n[hosted_departments]\ntransport = "{tmp_path / "lost"}"\n')
    configs = [load_config(tmp_path / name / "node.toml") for name in NAMES]
    file = disaster_recovery.draft_genesis(configs[0], suspended=())
    for config in configs:
        file = disaster_recovery.sign(config, file)
    event_loop.run(revoke())
    for config in configs:
        disaster_recovery.migrate(config, file)
        assert not disaster_recovery.migrate(config, file).carried_over, "it is done only once"
    repeated = event_loop.run(list_repeated())
    assert repeated == {("key.revoke", "registry"), ("node.admin-event", "transport")}
