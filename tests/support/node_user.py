"""An unprivileged user for a node, because file permissions do not apply to root."""

import multiprocessing
import os
import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import chdir, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple, cast

import click
from click.testing import CliRunner

from support.requirements import needs_world_readable_checkout

NODE_USER = 65534


class CommandResult(NamedTuple):
    exit_code: int
    output: str


def call_in_child[Value](function: Callable[[], Value]) -> Value:
    """Call a function in a fork of this process, which it may turn into another user for good."""
    context = multiprocessing.get_context("fork")
    receiver, sender = context.Pipe(duplex=False)

    def call() -> None:
        try:
            sender.send(function())
        except Exception as error:  # noqa: BLE001 - the parent raises it
            sender.send(error)

    child = context.Process(target=call)
    with sender, warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # noqa: TID251
        child.start()  # warns if earlier tests have left idle threads
    try:
        with receiver:
            result = receiver.recv()
    finally:
        child.kill()
        child.join()
    if isinstance(result, Exception):
        raise result
    return cast("Value", result)


def invoke_in_child(
    program: click.Command, arguments: Sequence[str], typed: str = ""
) -> CommandResult:
    """Run a command that may become a node's user."""

    def invoke() -> CommandResult:
        done = CliRunner().invoke(program, arguments, typed, catch_exceptions=False)
        return CommandResult(done.exit_code, done.output)

    return call_in_child(invoke)


@contextmanager
def public_directory() -> Iterator[Path]:
    """Provide a temporary directory that any user can enter, unlike pytest's."""
    with TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        yield Path(name)


def give_to_node_user(directory: Path) -> None:
    needs_world_readable_checkout()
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
