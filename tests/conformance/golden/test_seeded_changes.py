"""Incompatible changes, applied to a copy of the source, fail a test that says what to do instead.

There is at least one for each kind of frozen format. A release that follows the rules passes.
"""

import os
import re
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest
from support import trial_release
from support.golden_data import RECORDED_DATA_ADVICE
from support.patched_versions import TEMPORARY_BYTECODE, make_patched_version
from support.paths import PROJECT

from conformance.golden.advice import ADVICE, EXECUTION_ADVICE

pytestmark = pytest.mark.slow

INTERFACES = "conformance/golden/test_interfaces.py::test_released_formats_and_interfaces_are_kept"
LOG = "conformance/golden/test_log.py"
CHARACTERS = "unit/ledger/test_codec.py::test_accepted_characters_are_those_of_every_release"
DATA = "conformance/golden/test_released_data.py"
VECTORS = "unit/ledger/test_vectors.py::test_generator_reproduces_golden_file"
ALL_VECTORS = (
    "unit/ledger/test_vectors.py",
    "unit/audit/test_proofs.py::test_golden_proof_files_are_accepted",
)


@dataclass(frozen=True)
class Seed:
    """A replacement in a source file, the symptom that a test must report, and its advice."""

    file: str
    before: str
    after: str
    symptom: str
    advice: str
    test: str = INTERFACES


def append(file: str, anchor: str, text: str, symptom: str, kind: str) -> Seed:
    """Return a seed that inserts text after an anchor, and changes a part of the given kind."""
    return Seed(file, anchor, anchor + text, symptom, ADVICE[kind])


NEW_FIELD = "    extra: int = 0\n"
DECLARED_FIELD = f"{NEW_FIELD}    later = ({trial_release.RULES},)\n"

DECLARATIONS = {
    "record body field": append(
        "contracts/retention.py",
        "    node_id: NodeId\n    until_ms: Natural\n",
        "    extra: int = 0\n    later = (1,)\n",
        r"RetentionDestroyed gains \d+ extra",
        "ledger",
    ),
    "enumeration value": append(
        "contracts/grants.py",
        "Disclosure = Literal[",
        '"weekly", ',
        r"GrantRequest gains \d+ disclosure: value 'weekly'",
        "ledger",
    ),
    "record kind": append(
        "contracts/registry.py",
        "CONTRACTS: Mapping[str, Contract] = {\n",
        '    "grant.note": _contract(grants.GrantDecision, retention.hold),\n',
        "record kinds gains grant.note",
        "ledger",
    ),
    "contract attribute": append(
        "contracts/registry.py",
        "grants.GrantDefer, grant_lifecycle.defer",
        ", by_host=False",
        "record kinds no longer has grant.defer: by_host True",
        "ledger",
    ),
    "state value": append(
        "contracts/issuers.py",
        "    ended_ms: Natural | None\n",
        NEW_FIELD,
        r"Registration gains \d+ extra",
        "ledger",
    ),
    "size limit": append(
        "contracts/issuers.py",
        'what="registration", bytes_max=64',
        "0",
        "decoder of Registration no longer has a limit of 64 bytes",
        "rule",
    ),
    "limit of a contract": append(
        "contracts/consortium.py",
        "DEPARTMENTS_MAX = 1_024",
        " * 2",
        "constant DEPARTMENTS_MAX no longer has the value 1024",
        "rule",
    ),
    "vocabulary": append(
        "contracts/vocabularies.py",
        '    "AcademicResearch",\n',
        '    "Advertising",\n',
        "constant DEFAULT_TERMS no longer has",
        "rule",
    ),
    "consortium setting": append(
        "contracts/consortium.py",
        "SETTINGS: dict[str, SettingRule] = {\n",
        '    "extra-days": SettingRule(1, 0, 9, "new"),\n',
        "consortium settings gains extra-days",
        "ledger",
    ),
    "block header": append(
        "ledger/blocks.py",
        "    record_count: Natural\n",
        DECLARED_FIELD,
        r"BlockHeader gains \d+ extra",
        "sealed",
    ),
    "signature statement": append(
        "ledger/statements.py",
        '_preimage("term',
        "-consent",
        "domains of signatures and hashes no longer has term",
        "domain",
    ),
    "hash domain": append(
        "contracts/writes.py",
        'b"concordat/write/id/v1',
        "1",
        "domains of signatures and hashes no longer has concordat/write/id/v1",
        "domain",
    ),
    "peer message": append(
        "node/replication/replica/messages.py",
        '    route: Route = "direct"\n',
        NEW_FIELD,
        r"Forward gains \d+ extra",
        "ledger",
    ),
    "RPC method": append(
        "node/gateway/exchange/subject_tags.py",
        'TAG_KEY_METHOD = "tag-key',
        "s",
        "RPC methods no longer has tag-key",
        "method",
    ),
    "handshake": append(
        "node/replication/peers/frames.py",
        "    address: Address | None = None\n",
        DECLARED_FIELD,
        r"Hello gains \d+ extra",
        "sealed",
    ),
    "block sync": append(
        "node/replication/replica/messages.py",
        "    header: Annotated[bytes, Meta(max_length=BLOCK_HEADER_BYTES_MAX)]\n",
        DECLARED_FIELD,
        r"ServedBlock gains \d+ extra",
        "sealed",
    ),
    "Raft message": append(
        "consensus/messages.py",
        "    commit: Number\n    round: Number\n",
        NEW_FIELD,
        r"Heartbeat gains \d+ extra",
        "sealed",
    ),
    "proof file": append(
        "audit/proofs/format.py",
        "    response: OpenedResponse | None = None\n",
        NEW_FIELD,
        r"BundleOpenings gains \d+ extra",
        "file",
    ),
    "proof envelope": append(
        "audit/proofs/format.py",
        "    statement: Statement\n",
        "    extra: int | msgspec.UnsetType = msgspec.UNSET\n",
        r"\.Proof gains \d+ extra",
        "envelope",
    ),
    "voter chain": append(
        "audit/proofs/format.py",
        "    consistency: ConsistencyPart | None\n",
        "    extra: int | msgspec.UnsetType = msgspec.UNSET\n",
        r"VoterChain gains \d+ extra",
        "sealed",
    ),
    "genesis": append(
        "ledger/genesis.py",
        "    continues: Predecessor | None = None\n",
        NEW_FIELD,
        r"\.Genesis gains \d+ extra",
        "ledger",
    ),
    "store key layout": append(
        "ledger/store_keys.py",
        "return PROMISE + node_id",
        ' + b"/"',
        "store keys no longer has promise_key",
        "store",
    ),
    "vault entry": append(
        "node/gateway/exchange/vault/entries.py",
        "    subjects_epoch: int\n",
        "    extra: int\n",
        r"ProviderEntry now requires \d+ extra",
        "local",
    ),
    "HTTP API": append(
        "node/web/http/routes/grants.py",
        '_add_decision_route("revoke',
        "d",
        "route POST /v1/grants/{grant_id}/revoke is gone",
        "interface",
    ),
    "command": append(
        "cli/audit/verify.py",
        '@click.option("--no-state',
        'ful", "no_state',
        "command concordat audit verify no longer has --no-state",
        "interface",
    ),
    "exit code": append(
        "cli/output.py",
        "    COULD_NOT_RUN = 3",
        "0",
        "exit codes no longer has 3 COULD_NOT_RUN",
        "interface",
    ),
    "node setting": append(
        "node/config.py",
        "\n    wait_timeout_ms",
        "_max",
        r"settings \[http\] no longer has wait_timeout_ms",
        "interface",
    ),
    "Python client": append(
        "client/concordat_client/synchronous.py",
        "    def save_bundle",
        "_file",
        "client Client no longer has save_bundle",
        "interface",
    ),
}
"""Changes to what the code declares. One run reports each of them separately."""

BEHAVIOURS = {
    "stricter rule": Seed(
        "contracts/retention.py",
        "if body.until_ms > context.time_ms:",
        "if body.until_ms >= context.time_ms:",
        "retention.destroyed was accepted and is now retention-not-due",
        EXECUTION_ADVICE,
        LOG,
    ),
    "laxer rule": Seed(
        "contracts/state_machine.py",
        "if self._time_ms >= header.valid_until_ms:",
        "if self._time_ms > header.valid_until_ms:",
        "was expired and is now accepted",
        EXECUTION_ADVICE,
        LOG,
    ),
    "state written": Seed(
        "contracts/exchanges.py",
        "denied=grant.denied + line.requests",
        "denied=grant.denied + line.requests + 1",
        "the state or header after .*exchange.denials.* has changed",
        EXECUTION_ADVICE,
        LOG,
    ),
    "accepted characters": Seed(
        "ledger/codec.py",
        'category in ("Cn", "Cs")',
        'category in ("Cn", "Co", "Cs")',
        "disagree about the characters in .*E000",
        "Instead, keep the set.",
        CHARACTERS,
    ),
    "layout of a signed statement": Seed(
        "ledger/statements.py",
        'ledger_id, term.to_bytes(8, "big"))',
        'ledger_id, term.to_bytes(8, "little"))',
        "vectors have changed or are gone: .*term",
        "Instead, keep them as they are",
        VECTORS,
    ),
    "vault key": Seed(
        "node/gateway/exchange/vault/entries.py",
        'scoped.get(scope, "exchange", exchange_id)',
        'scoped.get(scope, "exchanges", exchange_id)',
        "FAILED .*test_golden_vaults_open",
        RECORDED_DATA_ADVICE,
        f"{DATA}::test_golden_vaults_open",
    ),
    "backup": Seed(
        "node/admin/backup.py",
        "\nVERSION = ",
        "\nVERSION = 1 + ",
        "older version",
        RECORDED_DATA_ADVICE,
        f"{DATA}::test_golden_backup_verifies_and_restores",
    ),
    "ledger export": Seed(
        "audit/export_files.py",
        'f"tile/attachments/',
        'f"tile/attached/',
        "No such file .*tile/attachments",
        RECORDED_DATA_ADVICE,
        f"{DATA}::test_new_export_has_same_files_as_golden_export",
    ),
    "mirror": Seed(
        "audit/sources/mirror_source.py",
        'STATUS_FILE = "mirror.json"',
        'STATUS_FILE = "status.json"',
        "there is no mirror",
        RECORDED_DATA_ADVICE,
        f"{DATA}::test_golden_mirror_opens_and_syncs",
    ),
}
"""Changes that only recorded data reveals. Each has a run of its own."""


def copy_source(directory: Path, *seeds: Seed) -> None:
    client = "client/concordat_client"
    shutil.copytree(PROJECT / client, directory / client, ignore=TEMPORARY_BYTECODE)
    make_patched_version(directory, *((each.file, each.before, each.after) for each in seeds))


def run_tests(source: Path, *tests: str) -> subprocess.CompletedProcess[str]:
    """Run this checkout's tests against another copy of the source."""
    command = [sys.executable, "-m", "pytest", "-q", "--tb=short", "-m", "not slow"]
    command += ["-o", f"pythonpath={source} {source}/client . tests examples"]
    command += ["-p", "no:cacheprovider", "-p", "pytest_timeout", f"--basetemp={source}/tmp"]
    environment = {name: x for name, x in os.environ.items() if not name.startswith("PYTEST_")}
    return subprocess.run(
        [*command, *(f"tests/{each}" for each in tests)],
        cwd=PROJECT,
        env=environment | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.fixture(scope="module")
def report(tmp_path_factory: pytest.TempPathFactory) -> str:
    """Provide the guard's report on all DECLARATIONS, in a version that supports newer rules."""
    source = tmp_path_factory.mktemp("seeded")
    newer = append("contracts/consortium.py", "\nRULES_SUPPORTED = ", "1 + ", "", "ledger")
    copy_source(source, newer, *DECLARATIONS.values())
    done = run_tests(source, INTERFACES)
    assert done.returncode == pytest.ExitCode.TESTS_FAILED, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize("name", DECLARATIONS)
def test_changed_declaration_is_reported_with_advice(report: str, name: str) -> None:
    seed = DECLARATIONS[name]
    found = re.search(rf"{seed.symptom}(?s:.*?)Instead, .*", report)
    assert found, report
    assert found[0].endswith(seed.advice)


@pytest.mark.parametrize("name", BEHAVIOURS)
def test_changed_behaviour_is_reported_with_advice(tmp_path: Path, name: str) -> None:
    seed = BEHAVIOURS[name]
    copy_source(tmp_path, seed)
    done = run_tests(tmp_path, seed.test)
    assert done.returncode == pytest.ExitCode.TESTS_FAILED, done.stdout + done.stderr
    assert re.search(seed.symptom, done.stdout), done.stdout
    assert seed.advice in done.stdout


def test_release_that_follows_the_rules_passes(tmp_path: Path) -> None:
    copy_source(tmp_path)
    trial_release.change_node(tmp_path)
    trial_release.change_client(tmp_path)
    done = run_tests(tmp_path, INTERFACES, LOG, CHARACTERS, DATA, *ALL_VECTORS)
    assert done.returncode == pytest.ExitCode.OK, done.stdout + done.stderr
