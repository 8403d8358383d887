"""The rule for the permissions of keys and other secret files, which all commands share."""

import grp
import os
import pwd
import stat
from contextlib import suppress
from pathlib import Path


def is_private(path: Path) -> bool:
    """Return whether only a file's owner and a group of this process have access to it.

    Kubernetes gives a pod's `fsGroup` access to every file in its volumes, so the group's
    permissions cannot be required to be empty. Root runs commands on behalf of a node, and
    therefore also accepts the groups of the user who owns the file's directory. Symbolic links are
    followed.

    Raises:
        OSError: The file does not exist or its directory is not accessible.
    """
    status = path.stat()
    if status.st_mode & stat.S_IRWXO:
        return False
    if not status.st_mode & stat.S_IRWXG or status.st_gid in (os.getegid(), *os.getgroups()):
        return True
    if os.geteuid() == 0:
        with suppress(KeyError):  # the user or the group has no name
            user = pwd.getpwuid(path.parent.stat().st_uid)
            return (
                status.st_gid == user.pw_gid or user.pw_name in grp.getgrgid(status.st_gid).gr_mem
            )
    return False
