"""Two nodes each for a consumer and a provider, a fifth node as the only voter, and a service."""

from pathlib import Path

import msgspec

from contracts.services import SubjectLocator
from support import services
from support.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster

CONSUMERS, PROVIDERS, VOTER = ("desk", "desk-2"), ("registry", "registry-2"), "voter"
NOTICES = "/persons/SYN-0007/notices"

_NOTICE = services.OPERATIONS[0]
OPERATIONS = (
    _NOTICE,
    msgspec.structs.replace(
        _NOTICE,
        name="register_birth",
        path="/persons/{id}/births",
        response_subjects=(SubjectLocator("json", "$.id"),),
    ),
    msgspec.structs.replace(_NOTICE, name="set_name", path="/persons/{id}/name", idempotent=True),
)
NAMES = tuple(operation.name for operation in OPERATIONS)
DESCRIPTION = services.describe_service(
    msgspec.structs.replace(services.SERVICE, operations=OPERATIONS)
)


def create_write_cluster(folder: Path, service: services.RegistryService) -> Cluster:
    """Bootstrap the cluster, with the service configured at both of the provider's nodes."""
    cluster = Cluster(folder, {name: name for name in (*CONSUMERS, *PROVIDERS, VOTER)})
    second_nodes = {"desk-2": "desk", "registry-2": "registry"}
    bootstrap_cluster(cluster, voters={VOTER}, second_nodes=second_nodes)
    for name in PROVIDERS:
        service.configure(cluster[name].folder)
    return cluster
