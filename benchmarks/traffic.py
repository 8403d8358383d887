"""Reads the kernel's per-connection TCP byte counters with `ss` (iproute2)."""

import re
import shutil
import subprocess
from collections.abc import Collection

_ADDRESSES = re.compile(r":(\d+) +\S+:(\d+) ")
_SENT = re.compile(r"\bbytes_sent:(\d+)")


def sent_bytes(ports: Collection[int]) -> int | None:
    """Return the bytes sent in both directions on open connections to these ports.

    Includes TLS overhead and excludes closed connections. Returns None if `ss` is not installed.
    """
    if shutil.which("ss") is None:
        return None
    result = subprocess.run(
        ["ss", "--tcp", "--info", "--no-header", "--numeric", "--oneline"],
        capture_output=True,
        text=True,
        check=True,
    )
    total = 0
    for line in result.stdout.splitlines():
        addresses, sent = _ADDRESSES.search(line), _SENT.search(line)
        if addresses and sent and not set(map(int, addresses.groups())).isdisjoint(ports):
            total += int(sent[1])
    return total
