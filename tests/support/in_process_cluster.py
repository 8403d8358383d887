"""Bootstraps a cluster in this process, writing the same files as `Cluster.bootstrap`.

Founding a cluster through the CLI runs about thirty processes in sequence. The demo and
`tests/integration/consortium/test_governance.py` cover that path; other tests use this much faster
one.
"""

import time
from collections.abc import Collection, Mapping, Sequence
from functools import cache
from hashlib import sha256
from pathlib import Path
from shutil import copy

import msgspec

from contracts.consortium import RULES_SUPPORTED
from ledger.codec import encode
from ledger.genesis import (
    EnrolledDepartment,
    FounderSignature,
    Genesis,
    GenesisFile,
    ResidentNumber,
    Setting,
)
from ledger.statements import genesis_statement
from node.admin.init import init_node
from node.admin.recovery_key import RecoveryKey
from node.config import Config, load_config
from node.replication.credentials.identity import load_identity
from node.replication.credentials.pkcs11 import Pkcs11Uri
from node.web.tokens import TokenStore
from support.cluster import CHINESE_TITLES, Cluster
from support.identifiers import RESIDENT_NUMBER

DAY_MS = 86_400_000
ROLES = ("app", "steward", "auditor", "dpo", "operator", "delegate", "reporter")


def bootstrap_cluster(
    cluster: Cluster,
    settings: Sequence[Setting] = (),
    *,
    voters: int | Collection[str] | None = None,
    second_nodes: Mapping[str, str] | None = None,
    token_days: int = 90,
    created_ms: int | None = None,
    pkcs11: Mapping[str, Pkcs11Uri] | None = None,
    resident_number: ResidentNumber = RESIDENT_NUMBER,
) -> None:
    """Create the keys, configuration, genesis and tokens of every department.

    Args:
        voters: The departments whose nodes vote, or their number (the first ones by name). None
            means all.
        second_nodes: Maps each cluster entry that is a department's second node to that department.
            Both nodes get the same tokens.
        token_days: Lifetime of the tokens.
        created_ms: Genesis timestamp in Unix time. Defaults to now.
        pkcs11: The PKCS#11 tokens of the nodes that have one.
    """
    second_nodes = second_nodes or {}
    founders: dict[str, EnrolledDepartment] = {}
    for name, department in cluster.departments.items():
        owner = second_nodes.get(name, name)
        chinese = CHINESE_TITLES.get(cluster.titles[owner])
        founder = init_node(
            department.folder,
            department=owner,
            title=cluster.titles[owner],
            translations=(("zh-Hans", chinese),) if chinese else (),
            rpc_address=f"{department.host}:{department.rpc_port}",
            rpc_listen=f"{department.host}:{department.rpc_port}",
            http_listen=f"{department.host}:{department.http_port}",
            recovery=get_recovery_key(name),
            token=(pkcs11 or {}).get(name),
        ).enrolment.department
        if owner in founders:
            first = founders[owner]
            keys, nodes = first.record_keys + founder.record_keys, first.nodes + founder.nodes
            founder = msgspec.structs.replace(first, record_keys=keys, nodes=nodes)
        founders[owner] = founder
    now_ms = time.time_ns() // 1_000_000
    enrolled = sorted(founders.values(), key=lambda entry: entry.department)
    if isinstance(voters, Collection):
        voting = [entry for entry in enrolled if entry.department in voters]
    else:
        voting = enrolled[:voters]
    if all(setting.name != "rules" for setting in settings):
        settings = (*settings, Setting("rules", RULES_SUPPORTED))
    genesis = Genesis(
        version=1,
        title="Example City",
        created_ms=now_ms if created_ms is None else created_ms,
        departments=tuple(enrolled),
        voters=tuple(sorted(entry.nodes[0].node_id for entry in voting)),
        settings=tuple(sorted(settings, key=lambda entry: entry.name)),
        resident_number=resident_number,
    )
    genesis_bytes = encode(genesis)
    statement = genesis_statement(sha256(genesis_bytes).digest())
    signatures = []
    for entry in enrolled:
        identity = load_identity(cluster[entry.department].folder / "keys")
        key, signature = identity.record_key, identity.sign_record(statement)
        signatures.append(FounderSignature(entry.department, key, signature))
    genesis_json = GenesisFile(genesis, genesis_bytes, tuple(signatures)).to_json()
    cluster.genesis.write_bytes(genesis_json)
    for name, department in cluster.departments.items():
        (department.folder / "genesis.json").write_bytes(genesis_json)
        if name in second_nodes:
            first_node = cluster[second_nodes[name]]
            copy(first_node.folder / "tokens.json", department.folder)
            department.tokens |= first_node.tokens
            continue
        tokens = TokenStore(department.folder / "tokens.json")
        for role in ROLES:
            department.tokens[role] = tokens.add(
                name=f"demo-{role}", role=role, expires_at_ms=now_ms + token_days * DAY_MS
            )


@cache
def get_recovery_key(name: str) -> RecoveryKey:
    """Return a department's recovery key, generated once per process."""
    return RecoveryKey.generate()


def bootstrap_single_node(directory: Path) -> Path:
    """Bootstrap a single-node consortium and return the node's directory."""
    directory.mkdir(exist_ok=True)
    cluster = Cluster(directory, {"housing": "Housing Bureau"})
    bootstrap_cluster(cluster)
    return cluster["housing"].folder


def write_tls_config(directory: Path, certificate: bytes, key: bytes) -> Config:
    """Write and load a configuration that serves the HTTP API with this TLS certificate and key."""
    (directory / "apps.pem").write_bytes(certificate)
    (directory / "apps.key").write_bytes(key)
    text = '[node]\ndepartment = "housing"\n[http]\n'
    (directory / "node.toml").write_text(
        text + 'tls_certificate = "apps.pem"\ntls_key = "apps.key"\n', encoding="utf-8"
    )
    return load_config(directory / "node.toml")
