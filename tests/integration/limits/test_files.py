"""Every file that a command or `node.toml` names is refused if it is huge, without being read."""

import re
import shutil
import tomllib
from collections.abc import Iterator
from contextlib import chdir
from dataclasses import fields
from pathlib import Path
from typing import Any

import click
import pytest
import tomlkit
from click.testing import CliRunner
from support.capped import call_capped
from support.cluster import Department
from support.command_tree import walk_commands
from support.in_process_cluster import get_recovery_key
from support.paths import VECTORS
from support.private_ca import issue_certificates

import cli.main
from common.bounded_files import format_size
from docs.generate.limits import ROWS
from node.admin import commands
from node.config import SECTIONS

PROGRAMS = {"concordat": cli.main.main, "concordat-node": commands.main}

COMMANDS = {
    f"{program} {name}": command
    for program, group in PROGRAMS.items()
    for name, command in walk_commands(group)
}

NAMES_A_LIMIT = re.compile(r"(larger than|at most) [0-9,]+ [KMG]iB")

ARGUMENTS = {
    "concordat audit check": "receipt.json --genesis proof-genesis.json --ledger {url}",
    "concordat audit check file": "--genesis genesis.json",
    "concordat audit check --body": "bundle.json --genesis proof-genesis.json",
    "concordat audit check --content": "bundle.json --genesis proof-genesis.json",
    "concordat audit compare": "{url} --genesis genesis.json",
    "concordat audit openings": "{url}",
    "concordat audit prove": "voters -o out --genesis genesis.json",
    "concordat audit subject": "SYN-0001 --reason test --provider {url}",
    "concordat audit sync": "{url} --genesis genesis.json",
    "concordat audit verify": "--genesis genesis.json",
    "concordat audit watch": "{url} --once --genesis genesis.json --mirror watched",
    "concordat consortium assemble enrolments": "--title City -o new.json",
    "concordat consortium propose replace-node": "housing --reason test",
    "concordat consortium propose replace-node --token": "housing genesis.json --reason test",
    "concordat consortium propose replace-node --ca": "housing genesis.json --reason test",
    "concordat dataset add": "rows.csv",
    "concordat dataset add --password-file": "postgresql://node@127.0.0.1:{port}/registry",
    "concordat dataset add-service": "api.yaml --name api --service-url {url} --yes",
    "concordat dataset propose": "rows",
    "concordat dataset propose --config": "rows.csv",
    "concordat exchange find": "A-17",
    "concordat exchange import-xroad files": "--side producer --grants empty.json",
    "concordat login": "{url} --token {token} --genesis genesis.json",
    "concordat-node recover-ledger --token": "--from {url}",
}
"""The other arguments of a command, or of one parameter's case, if they cannot be derived."""

SETTINGS = {
    "http": {"tls_certificate": "apps.pem", "tls_key": "apps.key"},
    "console": {
        "public_url": "https://127.0.0.1:{port}",
        "issuer": "https://127.0.0.1:{port}",
        "client_id": "node",
        "my_data_issuer": "https://127.0.0.1:{port}",
    },
    "mail": {
        "server": "127.0.0.1:{port}",
        "sender": "a@example.org",
        "stewards": "b@example.org",
        "user": "node",
    },
    "outgoing": {
        "proxy": "http://127.0.0.1:{port}",
        "proxy_user": "node",
        "proxy_password_file": "recovery.key",
    },
}
"""The settings without which a section's files are not read. Every address is the node's own."""

OTHER_REFUSALS = {
    "concordat audit check --body": "discloses no call",
    "concordat audit check --content": "the limits for a query's result",
    "concordat-node restore file": "it is not an age file",
    "concordat-node restore-vault file": "it is not an age file",
}
"""The files whose refusal has other words. Those that are streamed have no limit."""


def is_input_file(parameter: click.Parameter) -> bool:
    kinds = getattr(parameter.type, "types", [parameter.type])
    return parameter.opts[0] in ("--config", "--token") or any(
        isinstance(kind, click.File)
        or (isinstance(kind, click.Path) and kind.exists and kind.file_okay)
        for kind in kinds
    )


def make_value(kind: click.ParamType) -> str:
    if isinstance(kind, click.Choice):
        return str(kind.choices[0])
    if isinstance(kind, click.File) or (isinstance(kind, click.Path) and kind.exists):
        return "genesis.json"
    if isinstance(kind, click.Path):
        return "out.csv"
    values = {"integer range": "2", "timestamp": "2030-01-01", "text": "housing/flats"}
    return values.get(kind.name, "ab" * 16)


def build_line(name: str, chosen: click.Parameter, path: Path, **values: object) -> list[str]:
    """Return a command line that passes `path` for one parameter."""

    def spell(parameter: click.Parameter) -> list[str]:
        option = parameter.opts[:1] if isinstance(parameter, click.Option) else []
        if parameter is not chosen:
            return [*option, make_value(parameter.type)]
        return option + [f"@{path}" if option == ["--token"] else str(path)] * max(1, chosen.nargs)

    if others := ARGUMENTS.get(f"{name} {chosen.opts[0]}", ARGUMENTS.get(name)):
        return [*name.split(), *others.format(**values).split(), *spell(chosen)]
    needed = (each for each in COMMANDS[name].params if each.required or each is chosen)
    return [*name.split(), *(word for each in needed for word in spell(each))]


def run_line(case: dict[str, Any]) -> str:
    """Return the output of a command in one line, or "" if it does not fail in the usual way."""
    program, *words = case["line"]
    with chdir(case["folder"]), Path(case["input"]).open("rb") as stdin:
        result = CliRunner().invoke(PROGRAMS[program], words, stdin, env=case["variables"])
    is_refused = isinstance(result.exception, SystemExit) and "Traceback" not in result.output
    return " ".join(result.output.split()) if is_refused else ""


def prepare_folder(node: Department, folder: Path) -> Path:
    """Copy the node's files, and add the small, valid files that `ARGUMENTS` names."""
    shutil.copytree(node.folder, folder, ignore=shutil.ignore_patterns("data", "spool"))
    shutil.copy(VECTORS / "proofs" / "genesis.json", folder / "proof-genesis.json")
    for name in ("receipt.json", "bundle.json"):
        shutil.copy(VECTORS / "proofs" / name, folder)
    (folder / "rows.csv").write_text("name\nAda\n")
    (folder / "empty.json").write_text("[]")
    (folder / "api.yaml").write_text("openapi: 3.0.0\npaths: {/a: {get: {}}}")
    (folder / "recovery.key").write_text(str(get_recovery_key("housing").identity))
    (folder / "recovery.key").chmod(0o600)
    issue_certificates(folder)
    return folder


def list_parameter_cases(node: Department, huge: Path) -> Iterator[tuple[str, dict[str, Any]]]:
    values = {"port": node.http_port, "token": node.tokens["auditor"]}
    for name, command in COMMANDS.items():
        for parameter in filter(is_input_file, command.params):
            # Only https needs the authorities.
            url = node.url.replace("http", "https") if parameter.name == "ca" else node.url
            line = build_line(name, parameter, huge, url=url, **values)
            yield f"{name} {parameter.opts[0]}", {"line": line, "url": url}


def list_setting_cases(folder: Path, huge: Path, port: int) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield a case of `concordat-node check` for each file that `node.toml` can name."""
    source = {
        "kind": "http",
        "dataset": "a",
        "url": "https://127.0.0.1:{port}",
        "pagination": "none",
    }
    login = {"oauth_token_url": "https://127.0.0.1:{port}", "oauth_client_id": "node"}
    tables: dict[str, dict[str, Any]] = {
        f"{section}.{entry.name}": {section: SETTINGS.get(section, {}) | {entry.name: str(huge)}}
        for section, schema in SECTIONS.items()
        for entry in fields(schema)
        if entry.type is str
        and re.search("(?<!genesis )file|path of", entry.metadata["description"])
    }
    for name, others in {
        "ca_file": {},
        "certificate_file": {"key_file": "apps.key"},
        "key_file": {"certificate_file": "apps.pem"},
        "password_file": {"username": "node"},
        "token_file": {},
        "oauth_client_secret_file": login,
    }.items():
        tables[f"sources.a.{name}"] = {"sources": {"a": source | others | {name: str(huge)}}}
    for name, changes in tables.items():
        config = tomllib.loads((folder / "node.toml").read_text())
        for section, values in ({"console": {"public_url": "https://127.0.0.1"}} | changes).items():
            config[section] = config.get(section, {}) | values
        (folder / f"{name}.toml").write_text(tomlkit.dumps(config).replace("{port}", str(port)))
        yield name, {"line": ["concordat-node", "check", "--config", f"{name}.toml"]}


@pytest.fixture(scope="module")
def refusals(
    node: Department, huge: Path, tmp_path_factory: pytest.TempPathFactory
) -> dict[str, str]:
    """Provide the output of every case. They share a process, which saves most of the time."""
    folder = prepare_folder(node, tmp_path_factory.mktemp("commands") / "node")
    sync = "concordat audit sync --genesis genesis.json"
    cases = {
        "mirror": {"line": sync.split()},
        "token on standard input": {"line": ["concordat", "login", node.url], "input": "/dev/zero"},
        "recovery key on standard input": {
            "line": ["concordat-node", "restore", "empty.json", "restored"],
            "input": "/dev/zero",
        },
        "endless device": {"line": ["concordat", "consortium", "show", "/dev/zero"]},
        **dict(list_parameter_cases(node, huge)),
        **dict(list_setting_cases(folder, huge, node.http_port)),
    }
    del cases["concordat-node run --config"]  # it logs, and would take over the process
    for name, case in cases.items():
        role = "auditor" if "audit" in case["line"] else "steward"
        case.setdefault("input", str(folder / "recovery.key"))
        case["folder"] = str(folder)
        case["variables"] = {
            "CONCORDAT_URL": case.get("url", node.url),
            "CONCORDAT_TOKEN": node.tokens[role],
            "CONCORDAT_CONFIG_DIR": str(folder / "home" / name),
            "XDG_STATE_HOME": str(folder / "home" / name),
            "SSL_CERT_FILE": None,
        }
    outputs = dict(zip(cases, call_capped(run_line, cases.values(), cpu_s=60), strict=True))
    del outputs["mirror"]
    return outputs


def test_every_refusal_names_a_limit(refusals: dict[str, str]) -> None:
    assert len(refusals) > 200 and OTHER_REFUSALS.keys() <= refusals.keys()
    unexpected = {
        name: output[-300:]
        for name, output in refusals.items()
        if not re.search(OTHER_REFUSALS.get(name, NAMES_A_LIMIT), output)
    }
    assert not unexpected, "\n".join(map(str, unexpected.items()))


def test_every_kind_of_file_in_the_reference_is_refused(refusals: dict[str, str]) -> None:
    for limit in filter(None, (row.file for row in ROWS.values())):
        reason = f"larger than {format_size(limit.bytes_max)}, the limit for {limit.kind}"
        assert any(reason in output for output in refusals.values()), reason
