"""`make release` and `make advisories`, run in a clone of the last commit."""

import gzip
import io
import json
import os
import re
import runpy
import subprocess
import sys
import tarfile
import tomllib
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx2
import pytest
from support.paths import PROJECT
from support.ports import free_ports
from support.requirements import needs_tool
from support.write_load import wait_for

VERSION = tomllib.loads((PROJECT / "pyproject.toml").read_text("utf-8"))["project"]["version"]
CHART_VERSION = VERSION.replace(".dev", "-dev.")
DEBIAN_VERSION = VERSION.replace(".dev", "~dev")
GIT = ("git", "-c", "user.name=Test", "-c", "user.email=test@example.org")
ENVIRONMENT = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}

VALIDATE_SBOM = """
import sys
from cyclonedx.schema import SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator
sys.exit(JsonStrictValidator(SchemaVersion.from_version(sys.argv[1])).validate_str(sys.stdin.read()))
"""


def run(*command: object, cwd: Path, **options: Any) -> str:
    """Run a command, assert that it succeeds, and return its output."""
    options = {"cwd": cwd, "env": ENVIRONMENT, "capture_output": True, "text": True} | options
    done = subprocess.run(list(map(str, command)), check=False, **options)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
    return str(done.stdout)


def run_failing(repository: Path, command: str, **variables: str) -> str:
    """Run the release script, assert that it fails without output files, and return the error."""
    done = subprocess.run(
        [sys.executable, repository / "scripts" / "release.py", command],
        env=ENVIRONMENT | variables,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 1 and not (repository / "dist").exists(), done.stdout
    return done.stderr


@pytest.fixture
def repository(tmp_path: Path) -> Path:
    """Provide a repository with only the files that the checks read."""
    needs_tool("git", "dpkg-deb")
    script = PROJECT / "scripts" / "release.py"
    names = ("scripts/release.py", "pyproject.toml", "client/pyproject.toml", "CHANGELOG.md")
    for name in (*names, *runpy.run_path(str(script))["LOCK_FILES"]):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_bytes((PROJECT / name).read_bytes())
    run(*GIT, "init", cwd=tmp_path)
    run(*GIT, "add", ".", cwd=tmp_path)
    run(*GIT, "commit", "--message", "Release", cwd=tmp_path)
    return tmp_path


def test_dirty_tree_and_differing_versions_are_refused(repository: Path) -> None:
    chart = repository / "docker" / "helm" / "concordat" / "Chart.yaml"
    chart.parent.mkdir(parents=True)
    chart.write_text(f'version: {CHART_VERSION}\nappVersion: "9.0.1"\n')
    assert "Commit or remove these changes:\n?? docker/helm/" in run_failing(repository, "build")
    client = repository / "client" / "pyproject.toml"
    client.write_text(client.read_text().replace(f'"{VERSION}"', '"9.0.2"'))
    run(*GIT, "add", ".", cwd=repository)
    run(*GIT, "commit", "--message", "Change versions", cwd=repository)
    run(*GIT, "tag", "v9.0.3", cwd=repository)
    assert re.findall(r"^  (.+)$", run_failing(repository, "build"), re.M) == [
        "client/pyproject.toml has 9.0.2",
        "appVersion in docker/helm/concordat/Chart.yaml has 9.0.1",
        "the tag v9.0.3 has 9.0.3",
    ]


@pytest.mark.interop
def test_advisories_fail_without_a_network(repository: Path) -> None:
    proxy = dict.fromkeys(("https_proxy", "HTTPS_PROXY"), "http://127.0.0.1:1")
    error = run_failing(
        repository, "advisories", **proxy, no_proxy="", NO_PROXY="", PIP_RETRIES="0"
    )
    assert "Nothing was checked" in error


@pytest.fixture(scope="module")
def dist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Provide the files of a release."""
    needs_tool("git", "make", "dpkg-deb")
    clone = tmp_path_factory.mktemp("release") / "clone"
    run("git", "clone", "--quiet", PROJECT, clone, cwd=PROJECT)
    (clone.parent / "build").mkdir()
    run("make", "release", cwd=clone, env=ENVIRONMENT | {"TMPDIR": str(clone.parent / "build")})
    assert not (clone / ".venv").exists()
    return clone / "dist"


def read_members(path: Path) -> Iterator[tuple[str, bytes]]:
    """Yield the name and content of each file in an archive, or of a plain file itself."""
    if path.suffix == ".whl":
        with zipfile.ZipFile(path) as wheel:
            yield from ((name, wheel.read(name)) for name in wheel.namelist())
    elif path.suffix in (".deb", ".gz", ".tgz"):
        if path.suffix == ".deb":
            data = subprocess.check_output(["dpkg-deb", "--fsys-tarfile", path])
        else:
            data = gzip.decompress(path.read_bytes())
        with tarfile.open(fileobj=io.BytesIO(data)) as archive:
            for member in archive:
                file = archive.extractfile(member) if member.isfile() else None
                yield member.name, file.read() if file else member.linkname.encode()
    else:
        yield path.name, path.read_bytes()


def create_environment(directory: Path, lock_file: str) -> Path:
    """Install a lock file into a new virtual environment, and return its `bin` directory."""
    run(sys.executable, "-m", "venv", directory, cwd=directory.parent)
    locked = ("--no-deps", "--require-hashes", "-r", PROJECT / lock_file)
    run(directory / "bin" / "pip", "install", *locked, cwd=directory)
    return directory / "bin"


@pytest.mark.interop
@pytest.mark.timeout(1800)
def test_release_is_complete_and_says_nothing_of_its_machine(dist: Path) -> None:
    listed = re.findall(r"^(.+): OK$", run("sha256sum", "--check", "SHA256SUMS", cwd=dist), re.M)
    assert {*listed, "SHA256SUMS"} == {path.name for path in dist.iterdir()}
    architecture = run("dpkg", "--print-architecture", cwd=dist).strip()
    projects = ("concordat_ledger", "concordat_client")
    assert set(listed) == {
        *(
            f"{name}-{VERSION}{end}"
            for name in projects
            for end in (".tar.gz", "-py3-none-any.whl")
        ),
        *(f"concordat_{DEBIAN_VERSION}_{architecture}{end}" for end in (".deb", ".cdx.json")),
        f"concordat-docs-{VERSION}.tar.gz",
        *([f"concordat-{CHART_VERSION}.tgz"] if (PROJECT / "docker" / "helm").exists() else []),
    }
    names: dict[str, set[str]] = {each: set() for each in listed}
    for each in listed:
        for name, content in read_members(dist / each):
            assert bytes(dist.parents[1]) not in content, (each, name)
            assert not name.endswith("direct_url.json")
            names[each].add(name)
    node, client = (names[f"{name}-{VERSION}-py3-none-any.whl"] for name in projects)
    assert not node & client
    assert f"concordat-docs-{VERSION}/index.html" in names[f"concordat-docs-{VERSION}.tar.gz"]


@pytest.mark.interop
@pytest.mark.timeout(1800)
def test_sbom_is_valid_and_lists_the_packages_shipped(dist: Path, tmp_path: Path) -> None:
    [path], [package] = dist.glob("*.cdx.json"), dist.glob("*.deb")
    text = path.read_text(encoding="utf-8")
    sbom, tools = json.loads(text), create_environment(tmp_path / "tools", "scripts/release.lock")
    run(tools / "python", "-c", VALIDATE_SBOM, sbom["specVersion"], cwd=tmp_path, input=text)
    contents = run("dpkg-deb", "--contents", package, cwd=dist).lower()
    shipped = set(re.findall(r"site-packages/([^/]+)\.dist-info/$", contents, re.M))
    components = [*sbom["components"], sbom["metadata"]["component"]]
    listed = {f"{re.sub(r'[-.]', '_', x['name'].lower())}-{x['version']}" for x in components}
    assert listed == shipped
    assert {"pymysql"} <= {each.partition("-")[0] for each in shipped}
    undeclared = {"cedarpy", "pyrage"}  # their metadata names no licence
    assert {each["name"] for each in components if not each.get("licenses")} <= undeclared


@pytest.mark.interop
@pytest.mark.timeout(1800)
def test_node_runs_from_the_wheels(dist: Path, tmp_path: Path) -> None:
    scripts = create_environment(tmp_path / "node", "docker/requirements.lock")
    run(scripts / "pip", "install", "--no-index", *dist.glob("*.whl"), cwd=tmp_path)
    run(scripts / "pip", "uninstall", "--yes", "concordat-client", cwd=tmp_path)
    address, log = f"127.0.0.1:{free_ports(7)[0]}", tmp_path / "log"
    command = [scripts / "concordat-node", "dev", tmp_path / "dev", "--http-listen", address]
    with log.open("wb") as file:
        node = subprocess.Popen(command, cwd=tmp_path, env=ENVIRONMENT, stdout=file, stderr=file)
    try:
        wait_for(lambda: "GRANT=" in log.read_text() or node.poll() is not None, "the node")
        assert node.poll() is None, log.read_text()
        with httpx2.Client(
            base_url=f"http://{address}", follow_redirects=True, timeout=60
        ) as browser:
            page = browser.get("/console", headers={"Accept-Language": "zh-CN"})
            assert "登录" in page.text
            [static] = set(re.findall(r"/console/static/\w+/", page.text))
            sources = ("node/web/console/static", "client/concordat_client/browser")
            for path in (path for each in sources for path in (PROJECT / each).iterdir()):
                assert browser.get(static + path.name).content == path.read_bytes(), path
            assert browser.get("/verify").status_code == browser.get("/docs").status_code == 200
    finally:
        node.terminate()
        node.wait()
    run(scripts / "pip", "install", "--no-index", *dist.glob("*client*.whl"), cwd=tmp_path)
    run(scripts / "pip", "uninstall", "--yes", "concordat-ledger", cwd=tmp_path)
    run(scripts / "python", "-c", "from concordat_client import Client", cwd=tmp_path)
