"""A command that keeps running while a test reads its output and answers its prompts."""

import re
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from support.write_load import wait_for

FINGERPRINT = r"fingerprint:\s+((?:\d{5} ){11}\d{5})"


class PromptedProcess:
    """A process whose standard output and standard error go to the file `log`."""

    def __init__(self, command: Sequence[str], log: Path, **options: Any) -> None:
        self._log = log
        with log.open("wb") as file:
            self.process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=file, stderr=file, bufsize=0, **options
            )

    @property
    def output(self) -> str:
        return self._log.read_text(encoding="utf-8")

    def expect(self, pattern: str) -> re.Match[str]:
        """Wait until the output matches a regular expression."""
        wait_for(
            lambda: self.process.poll() is not None or bool(re.search(pattern, self.output)),
            f"{pattern} in {self._log}",
        )
        match = re.search(pattern, self.output)
        assert match is not None, self.output
        return match

    def enter(self, line: str) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write(f"{line}\n".encode())

    def finish(self, status: int = 0) -> str:
        """End the input, wait for this exit status, and return the output."""
        self.process.communicate(timeout=90)
        assert self.process.returncode == status, self.output
        return self.output

    def close(self) -> None:
        """Kill the process if it is still running."""
        with self.process:
            self.process.kill()


def confirm_fingerprint(*founders: PromptedProcess) -> str:
    """Hold the telephone call of `concordat-node found`, and return the common fingerprint."""
    [fingerprint] = {founder.expect(FINGERPRINT)[1] for founder in founders}
    for founder in founders:
        founder.enter(fingerprint)
    return fingerprint
