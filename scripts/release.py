"""Builds a release (`make release`) or audits the dependencies (`make advisories`).

Both install their tools from `scripts/release.lock` into a temporary environment. See
docs/internals/releasing.md for the procedure.
"""

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections import defaultdict
from itertools import zip_longest
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
LOCK_FILES = (
    "requirements.lock",
    "docker/requirements.lock",
    "docker/build.lock",
    "scripts/release.lock",
)
KNOWN_VULNERABLE = "jinja2==2.10"
"""Has published advisories, such as CVE-2019-10906. A database without any is not a real one."""


class ReleaseError(Exception):
    """The command cannot finish. The message gives the cause and a remedy."""


def run(*command: str | Path, cwd: Path = ROOT) -> str:
    """Run a command and return its standard output. Raises ReleaseError if it fails."""
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
    if done.returncode:
        output = "\n".join((done.stdout + done.stderr).splitlines()[-20:])
        raise ReleaseError(f"`{' '.join(map(str, command))}` failed:\n{output}")
    return done.stdout.strip()


def install_tools(directory: Path) -> Path:
    """Create an environment with the release tools, and return its `bin` directory."""
    print("Installing the tools in scripts/release.lock", flush=True)
    run(sys.executable, "-m", "venv", directory)
    locked = ("--no-deps", "--require-hashes", "--only-binary", ":all:")
    run(
        directory / "bin" / "pip",
        "install",
        "-q",
        "--no-compile",
        *locked,
        "-r",
        "scripts/release.lock",
    )
    return directory / "bin"


def find_chart() -> Path | None:
    """Return the directory of the Helm chart, relative to the repository."""
    charts = (path.parent.relative_to(ROOT) for path in ROOT.glob("docker/helm/**/Chart.yaml"))
    return min(charts, default=None)


def to_semver(version: str) -> str:
    """Spell a version as Helm requires: 1.2.0.dev0 becomes 1.2.0-dev.0."""
    return version.replace(".dev", "-dev.")


def check_version() -> str:
    """Return the version to release. Raises ReleaseError unless all files and tags agree on it."""

    def search(name: str | Path, pattern: str) -> str:
        match = re.search(pattern, (ROOT / name).read_text(encoding="utf-8"), re.M)
        return match[1] if match else "no version"

    version: str = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["version"]
    client = search("client/pyproject.toml", r'^version = "(.+)"')
    heading = search("CHANGELOG.md", r"^## (\S+)")
    checks = [
        ("client/pyproject.toml", client, version),
        ("the first heading of CHANGELOG.md", heading, version.partition(".dev")[0]),
    ]
    if chart := find_chart():
        for key, expected in (("version", to_semver(version)), ("appVersion", version)):
            found = search(chart / "Chart.yaml", rf"^{key}: *[\"']?([^\"'\s]+)")
            checks.append((f"{key} in {chart}/Chart.yaml", found, expected))
    for tag in run("git", "tag", "--list", "--points-at", "HEAD", "v[0-9]*").split():
        checks.append((f"the tag {tag}", tag[1:], version))
    differing = [
        f"\n  {where} has {found}" for where, found, expected in checks if found != expected
    ]
    if differing:
        raise ReleaseError(
            f"The versions disagree. pyproject.toml has {version}, but:{''.join(differing)}\n"
            "Give them all the same version (see docs/internals/releasing.md), and commit."
        )
    return version


def archive(directory: Path, name: str, target: Path) -> None:
    """Write a directory as `name/` into a .tar.gz file that records nothing of this machine."""
    staged = Path(tempfile.mkdtemp(dir=target.parent.parent))
    shutil.copytree(directory, staged / name)
    run(
        *("tar", "--create", "--use-compress-program=gzip -9n", "--sort=name", "--format=gnu"),
        *("--owner=0", "--group=0", "--numeric-owner", "--mode=u=rwX,go=rX"),
        *(f"--mtime=@{os.environ['SOURCE_DATE_EPOCH']}", f"--file={target}", name),
        cwd=staged,
    )


def write_sbom(tools: Path, source: Path, package: Path) -> None:
    """Describe the Python packages inside a Debian package, in a CycloneDX file beside it."""
    unpacked = source.parent / "unpacked"
    run("dpkg-deb", "--extract", package, unpacked)
    run(
        *(tools / "cyclonedx-py", "environment", unpacked / "opt/concordat/bin/python3"),
        *("--pyproject", source / "pyproject.toml", "--output-reproducible"),
        *("--output-file", package.with_suffix(".cdx.json")),
        cwd=unpacked,
    )


def build(work: Path) -> None:
    """Build the last commit in the directory `work`. Replaces dist/ only if everything succeeds."""
    if missing := [name for name in ("git", "dpkg-deb") if shutil.which(name) is None]:
        raise ReleaseError(f"Not installed: {', '.join(missing)}. Build on Debian or Ubuntu.")
    if changes := run("git", "status", "--porcelain", "--untracked-files=normal"):
        raise ReleaseError(
            f"A release is built from the last commit. Commit or remove these changes:\n{changes}"
        )
    version = check_version()
    os.environ["SOURCE_DATE_EPOCH"] = run("git", "log", "-1", "--format=%ct")
    source, dist = work / "source", work / "dist"
    source.mkdir()
    run("git", "archive", f"--output={work / 'source.tar'}", "HEAD")
    run("tar", "--extract", "--no-same-permissions", f"--file={work / 'source.tar'}", cwd=source)
    tools = install_tools(work / "tools")

    print("Building the wheels and source distributions", flush=True)
    for project in (source, source / "client"):
        run(tools / "hatchling", "build", "--directory", dist, cwd=project)
    print("Building the Debian package and its SBOM", flush=True)
    run("bash", "docker/deb", dist, cwd=source)
    [package] = dist.glob("*.deb")
    write_sbom(tools, source, package)
    print("Building the documentation", flush=True)
    run(tools / "zensical", "build", "--strict", cwd=source)
    archive(source / "site", f"concordat-docs-{version}", dist / f"concordat-docs-{version}.tar.gz")
    if chart := find_chart():
        archive(source / chart, "concordat", dist / f"concordat-{to_semver(version)}.tgz")

    checksums = "".join(
        f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {path.name}\n"
        for path in sorted(dist.iterdir())
    )
    (dist / "SHA256SUMS").write_text(checksums, encoding="ascii")
    if (ROOT / "dist").exists():
        shutil.rmtree(ROOT / "dist")
    shutil.move(dist, ROOT / "dist")
    print(f"Concordat {version} is in dist/:\n{checksums}", end="")


def list_pins() -> list[list[str]]:
    """Return every locked `name==version`, whatever its platform or Python version.

    They come in batches without a repeated name, because pip-audit takes one version of each.
    """
    pins: dict[str, set[str]] = defaultdict(set)
    for name in LOCK_FILES:
        for pin in re.finditer(r"^([\w.-]+)==[^\s;]+", (ROOT / name).read_text("utf-8"), re.M):
            pins[pin[1]].add(pin[0])
    return [list(filter(None, batch)) for batch in zip_longest(*map(sorted, pins.values()))]


def audit(tools: Path, pins: list[str], work: Path) -> list[str]:
    """Return a line for each advisory. Raises ReleaseError unless every pin was looked up."""
    requirements, report = work / "pins.txt", work / "report.json"
    requirements.write_text("\n".join(pins), encoding="utf-8")
    report.unlink(missing_ok=True)
    command: list[str | Path] = [tools / "pip-audit", "--strict", "--disable-pip", "--no-deps"]
    command += ["--cache-dir", work / "cache", "-r", requirements, "-f", "json", "-o", report]
    # The exit code is 1 both for an advisory and for a failure, so only the report counts.
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    text = report.read_text(encoding="utf-8") if report.exists() else ""
    packages: list[Any] = json.loads(text)["dependencies"] if text else []
    if sum("vulns" in package for package in packages) != len(pins):
        raise ReleaseError(f"pip-audit failed: {done.stderr.strip().rpartition(chr(10))[2]}")
    return [
        f"{package['name']} {package['version']}: {advisory['id']}, "
        f"fixed in {', '.join(advisory['fix_versions']) or 'no version'}"
        for package in packages
        for advisory in package["vulns"]
    ]


def check_advisories(work: Path) -> None:
    """Raise ReleaseError if a locked dependency has an advisory, or if that cannot be checked."""
    batches = list_pins()
    try:
        tools = install_tools(work / "tools")
        if not audit(tools, [KNOWN_VULNERABLE], work):
            raise ReleaseError(
                f"The server lists no advisory for {KNOWN_VULNERABLE}, which has several. It is "
                "probably a mirror without advisories."
            )
        advisories = [line for batch in batches for line in audit(tools, batch, work)]
    except ReleaseError as error:
        raise ReleaseError(
            f"{error}\nNothing was checked. Run this on a machine that reaches PyPI directly."
        ) from None
    if advisories:
        remedy = "Run `make lock UPGRADE=1`, or assess each advisory."
        raise ReleaseError("\n".join(["Known vulnerabilities:", *advisories, remedy]))
    print(f"No known vulnerabilities in {sum(map(len, batches))} locked package versions.")


COMMANDS = {"build": build, "advisories": check_advisories}

if __name__ == "__main__":
    if len(sys.argv) != 2 or sys.argv[1] not in COMMANDS:
        sys.exit("Run `make release` or `make advisories`.")
    os.umask(0o022)
    try:
        with tempfile.TemporaryDirectory(prefix="concordat-release-") as name:
            COMMANDS[sys.argv[1]](Path(name))
    except (ReleaseError, OSError) as error:
        sys.exit(str(error))
