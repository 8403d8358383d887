"""The limit on the open file descriptors of the process (RLIMIT_NOFILE)."""

import contextlib
import resource

DESCRIPTORS_WANTED = 65_536
"""Limit of open files to which the process raises its own, as far as the system allows."""


def raise_descriptor_limit() -> int:
    """Let the process open as many files as the system allows. Returns their number."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = DESCRIPTORS_WANTED if hard == resource.RLIM_INFINITY else hard
    if soft != resource.RLIM_INFINITY and soft < wanted:
        with contextlib.suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
    return descriptors_max()


def descriptors_max() -> int:
    """Return how many files and connections the process may have open now."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return DESCRIPTORS_WANTED if soft == resource.RLIM_INFINITY else soft
