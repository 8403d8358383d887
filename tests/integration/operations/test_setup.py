"""Start, reload, `check`, `doctor` and the Helm chart give the same verdict on a node's set-up."""

import asyncio
import os
import re
import runpy
import shutil
import signal
import socket
from collections.abc import Callable, Iterator
from contextlib import chdir, closing
from dataclasses import fields
from pathlib import Path
from typing import Any

import pytest
import tomlkit
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from support import event_loop
from support.minimal_consortium import create_configs, single_node, write_records
from support.node_user import as_node_user, public_directory
from support.paths import PROJECT

from common import leveldb
from ledger import store_keys
from ledger.errors import LedgerError
from ledger.store_keys import STORE_VERSION
from node.admin.doctor import run_checks
from node.admin.server.main import serve
from node.admin.server.reload import hot_reload
from node.admin.server.wiring import run_node
from node.config import SECTIONS, load_config
from node.errors import NodeError
from node.gateway.sources.config import _SCHEMAS
from node.replication.credentials.identity import destroy_keys, mark_keys_disabled
from node.replication.peers.tls import create_certificate
from node.replication.storage.kv_store import VERSION_KEY
from node.web.tls_certificate import HttpCertificate

PREPARE = runpy.run_path(str(PROJECT / "docker/helm/concordat/files/prepare.py"))

URL = "https://127.0.0.1:1"
TLS = {"tls_certificate": "tls.pem", "tls_key": "tls.key"}
API = {"kind": "http", "dataset": "x", "url": URL, "single": True}
CLIENT_TLS = API | {"certificate_file": "tls.pem", "key_file": "tls.key"}
OAUTH = API | {"oauth_token_url": URL, "oauth_client_id": "a"}

FILE_SETTINGS: dict[str, tuple[str, dict[str, Any]]] = {
    "node.genesis": ("genesis.json", {}),
    "node.voters": ("voters.json", {}),
    "node.keys": ("keys", {}),
    "node.data": ("data", {}),
    "node.tokens": ("tokens.json", {}),
    "node.spool": ("spool", {}),
    "http.tls_certificate": ("tls.pem", TLS),
    "http.tls_key": ("tls.key", TLS),
    "console.client_secret_file": ("secret", {}),
    "console.my_data_secret_file": ("secret", {"my_data_issuer": URL}),
    "mail.password_file": ("secret", {}),
    "outgoing.proxy_password_file": ("secret", {"proxy_user": "a"}),
    "outgoing.ca_file": ("tls.pem", {}),
    "hosted_departments.parks": ("parks", {}),
    "sources.token_file": ("secret", API),
    "sources.password_file": ("secret", API | {"username": "a"}),
    "sources.api_key_file": ("secret", API),
    "sources.oauth_client_secret_file": ("secret", OAUTH),
    "sources.oauth_private_key_file": ("oauth.key", OAUTH),
    "sources.certificate_file": ("tls.pem", CLIENT_TLS),
    "sources.key_file": ("tls.key", CLIENT_TLS),
    "sources.ca_file": ("tls.pem", API),
    "sources.proxy_password_file": ("secret", API | {"proxy": URL, "proxy_user": "a"}),
}
"""For each setting that names a file or directory: a valid value, and the settings it needs."""

OPTIONAL = ("node.voters", "node.tokens")


def test_every_setting_that_names_a_file_is_covered() -> None:
    names_file = re.compile(r"_file\b|^(path|directory|(PEM |private |certificate )*file)\b|env:")
    schemas = [*SECTIONS.items(), *(("sources", schema) for schema in _SCHEMAS.values())]
    declared = {
        f"{section}.{entry.name}"
        for section, schema in schemas
        for entry in fields(schema)
        if names_file.search(entry.name) or names_file.search(entry.metadata.get("description", ""))
    }
    # A source's data is no reason to lose the node's vote. See test_node_user.py.
    assert declared - {"sources.path"} == set(FILE_SETTINGS) - {"hosted_departments.parks"}


@pytest.fixture(scope="module")
def template(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory of a node that has run, with a valid file for each setting."""
    base = tmp_path_factory.mktemp("setup")

    async def run() -> None:
        async with single_node(base) as department:
            await write_records(department, 1)

    event_loop.run(run())
    folder = base / "housing"
    create_configs(folder, "parks")
    certificate, key = create_certificate(bytes(32))
    tokens = b'{"version": 1, "tokens": []}'
    files = {"tls.pem": certificate, "tls.key": key, "secret": b"a", "tokens.json": tokens}
    oauth_key = ec.generate_private_key(ec.SECP256R1())
    files["oauth.key"] = oauth_key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    for name, content in files.items():
        (folder / name).write_bytes(content)
        (folder / name).chmod(0o600)
    assert not any(get_verdicts(folder).values())
    return folder


@pytest.fixture
def folder(template: Path) -> Iterator[Path]:
    with public_directory() as base:
        shutil.copytree(template, base / "housing")
        with as_node_user(base):
            yield base / "housing"


def configure(folder: Path, section: str, **settings: Any) -> None:
    document = tomlkit.parse((folder / "node.toml").read_text())
    document.setdefault(section, {}).update({"x": settings} if section == "sources" else settings)
    (folder / "node.toml").write_text(tomlkit.dumps(document))


def start(folder: Path) -> None:
    config = load_config(folder / "node.toml")
    event_loop.run(serve(config, ready=lambda _: os.kill(os.getpid(), signal.SIGTERM)))


def prepare_pod(folder: Path, settings: str = "{}") -> None:
    (folder / "settings.json").write_text(settings)
    PREPARE["prepare"].__globals__["SETTINGS"] = folder / "settings.json"
    with chdir(folder):
        PREPARE["prepare"]()


def get_verdicts(folder: Path) -> dict[str, str]:
    """Return why each entry point refuses a stopped node, or "" if it accepts it."""
    verdicts = {}
    for name, probe_all in (("check", False), ("doctor", True)):
        checks = run_checks(folder / "node.toml", probe_all=probe_all)
        failed = [each.text for each in checks if each.state == "failed" and each.name != "node"]
        verdicts[name] = " ".join(failed)
    for name, run in (("chart", prepare_pod), ("start", start)):
        try:
            run(folder)
            verdicts[name] = ""
        except (NodeError, LedgerError) as error:
            verdicts[name] = str(error)
    return verdicts


async def reload_after(folder: Path, change: Callable[[], object]) -> str:
    """Change the set-up of a running node, and return why the reload fails, or ""."""
    config, sighup = load_config(folder / "node.toml"), asyncio.Event()
    async with (
        run_node(config) as department,
        hot_reload(department, HttpCertificate(config), sighup),
    ):
        change()
        sighup.set()
        while sighup.is_set():
            await asyncio.sleep(0)
        async with department.shared.reload_lock:
            return " ".join(department.node.alarms.get_details("reload-failed"))


def iter_file_faults() -> Iterator[Any]:
    for setting in FILE_SETTINGS:
        for fault in ("unreadable", "missing", "malformed"):
            is_regular = fault == "unreadable" and not setting.startswith("sources.")
            mark = pytest.mark.slow if is_regular else pytest.mark.extended
            yield pytest.param(setting, fault, marks=mark)


@pytest.mark.parametrize(("setting", "fault"), list(iter_file_faults()))
def test_unusable_file_is_refused_everywhere(folder: Path, setting: str, fault: str) -> None:
    section, name = setting.split(".")
    valid, others = FILE_SETTINGS[setting]
    configure(folder, section, **others | {name: valid})
    if fault == "malformed":
        (folder / "faulty").write_bytes(b"\xff")
        (folder / "faulty").chmod(0o600)
    elif fault == "unreadable" and (folder / valid).is_dir():
        shutil.copytree(folder / valid, folder / "faulty").chmod(0)
    elif fault == "unreadable":
        (folder / "faulty").touch(0)

    def change() -> None:
        configure(folder, section, **others | {name: "faulty"})

    verdicts = {"reload": event_loop.run(reload_after(folder, change))} | get_verdicts(folder)
    if fault == "missing" and setting in OPTIONAL:
        assert not any(verdicts.values()), verdicts
        return
    reason = verdicts["start"]
    assert reason and all(reason in verdict for verdict in verdicts.values()), verdicts
    assert not re.search("internal error|disabled", verdicts["doctor"])
    assert fault != "unreadable" or "Permission denied" in reason


def set_store_version(folder: Path, version: int) -> None:
    with closing(leveldb.DB(str(folder / "data"))) as database:
        database.put(store_keys.FORMAT_MARK, store_keys.encode_store_version(version))


def mark_as_newer(store: Path) -> None:
    with closing(leveldb.DB(str(store))) as database:
        database.put(VERSION_KEY, (999).to_bytes(8, "big"))


def retire(folder: Path) -> None:
    mark_keys_disabled(folder / "keys", status="retired", detail="it was retired")
    destroy_keys(folder / "keys")


def share_port(folder: Path) -> None:
    configure(folder, "http", listen=load_config(folder / "node.toml").rpc.listen)


def open_hosted_key(folder: Path) -> None:
    configure(folder, "hosted_departments", parks="parks")
    (folder / "parks/keys/record.key").chmod(0o644)


REFUSALS: dict[str, Callable[[Path], object]] = {
    "did you mean listen": lambda folder: configure(folder, "http", listne=""),
    "did you mean table": lambda folder: configure(folder, "sources", kind="sql", tabel="a"),
    "UNSET is unset": lambda folder: configure(folder, "mail", password_file="env:UNSET"),
    "outgoing.proxy": lambda folder: configure(folder, "outgoing", proxy="ftp://a"),
    "under housing, not parks": lambda folder: configure(folder, "node", department="parks"),
    "for peers on 192.0.2.1:7400": lambda folder: configure(folder, "rpc", listen="192.0.2.1:7400"),
    "the same port": share_port,
    "tokens.json can be read by others": lambda folder: (folder / "tokens.json").chmod(0o644),
    "watermark can be read by others": lambda folder: (folder / "keys/watermark").chmod(0o644),
    "parks/keys/record.key can be read by others": open_hosted_key,
    "it was retired": retire,
    "watermark: Permission denied": lambda folder: (folder / "keys/watermark").chmod(0o400),
    "data/LOCK: Permission denied": lambda folder: (folder / "data/LOCK").chmod(0o400),
    "vault/LOCK: Permission denied": lambda folder: (folder / "spool/vault/LOCK").chmod(0o400),
    "vault is damaged": lambda folder: (folder / "spool/vault/CURRENT").unlink(),
    "vault is from a newer version": lambda folder: mark_as_newer(folder / "spool/vault"),
    "bulk is from a newer version": lambda folder: mark_as_newer(folder / "spool/bulk"),
    "retained is from a newer version": lambda folder: mark_as_newer(folder / "spool/retained"),
    "different ledger": lambda folder: configure(folder, "node", genesis="parks/genesis.json"),
    "store is from an older": lambda folder: set_store_version(folder, STORE_VERSION - 1),
    "store is from a newer": lambda folder: set_store_version(folder, STORE_VERSION + 1),
}


@pytest.mark.slow
@pytest.mark.parametrize("reason", REFUSALS)
def test_whatever_prevents_a_start_is_refused_everywhere(folder: Path, reason: str) -> None:
    REFUSALS[reason](folder)
    verdicts = get_verdicts(folder)
    assert all(reason in verdict for verdict in verdicts.values()), verdicts


@pytest.mark.slow
def test_damage_to_any_database_has_the_same_verdict_everywhere(folder: Path) -> None:
    for current in list(folder.rglob("CURRENT")):
        intact = shutil.copytree(current.parent, folder.parent / "intact")
        current.write_text("nothing")
        verdicts = get_verdicts(folder)
        assert len(set(verdicts.values())) == 1, verdicts
        shutil.rmtree(current.parent)
        intact.rename(current.parent)


@pytest.mark.slow
def test_port_in_use_is_refused_everywhere(folder: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        configure(folder, "http", listen=f"127.0.0.1:{other.getsockname()[1]}")
        verdicts = get_verdicts(folder)
    assert all("already in use" in verdict for verdict in verdicts.values()), verdicts


@pytest.mark.slow
def test_what_a_crash_leaves_behind_is_accepted_everywhere(folder: Path) -> None:
    with max((folder / "data").glob("*.log")).open("ab") as log:
        log.write(b"torn\x01\x00\x01write")
    for name in ("data", "spool"):
        (folder / name / "lost+found").mkdir(0)
    assert not any(get_verdicts(folder).values())


def test_chart_keeps_the_configuration_if_its_values_are_refused(folder: Path) -> None:
    before = (folder / "node.toml").read_text()
    with pytest.raises(NodeError, match="absent"):
        prepare_pod(folder, '{"http": {"tls_certificate": "absent", "tls_key": "tls.key"}}')
    assert (folder / "node.toml").read_text() == before
    prepare_pod(folder, '{"http": {"tls_certificate": "tls.pem", "tls_key": "tls.key"}}')
    assert load_config(folder / "node.toml").http.tls_key == "tls.key"
