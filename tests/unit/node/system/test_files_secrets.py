"""Secrets from files and the environment, and the permissions that their files may have."""

import os
import pwd
from pathlib import Path
from unittest.mock import Mock

import pytest
from support.in_process_cluster import bootstrap_single_node
from support.requirements import needs_root

from node.admin.doctor import run_checks
from node.config import load_config, load_hosted_config
from node.errors import ConfigInvalid
from node.outbound.upstream import create_secret_reader
from node.system.files import read_secret

SECRET = "correct horse"


def write_secret(path: Path, mode: int, secret: str = SECRET) -> Path:
    path.write_text(f"{secret}\n")
    path.chmod(mode)
    return path


@pytest.mark.parametrize("mode", [0o400, 0o600, 0o440, 0o640, 0o660])
def test_group_of_the_process_may_have_access(mode: int, tmp_path: Path) -> None:
    write_secret(tmp_path / "secret", mode)
    assert read_secret("setting", "secret", tmp_path) == SECRET


@pytest.mark.parametrize("mode", [0o644, 0o444, 0o604, 0o602, 0o666])
def test_file_that_all_users_can_access_is_refused(mode: int, tmp_path: Path) -> None:
    write_secret(tmp_path / "secret", mode)
    with pytest.raises(ConfigInvalid, match=r"^setting: .*secret can be read by others$"):
        read_secret("setting", "secret", tmp_path)


def test_other_group_is_refused(tmp_path: Path) -> None:
    needs_root()
    user = pwd.getpwnam("nobody")
    os.chown(write_secret(tmp_path / "secret", 0o640), 0, user.pw_gid)
    with pytest.raises(ConfigInvalid, match="read by others"):
        read_secret("setting", "secret", tmp_path)


def test_kubernetes_secret_is_followed_through_an_update(tmp_path: Path) -> None:
    def publish(version: str) -> None:
        (tmp_path / f"..{version}").mkdir()
        write_secret(tmp_path / f"..{version}" / "token", 0o440, version)
        (tmp_path / "..data_tmp").symlink_to(f"..{version}")
        (tmp_path / "..data_tmp").rename(tmp_path / "..data")

    publish("first")
    (tmp_path / "token").symlink_to("..data/token")
    read = create_secret_reader("setting", "token", tmp_path)
    assert read is not None and read() == "first"
    publish("second")
    assert read() == "second"


@pytest.mark.parametrize(
    ("value", "problem"),
    [(None, "unset or empty"), (" \n", "unset or empty"), (f"{SECRET}\udcff", "not UTF-8")],
)
def test_unusable_variable_is_named_but_not_shown(
    value: str | None, problem: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if value is not None:
        monkeypatch.setenv("SOME_SECRET", value)
    with pytest.raises(ConfigInvalid, match=f"^setting: .*SOME_SECRET is {problem}") as refused:
        read_secret("setting", "env:SOME_SECRET", tmp_path)
    assert SECRET not in str(refused.value)


def test_hosted_department_uses_the_proxy_password_in_the_environment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SOME_SECRET", f"{SECRET}\n")
    (tmp_path / "parks").mkdir()
    (tmp_path / "parks" / "node.toml").write_text('[node]\ndepartment = "parks"\n')
    (tmp_path / "node.toml").write_text(
        '[node]\ndepartment = "housing"\n[hosted_departments]\nparks = "parks"\n'
        '[outgoing]\nproxy_user = "node"\nproxy_password_file = "env:SOME_SECRET"\n'
    )
    hosted = load_hosted_config(load_config(tmp_path / "node.toml"), "parks")
    assert hosted.read_secret("outgoing.proxy_password_file") == SECRET
    assert hosted.read_secret("mail.password_file") == ""


def test_check_reports_a_missing_client_secret(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = bootstrap_single_node(tmp_path) / "node.toml"
    path.write_text(path.read_text() + '\n[console]\nclient_secret_file = "env:SOME_SECRET"\n')
    (failed,) = [check for check in run_checks(path, probe_all=False) if check.state == "failed"]
    assert "console.client_secret_file: the environment variable SOME_SECRET" in failed.text
    monkeypatch.setenv("SOME_SECRET", SECRET)
    checks = run_checks(path, probe_all=False)
    assert all(check.state != "failed" and SECRET not in check.text for check in checks)


def test_secret_is_read_again_only_after_a_change_or_its_ttl(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.system.files.FILE_TIME_RESOLUTION_S", 0.0)
    monkeypatch.setattr("node.outbound.upstream.SECRET_TTL_S", 3_600)
    monkeypatch.setattr("node.outbound.upstream.read_secret", spy := Mock(wraps=read_secret))
    write_secret(tmp_path / "token", 0o600, "first")
    read = create_secret_reader("setting", "token", tmp_path)
    assert read is not None
    assert (read(), read(), spy.call_count) == ("first", "first", 1)
    write_secret(tmp_path / "token", 0o600, "second")
    assert (read(), read(), spy.call_count) == ("second", "second", 2)
    monkeypatch.setattr("node.outbound.upstream.SECRET_TTL_S", -1)
    assert (read(), spy.call_count) == ("second", 3)
