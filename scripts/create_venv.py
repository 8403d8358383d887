"""Create .venv from requirements.lock (`make setup`).

With `--demo`, a new environment gets only the packages in examples/requirements.lock. A later run
without that option adds the development tools to it.

The stamp files are written last, so an environment without one is incomplete and is rebuilt. If a
rebuild fails, the previous environment is restored, because a node may depend on it.
Concurrent invocations are serialized by a file lock.
"""

import fcntl
import os
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
VENV = ROOT / ".venv"
READY = VENV / ".ready"
DEMO_READY = VENV / ".demo-ready"
PREVIOUS = ROOT / ".venv.previous"
LOCK = ROOT / "requirements.lock"
DEMO_LOCK = ROOT / "examples" / "requirements.lock"
PIP = (VENV / "bin" / "python", "-m", "pip", "--disable-pip-version-check", "--no-input")
FREE_SPACE_MIN_MB = 1000
"""The environment takes about 615 MB, plus 200 MB of downloads during installation."""

ERROR_HINTS = (
    (r"No space left|Disk quota", f"The disk is full. Free {FREE_SPACE_MIN_MB} MB for {ROOT}."),
    (
        r"CERTIFICATE_VERIFY_FAILED|SSLError",
        "This machine does not trust the package index's certificate. Install the package "
        "ca-certificates.\nBehind a TLS-intercepting proxy, also set its CA certificate: "
        "export PIP_CERT=/path/to/ca.pem",
    ),
    (
        r"NewConnectionError|ConnectionError|Connect|NameResolution|ProxyError|timed out",
        "The package index cannot be reached. Check the network.\n"
        "If you use a proxy, set it first: export HTTPS_PROXY=http://HOST:PORT",
    ),
    (
        r"No matching distribution|DO NOT MATCH THE HASHES",
        "The package index lacks a file pinned in the lock file.\n"
        "`pip config list` shows whether this machine uses a custom index.",
    ),
)
"""Patterns in the output of a failed command, each with advice for the user."""


class SetupError(Exception):
    """The environment cannot be created. The message gives the cause and a remedy."""


def run(*command: str | Path) -> None:
    """Run a command and report pip's progress. Raises SetupError if it fails."""
    # Keep temporary files in the environment, so that only one file system needs free space.
    environment = os.environ | {"PIP_USER": "0", "TMPDIR": str(VENV)}
    output: list[str] = []
    packages = 0
    with subprocess.Popen(
        command,
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
    ) as process:
        assert process.stdout is not None
        for line in process.stdout:
            output.append(line)
            if line.startswith("Collecting "):
                packages += 1
                if packages % 20 == 0:
                    print(f"  downloaded {packages} packages", flush=True)
            elif packages and line.startswith("Installing collected packages"):
                print(f"  installing {packages} packages", flush=True)
    if process.returncode:
        for pattern, hint in ERROR_HINTS:
            for line in output:
                if re.search(pattern, line):
                    raise SetupError(f"{line}{hint}")
        raise SetupError("".join(output[-30:]))


def create_venv(lock: Path) -> None:
    """Create the environment from scratch. Raises SetupError or OSError."""
    if VENV.exists():
        shutil.rmtree(VENV)
    if shutil.disk_usage(ROOT).free < FREE_SPACE_MIN_MB * 1_000_000:
        raise SetupError(f"The disk is nearly full. Free {FREE_SPACE_MIN_MB} MB for {ROOT}.")
    version = ".".join(map(str, sys.version_info[:3]))
    print(f"Setting up .venv with Python {version} ({sys.executable}).")
    print("This happens once and takes one to three minutes.", flush=True)
    VENV.mkdir()
    run(sys.executable, "-m", "venv", VENV)
    install_packages(lock)
    print("Installing Concordat and its client.", flush=True)
    editable = ("-e", ROOT, "-e", ROOT / "client")
    run(*PIP, "install", "--no-deps", "--no-build-isolation", "--no-index", *editable)
    mark_ready(lock)


def install_packages(lock: Path) -> None:
    """Install those packages of a lock file that the environment lacks. Raises SetupError."""
    print(f"Downloading the packages in {lock.relative_to(ROOT)}:", flush=True)
    run(*PIP, "install", "--no-deps", "--require-hashes", "--only-binary", ":all:", "-r", lock)


def mark_ready(lock: Path) -> None:
    """Check the installed packages, and write the stamp files. Raises SetupError."""
    run(*PIP, "check")
    DEMO_READY.touch()
    if lock == LOCK:
        READY.touch()
    print(".venv is ready.", flush=True)


def replace_venv(lock: Path) -> None:
    """Recreate the environment, restoring the previous one on failure."""
    if READY.exists() or DEMO_READY.exists():
        if PREVIOUS.exists():
            shutil.rmtree(PREVIOUS)
        VENV.rename(PREVIOUS)
    try:
        create_venv(lock)
    except BaseException:
        if PREVIOUS.exists():
            shutil.rmtree(VENV, ignore_errors=True)
            PREVIOUS.rename(VENV)
        raise
    shutil.rmtree(PREVIOUS, ignore_errors=True)


def lacks_only_development_tools() -> bool:
    """Return True if `--demo` created the environment, and the rest can be added in place."""
    if READY.exists() or not DEMO_READY.exists() or not (VENV / "bin" / "python").exists():
        return False
    inputs = (DEMO_LOCK, ROOT / "pyproject.toml", ROOT / "client" / "pyproject.toml")
    is_current = all(path.stat().st_mtime <= DEMO_READY.stat().st_mtime for path in inputs)
    is_same_python = (VENV / "bin" / "python").samefile(sys.executable)
    has_moved = str(VENV) not in (VENV / "pyvenv.cfg").read_text(encoding="utf-8")
    return is_current and is_same_python and not has_moved


def main(*, is_demo: bool = False) -> None:
    """Set up the environment, unless a concurrent invocation has just done so."""
    started_at = time.time()
    os.umask(0o022)  # the service account must be able to read an environment created by root
    with LOCK.open("rb") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            print("Another command is setting up .venv; waiting for it.", flush=True)
            fcntl.flock(file, fcntl.LOCK_EX)
        stamp = DEMO_READY if is_demo else READY
        if stamp.exists() and stamp.stat().st_mtime > started_at:
            return
        if is_demo and not READY.exists():  # a developer's environment keeps its tools
            replace_venv(DEMO_LOCK)
        elif lacks_only_development_tools():  # in place, because the demo may still be running
            install_packages(LOCK)
            mark_ready(LOCK)
        else:
            replace_venv(LOCK)


if __name__ == "__main__":
    try:
        main(is_demo="--demo" in sys.argv)
    except KeyboardInterrupt:
        sys.exit("Interrupted. Run the same command to start again.")
    except PermissionError as error:
        sys.exit(
            f"{error.filename} cannot be written. If another user owns it, e.g. after "
            f'`sudo make`:\n    sudo chown -R "$(id -un)" "{ROOT}"'
        )
    except (SetupError, OSError) as error:
        sys.exit(f"{error}\nThen run the same command again.")
