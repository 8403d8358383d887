"""Makes a command that root has started become the owner of the node that it works on.

The node's user controls node.toml and everything beside it. If root followed those settings and
links, an intruder in the node could have it read or write any file. Each command therefore
reads what only the administrator can read (the saved login and its input files), and then calls
`become_owner` before it opens anything of the node's.
"""

import errno
import os
import pwd
import stat
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import click

from common.paths import is_directory, is_regular_file, path_exists
from node.config import Config, load_config
from node.errors import ConfigInvalid, Unavailable

_LINKS_MAX = 40
"""The number of symbolic links that Linux follows in one path."""


def load_config_as_owner(path: Path) -> Config:
    """Call `become_owner` and then `load_config`. Raises the errors of both."""
    [path] = become_owner(path)
    return load_config(path)


def become_owner(node: Path, *others: Path) -> list[Path]:
    """When run as root, irrevocably take the user and the groups of a node's owner.

    The owner is the user other than root who owns anything on the way to `node`, and can thus
    choose what is found there. If the configuration is root's alone, it is the owner of the keys
    and stores that it names. If those are root's too, nothing changes.

    Args:
        node: The configuration file, or a directory of the node. It need not exist yet.
        others: Further paths from the command line.

    Returns:
        `node` and `others` in the form to use from now on: the working directory may have changed.

    Raises:
        ConfigInvalid: Several users can change the node.
        Unavailable: The owner cannot read this program's own files.
        click.UsageError: The command has already opened a file for its result.
        OSError: A path cannot be resolved.
    """
    paths = [node, *others]
    owner = _find_owner(node) if os.geteuid() == 0 else None
    if owner is None:
        return paths
    command = click.get_current_context(silent=True)
    if command is not None and command.meta.get("has_result_file"):
        # Root has opened a temporary file, which the owner could not move into place.
        raise click.UsageError(
            "this command continues as the node's user, so root cannot use --output. Redirect "
            "standard output instead"
        )
    forms = [(path.absolute(), Path(os.path.realpath(path))) for path in paths]
    _switch_user(owner)
    # Links are kept where the owner can follow them, because their targets may change later.
    return [
        given if ".." not in given.parts and os.access(given.parent, os.X_OK) else resolved
        for given, resolved in forms
    ]


def check_can_create(path: Path) -> None:
    """Raise Unavailable unless this process can create an output file at `path`."""
    directory, user = path.absolute().parent, _get_user_name(os.geteuid())
    if not os.access(directory, os.W_OK | os.X_OK):
        raise Unavailable(
            f"cannot create {path}: {directory} is missing, or the user {user} cannot write to it",
            remedy=(
                "This command writes as the node's user, even if root starts it. Choose a "
                f"directory of that user, or create one: install -d -o {user} NEW_DIRECTORY"
            ),
        )


def _find_owner(node: Path) -> os.stat_result | None:
    """Return the status of a file of the node's owner, or None if the node is root's."""
    owners = _find_owners(node)
    if not owners and is_regular_file(node):
        with suppress(ConfigInvalid):  # the command reports it
            config = load_config(node)
            for name in (config.node.keys, config.node.data, config.node.spool, config.node.tokens):
                owners |= _find_owners(config.base / name)
    if len(owners) > 1:
        users = " and ".join(map(_get_user_name, owners))
        raise ConfigInvalid(
            f"the owner of {node} is unclear: its files and the path to them belong to {users}",
            remedy="Run this as the node's user instead of root, for example with `sudo -u USER`.",
        )
    if not owners:
        _check_not_shared(node)
    return next(iter(owners.values()), None)


def _find_owners(path: Path) -> dict[int, os.stat_result]:
    """Map each user but root who owns something on the way to `path` to the first such file."""
    owners: dict[int, os.stat_result] = {}
    for status in _walk(path):
        if status.st_uid != 0:
            owners.setdefault(status.st_uid, status)
    return owners


def _walk(path: Path) -> Iterator[os.stat_result]:
    """Yield the status of each existing directory, link and file that decides what a path names."""
    current = Path("/") if path.is_absolute() else Path.cwd()
    names, links = list(path.parts), 0
    while names:
        name = names.pop(0)
        if name == "..":
            current = current.parent
            continue
        current /= name
        yield from _stat_from_root(current)
        if current.is_symlink():
            links += 1
            if links > _LINKS_MAX:
                raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), str(path))
            names[:0] = current.readlink().parts
            current = current.parent
    yield from _stat_from_root(current)


def _stat_from_root(path: Path) -> Iterator[os.stat_result]:
    with suppress(FileNotFoundError, NotADirectoryError):
        for part in (*reversed(path.parents), path):
            yield part.lstat()


def _check_not_shared(node: Path) -> None:
    """Refuse to remain root in a node that other users can change without owning it."""
    for path in filter(path_exists, [node] if is_directory(node) else [node, node.parent]):
        status = path.stat()
        write_bits = stat.S_IWOTH | (stat.S_IWGRP if status.st_gid != 0 else 0)
        is_sticky = is_directory(path) and status.st_mode & stat.S_ISVTX
        if status.st_mode & write_bits and not is_sticky:
            raise ConfigInvalid(
                f"{path.absolute()} belongs to root, but other users can write to it",
                remedy="Give it to the node's user with `chown`, or protect it with `chmod go-w`.",
            )


def _switch_user(owner: os.stat_result) -> None:
    uid = owner.st_uid
    try:
        user = pwd.getpwuid(uid)
        gid, groups, home = user.pw_gid, os.getgrouplist(user.pw_name, user.pw_gid), user.pw_dir
    except KeyError:  # in a container, the user may have no name; it never gets root's group
        gid, groups, home = owner.st_gid or uid, [], "/"
    os.setgroups(groups)
    os.setgid(gid)
    os.setuid(uid)
    name = _get_user_name(uid)
    os.environ.update(HOME=home, USER=name, LOGNAME=name)  # database drivers read these
    os.environ.pop("CONCORDAT_TOKEN", None)  # node.toml could name it as a source's password
    tempfile.tempdir = None  # root's may be private
    try:
        os.chdir(Path.cwd())
    except OSError:  # an open directory would give access to what is below it
        os.chdir("/")
    for module in (__file__, os.__file__):  # more of both is imported on demand
        if not os.access(module, os.R_OK):
            raise Unavailable(
                f"the node's user, {name}, cannot read {module}",
                remedy="Install Concordat and Python where all users can read them, as in /opt.",
            )


def _get_user_name(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)
