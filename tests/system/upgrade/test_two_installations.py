"""The compatibility promise, tested with two real installations.

The older is a recorded release. The newer is the working tree with `support/trial_release.py`.
One consortium goes through the fixtures `founded`, `rolled_over`, `voted` and `restored`, so the
tests run in the order of this file. An application with the old client makes lookups throughout.
"""

import json
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
from support import trial_release
from support.interop_tools import PYTHONS
from support.requirements import needs_tool
from support.reverse_proxy import Proxy, run_haproxy

from cli.output import CommandError
from system.upgrade.consortium import (
    BYSTANDER,
    CONSUMER,
    DATASET,
    PROVIDER,
    PURPOSE,
    SECOND_CONSUMER,
    SECOND_PROVIDER,
    UpgradeConsortium,
)
from system.upgrade.installations import OLD_COMMIT, Installation
from system.upgrade.lookups import LookupLoad, run_application
from system.upgrade.verifiers import collect_verdicts, write_forgery

pytestmark = [pytest.mark.interop, pytest.mark.timeout(900)]

NEW_TERMS = {
    "new-term": {"purpose": "dpv:ResearchAndDevelopment", "keep_days": 30},
    "new-value": {"purpose": "dpv:IdentityVerification", "disclosure": "weekly"},
}
"""The grants that need the new rules. An application selects one by its purpose."""

READABLE_PROOFS = [
    *(f"{when}-{kind}" for when in ("before", "after") for kind in ("grant", "request", "bundle")),
    *(f"{name}-request" for name in NEW_TERMS),
]
"""Proofs in which a verifier reads nothing new.

These are about the old grant, before the upgrade and after the vote. The proof of any request is
one too, because a verifier does not read a record's body.
"""

NEWER_PROOFS = [
    *(f"{name}-{kind}" for name in NEW_TERMS for kind in ("grant", "bundle")),
    "new-kind",
]


@dataclass
class Upgrade:
    """The consortium, its application, and what the stages so far have left behind."""

    old: Installation
    new: Installation
    consortium: UpgradeConsortium
    balancer: Proxy
    load: LookupLoad
    grant_ids: dict[str, str]
    backed_up_lookups: list[dict[str, Any]] = field(default_factory=list)

    def path(self, name: str) -> Path:
        return self.consortium.folder / name

    def serve_from(self, name: str) -> list[dict[str, Any]]:
        """Return some lookups that this node of the provider has served."""
        with self.consortium.drained(PROVIDER if name == SECOND_PROVIDER else SECOND_PROVIDER):
            return self.load.wait_for_more()

    def download(self, path: str, node: str = PROVIDER) -> bytes:
        return self.consortium[node].client("auditor").request("GET", path).content

    def save_proofs(self, name: str, lookup: dict[str, Any]) -> None:
        """Save the proofs of a lookup's grant and of its request, and the lookup's bundle."""
        self.path(f"{name}-grant").write_bytes(
            self.download(f"/v1/grants/{lookup['grant_id']}/proof")
        )
        request = self.download(f"/v1/records/{lookup['grant_id']}/proof")
        self.path(f"{name}-request").write_bytes(request)
        with self.balancer.client("app") as client:
            bundle = client.get(f"/v1/exchanges/{lookup['exchange_id']}/bundle")
        self.path(f"{name}-bundle").write_bytes(bundle.raise_for_status().content)

    def assert_in_vault(self, name: str, lookups: list[dict[str, Any]]) -> None:
        """Assert that a provider's node reads the consumer's valid signatures from its vault."""
        node, path = self.consortium[name], self.path("served-bundle")
        for lookup in (lookups[0], lookups[-1]):
            path.write_bytes(self.download(f"/v1/exchanges/{lookup['exchange_id']}/bundle", name))
            assert json.loads(path.read_bytes())["statement"]["request_signature"]
            check = ("audit", "check", path, "--genesis", self.consortium.genesis)
            self.path("served-voters").write_bytes(self.download("/verify/voters.json", name))
            node.version.check_output("concordat", *check, "--voters", self.path("served-voters"))

    def assert_verdict(self, version: Installation, proof: Path, expected: str) -> None:
        verdicts = collect_verdicts(version, proof, self.consortium.genesis)
        assert verdicts == dict.fromkeys(verdicts, expected)

    def audit(self, version: Installation, *arguments: str | Path) -> tuple[int, str]:
        """Run `concordat audit` on the bystander's node. Returns the exit code and the output."""
        node = self.consortium[BYSTANDER]
        source = (node.url, "--token", node.tokens["auditor"], "--genesis", self.consortium.genesis)
        done = version.run("concordat", "audit", *arguments, *source, "--json")
        return done.returncode, done.stdout + done.stderr


@pytest.fixture(scope="module")
def versions(tmp_path_factory: pytest.TempPathFactory) -> tuple[Installation, Installation]:
    """Provide the old and the new installation."""
    needs_tool("haproxy", "node")
    old, new = (Installation(tmp_path_factory.mktemp(name)) for name in ("old", "new"))
    old.extract_commit(OLD_COMMIT)
    new.copy_working_tree()
    trial_release.change_node(new.source)
    trial_release.change_client(new.source)
    with ThreadPoolExecutor() as pool:
        list(pool.map(Installation.install, (old, new), (PYTHONS["3.11"], Path(sys.executable))))
    return old, new


@pytest.fixture(scope="module")
def founded(
    versions: tuple[Installation, Installation], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Upgrade]:
    """Provide a consortium of the old version under load, with backups, a mirror and proofs."""
    old, new = versions
    with ExitStack() as stack:
        consortium = UpgradeConsortium(tmp_path_factory.mktemp("consortium"), old)
        stack.enter_context(closing(consortium))
        consortium.found()
        grant_ids = {"old": consortium.grant(PURPOSE)}
        access_log = tmp_path_factory.mktemp("balancer") / "access.log"
        balancer = Proxy(consortium[CONSUMER], consortium.spare_ports[0], access_log)
        stack.enter_context(run_haproxy(balancer, consortium[SECOND_CONSUMER]))
        application = stack.enter_context(run_application(old, balancer, consortium.genesis))
        load = stack.enter_context(closing(LookupLoad(application)))

        upgrade = Upgrade(old, new, consortium, balancer, load, grant_ids)
        upgrade.backed_up_lookups = upgrade.serve_from(SECOND_PROVIDER)
        consortium.back_up()
        upgrade.save_proofs("before", load.wait_for_more(1)[0])
        exit_code, output = upgrade.audit(old, "sync", "--mirror", upgrade.path("mirror"))
        assert exit_code == 0, output
        yield upgrade


@pytest.fixture(scope="module")
def rolled_over(founded: Upgrade) -> Upgrade:
    """Upgrade one node at a time. For a while, both providers are new and both consumers old."""
    for name in (PROVIDER, SECOND_PROVIDER, BYSTANDER, CONSUMER, SECOND_CONSUMER):
        founded.consortium.restart(name, founded.new)
        founded.load.wait_for_more()
    return founded


@pytest.fixture(scope="module")
def voted(rolled_over: Upgrade) -> Upgrade:
    """Adopt the new rules, use every addition, and save the proofs."""
    upgrade, consortium = rolled_over, rolled_over.consortium
    consortium.adopt_rules(trial_release.RULES)
    with run_application(upgrade.new, upgrade.balancer, consortium.genesis) as application:
        for name, terms in NEW_TERMS.items():
            upgrade.grant_ids[name] = consortium.grant(**terms)
            upgrade.save_proofs(name, application.look_up(DATASET, terms["purpose"]))
    review = consortium.review(upgrade.grant_ids["old"])
    consortium.catch_up()
    upgrade.path("new-kind").write_bytes(upgrade.download(f"/v1/records/{review}/proof"))
    upgrade.save_proofs("after", upgrade.load.wait_for_more(1)[0])
    return upgrade


@pytest.fixture(scope="module")
def restored(voted: Upgrade) -> Upgrade:
    """Restore the old version's backup and ledger copy with the new version."""
    output = voted.consortium.restore(SECOND_PROVIDER, voted.new)
    assert "installed, up to block" in output
    return voted


def test_node_can_be_rolled_back_before_the_vote(rolled_over: Upgrade) -> None:
    upgrade, consortium = rolled_over, rolled_over.consortium
    served_by_new_version = upgrade.serve_from(PROVIDER)
    warning = r": 1 warning\s+warning +version .* other nodes support rules version"
    try:
        consortium.restart(PROVIDER, upgrade.old, diagnosis=warning)
        upgrade.assert_in_vault(PROVIDER, served_by_new_version)
        served_by_old_version = upgrade.serve_from(PROVIDER)
    finally:
        consortium.restart(PROVIDER, upgrade.new)
    upgrade.assert_in_vault(PROVIDER, served_by_old_version)


@pytest.mark.parametrize("name", NEW_TERMS)
def test_new_terms_are_refused_before_the_vote(rolled_over: Upgrade, name: str) -> None:
    with pytest.raises(CommandError, match=f"needs rules {trial_release.RULES}"):
        rolled_over.consortium.grant(**NEW_TERMS[name])


def test_new_record_kind_and_setting_do_not_exist_before_the_vote(rolled_over: Upgrade) -> None:
    with pytest.raises(CommandError, match="unknown-kind"):
        rolled_over.consortium.review(rolled_over.grant_ids["old"])
    assert "review-days" not in rolled_over.consortium.get_settings()


def test_all_nodes_have_the_additions_after_the_vote(voted: Upgrade) -> None:
    for name, node in voted.consortium.departments.items():
        assert voted.consortium.get_settings(name)["review-days"] == 365
        for grant, terms in NEW_TERMS.items():
            shown = node.client("auditor").get(f"/v1/grants/{voted.grant_ids[grant]}")
            assert terms.items() <= shown.items()
        assert len(list(node.client("auditor").pages("/v1/records", kind="grant.review"))) == 1


@pytest.mark.parametrize("name", ["old", *NEW_TERMS])
def test_old_client_looks_up_and_verifies_under_any_grant(voted: Upgrade, name: str) -> None:
    grant_id = voted.grant_ids[name]
    purpose = PURPOSE if name == "old" else NEW_TERMS[name]["purpose"]
    with run_application(voted.old, voted.balancer, voted.consortium.genesis) as application:
        assert application.look_up(DATASET, purpose)["grant_id"] == grant_id
        assert application.look_up(grant_id, purpose)["grant_id"] == grant_id


@pytest.mark.parametrize("name", READABLE_PROOFS)
def test_old_verifiers_accept_proofs_that_use_nothing_new(voted: Upgrade, name: str) -> None:
    voted.assert_verdict(voted.old, voted.path(name), "valid")


@pytest.mark.parametrize("name", NEWER_PROOFS)
def test_old_verifiers_say_that_other_proofs_are_newer(voted: Upgrade, name: str) -> None:
    voted.assert_verdict(voted.old, voted.path(name), "newer")


@pytest.mark.parametrize("name", READABLE_PROOFS + NEWER_PROOFS)
def test_old_verifiers_say_that_forgeries_are_invalid(voted: Upgrade, name: str) -> None:
    voted.assert_verdict(voted.old, write_forgery(voted.path(name)), "invalid")


@pytest.mark.parametrize("name", READABLE_PROOFS + NEWER_PROOFS)
def test_new_verifiers_accept_all_proofs(voted: Upgrade, name: str) -> None:
    voted.assert_verdict(voted.new, voted.path(name), "valid")


@pytest.mark.parametrize("command", ["verify", "sync"])
def test_old_auditor_asks_for_an_upgrade_without_a_finding(voted: Upgrade, command: str) -> None:
    options = ("--mirror", voted.path("mirror")) if command == "sync" else ()
    exit_code, output = voted.audit(voted.old, command, *options)
    assert exit_code == 5, output
    report = json.loads(output)
    assert (list(report), report["error"]["code"]) == (["error"], "newer-version")
    assert not list(voted.path("mirror").glob("evidence/*"))


@pytest.mark.parametrize("name", ["old", *NEW_TERMS])
def test_old_command_warns_of_terms_that_it_cannot_show(voted: Upgrade, name: str) -> None:
    node = voted.consortium[PROVIDER]
    options = ("--url", node.url, "--token", node.tokens["steward"])
    shown = voted.old.run("concordat", "grant", "show", voted.grant_ids[name], *options)
    assert shown.returncode in (0, 5), shown.stderr
    assert ("newer version" in " ".join((shown.stdout + shown.stderr).split())) == (name != "old")


def test_node_that_is_restored_from_an_old_backup_serves(restored: Upgrade) -> None:
    restored.assert_in_vault(SECOND_PROVIDER, restored.serve_from(SECOND_PROVIDER))
    restored.assert_in_vault(SECOND_PROVIDER, restored.backed_up_lookups)


def test_new_auditor_continues_the_old_mirror(restored: Upgrade) -> None:
    exit_code, output = restored.audit(restored.new, "sync", "--mirror", restored.path("mirror"))
    assert exit_code == 0, output


def test_no_lookup_has_failed(restored: Upgrade, capsys: pytest.CaptureFixture[str]) -> None:
    load = restored.load
    load.wait_for_more()
    load.close()
    with capsys.disabled():
        print(f"\n{len(load.served)} lookups during the upgrade, {len(load.failures)} failed")
    assert load.failures == []


def test_new_auditor_verifies_each_store_from_genesis(restored: Upgrade) -> None:
    consortium = restored.consortium
    restored.load.close()
    consortium.close()
    for node in consortium.departments.values():
        arguments = (node.folder / "data", "--genesis", consortium.genesis, "--no-state")
        restored.new.check_output("concordat", "audit", "verify", "--level=full", *arguments)
