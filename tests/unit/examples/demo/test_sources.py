"""The demo's databases."""

import shutil
import tempfile
from pathlib import Path

import pytest
from demo.cluster import free_ports
from demo.sources import Postgres, is_postgres_available
from support.requirements import skip_or_fail


@pytest.mark.slow
def test_postgresql_starts_when_user_locale_is_not_installed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("LC_ALL", "xx_XX.UTF-8")
    folder = Path(tempfile.mkdtemp(prefix="concordat-test-"))  # accessible to another user
    folder.chmod(0o711)
    try:
        if not is_postgres_available(folder):
            skip_or_fail("not installed: postgresql")
        Postgres(folder / "postgres", free_ports(1)[0], "SELECT 1;").stop()
    finally:
        shutil.rmtree(folder)
