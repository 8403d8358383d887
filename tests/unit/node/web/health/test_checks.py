"""`checks`: warning and failure thresholds."""

import json
import subprocess
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.x509.oid import NameOID
from support.in_process_cluster import bootstrap_single_node
from support.requirements import needs_tool

from node.config import Config, load_config
from node.replication.peers import DialFailure
from node.web.health.checks import (
    DAY_MS,
    SAMPLE_INTERVAL_MS,
    TOKENS_MAX,
    Disk,
    HealthCheck,
    PeerState,
    check_clocks,
    check_peers,
    forecast_full_ms,
    read_local_stats,
    run_local_checks,
    sample_free_space,
)
from node.web.tokens import TokenStore

NOW_MS = 1_800_000_000_000
DIAL_FAILURE = DialFailure("nobody listens there", "Does that node run?")


@pytest.fixture
def config(tmp_path: Path) -> Config:
    """The configuration of an initialized node that is not running."""
    return load_config(bootstrap_single_node(tmp_path) / "node.toml")


def check(config: Config, name: str) -> HealthCheck:
    """Run the check `name`, asserting that it has a remedy exactly if it is not ok."""
    [found] = [each for each in run_local_checks(config, now_ms=NOW_MS) if each.name == name]
    assert (found.state == "ok") == (not found.remedy)
    return found


@pytest.mark.parametrize(("days", "state"), [(-1, "failed"), (3, "warning"), (60, "ok")])
def test_tokens_and_certificates_warn_two_weeks_before_expiry(
    config: Config, days: int, state: str
) -> None:
    until = datetime.fromtimestamp(NOW_MS / 1000, UTC) + timedelta(days=days)
    (config.base / "apps.pem").write_bytes(certificate(config.base / "apps.key", until))
    tokens = json.loads((config.base / "tokens.json").read_text())["tokens"][:1]
    for token in tokens:
        token["expires_at_ms"] = NOW_MS + days * DAY_MS
    (config.base / "tokens.json").write_text(json.dumps({"version": 1, "tokens": tokens}))
    text = config.file.read_text()
    files = '[http]\ntls_certificate = "apps.pem"\ntls_key = "apps.key"'
    config.file.write_text(text.replace("[http]", files))
    changed = load_config(config.file)
    assert check(changed, "tokens").state == check(changed, "certificate").state == state


def test_forgotten_tokens_do_not_hide_one_that_is_about_to_expire(config: Config) -> None:
    tokens = TokenStore(config.base / "tokens.json")
    tokens.path.unlink()
    for number in range(TOKENS_MAX + 2):
        tokens.add(name=f"old-{number}", role="app", expires_at_ms=number)
    tokens.add(name="desk", role="app", expires_at_ms=NOW_MS + DAY_MS)
    first, *_, last = [x for x in run_local_checks(config, now_ms=NOW_MS) if x.name == "tokens"]
    assert f"`concordat-node token rotate desk --config {config.file}`" in first.remedy
    assert first.due_ms == NOW_MS + DAY_MS
    assert last.text.endswith(": 3") and "token list" in last.remedy
    assert read_local_stats(config, NOW_MS).tokens["desk"] == NOW_MS + DAY_MS


def test_client_certificate_of_a_source_warns_before_expiry(config: Config) -> None:
    until = datetime.fromtimestamp(NOW_MS / 1000, UTC) + timedelta(days=3)
    (config.base / "client.pem").write_bytes(certificate(config.base / "client.key", until))
    source = {"certificate_file": "client.pem", "key_file": "client.key"}
    checks = run_local_checks(replace(config, sources={"flats": source, "x": {}}), now_ms=NOW_MS)
    [warning] = [each for each in checks if each.name == "certificate" and each.state != "ok"]
    assert "source flats expires" in warning.text
    assert f"`cp NEW.key {config.base / 'client.key'}`" in warning.remedy


def test_unreadable_certificate_expiry_does_not_stop_other_checks(config: Config) -> None:
    """OpenSSL loads this format, but the library that reads the expiry date does not."""
    needs_tool("openssl")
    plain = certificate(config.base / "apps.key", datetime.fromtimestamp(NOW_MS / 1000, UTC))
    trusted = ["openssl", "x509", "-trustout", "-out", config.base / "apps.pem"]
    subprocess.run(trusted, input=plain, check=True)
    files = '[http]\ntls_certificate = "apps.pem"\ntls_key = "apps.key"'
    config.file.write_text(config.file.read_text().replace("[http]", files))
    changed = load_config(config.file)
    assert "openssl x509" in check(changed, "certificate").remedy
    assert check(changed, "keys").state == "ok"


def certificate(key_path: Path, until: datetime) -> bytes:
    """Return a certificate that expires at `until`, and write its key to `key_path`."""
    key = Ed25519PrivateKey.generate()
    key_path.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
    )
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "node")])
    made = x509.CertificateBuilder(name, name, key.public_key(), 1)
    made = made.not_valid_before(until - timedelta(days=90)).not_valid_after(until)
    return made.sign(key, None).public_bytes(serialization.Encoding.PEM)


@pytest.mark.parametrize(("days", "state"), [(1, "ok"), (4, "warning"), (None, "warning")])
def test_backup_is_due_after_three_days(config: Config, days: int | None, state: str) -> None:
    spool = config.path(config.node.spool)
    spool.mkdir()
    if days is not None:
        (spool / "last-backup").write_text(str(NOW_MS - days * DAY_MS))
    assert check(config, "backup").state == state


def test_disk_full_forecast_extrapolates_current_growth() -> None:
    disk = Disk("data", Path("/"), free_bytes=60, size_bytes=100)
    notes = [(NOW_MS - 4 * DAY_MS, {"data": 100}), (NOW_MS - 2 * DAY_MS, {"data": 60})]
    assert forecast_full_ms(disk, notes, now_ms=NOW_MS) == NOW_MS + 6 * DAY_MS
    assert forecast_full_ms(disk, notes[1:], now_ms=NOW_MS) == 0  # usage is not growing
    assert (
        forecast_full_ms(disk, [(NOW_MS - 1, {"data": 100})], now_ms=NOW_MS) == 0
    )  # too little history


def test_filling_disk_warns_and_then_fails(config: Config) -> None:
    spool = config.path(config.node.spool)
    spool.mkdir()
    assert check(config, "disk").state == "ok"
    sample_free_space(config, now_ms=NOW_MS - DAY_MS)
    sample_free_space(
        config, now_ms=NOW_MS - DAY_MS + SAMPLE_INTERVAL_MS - 1
    )  # too soon after the first sample
    [[time_ms, free]] = json.loads((spool / "free-space.json").read_text())
    for factor, state in ((2, "failed"), (1.1, "warning"), (1, "ok")):
        more = {name: int(size * factor) for name, size in free.items()}
        (spool / "free-space.json").write_text(json.dumps([[time_ms, more]]))
        assert check(config, "disk").state == state
    (spool / "free-space.json").write_text("damaged")
    assert check(config, "disk").state == "ok"


def test_department_is_connected_if_any_of_its_nodes_is() -> None:
    first, second = PeerState("health", "a:1", DIAL_FAILURE), PeerState("health", "b:1", None)
    third = PeerState("tourism", "c:1", DIAL_FAILURE)
    found = check_peers([first, second, third])
    assert found.state == "warning" and found.text.startswith("1 of 2 other departments")
    assert (
        "tourism at c:1: nobody listens there" in found.text and found.remedy == DIAL_FAILURE.remedy
    )
    assert check_peers([third]).state == "failed"
    assert check_peers([second]).state == check_peers([]).state == "ok"


def test_peer_clock_skew_warns_and_own_skew_fails() -> None:
    late = PeerState("health", "a:1", None, skew_ms=-5_000)
    found = check_clocks([late], own_skew_ms=0, tolerance_ms=2_000)
    assert (found.state, found.text) == ("warning", "health's clock is 5.0 s behind this machine's")
    assert check_clocks([late], own_skew_ms=5_000, tolerance_ms=2_000).state == "failed"
