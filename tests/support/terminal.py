"""A shell session in which tests run the commands of the guides."""

import os
import re
import shlex
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import closing
from pathlib import Path

from click.testing import CliRunner

from cli.client import Client
from cli.main import main
from cli.output import CommandError
from support.write_load import wait_for


class Terminal:
    """Runs commands in a shell, keeping exported variables from one command to the next.

    Args:
        replacements: Local values for the guides' example paths, addresses and placeholders.
    """

    def __init__(self, directory: Path, replacements: Mapping[str, str], **variables: str) -> None:
        self.directory = directory
        self.replacements = dict(replacements)
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        self.variables = {**os.environ, "PATH": path, **variables}
        self._login: dict[str, str] = {}

    def run(self, commands: str | Sequence[str], *, typed: str = "", status: int = 0) -> str:
        """Run the commands, assert their exit status, and return their combined output."""
        output = ""
        for command in [commands] if isinstance(commands, str) else commands:
            pattern = "|".join(map(re.escape, self.replacements))
            line = re.sub(pattern, lambda match: self.replacements[match[0]], command)
            if line.startswith("export "):
                self.variables.update(word.split("=", 1) for word in shlex.split(line)[1:])
                continue
            if login := re.fullmatch(r"concordat login (\S+) --token (cct_dev-\S+)", line):
                # The guides change roles dozens of times, and a process takes long to start.
                result = CliRunner().invoke(main, line.split()[1:], env=self.variables)
                assert result.exit_code == 0, result.output
                self._login = {"CONCORDAT_URL": login[1], "CONCORDAT_TOKEN": login[2]}
                continue
            self._wait_for_earlier_writes()
            done = subprocess.run(
                ["bash", "-c", line],
                cwd=self.directory,
                env=self.variables | {"COLUMNS": "200"},
                input=typed,
                capture_output=True,
                text=True,
                check=False,
            )
            assert done.returncode == status, f"{line}\n{done.stdout}{done.stderr}"
            output += done.stderr if status else done.stdout
        return output

    def _wait_for_earlier_writes(self) -> None:
        """Use a read barrier, because the previous command may have gone to another node."""
        variables = self._login | self.variables
        if "CONCORDAT_URL" not in variables:
            return

        def is_confirmed() -> bool:
            try:
                client.get("/v1/datasets", consistent="true")
            except CommandError as error:
                if error.code != "no-leader":
                    raise
                return False
            return True

        url, token = variables["CONCORDAT_URL"], variables["CONCORDAT_TOKEN"]
        with closing(Client(url, token)) as client:
            wait_for(is_confirmed, "a leader to confirm a read")
