"""The prompt for the recovery key."""

import os
import pty
import subprocess
import sys

import pytest

from node.admin.recovery_key import RecoveryKey

PROGRAM = """
from node.admin.commands.prompts import read_recovery_key
print("length", len(read_recovery_key().format_for_paper()))
"""


@pytest.mark.slow
def test_terminal_does_not_echo_the_recovery_key() -> None:
    paper = RecoveryKey.generate().format_for_paper().encode()
    terminal, device = pty.openpty()
    with subprocess.Popen(
        [sys.executable, "-c", PROGRAM],
        stdin=device,
        stdout=device,
        stderr=device,
        start_new_session=True,
    ):
        os.close(device)
        shown = b""
        while b"recovery key: " not in shown:
            shown += os.read(terminal, 1024)
        os.write(terminal, paper + b"\n")
        while f"length {len(paper)}".encode() not in shown:
            shown += os.read(terminal, 1024)
    os.close(terminal)
    assert paper[-12:] not in shown
