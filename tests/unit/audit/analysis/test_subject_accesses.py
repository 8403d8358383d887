"""`audit.analysis.subject_accesses`: what the mirror accepts from a provider, and what it adds."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from msgspec.structs import replace
from support.access_logs import (
    UNTIL_MS,
    PatientRegister,
    build_amended_register,
    build_sample_register,
)
from support.aged_history import quarter_of
from support.factories import signer
from support.forged_ledgers import Branch, write_store

from audit.analysis.subject_accesses import REPEATED, ProviderResult, SubjectAudit
from audit.mirror import Mirror, sync_mirror
from contracts.calendars import DAY_MS
from contracts.exchanges import Acknowledgement, Acknowledgements, SummaryLine
from contracts.keys import KeyAdd
from contracts.usage_index_proofs import SubjectAccesses, UnindexedAccess, VerifiableAccessLog
from ledger.attachments import items_root
from ledger.codec import encode
from ledger.genesis import RecordKey
from ledger.statements import record_key_statement

Sample = tuple[PatientRegister, Mirror]


@contextmanager
def open_branch_mirror(branch: Branch, folder: Path) -> Iterator[Mirror]:
    folder.mkdir(exist_ok=True)
    store = write_store(branch, folder / "store")
    sync_mirror(folder / "mirror", str(store), genesis=branch.genesis)
    with Mirror.open(folder / "mirror") as mirror:
        yield mirror


@pytest.fixture(scope="module")
def sample(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sample]:
    register = build_sample_register()
    with open_branch_mirror(register.branch, tmp_path_factory.mktemp("sample")) as mirror:
        yield register, mirror


def respond(log: VerifiableAccessLog | None, *unindexed: UnindexedAccess) -> SubjectAccesses:
    period = log.period if log else quarter_of(UNTIL_MS - 1)
    encoded = encode(log) if log else None
    return SubjectAccesses("health", [period], period, encoded, list(unindexed), True)


def audit_ada(mirror: Mirror, *responses: SubjectAccesses, now_ms: int = UNTIL_MS) -> SubjectAudit:
    audit = SubjectAudit(mirror, "ADA", now_ms=now_ms)
    if responses:
        audit.add(responses, "https://health.example")
    return audit


def test_proven_accesses_are_followed_by_what_concerns_everybody(sample: Sample) -> None:
    register, mirror = sample
    audit = audit_ada(mirror, respond(register.build_log("ADA")))
    assert audit.list_coverage() == [ProviderResult("health", True, UNTIL_MS)]
    rows = audit.list_accesses()
    assert [(row.evidence, row.mode, row.fields) for row in rows[:2]] == [
        ("proven", "lookup", ("id_number", "name")),
        ("proven", "search", ("district",)),
    ]
    assert [(row.evidence, row.mode, row.remark.partition(";")[0]) for row in rows[2:]] == [
        ("everybody", "export", "rows where district in (Hill, null)"),
        ("everybody", "search", "2 in total"),
    ]
    assert rows[0].exchange_id == bytes(32).hex()
    assert [row.remark.endswith("no acknowledgement") for row in rows] == [True] * 3 + [False]
    assert rows[0].purpose.startswith("purpose 0; ") and "dpv:" not in rows[0].purpose + rows[0].law


def test_acknowledgement_by_a_host_or_of_a_repeated_id_is_marked(tmp_path: Path) -> None:
    register = PatientRegister()
    grant_id = register.add_grant(modes=("export", "lookup", "search"))
    key, ledger_id = signer("delegated"), register.branch.genesis.ledger_id
    statement = record_key_statement(ledger_id, department="housing", key=key.public_key)
    body = KeyAdd(RecordKey(key.public_key, "the host"), key.sign(statement), "health")
    register._write("housing", "key.add", body)
    for number, by in enumerate((None, key, None)):
        register.exchange(grant_id, {}, "export")
        items = (encode(Acknowledgement(number.to_bytes(32, "big"), *3 * [bytes(32)])),)
        lines = Acknowledgements((SummaryLine(grant_id, 1, items_root(items)),))
        register._write("housing", "exchange.acknowledgements", lines, items=items, by=by)
    register._openings.popitem()  # the next receipt repeats the last ID
    register.exchange(grant_id, {"ADA": ("name",)}, "export")
    register.publish_index(confirmed=False)
    with open_branch_mirror(register.branch, tmp_path) as mirror:
        remarks = [row.remark for row in audit_ada(mirror).list_accesses()]
    assert sorted(remarks) == ["", "acknowledged by the host health", REPEATED, REPEATED]


def test_service_calls_are_listed_where_found_and_counted_for_everybody(tmp_path: Path) -> None:
    register = PatientRegister()
    grant_id = register.add_service_grant()
    register.exchange(grant_id, {"ADA": ("move",)}, "write")
    register.exchange(grant_id, {}, "read")
    register.publish_index()
    with open_branch_mirror(register.branch, tmp_path) as mirror:
        rows = audit_ada(mirror, respond(register.build_log("ADA"))).list_accesses()
    assert [(row.evidence, row.mode) for row in rows] == [
        ("proven", "write"),
        ("everybody", "call"),
    ]
    assert rows[1].remark.startswith("2 in total")


def test_forged_log_is_a_finding(sample: Sample) -> None:
    register, mirror = sample
    log, other = register.build_log("ADA"), register.build_log("BEN")
    [[proof]] = log.accesses
    shortened = replace(proof.access_list, accesses=proof.access_list.accesses[:1])
    empty = PatientRegister()
    empty.exchange(empty.add_grant(), {"BEN": ("name",)})
    empty.publish_index()
    for forged in (
        other,
        replace(other, identifiers=("ADA",)),
        replace(log, accesses=((),), terms=()),
        replace(log, accesses=((replace(proof, access_list=shortened),),)),
        empty.build_log("ADA"),
    ):
        audit = audit_ada(mirror, respond(forged))
        [coverage] = audit.list_coverage()
        assert coverage.is_finding and coverage.proven_until_ms is None
        assert {row.evidence for row in audit.list_accesses()} == {"everybody"}


def test_log_of_a_local_number_must_have_exactly_its_own_dataset(tmp_path: Path) -> None:
    register, grants = PatientRegister(), []
    for name in ("pupils", "students"):
        register.publish_pupils(name)
        grants.append(register.add_grant(dataset=name, fields=("pupil",)))
        register.exchange(grants[-1], {"pupil:7": ("pupil",)})
    register.publish_index()
    with open_branch_mirror(register.branch, tmp_path) as mirror:
        for without, is_finding in ((grants[1:], False), (grants, True), ([], True)):
            audit = SubjectAudit(mirror, "pupil:7", dataset="health/pupils", now_ms=UNTIL_MS)
            log = register.build_log("pupil:7", without=without)
            audit.add([respond(log)], "https://health.example")
            assert [each.is_finding for each in audit.list_coverage()] == [is_finding]


def test_result_is_unconfirmed_without_proof_from_every_provider(sample: Sample) -> None:
    register, mirror = sample
    log = register.build_log("ADA")
    for gap, responses in {
        "accesses are missing": [],
        "no usage index": [respond(None)],
        "index is newer than the mirror": [respond(replace(log, until_ms=2 * UNTIL_MS))],
        "newer than the mirror: 1": [respond(log, UnindexedAccess("00" * 32, "00" * 34, ()))],
        "period that the mirror lacks": [replace(respond(log), periods=[log.period, 999])],
        "could not search": [replace(respond(log), is_unindexed_whole=False)],
    }.items():
        [coverage] = audit_ada(mirror, *responses).list_coverage()
        assert not coverage.is_finding and gap in coverage.gaps[0]


def test_index_without_recount_proves_no_completeness(tmp_path: Path) -> None:
    register = PatientRegister()
    register.exchange(register.add_grant(), {"ADA": ("name",)})
    register.publish_index(confirmed=False)
    log = register.build_log("ADA")
    with open_branch_mirror(register.branch, tmp_path / "unused") as mirror:
        [coverage] = audit_ada(mirror, respond(log)).list_coverage()
    [gap] = coverage.gaps
    assert gap.endswith("no other department has confirmed its index yet")


def test_index_that_omits_a_grant_is_a_finding(tmp_path: Path) -> None:
    register = PatientRegister()
    grant_id = register.add_grant()
    register.exchange(grant_id, {"ADA": ("name",)})
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("node.privacy.usage_index.tree.iter_period_grants", lambda *_: ())
        register.publish_index()
    with open_branch_mirror(register.branch, tmp_path / "omitted") as mirror:
        [coverage] = audit_ada(mirror, respond(register.build_log("ADA"))).list_coverage()
    assert coverage.is_finding and f"omits grant {grant_id.hex()}" in coverage.gaps[0]


def test_provider_cannot_hide_a_period_from_an_auditor(tmp_path: Path) -> None:
    register = PatientRegister()
    grant_id, responses = register.add_grant(valid_until_ms=UNTIL_MS + 300 * DAY_MS), []
    for _ in range(2):
        register.exchange(grant_id, {"ADA": ("name",)})
        register.publish_index(register.end_ms)
        responses.append(respond(register.build_log("ADA", until_ms=register.end_ms)))
        register.start_next_period()
    old, new = responses
    denied = replace(old, periods=new.periods, log=None)
    with open_branch_mirror(register.branch, tmp_path) as mirror:
        honest = audit_ada(mirror, new, old)
        assert [row.evidence for row in honest.list_accesses()] == ["proven", "proven"]
        assert honest.list_coverage()[0].gaps == []
        for audit, gap, is_finding in (
            (audit_ada(mirror, new), "did not answer", False),
            (audit_ada(mirror, new, denied), "hides a period", True),
            (audit_ada(mirror, new, denied, now_ms=2 * UNTIL_MS), "has expired", False),
            (audit_ada(mirror, new, replace(old, log=new.log)), "another period", True),
        ):
            [coverage] = audit.list_coverage()
            assert gap in coverage.gaps[0] and coverage.is_finding == is_finding
            assert ("https://health.example" in coverage.gaps[-1]) == is_finding


def test_auditor_notices_an_outdated_index(tmp_path: Path) -> None:
    register = PatientRegister()
    deferred = register.add_grant(disclosure="deferred", deferred_until_ms=UNTIL_MS + DAY_MS)
    for grant_id in (register.add_grant(), deferred):
        register.exchange(grant_id, {"ADA": ("name",)})
    register.publish_index()
    outdated = respond(register.build_log("ADA"))
    register.publish_index(register.end_ms + DAY_MS)
    with open_branch_mirror(register.branch, tmp_path) as mirror:
        [coverage] = audit_ada(mirror, outdated).list_coverage()
    assert [gap.partition(": ")[2] for gap in coverage.gaps] == [
        "it did not use its newest index",
        "its index ends before the period did",
        "its index predates the end of a deferral",
    ]


def test_expiry_is_no_finding_but_outdates_the_index(tmp_path: Path) -> None:
    register = PatientRegister()
    expiring, kept = register.add_grant(), register.add_grant()
    for grant_id in (expiring, kept):
        register.exchange(grant_id, {"BEN": ("name",)})
    register.publish_index(register.end_ms)
    log = register.build_log("ADA", until_ms=register.end_ms)
    proofs = tuple(each for each in log.accesses[0] if each.grant_id == kept)
    response = respond(replace(log, accesses=(proofs,)))
    with open_branch_mirror(register.branch, tmp_path / "before") as mirror:
        [too_early] = audit_ada(mirror, response).list_coverage()
        [not_synced] = audit_ada(mirror, response, now_ms=2 * UNTIL_MS).list_coverage()
    register.expire(expiring)
    with open_branch_mirror(register.branch, tmp_path / "after") as mirror:
        [synced] = audit_ada(mirror, response, now_ms=2 * UNTIL_MS).list_coverage()
    assert too_early.is_finding
    assert not not_synced.is_finding and "may have expired" in not_synced.gaps[0]
    assert not synced.is_finding and "predates an expiry" in synced.gaps[0]


def test_count_covers_all_versions_and_export_keeps_its_own_terms(tmp_path: Path) -> None:
    register = build_amended_register(fields=("id_number",), description="address labels")
    with open_branch_mirror(register.branch, tmp_path) as mirror:
        export, searches = audit_ada(mirror).list_accesses()
    assert export.fields == searches.fields == ("id_number", "name")
    assert export.purpose == "benefit fraud; Service provision"
    assert searches.purpose == "Service provision"
