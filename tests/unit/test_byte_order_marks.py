"""Every text file that users give the node, the commands and the client may have a byte order mark.

`test_text_files.py` covers proofs, genesis files and token files.
"""

import asyncio
import io
import json
import ssl
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest
from concordat_client.asynchronous import _load_authorities
from support.in_process_cluster import bootstrap_single_node
from support.mailed_files import MAILINGS
from support.paths import PROJECT
from support.private_ca import issue_certificates

from audit.sources.loader import _find_data_directory
from cli import contexts
from cli.audit.subject import _read_identifier
from cli.database_source import _read_password
from cli.dataset import _load_json
from cli.login import _prompt_for_token
from cli.policy import _read_policy
from cli.prompts import Prompter
from common.ca_bundle import load_ca_bundle
from common.text_files import read_pem_file, transcode_stream
from node.admin.backup_key import BackupKey, load_backup_key
from node.admin.commands.prompts import read_recovery_key
from node.admin.recovery_key import RecoveryKey
from node.admin.replace_identity import update_rpc_address
from node.config import OutgoingSection, load_config
from node.gateway.drafting import config_editor
from node.gateway.drafting.json_schemas import parse_document
from node.gateway.drafting.review import parse_review
from node.gateway.drafting.wsdl import parse_wsdl
from node.outbound.http import Outgoing
from node.replication.credentials.identity import read_key_file
from node.system.files import read_secret
from node.web.health.checks import _read_expiry_ms
from node.web.tls_certificate import create_tls_context
from node.web.tokens import TokenStore

Mark = Callable[[bytes], bytes]


@pytest.fixture(params=["bom", "powershell", "big-endian"])
def mark(request: pytest.FixtureRequest) -> Mark:
    """Provide a way to save text with a byte order mark."""
    return MAILINGS[request.param]


def save(path: Path, mark: Mark, content: bytes | None = None) -> Path:
    """Write a private file with a mark. By default, it keeps its text."""
    path.write_bytes(mark(path.read_bytes() if content is None else content))
    path.chmod(0o600)
    return path


def test_configuration_is_read_and_edited(tmp_path: Path, mark: Mark) -> None:
    path = save(tmp_path / "node.toml", mark, '[node] # 住建局\ndepartment = "housing"\n'.encode())
    config = load_config(path)
    assert config.node.department == "housing"
    assert _find_data_directory(tmp_path) == tmp_path / "data"
    moved = update_rpc_address(config, path.read_bytes(), old_address=None, address="a:7777")
    assert ":7777" in moved.decode()
    settings = {"kind": "csv", "dataset": "parks", "path": "parks.csv"}
    assert config_editor.add_source(path, "parks", settings)
    save(path, mark, path.read_text("utf-8").encode())
    config_editor.change_setting(path, "parks", "path", "new.csv")
    assert load_config(path).sources == {"parks": settings | {"path": "new.csv"}}
    assert "# 住建局" in path.read_text("utf-8")


def test_files_of_a_node(tmp_path: Path, mark: Mark) -> None:
    folder = bootstrap_single_node(tmp_path)
    config, tokens = load_config(folder / "node.toml"), folder / "tokens.json"
    backup_key = BackupKey.derive(RecoveryKey.generate())
    backup_key.save(folder / "keys")
    for path in (*folder.glob("keys/backup*"), tokens):
        save(path, mark)
    assert load_backup_key(config).mac_key == backup_key.mac_key
    assert TokenStore(tokens).all()
    assert read_key_file(save(tmp_path / "a.key", mark, b"ab" * 32 + b"\n")) == b"\xab" * 32


def test_secrets(tmp_path: Path, mark: Mark, monkeypatch: pytest.MonkeyPatch) -> None:
    path = save(tmp_path / "password", mark, "sésame\n".encode())
    assert read_secret("password_file", "password", tmp_path) == "sésame"
    with path.open("rb") as file:
        assert _read_password(file, Prompter(takes_defaults=True)) == "sésame".encode()
    monkeypatch.setenv("FROM_A_FILE", "\ufeffsésame")
    assert read_secret("password_file", "env:FROM_A_FILE", tmp_path) == "sésame"


def test_pem_files(tmp_path: Path, mark: Mark, monkeypatch: pytest.MonkeyPatch) -> None:
    issue_certificates(tmp_path)
    ca, chain, key = (save(tmp_path / each, mark) for each in ("city.pem", "apps.pem", "apps.key"))
    create_tls_context(chain, key)
    assert _read_expiry_ms(chain) > 0
    outgoing = Outgoing(OutgoingSection(ca_file="city.pem"), base=tmp_path)
    [authority] = ssl.create_default_context(cadata=read_pem_file(ca)).get_ca_certs()
    assert authority in outgoing.create_ssl_context().get_ca_certs()
    monkeypatch.setenv("SSL_CERT_FILE", str(ca))
    for context in (
        outgoing.create_ssl_context(ca_file=ca, certificate=(chain, key)),
        load_ca_bundle("https://node.example"),
        _load_authorities(str(ca)),
    ):
        assert isinstance(context, ssl.SSLContext) and context.get_ca_certs() == [authority]


def test_contexts(tmp_path: Path, mark: Mark, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(contexts, "get_directory", lambda: tmp_path)
    saved = contexts.SavedContext("https://node.example", "cct_x", "steward", None, None)
    contexts.save("desk", saved)
    contexts.set_current("desk")
    for name in ("desk.json", "current"):
        save(tmp_path / name, mark)
    assert (contexts.read_current_name(), contexts.load("desk")) == ("desk", saved)


def test_standard_input(mark: Mark, monkeypatch: pytest.MonkeyPatch) -> None:
    def pipe(text: str) -> None:
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(mark(f"{text}\n".encode()))))

    pipe("cct_x")
    assert _prompt_for_token() == "cct_x"
    pipe("099990027")
    assert _read_identifier("-") == "099990027"


def test_recovery_key_on_standard_input(monkeypatch: pytest.MonkeyPatch) -> None:
    key = RecoveryKey.generate()
    monkeypatch.setattr("sys.stdin", io.StringIO(f"\ufeff{key.identity}\n"))
    assert str(read_recovery_key().identity) == str(key.identity)


def test_offers_policies_reviews_and_descriptions(mark: Mark) -> None:
    assert _load_json(io.BytesIO(mark(b'{"name": "a"}'))) == {"name": "a"}
    assert _read_policy(io.BytesIO(mark(b"permit();\n"))) == {"policy": "permit();\n"}
    assert parse_review(mark(b"# no operations\n")) == {}
    for text in ("title: 旅游卡\n", json.dumps({"title": "旅游卡"})):
        assert parse_document(mark(text.encode())) == {"title": "旅游卡"}
    wsdl = b'<?xml version="1.0" encoding="UTF-8"?>\n'
    wsdl += b'<definitions xmlns="http://schemas.xmlsoap.org/wsdl/" name="a"/>'
    assert parse_wsdl(mark(wsdl)).get("name") == "a"


@pytest.mark.parametrize("chunk_bytes", [1, 2, 3, 99])
@pytest.mark.parametrize("text", ["", "1", "旅游卡 𠮷"])
def test_stream_in_chunks_of_any_size(mark: Mark, chunk_bytes: int, text: str) -> None:
    async def transcode(data: bytes) -> bytes:
        async def split() -> AsyncIterator[bytes]:
            for start in range(0, len(data), chunk_bytes):
                yield data[start : start + chunk_bytes]

        return b"".join([chunk async for chunk in transcode_stream(split())])

    for data in (text.encode(), mark(text.encode())):
        assert asyncio.run(transcode(data)) == text.encode()


def test_only_files_that_the_software_writes_are_read_with_a_fixed_encoding() -> None:
    """Read a user's file with `common.text_files.read_text_file`, not with `Path.read_text`."""
    readers = {
        path.relative_to(PROJECT).as_posix()
        for package in ("audit", "cli", "client/concordat_client", "common", "node")
        for path in (PROJECT / package).rglob("*.py")
        if ".read_text(" in path.read_text("utf-8")
    }
    assert readers == {
        *("node/admin/ledger_copy.py", "node/admin/trial.py", "node/web/health/checks.py"),
        *("node/web/console/message_extraction.py", "node/web/console/views/verify.py"),
    }
