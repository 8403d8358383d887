"""A pytest plugin for third-party test data, which docs/internals/testing.md lists."""

import os
from pathlib import Path

import pytest


@pytest.fixture(scope="session")
def external_data(pytestconfig: pytest.Config) -> Path:
    """Provide the directory that `CONCORDAT_TEST_DATA` names. Skip the test if it is not set."""
    name = os.environ.get("CONCORDAT_TEST_DATA")
    if not name:
        pytest.skip("needs external test data: set CONCORDAT_TEST_DATA")
    directory = pytestconfig.invocation_params.dir / name
    if not ((directory / "data").is_dir() and (directory / "vectors").is_dir()):
        pytest.fail(f"CONCORDAT_TEST_DATA must name a directory with data/ and vectors/: {name}")
    return directory
