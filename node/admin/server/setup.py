"""The validation of a node's set-up, for start, reload, `check`, `doctor` and the Helm chart.

It loads everything with the node's own functions, and contacts no other system. A source whose
data cannot be read is not a set-up error, because consensus needs the node's vote.
"""

import errno
import os
import tempfile
from contextlib import closing, suppress
from pathlib import Path

from common.paths import path_exists
from node.config import SECRET_SETTINGS, Config, load_hosted_config, parse_address
from node.errors import ConfigInvalid, IdentityInvalid, Unavailable
from node.gateway.exchange import vault
from node.gateway.exchange.consumer import idempotency_store
from node.gateway.exchange.external import bulk_journal
from node.gateway.sources.config import load_sources
from node.outbound.http import Outgoing
from node.replication.credentials.identity import is_hosted, load_genesis, load_identity
from node.replication.replica.chain import Chain
from node.replication.replica.errors import StoreCorrupt
from node.replication.replica.nonce_filter import NonceFilter
from node.replication.replica.write_buffer import WriteBuffer
from node.replication.runtime.node import check_membership
from node.replication.storage.kv_store import KeyValueStore
from node.replication.storage.leveldb import LedgerStore, copy_database
from node.replication.sync.trust_anchor import load_anchor
from node.system.files import check_private, check_writable
from node.system.listener import bind
from node.web.health.checks import HealthCheck, catch_as_failed_check, check_directories, check_keys
from node.web.tls_certificate import HttpCertificate
from node.web.tokens import TokenStore


def find_setup_errors(config: Config, *, is_stopped: bool = False) -> list[HealthCheck]:
    """Return a failed check for each reason why a node cannot run as this process's user. Blocking.

    Args:
        is_stopped: Also require free ports, and open a copy of each store. A node that is starting
            or running opens the real ones.
    """
    errors: list[HealthCheck] = []
    departments = [config]
    with catch_as_failed_check("configuration", errors):
        departments += [load_hosted_config(config, name) for name in config.hosted_departments]
    with catch_as_failed_check("certificate", errors):
        HttpCertificate(config)
    with catch_as_failed_check("keys", errors):
        check_keys(config)
        load_anchor(config, load_genesis(config.path(config.node.genesis)))
        for hosted in departments[1:]:
            load_identity(hosted.path(hosted.node.keys))
    for each in departments:
        with catch_as_failed_check("disk", errors):
            _validate_directories(each)
        with catch_as_failed_check("tokens", errors):
            TokenStore(each.base / each.node.tokens).all()
        with catch_as_failed_check("configuration", errors):
            for setting in SECRET_SETTINGS:
                each.read_secret(setting)
            outgoing = Outgoing.from_config(each)
            with catch_as_failed_check("sources", errors):
                load_sources(each.sources, each.base, file=each.file, outgoing=outgoing).close()
    if not is_hosted(config):
        with catch_as_failed_check("address", errors):
            _validate_addresses(config, is_stopped=is_stopped)
    if is_stopped and not errors:
        with catch_as_failed_check("store", errors):
            _validate_stores(config, departments)
    return errors


def validate_setup(config: Config, *, is_stopped: bool = False) -> None:
    """Raise `ConfigInvalid` with the first result of `find_setup_errors`, if there is one."""
    if errors := find_setup_errors(config, is_stopped=is_stopped):
        raise ConfigInvalid(errors[0].text, remedy=errors[0].remedy)


def _validate_directories(config: Config) -> None:
    try:
        tempfile.gettempdir()  # TLS and file sources need one
    except OSError:
        raise Unavailable(
            "no writable temporary directory was found",
            remedy="Set PrivateTmp=yes in the systemd unit, or set TMPDIR to a writable directory.",
        ) from None
    check_directories(config)
    keys, data, spool = map(config.path, (config.node.keys, config.node.data, config.node.spool))
    for path in (keys, data, spool):
        check_writable(next(each for each in (path, *path.parents) if path_exists(each)))
    if path_exists(keys / "watermark"):
        check_private(keys / "watermark", IdentityInvalid)
        check_writable(keys / "watermark")
    for top in (data, spool):
        for parent, directories, files in os.walk(top):
            # Root owns these on a mount point, and during a backup.
            directories[:] = set(directories) - {"lost+found", "backup"}
            for name in (*directories, *files):
                check_writable(top / parent / name)


def _validate_addresses(config: Config, *, is_stopped: bool) -> None:
    http = parse_address("http.listen", config.http.listen)
    rpc = parse_address("rpc.listen", config.rpc.listen)
    hosts = {http[0], rpc[0]}
    if http[1] == rpc[1] != 0 and (len(hosts) == 1 or hosts & {"0.0.0.0", "::"}):  # noqa: S104
        raise ConfigInvalid("http.listen and rpc.listen have the same port")
    for clients, section, address in (("applications", "http", http), ("peers", "rpc", rpc)):
        try:
            bind(clients, *address, setting=f"{section}.listen").close()
        except Unavailable as error:
            # A running node has the port itself, and may have the capability to bind a low one.
            reason = getattr(error.__cause__, "errno", None)
            if is_stopped or reason not in (errno.EADDRINUSE, errno.EACCES):
                raise


def _validate_stores(config: Config, departments: list[Config]) -> None:
    node_id = load_identity(config.path(config.node.keys)).node_id
    genesis = load_genesis(config.path(config.node.genesis))
    with (
        copy_database(config.path(config.node.data), corruption_remedy=StoreCorrupt.remedy) as copy,
        closing(LedgerStore(copy)) as store,
    ):
        buffer = WriteBuffer(store, last_batch_number=store.batch_number)
        nonces = NonceFilter(store, size_bytes=1)
        chain = Chain(genesis, buffer, nonces=nonces, dirty_pages_max=1)
        check_membership(config, node_id, chain.view)
    for each in departments:
        spool = each.path(each.node.spool)
        _validate_store(spool / "vault", vault.VERSION, vault.CORRUPTION_REMEDY)
        _validate_store(spool / "bulk", bulk_journal.VERSION, bulk_journal.CORRUPTION_REMEDY)
        with suppress(StoreCorrupt):  # the node then replaces it
            _validate_store(spool / "retained", idempotency_store.VERSION, "")


def _validate_store(path: Path, version: int, corruption_remedy: str) -> None:
    with copy_database(path, corruption_remedy=corruption_remedy) as copy:
        KeyValueStore(copy, version=version, corruption_remedy=corruption_remedy).close()
