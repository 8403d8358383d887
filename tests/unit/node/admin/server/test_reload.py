"""`reload`: hot reload of the configuration, certificate and tokens."""

import asyncio
import errno
from collections.abc import Callable
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from support import event_loop
from support.in_process_cluster import bootstrap_single_node, write_tls_config

import node.admin.server.reload
from node.admin.server.reload import hot_reload
from node.admin.server.wiring import run_node
from node.config import Config, load_config
from node.replication.peers.tls import create_certificate
from node.web.tls_certificate import HttpCertificate
from node.web.tokens import TokenStore


async def until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(30):
        while not condition():
            await asyncio.sleep(0.01)


def test_certificate_renewal_does_not_clear_config_alarm(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node.admin.server.reload, "CERTIFICATE_POLL_INTERVAL_S", 0.01)
    folder = bootstrap_single_node(tmp_path)
    config = write_tls_config(folder, *create_certificate(bytes([1]) * 32))
    good = config.file.read_text()
    renewed, key = create_certificate(bytes([2]) * 32)

    async def scenario() -> None:
        sighup = asyncio.Event()
        async with (
            run_node(config) as department,
            hot_reload(department, HttpCertificate(config), sighup),
        ):

            def alarms() -> int:
                return sum(
                    text.startswith("reload-failed") for text in department.node.alarms.messages
                )

            config.file.write_text("no TOML")
            sighup.set()
            await until(lambda: alarms() == 1)
            with capture_logs() as logs:
                (folder / "apps.pem").write_bytes(renewed)
                (folder / "apps.key").write_bytes(key)
                await until(
                    lambda: "HTTP TLS certificate reloaded" in [each["event"] for each in logs]
                )
            assert alarms() == 1
            config.file.write_text(good)
            sighup.set()
            await until(lambda: alarms() == 0)

    event_loop.run(scenario())


def test_changed_symlink_is_resolved_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Certificate renewal tools write new files and then swap a symlink."""
    monkeypatch.setattr(node.admin.server.reload, "CERTIFICATE_POLL_INTERVAL_S", 0.01)
    folder = bootstrap_single_node(tmp_path)
    write_tls_config(folder, *create_certificate(bytes([1]) * 32))

    def renew(name: str, content: bytes) -> None:
        new = folder / f"{name}-{len(list(folder.iterdir()))}"
        new.write_bytes(content)
        new.chmod(0o600)
        (folder / "link").symlink_to(new.name)
        (folder / "link").replace(folder / name)

    for name in ("node.toml", "apps.pem", "apps.key", "tokens.json"):
        renew(name, (folder / name).read_bytes())
    config = load_config(folder / "node.toml")
    other = TokenStore(tmp_path / "other.json")
    secret = other.add(name="other", role="app", expires_at_ms=5)

    async def scenario() -> None:
        sighup, certificate = asyncio.Event(), HttpCertificate(config)
        first = certificate.context
        async with run_node(config) as department, hot_reload(department, certificate, sighup):
            assert department.tokens.find(secret) is None
            renew("tokens.json", (tmp_path / "other.json").read_bytes())
            assert department.tokens.find(secret) is not None
            renewed = create_certificate(bytes([2]) * 32)
            renew("apps.pem", renewed[0])
            renew("apps.key", renewed[1])
            await until(lambda: certificate.context is not first)
            renew("node.toml", (folder / "node.toml").read_bytes() + b"reads_max = 7\n")
            sighup.set()
            await until(lambda: department.node.config.http.reads_max == 7)
            later = tmp_path / "later"
            later.mkdir()
            for name in ("genesis.json", "keys", "data", "spool"):
                (later / name).symlink_to(folder / name)
            for name in ("node.toml", "apps.pem", "apps.key"):
                (later / name).write_bytes((folder / name).read_bytes())
                (later / name).chmod(0o600)
            (folder / "link").symlink_to(later / "node.toml")
            (folder / "link").replace(folder / "node.toml")
            sighup.set()
            await until(lambda: department.tokens.find(secret) is None)

    event_loop.run(scenario())


def test_failed_reload_does_not_prevent_later_reloads(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = load_config(bootstrap_single_node(tmp_path) / "node.toml")
    failures = [PermissionError(errno.EACCES, "denied", "guest"), RuntimeError("a fault")]

    def failing(path: Path) -> Config:
        if failures:
            raise failures.pop(0)
        return load_config(path)

    monkeypatch.setattr(node.admin.server.reload, "load_config", failing)

    async def scenario() -> None:
        sighup = asyncio.Event()
        async with (
            run_node(config) as department,
            hot_reload(department, HttpCertificate(config), sighup),
        ):
            alarms = department.node.alarms
            sighup.set()
            await until(lambda: alarms.codes == ["reload-failed"])
            assert "guest: denied; the previous configuration remains" in alarms.messages[0]
            sighup.set()
            await until(lambda: "RuntimeError: a fault" in alarms.messages[0])
            sighup.set()
            await until(lambda: not alarms.codes)

    event_loop.run(scenario())


def test_every_failed_reload_is_logged_while_alarm_is_active(tmp_path: Path) -> None:
    config = load_config(bootstrap_single_node(tmp_path) / "node.toml")

    async def scenario() -> None:
        sighup = asyncio.Event()

        async def expect_logged(mistake: str) -> None:
            config.file.write_text(f"[{mistake}]\n")
            with capture_logs() as logs:
                sighup.set()
                await until(lambda: any(mistake in str(each) for each in logs))

        async with (
            run_node(config) as department,
            hot_reload(department, HttpCertificate(config), sighup),
        ):
            for mistake in ("first", "second", "second"):
                await expect_logged(mistake)

    event_loop.run(scenario())
