"""The rule for the permissions of keys and other secret files, which all commands share."""

import os
import stat
from pathlib import Path


def is_private(path: Path) -> bool:
    """Return whether only a file's owner and a group of this process have access to it.

    Kubernetes gives a pod's `fsGroup` access to every file in its volumes, so the group's
    permissions cannot be required to be empty. Symbolic links are followed.

    Raises:
        OSError: The file does not exist or its directory is not accessible.
    """
    status = path.stat()
    if status.st_mode & stat.S_IRWXO:
        return False
    return not status.st_mode & stat.S_IRWXG or status.st_gid in (os.getegid(), *os.getgroups())
