"""The browser shows the same proven access log as the auditor, and computes tags like a node."""

import json
import random
import subprocess
from base64 import b64decode, b64encode
from pathlib import Path
from typing import Any

import msgpack
import msgspec
import pytest
from click.testing import CliRunner
from support.access_logs import (
    UNTIL_MS,
    PatientRegister,
    build_amended_register,
    build_sample_register,
)
from support.mutations import mutate
from support.paths import VECTORS
from support.reference_vrf import (
    BASE,
    add,
    decode_point,
    encode_point,
    prove_with_gamma,
    secret_scalar,
)
from support.requirements import needs_tool

from audit.proofs.build import Prover
from audit.proofs.format import InvalidProof
from audit.proofs.verify import check_proof
from cli.main import main
from contracts.calendars import DAY_MS
from contracts.periods import CLOCK_JUMP_MS_MAX
from contracts.row_filters import RowCondition
from contracts.usage_index_proofs import VerifiableAccessLog
from ledger.errors import NewerVersion
from ledger.vrf import VrfKey, get_proven_output

pytestmark = pytest.mark.slow

LEDGER_VECTORS = VECTORS / "ledger.json"


def run_scripts(project: Path, asked: list[dict[str, str]]) -> list[Any]:
    """Run the browser scripts on each input and return their results."""
    needs_tool("node")
    done = subprocess.run(
        [
            *("node", "--no-warnings", Path(__file__).with_name("verify_access_logs.mjs")),
            project / "client" / "concordat_client" / "browser",
        ],
        input="".join(f"{json.dumps(each)}\n" for each in asked),
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]


def test_browser_and_node_accept_same_vrf_proofs(project: Path) -> None:
    chance = random.Random(9381)
    asked: list[tuple[bytes, bytes, bytes]] = []
    for number in range(20):
        key, message = VrfKey(chance.randbytes(32)), chance.randbytes(number)
        proof = key.prove(message)
        flipped = int.from_bytes(proof, "big") ^ 1 << chance.randrange(640)
        asked += [
            (key.public_key, message, proof),
            (key.public_key, message + b"x", proof),
            (key.public_key, message, flipped.to_bytes(80, "big")),
            (chance.randbytes(32), message, proof),
        ]
    for low in ("01" + 31 * "00", 32 * "00", "ec" + 30 * "ff" + "7f"):
        asked += [
            (bytes.fromhex(low), b"", proof),
            (key.public_key, b"", bytes.fromhex(low) + proof[32:]),
        ]
    seed = bytes(range(32))
    gamma, order_two = (
        decode_point(VrfKey(seed).prove(b"ada")[:32]),
        decode_point(bytes.fromhex("ec" + 30 * "ff" + "7f")),
    )
    assert gamma is not None and order_two is not None and BASE is not None
    mixed = prove_with_gamma(secret_scalar(seed), b"ada", add(gamma, order_two))
    assert mixed[:32] == encode_point(add(gamma, order_two))
    asked.append((VrfKey(seed).public_key, b"ada", mixed))
    names = ("key", "message", "proof")
    texts = [dict(zip(names, (part.hex() for part in each), strict=True)) for each in asked]
    found = run_scripts(project, texts)
    for each, output in zip(asked, found, strict=True):
        expected = get_proven_output(*each)
        assert output == (None if expected is None else expected.hex())
    assert sum(output is not None for output in found) == 20


def test_browser_computes_subject_tag_of_test_vectors(project: Path) -> None:
    vectors = json.loads(LEDGER_VECTORS.read_text())
    given = next(each for each in vectors if each["name"] == "subject-tag/person")
    message = b"concordat/subject/v1\0" + bytes.fromhex(given["grant_id"])
    message += given["identifier"].encode()
    asked = {"key": given["public_key"], "message": message.hex(), "proof": given["proof"]}
    [output] = run_scripts(project, [asked])
    assert output[:64] == given["hex"]


def show(project: Path, register: PatientRegister, *files: bytes) -> list[Any]:
    """Return the facts of each file as the browser shows them, or None if it refuses the file."""
    genesis = register.branch.genesis.to_json().decode()
    asked = [{"list": data.decode(), "genesis": genesis} for data in files]
    return [shown.get("facts") for shown in run_scripts(project, asked)]


def show_with_auditor(register: PatientRegister, data: bytes) -> Any:
    try:
        return check_proof(data, register.branch.genesis).facts
    except InvalidProof, NewerVersion:
        return None


def show_in_both(project: Path, register: PatientRegister, data: bytes) -> Any:
    """Return the facts of a file, on which the browser and the auditor must agree."""
    [facts] = show(project, register, data)
    assert facts is not None and facts == show_with_auditor(register, data)
    return facts


@pytest.fixture(scope="module")
def register() -> PatientRegister:
    return build_sample_register()


def test_each_access_shows_only_the_fields_about_the_person(
    project: Path, register: PatientRegister
) -> None:
    facts = show_in_both(project, register, register.prove(register.build_log("ADA")))
    assert {each["mode"]: each["fields"] for each in facts["accesses"]} == {
        "lookup": ["id_number", "name"],
        "search": ["district"],
    }
    assert [each["consumer"] for each in facts["accesses"]] == ["housing", "housing"]
    assert (facts["identifiers"], facts["is_complete"]) == (["ADA"], True)


def assert_refused(project: Path, register: PatientRegister, data: bytes, reason: str) -> None:
    """Assert that the browser and the auditor both refuse a file."""
    assert show(project, register, data) == [None]
    with pytest.raises(InvalidProof, match=reason):
        check_proof(data, register.branch.genesis)


def test_only_an_expiry_on_the_ledger_excuses_a_missing_epoch(project: Path) -> None:
    register = PatientRegister()
    expiring, kept = register.add_grant(), register.add_grant()
    register.exchange(expiring, {"ADA": ("name",)})
    register.exchange(kept, {"BEN": ("name",)})
    register.publish_index(register.end_ms)
    log = register.build_log("ADA", until_ms=register.end_ms)
    proofs = tuple(each for each in log.accesses[0] if each.grant_id == kept)
    without = msgspec.structs.replace(log, accesses=(proofs,), terms=())
    assert_refused(project, register, register.prove(without), "is omitted")
    from_ms = register.expire(expiring)
    facts = show_in_both(project, register, register.prove(without))
    assert (facts["accesses"], facts["from_ms"], facts["is_complete"]) == ([], from_ms, False)
    [provider] = facts["providers"]
    assert provider["is_whole"] and not provider["is_current"], "until the index is rebuilt"
    assert [each["is_partly_expired"] for each in facts["periods"]] == [True]


def use_two_periods(register: PatientRegister) -> tuple[VerifiableAccessLog, bytes]:
    """Access ADA's name in a closed period, and her district in the next under another grant.

    Returns:
        The log of the first period, and the grant of the second, which has no index yet.
    """
    end_ms = register.end_ms
    first, second = (register.add_grant(valid_until_ms=end_ms + DAY_MS) for _ in range(2))
    register.exchange(first, {"ADA": ("name",)})
    register.publish_index(end_ms)
    log = register.build_log("ADA", until_ms=end_ms)
    register.start_next_period()
    register.exchange(second, {"ADA": ("district",)})
    register.advance(end_ms + 1)
    return log, second


def test_hidden_period_is_detected(project: Path) -> None:
    register = PatientRegister()
    old, _ = use_two_periods(register)

    def describe(period: int | None, *logs: VerifiableAccessLog) -> tuple[list[str], bool]:
        facts = show_in_both(project, register, register.prove_logs(period, logs))
        assert [each["number"] for each in facts["periods"]] == [old.period + 1, old.period]
        return [each["fields"][0] for each in facts["accesses"]], facts["is_complete"]

    assert describe(old.period, old) == (["name"], True)
    assert describe(None, old) == (["name"], False), "the new period has no index"
    register.publish_index(old.until_ms + DAY_MS)
    new = register.build_log("ADA", until_ms=old.until_ms + DAY_MS)
    assert describe(new.period, new) == (["district"], True)
    assert describe(None, new, old) == (["district", "name"], True)
    assert describe(None, new) == (["district"], False)
    assert_refused(project, register, register.prove_logs(new.period, [old]), "another period")
    assert_refused(project, register, register.prove_logs(None, [new, new]), "another period")


@pytest.mark.parametrize("ended", ["period", "deferral"])
def test_outdated_index_is_never_complete(project: Path, ended: str) -> None:
    register = PatientRegister()
    register.exchange(register.add_grant(), {"ADA": ("name",)})
    due_ms = register.end_ms
    if ended == "deferral":
        due_ms = UNTIL_MS + 1_000
        deferred = register.add_grant(disclosure="deferred", deferred_until_ms=due_ms)
        due_ms += CLOCK_JUMP_MS_MAX
        register.exchange(deferred, {"ADA": ("name",)})
    register.publish_index()
    for time_ms, is_current in ((due_ms - 1, True), (due_ms, False)):
        register.advance(time_ms)
        facts = show_in_both(project, register, register.prove(register.build_log("ADA")))
        assert facts["providers"][0]["is_current"] == facts["is_complete"] == is_current


def test_index_that_reaches_beyond_the_signers_clocks_is_not_complete(project: Path) -> None:
    register = PatientRegister()
    register.exchange(register.add_grant(), {"ADA": ("name",)})
    register.publish_index()
    for behind_ms, is_complete in ((10_000, True), (11_000, False)):
        voters = register.branch.consortium.departments
        register.branch.certify(voters, clock_ms=UNTIL_MS - behind_ms)
        facts = show_in_both(project, register, register.prove(register.build_log("ADA")))
        assert facts["is_complete"] == is_complete


def test_period_with_only_deferred_accesses_is_listed_once_they_are_due(project: Path) -> None:
    register = PatientRegister()
    deferred = register.add_grant(disclosure="deferred", deferred_until_ms=UNTIL_MS)
    register.exchange(deferred, {"ADA": ("name",)})
    due_ms = UNTIL_MS + CLOCK_JUMP_MS_MAX
    for time_ms, count in ((due_ms - 1, 0), (due_ms, 1)):
        register.advance(time_ms)
        facts = show_in_both(project, register, register.prove_logs(None, []))
        assert len(facts["periods"]) == len(facts["providers"]) == count


def test_searches_and_exports_are_shown_to_everybody(
    project: Path, register: PatientRegister
) -> None:
    data = register.prove(register.build_log("EVE"))
    facts = show_in_both(project, register, data)
    [notice] = facts["notices"]
    assert (facts["accesses"], notice["searches"], notice["exports"]) == ([], 2, 1)
    assert notice["row_filter"] == [
        {"field": "district", "operator": "in", "values": ["Hill", None]}
    ]
    assert facts["is_complete"], "the index skips the export, so it needs no tags"
    sentences = " ".join(check_proof(data, register.branch.genesis).sentences)
    assert (
        "rows where district in (Hill, null)" in sentences
        and "Searches: 2. Exports: 1" in sentences
    )


@pytest.mark.parametrize(
    ("amendment", "expected"),
    [
        ({"fields": ("id_number",), "modes": ("lookup",)}, ("id_number name", 1, "benefit fraud")),
        ({"description": "address labels"}, ("id_number name", 1, "")),
        (
            {"row_filter": (RowCondition("district", "=", ("Lake",)),)},
            ("district id_number name", 0, "benefit fraud"),
        ),
    ],
)
def test_counts_cover_all_versions_of_a_grant(
    project: Path, amendment: dict[str, object], expected: tuple[str, int, str]
) -> None:
    register = build_amended_register(**amendment)
    facts = show_in_both(project, register, register.prove(register.build_log("ADA")))
    [notice], [access] = facts["notices"], facts["accesses"]
    assert (
        " ".join(notice["fields"]),
        len(notice["row_filter"]),
        notice["description"],
    ) == expected
    assert access["description"] == "benefit fraud"


@pytest.mark.parametrize(("identifiers", "count"), [(("ADA", "ADA"), 2), ((" ADA", "ada"), 0)])
def test_identifiers_are_taken_as_written_and_counted_once(
    project: Path, register: PatientRegister, identifiers: tuple[str, ...], count: int
) -> None:
    facts = show_in_both(project, register, register.prove(register.build_log(*identifiers)))
    assert len(facts["accesses"]) == count


def test_grant_without_coverage_needs_no_entry_but_is_named_and_counted(project: Path) -> None:
    register = PatientRegister()
    register.publish_pupils()
    grant_id = register.add_grant(dataset="pupils", fields=("pupil",), modes=("export", "search"))
    register.exchange(grant_id, {"pupil:ADA": ("pupil",)}, "search")
    register.exchange(grant_id, {}, "export")
    register.publish_index()
    log = register.build_log("ADA", without={grant_id})
    facts = show_in_both(project, register, register.prove(log))
    assert (facts["accesses"], facts["uncovered"]) == ([], {"health/pupils": "none"})
    assert (facts["has_all_lookups"], facts["is_complete"]) == (True, False)
    assert [(each["searches"], each["exports"]) for each in facts["notices"]] == [(1, 1)]


def test_amendment_does_not_excuse_the_entries_of_a_partly_covered_grant(project: Path) -> None:
    register = PatientRegister()
    register.publish_pupils()
    grant_id = register.add_grant(dataset="pupils", fields=("parent", "pupil"))
    register.exchange(grant_id, {"pupil:7": ("pupil",), "ADA": ("parent",)})
    register.amend(grant_id, fields=("pupil",))
    register.publish_index()
    facts = show_in_both(project, register, register.prove(register.build_log("ADA")))
    assert (len(facts["accesses"]), facts["uncovered"]) == (1, {"health/pupils": "partial"})
    without = register.build_log("ADA", without={grant_id})
    assert_refused(project, register, register.prove(without), "is omitted")


def test_folded_accesses_keep_all_fields_and_deferred_grants_appear_later(project: Path) -> None:
    register, later_ms = PatientRegister(), UNTIL_MS + 2 * DAY_MS
    folded = register.add_grant(disclosure="folded")
    deferred = register.add_grant(
        disclosure="deferred", deferred_until_ms=later_ms - CLOCK_JUMP_MS_MAX, modes=("export",)
    )
    register.exchange(folded, {"ADA": ("name",)})
    register.exchange(folded, {"ADA": ("district",)})
    register.exchange(deferred, {}, "export")
    register.publish_index()
    data = register.prove(register.build_log("ADA"))
    facts = show_in_both(project, register, data)
    [day] = facts["accesses"]
    assert (day["fields"], len(day["records"])) == (["district", "name"], 2)
    assert facts["notices"] == [] and deferred.hex().encode() not in data
    register.publish_index(later_ms)
    data = register.prove(register.build_log("ADA", until_ms=later_ms))
    [notice] = show_in_both(project, register, data)["notices"]
    assert (notice["grant_id"], notice["exports"]) == (deferred.hex(), 1)


@pytest.mark.parametrize(
    ("gap", "is_whole"),
    [("unopened", False), ("silent", False), ("unconfirmed", True), ("superseded", True)],
)
def test_log_with_a_gap_is_valid_but_not_complete(project: Path, gap: str, is_whole: bool) -> None:
    register = PatientRegister()
    register.exchange(register.add_grant(), {"ADA": ("name",)}, opened=gap != "unopened")
    register.publish_index(confirmed=gap != "unconfirmed")
    log = None if gap == "silent" else register.build_log("ADA")
    if gap == "superseded":
        register.publish_index(UNTIL_MS + DAY_MS)
    facts = show_in_both(project, register, register.prove(log))
    assert (facts["is_whole"], facts["is_complete"]) == (is_whole, False)
    assert len(facts["providers"][0]["unopened_grants"]) == (gap == "unopened")


def test_changed_access_log_is_refused_or_shown_unchanged(
    project: Path, register: PatientRegister
) -> None:
    """Mutates each field of the statement, of the log inside it, and of the terms inside that."""
    data = register.prove(register.build_log("ADA"))
    document = json.loads(data)
    encoded_log = document["statement"]["providers"][0]["indexes"][0]["log"]
    log = msgpack.unpackb(b64decode(encoded_log))
    changed_logs = {each.description: each.document for each in mutate(log, "log")}
    for each in mutate([msgpack.unpackb(terms) for terms in log[-1]], "terms"):
        changed_logs[each.description] = [*log[:-1], list(map(msgpack.packb, each.document))]
    files = {
        name: data.replace(encoded_log.encode(), b64encode(msgpack.packb(changed)))
        for name, changed in changed_logs.items()
    }
    for each in mutate(document["statement"]):
        text = json.dumps(document | {"statement": each.document}, indent=1) + "\n"
        files[each.description] = text.encode()
    original, *in_browser = show(project, register, data, *files.values())
    assert original is not None
    for (name, changed), shown in zip(files.items(), in_browser, strict=True):
        assert shown in (None, original), name
        assert show_with_auditor(register, changed) in (None, original), name


def test_check_command_reports_a_missing_period_in_its_exit_code(tmp_path: Path) -> None:
    register = PatientRegister()
    register.exchange(register.add_grant(), {"ADA": ("name",)})
    register.publish_index()
    genesis, proof = tmp_path / "genesis.json", tmp_path / "log.json"
    genesis.write_bytes(register.branch.genesis.to_json())
    (voters := tmp_path / "voters.json").write_bytes(
        Prover(register.branch.genesis, register.branch).voters()
    )
    for log, exit_code in ((register.build_log("ADA"), 0), (None, 4)):
        proof.write_bytes(register.prove(log))
        command = ["audit", "check", str(proof), "--genesis", str(genesis), f"--voters={voters}"]
        assert CliRunner().invoke(main, command).exit_code == exit_code


def test_service_calls_are_counted_and_the_log_is_not_complete(project: Path) -> None:
    register = PatientRegister()
    grant_id = register.add_service_grant()
    register.exchange(grant_id, {"ADA": ("move",)}, "write")
    register.exchange(grant_id, {}, "read")
    register.publish_index(confirmed=True)
    facts = show_in_both(project, register, register.prove(register.build_log("ADA")))
    assert [each["mode"] for each in facts["accesses"]] == ["write"]
    assert [each["calls"] for each in facts["notices"]] == [2]
    assert (facts["has_all_lookups"], facts["is_complete"]) == (True, False)
