"""Audit commands report user and environment errors with a message, never a traceback."""

import errno
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from functools import cached_property, partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

import pytest
from click.testing import CliRunner, Result
from integration.attacks.target_ledger import TargetLedger, make_target_ledger
from support.factories import InMemoryConsortium
from support.forged_ledgers import write_store
from support.mirrors import create_mirror, write_export

from cli.main import main

STATUS = {"/401": 401, "/403": 403, "/404": 404, "/503": 503}


class ErrorHandler(BaseHTTPRequestHandler):
    """Responds to every request with the status code at the start of its path."""

    def do_GET(self) -> None:
        self.send_response(STATUS[self.path[:4]])
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


class Case:
    """A ledger on disk with its genesis, and files that are easily confused with each other."""

    def __init__(self, folder: Path, ledger: TargetLedger) -> None:
        self.folder = folder
        self.ledger = ledger
        self.data = str(write_store(ledger.branch, folder / "data"))
        self.genesis = self._file("genesis.json", ledger.branch.genesis.to_json())
        other = InMemoryConsortium(settings=(("record-skew-ms", 1_000),)).genesis_file
        self.other_genesis = self._file("other.json", other.to_json())
        self.prove("voters", self.data, "voters.json")
        self.prove("grant", ledger.used.hex(), self.data, "proof.json")
        whole = (folder / "proof.json").read_bytes()
        self.truncated = self._file("truncated.json", whole[: len(whole) // 2])
        self.empty = self._file("empty.json", b"")

    def _file(self, name: str, data: bytes) -> str:
        path = self.folder / name
        path.write_bytes(data)
        return str(path)

    def prove(self, *words: str) -> None:
        made = self.audit("prove", *words[:-1], "-o", str(self.folder / words[-1]))
        assert made.exit_code == 0, made.output

    def audit(self, *words: str, genesis: str | None = None) -> Result:
        trusted = ["--genesis", genesis or self.genesis]
        return CliRunner().invoke(main, ["audit", *words, *trusted])

    @cached_property
    def mirror(self) -> Path:
        return create_mirror(self.data, Path(self.genesis), self.folder / "mirror")

    def query(self, *words: str) -> Result:
        return CliRunner().invoke(main, ["audit", *words, "--mirror", str(self.mirror)])

    def path(self, name: str) -> str:
        return str(self.folder / name)


@pytest.fixture(scope="module")
def case(tmp_path_factory: pytest.TempPathFactory) -> Case:
    return Case(tmp_path_factory.mktemp("mistakes"), make_target_ledger())


@pytest.fixture(scope="module")
def node() -> Iterator[str]:
    """Run a web server that rejects every request with the status code in its URL."""
    server = HTTPServer(("127.0.0.1", 0), ErrorHandler)
    thread = Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    yield f"http://127.0.0.1:{server.server_port}"
    server.shutdown()
    thread.join()
    server.server_close()


def assert_error(done: Result, words: str, remedy: str, *, exit_code: int = 3) -> None:
    """Assert that the command failed with this message and a remedy, without a traceback."""
    assert done.exit_code == exit_code, done.output
    assert isinstance(done.exception, SystemExit)
    said = " ".join(done.output.split())
    assert words in said and f"what to do: {remedy}" in said, done.output


def test_non_proof_files_are_identified_by_type(case: Case) -> None:
    assert_invalid = partial(assert_error, exit_code=1)
    again = "The file was corrupted in transit or written by other software. Request it again."
    assert_invalid(
        case.audit("check", case.path("voters.json")), "it is a voter chain", "Pass it with --vo"
    )
    assert_invalid(
        case.audit("check", case.genesis), "it is a genesis file", "Pass it with --genesis"
    )
    assert_invalid(case.audit("check", case.truncated), "Input data was truncated", again)
    assert_invalid(case.audit("check", case.empty), "proof file: Input data was truncated", again)
    proof = case.path("proof.json")
    assert_invalid(
        case.audit("check", proof, "--voters", proof), "voter chain: Invalid enum", again
    )
    assert_error(
        case.audit("check", proof, genesis=proof), "genesis file: ", "It was corrupted in transit"
    )
    assert_invalid(
        case.audit("check", proof, genesis=case.other_genesis),
        "it is about a ledger that does not belong to this genesis file",
        "Use that ledger's genesis file, and confirm its fingerprint.",
    )


@pytest.mark.parametrize("name", ["none.json", "data"])
def test_missing_file_or_directory_argument_could_not_run(case: Case, name: str) -> None:
    for words in (["check", case.path(name)], ["check", case.genesis, "--voters", case.path(name)]):
        assert case.audit(*words).exit_code == 3
    assert case.audit("check", case.genesis, genesis=case.path(name)).exit_code == 3


def test_permission_error_is_distinguished_from_missing_file(
    case: Case, monkeypatch: pytest.MonkeyPatch
) -> None:
    known = os.stat

    def stat(path: str, **how: bool) -> os.stat_result:
        if path == case.genesis:
            raise PermissionError(errno.EACCES, "Permission denied", path)
        return known(path, **how)

    monkeypatch.setattr(os, "stat", stat)
    done = case.audit("check", case.path("proof.json"))
    assert done.exit_code == 3
    assert "Permission denied. Copy it to a location that you can read" in done.output


READERS = ("--dataset", "health/vaccinations")

COMMANDS = (
    ["verify", "TARGET", "--no-state"],
    ["prove", "voters", "TARGET", "-o", "never"],
    ["compare", "TARGET", "TARGET"],
)
"""All commands that read a ledger."""


def reading(words: list[str], target: str, case: Case) -> Result:
    """Return the arguments of a command that reads `target`."""
    trusted = [] if words[0] == "compare" else ["--genesis", case.genesis]
    named = [target if word == "TARGET" else word for word in words]
    return CliRunner().invoke(main, ["audit", *named, *trusted, "--token", "t"])


@pytest.mark.parametrize("words", COMMANDS, ids=lambda words: words[0])
def test_every_command_explains_unreadable_target(
    words: list[str], case: Case, tmp_path: Path
) -> None:
    name = "Specify a stopped node's data directory"
    single = words[0] != "compare"
    missing = f"{tmp_path / 'none'} does not exist" if single else "cannot be read"
    assert_error(reading(words, str(tmp_path / "none"), case), missing, name)


@pytest.mark.parametrize("words", COMMANDS[1:], ids=lambda words: words[0])
def test_partial_export_is_reported_and_not_read_as_shorter_ledger(
    words: list[str], case: Case, tmp_path: Path
) -> None:
    part = tmp_path / "part"
    write_export(case.ledger.branch, part)
    bundle = next(path for path in (part / "tile" / "entries").rglob("*") if path.is_file())
    whole = bundle.read_bytes()
    again = "Download the export again"
    bundle.write_bytes(whole[: len(whole) // 2])
    assert_error(reading(words, str(part), case), "it ends within entry", again)
    bundle.unlink()
    assert_error(reading(words, str(part), case), "is incomplete: tile/entries/", again)
    done = reading(COMMANDS[0], str(part), case)
    assert done.exit_code == 1 and "is incomplete: tile/entries/" in done.output


@pytest.mark.parametrize("words", COMMANDS[:1] + COMMANDS[-2:-1], ids=lambda words: words[0])
def test_node_error_is_reported_with_reason(words: list[str], case: Case, node: str) -> None:
    name = "Specify a stopped node's data directory"
    assert_error(
        reading(words, case.folder.parent.as_posix(), case), "is not a data directory", name
    )
    nobody = "http://127.0.0.1:1"
    assert_error(
        reading(words, nobody, case),
        f"{nobody} cannot be reached",
        "Check that the node is running",
        exit_code=3,
    )
    assert_error(
        reading(words, f"{node}/401", case), "status 401", "Pass a token that this node issued"
    )
    assert_error(
        reading(words, f"{node}/403", case),
        "may not read the whole",
        "Ask the operator for an auditor token",
    )
    assert_error(
        reading(words, f"{node}/404", case), "status 404", "Check that the URL is that of a node"
    )
    assert_error(reading(words, f"{node}/503", case), "status 503", "Check the node's `/readyz`")
    assert_error(reading(words, "http://[::", case), "Invalid port", "Use http://HOST:PORT")


def test_missing_token_and_missing_token_file_are_reported(case: Case) -> None:
    assert_error(
        case.audit("verify", "http://127.0.0.1:1"), "requires an auditor token", "Pass --token"
    )
    done = case.audit("verify", "http://127.0.0.1:1", "--token", f"@{case.path('none')}")
    assert_error(done, f"the token file {case.path('none')} cannot be read", "Check the path.")
    done = case.audit("verify", "http://127.0.0.1:1", "--token", f"@{case.genesis}")
    assert_error(
        done, f"the token file {case.genesis} is not a valid token", "Pass the token exactly as"
    )
    assert "fingerprint" not in done.output


def test_every_command_rejects_genesis_of_other_ledger(case: Case) -> None:
    """No command reports the ledger as invalid or treats it as empty."""
    public = case.path("public")
    write_export(case.ledger.branch, Path(public))
    for target in (case.data, public):
        done = case.audit("verify", target, "--no-state", genesis=case.other_genesis)
        assert done.exit_code == 1 and done.output.count("FOUND") == 1
        assert "FOUND ledger-mismatch" in done.output and "evidence" not in done.output
        for words in (
            ["compare", target],
            ["prove", "voters", target, "-o", "never"],
        ):
            done = case.audit(*words, genesis=case.other_genesis)
            assert_error(
                done,
                "contains a ledger that does not belong to this genesis file",
                "Use that ledger's genesis file",
            )


def test_unreadable_directory_is_reported(case: Case, tmp_path: Path) -> None:
    closed = tmp_path / "closed"
    write_store(case.ledger.branch, closed)
    closed.chmod(0)
    root = os.geteuid() == 0
    try:
        if root:
            os.seteuid(65_534)
        done = CliRunner().invoke(main, ["audit", "prove", "voters", str(closed), "-o", "/never"])
    finally:
        if root:
            os.seteuid(0)
        closed.chmod(0o700)
    assert_error(done, "Permission denied", "Check the path")


@pytest.mark.slow
def test_full_disk_is_reported_and_leaves_no_partial_file(case: Case, tmp_path: Path) -> None:
    proof = tmp_path / "proof.json"
    making = [sys.executable, "-c", FULL_DISK, *("audit", "prove", "voters", case.data)]
    done = subprocess.run(
        [*making, "--genesis", case.genesis, "-o", str(proof)],
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert done.returncode == 3 and f"cannot write {proof}: File too large" in done.stderr
    assert "the free disk space" in done.stderr and not proof.exists()


FULL_DISK = """
import resource, signal
signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
import cli.audit.prove
write = cli.audit.prove.write_new_file
def limited(path, data, **options):
    resource.setrlimit(resource.RLIMIT_FSIZE, (100, 100))
    write(path, data, **options)
cli.audit.prove.write_new_file = limited
from cli.main import main
main()
"""
"""Runs the command with a file size limit of 100 bytes once it starts writing its output."""


def test_unwritable_output_is_reported_and_existing_files_are_preserved(
    case: Case, monkeypatch: pytest.MonkeyPatch
) -> None:
    below_a_file = f"{case.genesis}/x"
    results = [case.audit("prove", "voters", case.data, "-o", below_a_file)]
    with monkeypatch.context() as patch:
        patch.setenv("CONCORDAT_AUDIT_STATE_DIR", below_a_file)
        results.append(case.audit("verify", case.data))
    for done in results:
        assert done.exit_code == 3 and isinstance(done.exception, SystemExit), done.output
        assert "what to do: " in done.output
    for words in (["prove", "voters", case.data, "-o", case.genesis],):
        assert case.audit(*words).exit_code == 3
    assert Path(case.genesis).read_bytes() == case.ledger.branch.genesis.to_json()


@pytest.mark.parametrize(
    ("words", "missing"),
    [
        (["readers", "--dataset", "health/vacinations"], "dataset health/vacinations"),
        (["field-readers", "--dataset", "health/vaccinations", "--field", "nam"], "field nam"),
        (["timeline", "--grant", "00" * 32], f"grant {'00' * 32}"),
        (["activity", "--department", "helth"], "department helth"),
        (["official", "--actor", "nobody"], "actor nobody"),
    ],
)
def test_query_with_misspelled_name_fails_instead_of_returning_nothing(
    case: Case, words: list[str], missing: str
) -> None:
    done = case.query("query", *words, "--format=csv")
    assert_error(done, f"there is no {missing} in this ledger", "Check the spelling", exit_code=3)


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["unused", "--last-month"], "--last-month needs a query with a period"),
        (["refused", "--from", "²" * 9], "is not a valid date or time"),
        (
            ["refused", "--from", "2026-12-01", "--to", "2026-11-01"],
            "--from has to be before --to",
        ),
        (["readers", "--field", "name"], "readers takes --dataset, --from, --to, not --field"),
        (["unused", "--to", "2026-11-01"], "unused takes nothing, not --to"),
        (["field-readers", *READERS], "field-readers needs --field"),
    ],
)
def test_unsupported_or_invalid_query_options_are_usage_errors(
    case: Case, words: list[str], said: str
) -> None:
    done = case.query("query", *words)
    assert done.exit_code == 2 and said in done.output


def test_temporary_directory_may_have_any_name(
    case: Case, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = tmp_path / "o'clock [1]"
    folder.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(folder))
    mirror = create_mirror(case.data, Path(case.genesis), folder / "mirror")
    (tmp_path / "none").touch()
    for words in (["openings", str(tmp_path / "none")], ["query", "over-broad"]):
        done = CliRunner().invoke(main, ["audit", *words, "--mirror", str(mirror)])
        assert done.exit_code == 0, done.output


@pytest.mark.parametrize(
    "query", ["", " -- nothing", "SELECT 1; SELECT 2", "SELECT", "DROP grants"]
)
def test_query_must_be_single_statement(case: Case, query: str) -> None:
    done = case.query("sql", query)
    assert done.exit_code == 3 and "what to do: Check the query" in done.output


LONG = "SELECT sum(a.range * b.range) FROM range(1000000) a, range(1000000) b"

INTERRUPTED = """
import os, signal, sys
from threading import Timer
from audit.sql.database import Database
from cli.main import main

query = Database.query

def interrupted(*arguments):
    if "range" in arguments[1]:
        Timer(0.5, os.kill, (os.getpid(), int(os.environ["SIGNAL"]))).start()
    return query(*arguments)

Database.query = interrupted
signal.signal(signal.SIGINT, signal.default_int_handler)
main(sys.argv[1:])
"""
"""Script that interrupts `concordat` while a query runs."""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("number", "code", "says"), [(signal.SIGINT, 130, "Aborted!"), (signal.SIGTERM, 143, "")]
)
def test_long_running_query_can_be_interrupted(
    case: Case, tmp_path: Path, number: int, code: int, says: str
) -> None:
    asking = ["audit", "sql", LONG, "--mirror", str(case.mirror)]
    done = subprocess.run(
        [sys.executable, "-c", INTERRUPTED, *asking],
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
        env=os.environ | {"SIGNAL": str(int(number)), "TMPDIR": str(tmp_path)},
    )
    assert (done.returncode, done.stderr.strip()) == (code, says)
    assert list(tmp_path.iterdir()) == []


def test_query_cannot_access_files_or_change_mirror(case: Case, tmp_path: Path) -> None:
    secret = tmp_path / "secret.csv"
    secret.write_text("a\n1\n", encoding="utf-8")
    written = tmp_path / "written.csv"
    for query in (
        f"SELECT * FROM read_csv('{secret}')",
        "DELETE FROM receipts",
        "DROP TABLE grants",
        "CHECKPOINT",
        f"FROM read_text('{case.mirror / 'mirror.json'}')",
        f"COPY grants TO '{written}'",
        f"ATTACH '{tmp_path / 'other.duckdb'}'",
        "SET enable_external_access = true",
        f"EXPORT DATABASE '{tmp_path / 'all'}'",
    ):
        done = case.query("sql", query)
        assert done.exit_code == 3 and "what to do: Check the query" in done.output
    assert [path.name for path in tmp_path.iterdir()] == ["secret.csv"]


def test_every_query_result_is_json_serializable(case: Case) -> None:
    query = (
        "SELECT 1.5::DECIMAL(4, 2) AS amount, DATE '2026-11-24' AS day, 'NaN'::DOUBLE AS none, "
        "'x'::BLOB AS data, [1, 2] AS several, map([DATE '2026-11-24'], [2]) AS by_day"
    )
    done = case.query("sql", query, "--format=json")
    assert done.exit_code == 0, done.output
    assert json.loads(done.stdout)["rows"] == [
        {
            "amount": "1.50",
            "day": "2026-11-24",
            "none": "nan",
            "data": "78",
            "several": [1, 2],
            "by_day": {"2026-11-24": 2},
        }
    ]
