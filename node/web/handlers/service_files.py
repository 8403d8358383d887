"""Passes the OpenAPI or WSDL file of a service from the provider's node to any member.

The ledger has only the file's digest, because such files are often larger than a document may be.
Both nodes apply `select_published`: the provider's so that it discloses nothing else, and the
consumer's because it does not trust the provider's, which may also be of an older version.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator
from pathlib import Path

from contracts.catalogue import Dataset, get_dataset
from contracts.consortium import list_serving_nodes
from contracts.resident_number import get_patterns
from contracts.services import Service
from node.gateway.drafting.published_files import FileWithheld, select_published
from node.gateway.sources.service import DESCRIPTION_BYTES_MAX, ServiceSource
from node.replication.peers.rpc import (
    TRANSFER_BYTES_PER_S_MIN,
    PeerUnavailable,
    RpcError,
    method_name_at,
    read_response,
)
from node.replication.runtime.lifecycle import Lifecycle
from node.replication.runtime.node import Node
from node.system.threads import in_thread
from node.web.handlers.context import DepartmentContext
from node.web.handlers.downloads import Download
from node.web.handlers.problems import Problem
from node.web.handlers.scope import check_scope
from node.web.tokens import Token

SERVICE_FILE_METHOD = "service-file"


CHUNK_BYTES = 256 * 1024

FETCH_TIMEOUT_S = 20.0
"""Maximum time without progress while one of the provider's nodes sends the file."""

_MISMATCH = "the description file on the provider's node is not the published one"


async def read_configured_file(department: DepartmentContext, name: str) -> bytes | None:
    """Return the file that node.toml names for a service, or None if it has no such service.

    Raises:
        OSError: The file cannot be read.
    """
    source = (await department.sources_after_reload()).for_dataset(name)
    if not isinstance(source, ServiceSource):
        return None
    return await in_thread(_read_file, source.description_path)


def _read_file(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(DESCRIPTION_BYTES_MAX + 1)


async def _require_published(node: Node, data: bytes, dataset: Dataset) -> bytes:
    try:
        published = await in_thread(select_published, data, dataset, get_patterns(node.view()))
    except FileWithheld as error:
        raise RpcError("source-failed", str(error)) from None
    if published is None:
        raise RpcError("source-failed", _MISMATCH)
    return published


class ServiceFileServer:
    """Serves a department's files, one at a time to each peer."""

    def __init__(self, department: DepartmentContext) -> None:
        self._department = department
        self._locks: defaultdict[bytes, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def serve(self, sender: bytes, body: bytes) -> AsyncIterator[bytes]:
        """Handle `SERVICE_FILE_METHOD`, whose body is the name of a dataset."""
        department = self._department
        name = body.decode("latin-1")
        async with self._locks[sender]:
            try:
                data = await read_configured_file(department, name)
            except OSError:
                raise RpcError("source-failed", "the description file cannot be read") from None
            dataset = None
            if data is not None:
                dataset = get_dataset(department.node.view(), department.name, name)
            if data is None or dataset is None:
                raise RpcError("no-source", "the provider's node has no source for this service")
            data = await _require_published(department.node, data, dataset)
            for start in range(0, len(data), CHUNK_BYTES):
                yield data[start : start + CHUNK_BYTES]


async def fetch_service_file(node: Node, dataset: Dataset) -> bytes:
    """Return a service's file from the first of the provider's nodes that has the published one.

    Raises:
        RpcError: No node has it. The detail is the first reason.
        PeerUnavailable: No node can be reached.
    """
    view = node.view()
    network = node.network
    errors = []
    assert network is not None, "a running node has a network"
    for node_id in list_serving_nodes(view, dataset.publisher):
        method = method_name_at(view, node_id, SERVICE_FILE_METHOD, dataset.publisher)
        chunks = network.call(
            node_id, method, dataset.offer.name.encode(), timeout_s=FETCH_TIMEOUT_S, dedicated=True
        )
        try:
            async with asyncio.timeout(DESCRIPTION_BYTES_MAX / TRANSFER_BYTES_PER_S_MIN):
                data = await read_response(chunks, DESCRIPTION_BYTES_MAX)
            return await _require_published(node, data, dataset)
        except RpcError as error:
            errors.append(error)
        except PeerUnavailable, TimeoutError:
            continue
    if errors:
        raise errors[0]
    raise PeerUnavailable(f"no node of {dataset.publisher} can be reached")


async def get_description_file(
    department: DepartmentContext, token: Token, publisher: str, name: str
) -> Download:
    """Download a service's OpenAPI or WSDL file from its provider, verified against the ledger."""
    check_scope(token, f"{publisher}/{name}")
    entry = get_dataset(department.node.view(), publisher, name)
    if entry is None or entry.service is None:
        raise Problem("not-found", f"there is no service {publisher}/{name}")
    try:
        data = await fetch_service_file(department.node, entry)
    except RpcError as error:
        raise Problem("source-failed", f"{publisher}: {error.detail}") from None
    except PeerUnavailable as error:
        raise Problem("department-unavailable", str(error)) from None
    return Download(data, "application/octet-stream", get_file_name(name, entry.service, data))


def get_file_name(name: str, service: Service, data: bytes) -> str:
    """Return a name for a service's OpenAPI or WSDL file."""
    if service.protocol == "soap":
        return f"{name}.wsdl"
    suffix = "json" if data[:100].lstrip().startswith(b"{") else "yaml"
    return f"{name}.{suffix}"


def set_up_service_files(lifecycle: Lifecycle, department: DepartmentContext) -> None:
    """Serve the descriptions of a department's services to other nodes."""
    server = ServiceFileServer(department)
    lifecycle.add_rpc_handlers({SERVICE_FILE_METHOD: server.serve}, department=department.name)
