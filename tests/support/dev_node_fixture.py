"""A development consortium, which the tests of one file share."""

from collections.abc import Iterator

import pytest

from support.dev_consortium import DevConsortium, run_dev_consortium


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevConsortium]:
    """Module-scoped, so that no result depends on which files a worker has run before."""
    with run_dev_consortium(tmp_path_factory.mktemp("developing")) as consortium:
        yield consortium
