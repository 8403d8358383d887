"""Every command that verifies uses the saved trust anchor, and no forgery displaces it."""

import inspect
import json
import re
import shlex
import shutil
from base64 import b64encode
from functools import cache
from pathlib import Path
from typing import Any

import click
import httpx2
import pytest
from click.testing import CliRunner, Result
from conformance.vectors.anchors import RETIRED, build_attack
from support.command_tree import get_options, walk_commands
from support.forged_ledgers import Branch, make_successor_genesis, write_store
from support.mirrors import create_mirror, write_export

from audit.evidence.forks import build_consistency_path
from audit.proofs.build import Prover
from audit.verify.trusted_checkpoint import TrustedCheckpointStore
from cli.main import main
from ledger.codec import encode

pytestmark = pytest.mark.slow

VERIFIERS = {
    "audit check": ("{}.proof", "{}.proof --ledger {}.data", "{}.proof --voters {}.chain"),
    "audit compare": ("{}.data", "{}.mirror {}.export", "{}.export/checkpoint"),
    "audit export": ("--mirror {}.mirror -o out",),
    "audit findings": ("--mirror {}.mirror",),
    "audit graph draw": ("--mirror {}.mirror -o out.svg",),
    "audit graph leak": ("health --mirror {}.mirror",),
    "audit graph reach": ("health/vaccinations --mirror {}.mirror",),
    "audit openings": ("empty --mirror {}.mirror",),
    "audit prove": ("voters {}.mirror -o out", "voters http://{} -o out"),
    "audit query": ("admin-events --mirror {}.mirror",),
    "audit report": ("--from 2020-01-01 --to 2020-01-02 --mirror {}.mirror -o out.html",),
    "audit sql": ("'SELECT 1' --mirror {}.mirror",),
    "audit subject": ("SYN-0001 --reason test --provider http://{} --mirror {}.mirror",),
    "audit sync": ("{}.data", "http://{} --mirror {}.mirror"),
    "audit verify": ("{}.data", "{}.export --level structure", "{}.mirror", "http://{}"),
    "audit watch": ("http://{} --once", "http://{} --once --mirror {}.mirror"),
    "consortium invite": ("--url http://{} -o out",),
    "exchange export": ("health/vaccinations --case 1 -o out.csv --url http://{}",),
    "login": ("http://{} --name {} --token secret --voters {}.chain",),
}
"""The arguments with which to try each command. `{}` stands for the name of a ledger."""

NOT_VERIFIERS = {
    *(f"consortium {name}" for name in ("assemble", "enrolment", "merge", "show", "sign")),
    "ledger log",
    "ledger show",
    "context use",
    "logout",
}
"""Commands that check no certificate, although their modules import a verifier."""

FORGERIES = ("short", "long")
REFUSAL = "(?i)unconfirmed|ledger-forked|same history|former voters"


@cache
def get_ledgers() -> dict[str, Branch]:
    """Return the genuine ledger, an old copy, and forgeries that end before and after it."""
    attack = build_attack()
    long = attack.forged.copy()
    while long.checkpoint.tree_size <= attack.current.checkpoint.tree_size:
        long.block()
    long.certify(RETIRED)
    return {"genuine": attack.current, "old": attack.old, "short": attack.forged, "long": long}


def serve(_: object, request: httpx2.Request) -> httpx2.Response:
    """Respond as a node that has the ledger whose name is the URL's host."""
    branch = get_ledgers()[request.url.host]
    prover, status = Prover(branch.genesis, branch), 200
    query = {name: int(value) for name, value in request.url.params.items() if value.isdigit()}
    headers = {"X-Request-Id": request.headers.get("X-Request-Id", "")}
    body: Any
    match request.url.path:
        case "/v1/whoami":
            body = {"name": "Ada", "role": "auditor", "department": "health"}
            body["ledger_id"] = branch.genesis.ledger_id.hex()
        case "/v1/checkpoint":
            body = prover.certificate.to_note().to_bytes()
        case "/verify/genesis.json":
            body = branch.genesis.to_json()
        case "/verify/voters.json" | "/v1/ledger/voters":
            body = prover.voters(query.get("tree_size", 0))
        case "/v1/ledger/consistency" if query["new"] <= branch.checkpoint.tree_size:
            path = build_consistency_path(branch, old_size=query["old"], new_size=query["new"])
            if query["old"].bit_count() == 1:
                path = path[1:]  # RFC 9162 omits the old root
            body = {"hashes": [b64encode(digest).decode() for digest in path]}
        case _ if "start" in query:
            end = min(query["start"] + query["count"], branch.checkpoint.tree_size)
            headers["Concordat-Next"] = str(max(end, query["start"]))
            body = encode(sorted(branch.values.items()))
        case _:
            status = 403
            body = dict.fromkeys(("type", "code", "title", "detail", "remedy"), "not-simulated")
    content = body if isinstance(body, bytes) else json.dumps(body).encode()
    return httpx2.Response(status, headers=headers, stream=httpx2.ByteStream(content))


@pytest.fixture(scope="module")
def copies(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Write each ledger in every form. The mirrors are from before there was an anchor."""
    folder, files = tmp_path_factory.mktemp("ledgers"), build_attack().files
    (folder / "genesis.json").write_bytes(files["genesis"])
    (folder / "empty").touch()
    proofs = {"genuine": "new proof", "old": "old proof"}
    for name, branch in get_ledgers().items():
        data = write_store(branch, folder / f"{name}.data")
        create_mirror(data, folder / "genesis.json", folder / f"{name}.mirror")
        write_export(branch, folder / f"{name}.export")
        (folder / f"{name}.chain").write_bytes(Prover(branch.genesis, branch).voters())
        (folder / f"{name}.proof").write_bytes(files[proofs.get(name, "forged proof")])
    return folder


@pytest.fixture(autouse=True)
def _log_in(copies: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Save a context for each node, and no anchor."""
    monkeypatch.chdir(shutil.copytree(copies, tmp_path / "copies"))
    monkeypatch.setattr(httpx2.HTTPTransport, "handle_request", serve)
    for name in ("genuine", *FORGERIES):
        run(f"login http://{name} --name {name} --token secret --genesis genesis.json")


def run(line: str, status: int | None = 0) -> Result:
    result = CliRunner().invoke(main, shlex.split(line))
    assert status in (None, result.exit_code), result.output
    return result


def save_anchor(name: str = "genuine", status: int = 0) -> Result:
    return run(f"login http://genuine --name genuine --token secret --voters {name}.chain", status)


def may_verify(command: click.Command) -> bool:
    assert command.callback is not None
    source = Path(inspect.getfile(inspect.unwrap(command.callback))).read_text()
    imports = re.search(r"from (audit|cli\.(audit|python_client|trust_anchor))\b", source)
    return bool(imports or get_options(command) & {"--genesis", "--voters", "--mirror"})


def test_every_command_that_may_verify_is_tried() -> None:
    names = {name for name, command in walk_commands() if may_verify(command)}
    assert names - NOT_VERIFIERS == VERIFIERS.keys()


@pytest.mark.parametrize(
    ("name", "arguments"), [(name, each) for name in VERIFIERS for each in VERIFIERS[name]]
)
def test_command_refuses_forgeries_and_then_accepts_the_genuine_ledger(
    name: str, arguments: str
) -> None:
    save_anchor()
    run("context use short")
    lines = [f"{name} {arguments}"]
    if "--genesis" in get_options(dict(walk_commands())[name]):
        lines.append(f"{lines[0]} --genesis genesis.json")
    for line in lines:
        for forgery in FORGERIES:
            result = run(line.replace("{}", forgery), None)
            assert result.exit_code and re.search(REFUSAL, result.output), result.output
    genuine = get_ledgers()["genuine"].checkpoint
    assert TrustedCheckpointStore().load(genuine.ledger_id) == genuine
    result = run(lines[-1].replace("{}", "genuine"), None)
    assert result.exit_code == 0 or "not-simulated" in result.output, result.output


def test_anchor_outlives_its_context_and_an_older_chain() -> None:
    save_anchor()
    save_anchor("old")
    run("logout")
    run("audit check genuine.proof --genesis genesis.json")
    run("audit check short.proof --genesis genesis.json", 4)


def test_anchor_of_an_audit_protects_a_dataset_export() -> None:
    run("audit verify genuine.data")
    run("exchange export health/vaccinations --case 1 -o out.csv --url http://long", 4)


@pytest.mark.parametrize("forgery", FORGERIES)
def test_forged_mirror_does_not_discredit_the_genuine_ledger(forgery: str) -> None:
    save_anchor()
    for command in ("sync", "watch --once"):
        result = run(f"audit {command} http://genuine --mirror {forgery}.mirror", 4)
        assert f"{forgery}.mirror is unconfirmed" in result.output


def test_old_genuine_mirror_is_confirmed_by_a_sync() -> None:
    save_anchor()
    run("audit sql 'SELECT 1' --mirror old.mirror", 4)
    run("audit compare old.mirror genuine.data")
    run("audit sync genuine.data --mirror old.mirror")
    run("audit sql 'SELECT 1' --mirror old.mirror")


def test_watch_and_compare_blame_only_the_forgeries() -> None:
    save_anchor()
    result = run("audit watch http://long http://short http://genuine --once --json", 1)
    blamed = {row["details"]["nodes"] for row in json.loads(result.stdout)["rows"]}
    assert blamed == {"http://long", "http://short"}
    result = run("audit compare long.data short.data genuine.data --json", 4)
    assert json.loads(result.stdout)["unconfirmed"] == ["long.data", "short.data"]


@pytest.mark.parametrize("forgery", FORGERIES)
def test_login_exposes_a_forgery_that_was_audited_before_it(forgery: str) -> None:
    run(f"audit verify {forgery}.data")
    [path] = re.findall(r"move\s+(\S+)", save_anchor(status=4).output)
    Path(path).unlink()
    save_anchor()
    run("audit verify genuine.data")


def test_saved_chain_of_a_predecessor_still_verifies_its_proofs() -> None:
    save_anchor()
    branch = get_ledgers()["genuine"]
    successor = make_successor_genesis(branch, Prover(branch.genesis, branch).certificate)
    Path("successor.json").write_bytes(successor.to_json())
    run("audit check genuine.proof --genesis successor.json")


@pytest.mark.parametrize(("name", "status"), [("old", 0), ("short", 4)])
def test_address_in_the_error_confirms_only_a_genuine_older_proof(name: str, status: int) -> None:
    run("logout")
    check = f"audit check {name}.proof --genesis genesis.json --voters"
    [path] = re.findall(r"NODE(/verify/\S+)", run(f"{check} genuine.chain", 4).output)
    Path("downloaded").write_bytes(httpx2.get(f"http://genuine{path}").content)
    run(f"{check} downloaded", status)


def test_former_voters_cannot_extend_the_genuine_ledger(monkeypatch: pytest.MonkeyPatch) -> None:
    save_anchor()
    extended = get_ledgers()["genuine"].copy()
    extended.block()
    extended.certify(RETIRED)
    write_store(extended, Path("extended.data"))
    result = run("audit compare extended.data genuine.data --json", 4)
    assert json.loads(result.stdout)["unconfirmed"] == ["extended.data"]

    # Their next block names them as the voters, and their chain omits that they ever left.
    former_voters = get_ledgers()["old"].replay.tip.voters
    with monkeypatch.context() as patch:
        patch.setattr("contracts.state_machine.voters_after", lambda *_: former_voters)
        patch.setattr(Prover, "_voter_changes", lambda _: [])
        extended.block()
        extended.certify(RETIRED)
        Path("extended.chain").write_bytes(Prover(extended.genesis, extended).voters())
    monkeypatch.setitem(get_ledgers(), "extended", extended)
    login = "login http://extended --name extended --token secret --genesis genesis.json"
    assert "--voters is unconfirmed" in run(f"{login} --voters extended.chain", 4).output
    run("audit check genuine.proof")


def test_anchor_from_before_a_voter_change_confirms_the_current_ledger() -> None:
    save_anchor("old")
    run("audit compare genuine.data genuine.export")
    save_anchor()
