"""Installs a version of Concordat into a virtual environment of its own, and runs its programs."""

import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from support.paths import PROJECT
from support.requirements import needs_file, needs_tool, skip_or_fail

OLD_COMMIT = "f45a28714eb3f833f58e60810bb12bc8352c15f9"
"""A commit with the formats, the client and the verifiers of 0.5.0."""


@dataclass(frozen=True)
class Installation:
    """A directory with a version's source, its environment, and its auditor's trust anchors."""

    folder: Path

    @property
    def source(self) -> Path:
        return self.folder / "source"

    @property
    def browser_verifier(self) -> Path:
        """The directory of the installed client's JavaScript modules."""
        [path] = self.folder.glob("venv/lib/*/site-packages/concordat_client/browser")
        return path

    def extract_commit(self, commit: str) -> None:
        """Take the source from a commit of this repository."""
        needs_tool("git", "tar")
        archive = subprocess.run(["git", "archive", commit], cwd=PROJECT, capture_output=True)
        if archive.returncode:
            skip_or_fail(f"this clone lacks commit {commit}: run `git fetch --unshallow`")
        self.source.mkdir()
        subprocess.run(["tar", "-x"], input=archive.stdout, cwd=self.source, check=True)

    def copy_working_tree(self) -> None:
        """Take the source from this checkout, with its uncommitted changes."""
        command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        for name in subprocess.check_output(command, cwd=PROJECT, text=True).split("\0"):
            if (PROJECT / name).is_file():
                (self.source / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(PROJECT / name, self.source / name)

    def install(self, python: Path = Path(sys.executable)) -> None:
        """Install the locked dependencies and the server as upgrading.md does, and the client."""
        needs_file(str(python))
        subprocess.run([python, "-m", "venv", self.folder / "venv"], check=True)
        pip = ("pip", "install", "--no-deps")
        self.check_output(
            *(*pip, "--require-hashes", "--only-binary", ":all:"),
            *("-r", self.source / "docker/requirements.lock"),
            *("-r", self.source / "docker/build.lock"),
        )
        projects = (self.source, self.source / "client")
        self.check_output(*pip, "--no-build-isolation", "--no-index", *projects)

    def build_command(self, program: str, *arguments: str | Path) -> list[str]:
        """Build a command line that cannot import anything from this checkout."""
        state = f"CONCORDAT_AUDIT_STATE_DIR={self.folder / 'audit-state'}"
        environment = ("env", "-u", "PYTHONPATH", "-C", self.folder, state)
        return [*map(str, (*environment, self.folder / "venv/bin" / program, *arguments))]

    def run(
        self, program: str, *arguments: str | Path, typed: str = ""
    ) -> subprocess.CompletedProcess[str]:
        command = self.build_command(program, *arguments)
        return subprocess.run(command, input=typed, capture_output=True, text=True)

    def check_output(self, program: str, *arguments: str | Path, typed: str = "") -> str:
        """Run a program, assert that it succeeds, and return its output."""
        done = self.run(program, *arguments, typed=typed)
        assert done.returncode == 0, f"{done.args}\n{done.stdout[-3000:]}{done.stderr[-3000:]}"
        return done.stdout
