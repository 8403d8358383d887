"""An unprivileged user for a node, because file permissions do not apply to root."""

import os
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

NODE_USER = 65534


@contextmanager
def public_directory() -> Iterator[Path]:
    """Provide a temporary directory that any user can enter, unlike pytest's."""
    with TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        yield Path(name)


def give_to_node_user(directory: Path) -> None:
    for path in (directory, *directory.rglob("*")):
        os.chown(path, NODE_USER, NODE_USER)


@contextmanager
def as_node_user(directory: Path) -> Iterator[None]:
    """If this process is root, make it the unprivileged owner of a directory for a while."""
    if os.geteuid() != 0:
        yield
        return
    give_to_node_user(directory)
    with chdir(directory):
        os.setresuid(NODE_USER, NODE_USER, 0)
        try:
            yield
        finally:
            os.setresuid(0, 0, 0)
