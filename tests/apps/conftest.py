"""Shared development consortium for tests that need a running node."""

from collections.abc import Iterator

import pytest

from apps.dev_consortium import DevConsortium, run_dev_consortium


@pytest.fixture(scope="session")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevConsortium]:
    with run_dev_consortium(tmp_path_factory.mktemp("developing")) as consortium:
        yield consortium
