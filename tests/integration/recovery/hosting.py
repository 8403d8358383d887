"""Adds a hosted department to a pair of nodes."""

import json
from pathlib import Path
from shutil import copy, copytree

from support.in_process_cluster import get_recovery_key
from support.node_pair import Pair, catch_up, pass_proposal

from contracts.keys import KeyAdd
from contracts.membership import AdmitDepartment
from ledger.genesis import RecordKey
from node.admin.init import enrol_without_node, init_hosted_department
from node.admin.server.wiring import _create_signers
from node.config import load_config
from node.replication.credentials.identity import load_identity
from node.replication.credentials.record_signer import UnsignedRecord
from node.replication.replica.ports import Accepted


async def host_transport(pair: Pair, folder: Path) -> None:
    """Admit a department, authorize the provider to host it, and prepare a second directory."""
    host = pair.provider
    enrolment = enrol_without_node(
        folder / "offline",
        department="transport",
        title="Transport",
        join=host.node.genesis,
        recovery=get_recovery_key("transport"),
    )
    await pass_proposal(pair, AdmitDepartment(enrolment.signed()))
    await catch_up(pair)
    path = init_hosted_department(folder / "lost", enrolment, host=host.config)
    init_hosted_department(folder / "transport", enrolment, host=host.config)
    fields = json.loads(path.read_text())
    key = RecordKey(bytes.fromhex(fields["key"]), fields["holder"])
    body = KeyAdd(key, bytes.fromhex(fields["signature"]), host.name)
    copytree(folder / "lost/keys", folder / "signer")
    copy(folder / "offline/keys/record.key", folder / "signer")
    hosted = load_config(folder / "lost/node.toml")
    signer, _ = _create_signers(host.node, hosted, load_identity(folder / "signer"))
    record = signer.build(UnsignedRecord("key.add", body, "delegate")).to_bytes()
    assert isinstance(await host.node.submit(record, wait="certified", timeout_s=20), Accepted)
