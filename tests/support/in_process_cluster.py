"""Foundation of a cluster in this process, with the same files as from `Cluster.found`.

The command line starts some thirty processes, one after the other, to found a cluster. The
demonstration and `tests/integration/test_governing.py` test that. Other tests found a cluster here,
which takes a moment.
"""

import time
from collections.abc import Collection, Mapping, Sequence
from functools import cache
from hashlib import sha256
from pathlib import Path
from shutil import copy

import msgspec
from demo.cluster import Cluster

from ledger.codec import encode
from ledger.genesis import EnrolledDepartment, FounderSignature, Genesis, GenesisFile, Setting
from ledger.statements import genesis_statement
from node.admin.init import init_node
from node.admin.recovery_key import RecoveryKey
from node.config import Config, load_config
from node.credentials.identity import load_identity
from node.credentials.tokens import Tokens

DAY_MS = 86_400_000
ROLES = ("app", "steward", "auditor", "operator", "delegate")


def found_here(
    cluster: Cluster,
    settings: Sequence[Setting] = (),
    *,
    voters: int | Collection[str] | None = None,
    seconds: Mapping[str, str] | None = None,
    token_days: int = 1,
    created_ms: int | None = None,
) -> None:
    """Make keys, configuration, genesis and tokens of every department.

    voters: departments whose nodes vote, or how many, the first by name; all of them if None.
    seconds: names in the cluster that are no departments but second nodes, each with its
    department's name. They have its tokens. token_days: validity of the tokens. created_ms: Unix
    time of the foundation, now if it is None.
    """
    seconds = seconds or {}
    founders: dict[str, EnrolledDepartment] = {}
    for name, department in cluster.departments.items():
        owner = seconds.get(name, name)
        made = init_node(
            department.folder,
            department=owner,
            title=cluster.titles[owner],
            rpc_address=f"{department.host}:{department.rpc_port}",
            rpc_listen=f"{department.host}:{department.rpc_port}",
            http_listen=f"{department.host}:{department.http_port}",
            recovery=recovery_of(name),
        ).enrolment.department
        if owner in founders:
            first = founders[owner]
            keys, nodes = first.record_keys + made.record_keys, first.nodes + made.nodes
            made = msgspec.structs.replace(first, record_keys=keys, nodes=nodes)
        founders[owner] = made
    now_ms = time.time_ns() // 1_000_000
    enrolled = sorted(founders.values(), key=lambda entry: entry.department)
    if isinstance(voters, Collection):
        voting = [entry for entry in enrolled if entry.department in voters]
    else:
        voting = enrolled[:voters]
    genesis = Genesis(
        version=1,
        title="A city's departments",
        created_ms=now_ms if created_ms is None else created_ms,
        departments=tuple(enrolled),
        voters=tuple(sorted(entry.nodes[0].node_id for entry in voting)),
        settings=tuple(sorted(settings, key=lambda entry: entry.name)),
    )
    data = encode(genesis)
    statement = genesis_statement(sha256(data).digest())
    signatures = []
    for entry in enrolled:
        identity = load_identity(cluster[entry.department].folder / "keys")
        key, signature = identity.record_key, identity.sign_record(statement)
        signatures.append(FounderSignature(entry.department, key, signature))
    file = GenesisFile(genesis, data, tuple(signatures)).to_json()
    cluster.genesis.write_bytes(file)
    for name, department in cluster.departments.items():
        (department.folder / "genesis.json").write_bytes(file)
        if name in seconds:
            first_node = cluster[seconds[name]]
            copy(first_node.folder / "tokens.json", department.folder)
            department.tokens |= first_node.tokens
            continue
        tokens = Tokens(department.folder / "tokens.json")
        for role in ROLES:
            department.tokens[role] = tokens.add(
                name=f"demo-{role}", role=role, expires_at_ms=now_ms + token_days * DAY_MS
            )


@cache
def recovery_of(name: str) -> RecoveryKey:
    """Return the recovery key of a department, which is the same throughout this process."""
    return RecoveryKey.generate()


def founded(folder: Path) -> Path:
    """Found a consortium with one node. Returns its folder."""
    folder.mkdir(exist_ok=True)
    made = Cluster(folder, {"housing": "Housing Bureau"})
    found_here(made)
    return made["housing"].folder


def with_tls(folder: Path, certificate: bytes, key: bytes) -> Config:
    """Make a configuration with this TLS certificate and key for apps."""
    (folder / "apps.pem").write_bytes(certificate)
    (folder / "apps.key").write_bytes(key)
    text = '[node]\ndepartment = "housing"\n[http]\n'
    (folder / "node.toml").write_text(
        text + 'tls_certificate = "apps.pem"\ntls_key = "apps.key"\n', encoding="utf-8"
    )
    return load_config(folder / "node.toml")
