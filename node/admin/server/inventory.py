"""Compares what the ledger says about a department with what its node has.

A restore leaves most such differences, but they are reported whatever their cause. They only warn,
because the node works otherwise. Indexes, openings, consents, the fields of sources and the node's
own key and backup have their checks in `node.web.health`.
"""

import asyncio
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from shlex import quote

from common.bounded_files import read_file
from contracts import consortium
from contracts.catalogue import ACCESS_LOG_DATASET, Dataset, get_dataset
from contracts.dataset_lifecycle import is_offered
from contracts.grants import find_grant_usability_refusal
from contracts.resident_number import get_patterns
from ledger.types import NodeId
from node.admin.server.audit_log import LostChanges
from node.errors import LocalizedText
from node.gateway.drafting.published_files import FileWithheld, select_published
from node.gateway.drafting.references import DESCRIPTION_FILE
from node.gateway.sources.service import ServiceSource
from node.replication.credentials.identity import OFFLINE_KEY_HOLDER
from node.replication.runtime.lifecycle import Lifecycle
from node.system.periodic import run_periodically
from node.system.threads import in_thread
from node.web.handlers.context import DepartmentContext
from node.web.health.checks import HealthCheck, catch_as_failed_check, check_backup, format_names
from node.web.health.runtime_checks import HealthResponse

INTERVAL_S = 60.0
"""Time between comparisons. `concordat-node doctor` starts one of its own."""


def set_up_inventory(lifecycle: Lifecycle, owner: DepartmentContext) -> None:
    """Add the comparison to the health checks of the node that `owner` runs."""
    node, health = owner.node, owner.health
    lost_changes = [LostChanges(department) for department in owner.departments]

    async def compare() -> None:
        member = consortium.get_member(node.view(), owner.name)
        if not node.follows_ledger or member is None or node.identity.node_id not in member.nodes:
            return  # an old state would give wrong advice, such as to revoke the wrong key
        siblings = [each for each in member.nodes if each != node.identity.node_id]
        responses = await asyncio.gather(*map(health.query_peer, siblings))
        comparisons = [
            _check_nodes_and_keys(owner, member, dict(zip(siblings, responses, strict=True))),
            _check_replacement_votes(owner),
            _check_hosting(owner),
            *map(_check_datasets, owner.departments),
            *map(_check_applications, owner.departments),
        ]
        checks: list[HealthCheck] = []
        for comparison in comparisons:
            with catch_as_failed_check("department", checks):
                await in_thread(checks.extend, comparison)
        health.inventory_checks = checks  # reading the changes may outlast `doctor`'s timeout
        for each in lost_changes:
            checks.extend(_check_changes(each.department, await each.list_pending()))
        if all(check.name != "department" for check in checks):
            text = LocalizedText("its keys, nodes, datasets and applications match the ledger")
            checks.append(HealthCheck("department", "ok", text))

    health.refreshers.append(compare)
    lifecycle.add_worker(lambda: run_periodically(compare, interval_s=INTERVAL_S))


def _warn(text: str, remedy: str, *, department: str = "") -> HealthCheck:
    return HealthCheck("department", "warning", text, remedy, department=department)


def _check_nodes_and_keys(
    owner: DepartmentContext,
    member: consortium.Member,
    siblings: Mapping[NodeId, HealthResponse | None],
) -> Iterator[HealthCheck]:
    """Report silent nodes or, if there are none, the valid record keys that no node uses.

    The ledger does not say which node has which key, so a silent node could have any of them.
    """
    silent = [node_id for node_id, response in siblings.items() if response is None]
    for node_id in silent:
        text = LocalizedText(
            "the ledger also lists the node of %(node)s, which cannot be reached",
            node=owner.health.describe_node(node_id),
        )
        remedy = LocalizedText(
            "Start or restore it. If it is lost for good, your delegate removes it from the voters "
            "and runs `concordat consortium propose retire-node %(node)s --reason lost`. Its "
            "record key stays valid: this check then names it.",
            node=node_id.hex()[:16],
        )
        yield _warn(text, remedy)
    if silent:
        return
    in_use = {response.record_key for response in siblings.values() if response is not None}
    in_use.add(owner.node.identity.record_key)
    for key in (*member.record_keys, *([member.host.key] if member.host else [])):
        state = consortium.get_record_key(owner.node.view(), key)
        if key in in_use or state is None or state.holder == OFFLINE_KEY_HOLDER:
            continue
        text = LocalizedText(
            "the record key %(key)s can sign for %(who)s, but none of its nodes uses it",
            key=key.hex()[:16],
            who=owner.name,
        )
        remedy = LocalizedText(
            "If it was lost or replaced, your delegate runs `concordat consortium revoke-key "
            "%(key)s --reason replaced`. If it is a node's next key, stop that node and run "
            "`concordat-node record-key use`.",
            key=key.hex()[:16],
        )
        yield _warn(text, remedy)


def _check_replacement_votes(owner: DepartmentContext) -> Iterator[HealthCheck]:
    """Report a node that replaced a voter without its vote, until the voters change again."""
    view, node_id = owner.node.view(), owner.node.identity.node_id
    state = consortium.get_node(view, node_id)
    if state is None or not state.since_height:
        return
    before = set(view.read_block_header(state.since_height).voters.voters)
    target = set(consortium.get_target_voters(view))
    vacated = [consortium.get_node(view, voter) for voter in before - target]
    is_replacement = any(each and each.retired_height == state.since_height for each in vacated)
    if is_replacement and target < before:
        remedy = LocalizedText(
            "Your delegate runs `concordat consortium propose change-voters --join %(node)s "
            "--reason restored`.",
            node=node_id.hex()[:16],
        )
        yield _warn(LocalizedText("this node has replaced a voter, but does not vote"), remedy)


def _check_hosting(owner: DepartmentContext) -> Iterator[HealthCheck]:
    """Report hosted departments that are missing, or lack a valid key or a backup."""
    view = owner.node.view()
    served = {each.name for each in owner.hosted_departments}
    for name, member in view.read_members().items():
        is_hosted_here = member.host is not None and member.host.department == owner.name
        if is_hosted_here and member.status != "retired" and name not in served:
            text = LocalizedText("this node should host %(who)s, but does not", who=name)
            remedy = LocalizedText(
                "Run `concordat-node restore BACKUP hosted/%(who)s` or, without a backup, "
                "`concordat-node host ENROLMENT hosted/%(who)s`. Add the directory to "
                "[hosted_departments], and restart the node.",
                who=name,
            )
            yield _warn(text, remedy)
    for hosted in owner.hosted_departments:
        if consortium.is_retired(view, hosted.name):
            text = LocalizedText("%(who)s is retired, but still set up here", who=hosted.name)
            remedy = LocalizedText(
                "Remove it from [hosted_departments], restart the node, and delete %(path)s.",
                path=hosted.config.base,
            )
            yield _warn(text, remedy)
            continue
        key_owner = consortium.department_of_key(view, hosted.signer.identity.record_key)
        refusal = consortium.find_access_log_refusal(view, hosted.name)
        may_add_key = refusal is None or refusal.code != "department-suspended"
        if key_owner != hosted.name and may_add_key:
            text = LocalizedText("%(who)s has not authorized this node's key", who=hosted.name)
            remedy = LocalizedText(
                "Run `concordat-node record-key new --hosted-department %(who)s`. That department "
                "runs `concordat consortium add-key record-key.json --host %(host)s --keys KEYS`, "
                "which revokes the previous key. Then stop this node, and run `concordat-node "
                "record-key use --hosted-department %(who)s`.",
                who=hosted.name,
                host=owner.name,
            )
            yield _warn(text, remedy)
        backup = check_backup(hosted.config, owner.node.clock.now_ms())
        if backup.state != "ok":
            text = LocalizedText("%(who)s: %(problem)s", who=hosted.name, problem=backup.text)
            yield replace(backup, text=text, department=hosted.name)


def _check_datasets(department: DepartmentContext) -> Iterator[HealthCheck]:
    """Report offered datasets without a source, and services whose description is not served."""
    view, missing = department.node.view(), []
    for dataset in view.datasets(department.name):
        name, offer = f"{department.name}/{dataset.offer.name}", dataset.offer
        is_served = is_offered(view, dataset) and offer.delivery == "nodes"
        if not is_served or offer.name == ACCESS_LOG_DATASET:
            continue
        source = department.sources.for_dataset(offer.name)
        if source is None:
            missing.append(name)
        elif dataset.service is not None and isinstance(source, ServiceSource):
            with suppress(OSError):  # the `sources` check reports it
                yield from _check_description(department, dataset, source.description_path)
    if missing:
        text = LocalizedText(
            "published, but without a source on this node: %(names)s", names=format_names(missing)
        )
        remedy = LocalizedText(
            "Add each to [sources] in %(file)s (see docs/reference/sources.md), and run `systemctl "
            "reload concordat`. If one is no longer offered, your steward runs `concordat dataset "
            "withdraw`.",
            file=department.config.file,
        )
        yield _warn(text, remedy, department=department.name)


def _check_description(
    department: DepartmentContext, dataset: Dataset, path: Path
) -> Iterator[HealthCheck]:
    name = f"{department.name}/{dataset.offer.name}"
    try:
        patterns = get_patterns(department.node.view())
        if select_published(read_file(path, DESCRIPTION_FILE), dataset, patterns) is not None:
            return
        text = LocalizedText(
            "%(file)s is not the published description of %(name)s", file=path, name=name
        )
        remedy = LocalizedText(
            "Put the published file back, or publish this one with `concordat dataset add-service`."
        )
    except FileWithheld:
        text = LocalizedText(
            "the description of %(name)s is not served, because it may reveal credentials, "
            "examples about people or omitted operations",
            name=name,
        )
        remedy = LocalizedText(
            "Your steward runs `concordat dataset add-service %(file)s --name %(name)s --config "
            "%(config)s`, which publishes it without them. Change any credentials in the file: "
            "members may have downloaded it.",
            file=quote(str(path)),
            name=dataset.offer.name,
            config=quote(str(department.config.file)),
        )
    yield _warn(text, remedy, department=department.name)


def _check_applications(department: DepartmentContext) -> Iterator[HealthCheck]:
    """Report the applications that have a valid grant, but no token."""
    view, now_ms = department.node.view(), department.node.ledger_clock.now_ms()
    granted: set[str] = set()
    for grant in view.iter_application_grants(department.name):
        dataset = get_dataset(view, grant.request.provider, grant.request.dataset)
        is_served = dataset is not None and dataset.offer.delivery == "nodes"
        if is_served and find_grant_usability_refusal(view, grant, time_ms=now_ms) is None:
            granted.update(grant.request.applications)
    missing = sorted(granted - department.tokens.list_applications())
    if missing:
        text = LocalizedText(
            "applications of %(who)s have a grant, but no token: %(names)s",
            who=department.name,
            names=format_names(missing),
        )
        remedy = LocalizedText(
            "Run `concordat-node token add %(name)s --role app --config %(file)s`, or have your "
            "steward remove the application from its grants.",
            name=quote(missing[0]),
            file=quote(str(department.config.file)),
        )
        yield _warn(text, remedy, department=department.name)


def _check_changes(department: DepartmentContext, changes: list[str]) -> Iterator[HealthCheck]:
    if changes:
        text = LocalizedText(
            "%(who)s logged changes after the backup that was restored: %(names)s",
            who=department.name,
            names=", ".join(changes),
        )
        remedy = LocalizedText(
            "Repeat these changes, and then create a backup. If `token list` still shows a removed "
            "token, run `concordat-node token revoke NAME --config %(file)s`. Renew a changed one "
            "with `token rotate` or `token add`.",
            file=quote(str(department.config.file)),
        )
        yield _warn(text, remedy, department=department.name)
