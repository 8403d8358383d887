"""The two distributions install alone or together, and neither name is looked up in an index."""

import os
import runpy
import shlex
import subprocess
import sys
import sysconfig
import tomllib
import venv
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from support.hostile_index import HostileIndex, run_hostile_index
from support.interop_tools import TOOLS
from support.paths import PROJECT
from support.requirements import needs_file, needs_tool
from support.runbook_commands import page_section

SERVER, CLIENT = (
    tomllib.loads((directory / "pyproject.toml").read_text("utf-8"))["project"]
    for directory in (PROJECT, PROJECT / "client")
)
VERSION = SERVER["version"]
PIP, PIPX, UV_TOOL, UV_PIP = page_section("Install with pip, pipx or uv")

USE_BUNDLED_CLIENT = """
import sys
import cli.audit.bundle_content, cli.export
from node.web.console.static_files import STATIC_FILES
assert STATIC_FILES["verify.js"].read_bytes()
assert "concordat_client" not in sys.modules, "another version of the client could be installed"
"""


def run(*command: str | Path, cwd: Path, environment: dict[str, str] | None = None) -> str:
    """Run a command, assert that it succeeds, and return its output."""
    environment = {**(environment or os.environ), "PYTHONPATH": ""}
    done = subprocess.run(command, cwd=cwd, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
    return done.stdout


def configure_installers(index: HostileIndex) -> dict[str, str]:
    """Return an environment in which pip, pipx and uv use only this index."""
    ignored = ("PIP_EXTRA_", "PIP_FIND_", "PIP_NO_", "PIPX_", "UV_", "XDG_", "VIRTUAL_ENV")
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(ignored)}
    return inherited | {
        "PIP_INDEX_URL": index.url,
        "PIP_DISABLE_PIP_VERSION_CHECK": "1",
        "PIP_NO_COMPILE": "0",  # pip reads this as the value of `compile`
        "UV_DEFAULT_INDEX": index.url,
        "UV_PYTHON": sys.executable,
        "no_proxy": "127.0.0.1",
    }


def build(target: str, directory: Path) -> Path:
    """Build the server's "wheel" or "sdist" in a new directory, and return its path."""
    run(sys.executable, "-m", "hatchling", "build", "-t", target, "-d", directory, cwd=PROJECT)
    [path] = directory.iterdir()
    return path


@pytest.fixture(scope="module")
def sources(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """Provide each form in which the server can be installed."""
    built = {name: build(name, tmp_path_factory.mktemp(name)) for name in ("wheel", "sdist")}
    return built | {"clone": PROJECT}


def create_environment_with_dependencies(directory: Path) -> Path:
    """Create an environment with this one's packages except Concordat. Returns its Python."""
    venv.create(directory, symlinks=True)
    [target] = directory.glob("lib/*/site-packages")
    for path in Path(sysconfig.get_path("purelib")).iterdir():
        if "concordat" not in path.name and path.name != "__pycache__":
            (target / path.name).symlink_to(path)
    return directory / "bin" / "python"


def test_server_requires_all_that_its_copy_of_the_client_does() -> None:
    server, client = (
        {Requirement(each).name for each in project["dependencies"]} for project in (SERVER, CLIENT)
    )
    assert client <= server


def test_nothing_says_to_install_a_distribution_by_name() -> None:
    needs_tool("git")
    name = "concordat[-_](ledger|client)"
    by_name = rf"\b(install|inject|add|uvx|run)( +-\S+)* +[`'\"]?{name}([^-/]|$)|{name}\["
    # The name without a suffix is somebody else's on PyPI.
    installer = r"\b((pip3?|pipx|uv tool) (install|run)|uv add|uvx)"
    by_name += rf"|{installer}( +-\S+)* +[`'\"]?concordat([^-_/]|$)|concordat\["
    command = ["git", "grep", "-niE", by_name, "--", "*.md", "*.py", "*.html", ":!tests"]
    found = subprocess.run(command, cwd=PROJECT, capture_output=True, text=True, check=False)
    assert (found.returncode, found.stdout) == (1, ""), found.stderr


@pytest.mark.slow
def test_server_and_client_are_independent(tmp_path: Path) -> None:
    python = create_environment_with_dependencies(tmp_path / "venv")
    with run_hostile_index(VERSION) as index:

        def pip(*arguments: str | Path) -> None:
            environment = configure_installers(index)
            run(python, "-m", "pip", *arguments, cwd=tmp_path, environment=environment)

        pip("install", build("wheel", tmp_path / "dist"))
        assert index.lookups == []
        run(python, "-c", USE_BUNDLED_CLIENT, cwd=tmp_path)

        pip("install", "--no-build-isolation", PROJECT / "client")
        assert index.lookups == []
        server, client = (
            {line.partition(",")[0] for line in record.read_text("utf-8").splitlines()}
            for name in ("ledger", "client")
            for record in tmp_path.glob(f"venv/lib/*/site-packages/concordat_{name}-*/RECORD")
        )
        assert not server & client, "uninstalling one would remove files of the other"


@pytest.mark.interop
@pytest.mark.timeout(900)
@pytest.mark.parametrize("source", ["clone", "wheel", "sdist"])
@pytest.mark.parametrize(
    "line", [PIP, PIPX, UV_TOOL, UV_PIP], ids=["pip", "pipx", "uv-tool", "uv-pip"]
)
def test_documented_command_installs_the_server(
    line: str, source: str, sources: dict[str, Path], tmp_path: Path
) -> None:
    # Only the tool in the command is on PATH, because pipx would delegate to uv.
    programs = tmp_path / "programs"
    programs.mkdir()
    (programs / "python3.14").symlink_to(sys.executable)
    if (tool := line.split()[0]) != "python3.14":
        needs_file(str(TOOLS / tool))
        (programs / tool).symlink_to(TOOLS / tool)
    if source != "clone":
        line = f"{line.removesuffix(' .')} {shlex.quote(str(sources[source]))}"
    upstream = os.environ.get("PIP_INDEX_URL", "https://pypi.org/simple")
    with run_hostile_index(VERSION, upstream=upstream) as index:
        environment = configure_installers(index) | {
            "HOME": str(tmp_path),
            "PATH": f"{programs}:{os.defpath}",
            "XDG_CACHE_HOME": str(tmp_path.parent / "installer-cache"),
        }
        cwd = PROJECT if source == "clone" else tmp_path
        run("bash", "-c", line, cwd=cwd, environment=environment)
    assert "fastapi" in index.lookups
    assert [name for name in index.lookups if name.startswith("concordat")] == []

    scripts = tmp_path / ("concordat-venv/bin" if "concordat-venv" in line else ".local/bin")
    for command in ("concordat", "concordat-node"):
        assert VERSION in run(scripts / command, "--version", cwd=tmp_path)
    python = (scripts / "concordat").resolve().with_name("python")
    run(python, "-c", USE_BUNDLED_CLIENT, cwd=tmp_path)


def test_generated_synchronous_client_is_up_to_date(project: Path) -> None:
    made = runpy.run_path(str(project / "client" / "generate.py"))
    text = made["to_synchronous"](made["SOURCE"].read_text(encoding="utf-8"))
    assert made["TARGET"].read_text(encoding="utf-8") == text, "run `python client/generate.py`"


@pytest.mark.slow
def test_client_installs_and_imports_without_node_packages(project: Path, tmp_path: Path) -> None:
    install = ("install", "--no-deps", "--no-build-isolation", "--no-index", "--target", tmp_path)
    command = (sys.executable, "-m", "pip", "--disable-pip-version-check", *install)
    done = subprocess.run(
        [*command, project / "client"], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    program = f"""
import sys
sys.path.insert(0, {str(tmp_path)!r})
import concordat_client
ours = {{"ledger", "contracts", "common", "audit", "consensus", "node", "cli"}}
print(concordat_client.__file__, sorted(ours.intersection(sys.modules)))
"""
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    assert done.stdout.split() == [str(tmp_path / "concordat_client" / "__init__.py"), "[]"]
    assert (tmp_path / "concordat_client" / "py.typed").is_file()
