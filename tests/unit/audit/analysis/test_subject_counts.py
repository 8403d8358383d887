"""Recounting of content-dependent limits from a provider's openings."""

import json
from pathlib import Path
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner
from support.exchange_ledger import TAG_KEY, number, request_grant
from support.factories import START_MS
from support.ledger_checks import recount_all
from support.mirrors import mirror_branch
from support.mutations import find_misleading_mutations
from support.service_operations import FIND, GET, MOVE, describe

from audit.analysis.subject_counts import Recount
from audit.openings import (
    OPENING_BYTES_MAX,
    parse_opening,
    parse_openings,
)
from cli.main import main
from contracts.catalogue import RETENTION_DEFAULT_MS, ReceiptMode
from contracts.periods import period_end_ms, period_of
from contracts.retention import RetentionExpire
from contracts.services import Call, encode_call
from contracts.subjects import SubjectsKey
from ledger import store_keys
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.types import LeafIndex
from unit.audit.analysis.fake_provider import Provider, people
from unit.contracts.harness import offer


def reported(found: Recount) -> list[tuple[str, bytes]]:
    return [(fault.code, fault.exchange_id) for fault in found.violations]


def test_distinct_subjects_are_counted_once_across_exchanges() -> None:
    provider = Provider(subjects_max=5)
    for value in range(20):
        provider.answer(value, people(value % 5, (value + 1) % 5))
    found = provider.counted()
    assert reported(found) == []
    (grant,) = found.grants
    assert (grant.receipts, grant.opened, grant.queries, grant.subjects) == (20, 20, 20, 5)
    assert (grant.provider, grant.consumer, grant.subjects_max) == ("health", "housing", 5)


def test_changed_opening_is_refused_or_counted_unchanged() -> None:
    provider = Provider(subjects_max=5)
    provider.answer(0, people(0, 1))

    def show(document: Any) -> object:
        try:
            found = recount_all(
                provider.book.branch, [parse_opening(json.dumps(document).encode())]
            )
        except Malformed:
            return None
        (grant,) = found.grants
        return found if grant.queries and not found.violations else None

    assert find_misleading_mutations(json.loads(provider.shown[0].to_line()), show) == []


def test_first_exchange_over_limit_is_reported_in_any_opening_order() -> None:
    """Each exchange alone is within the limit, so only the tags reveal the violation."""
    provider = Provider(subjects_max=5)
    for value in range(7):
        provider.answer(value, people(value))
    for order in (list(provider.shown), list(reversed(provider.shown))):
        found = recount_all(provider.book.branch, [provider.shown[value] for value in order])
        assert reported(found) == [("subjects-over-limit", number(5))]
        assert found.violations[0].detail == "6 by this exchange, 5 allowed by version 1"
        assert found.grants[0].subjects == 7


def test_lowered_limit_counts_subjects_of_earlier_versions() -> None:
    provider = Provider(subjects_max=5)
    provider.answer(1, people(1, 2, 3))
    provider.amend(subjects_max=2)
    provider.answer(2, people(1), version=2)
    assert reported(provider.counted()) == [("subjects-over-limit", number(2))]
    raised = Provider(subjects_max=2)
    raised.answer(1, people(1, 2))
    raised.amend(subjects_max=3)
    raised.answer(2, people(3), version=2)
    assert (reported(raised.counted()), raised.counted().grants[0].subjects_max) == ([], 3)


def test_resetting_count_with_new_tag_key_is_reported() -> None:
    provider = Provider(subjects_max=2)
    provider.answer(1, people(1, 2))
    key = SubjectsKey(provider.book.grant, 2, TAG_KEY.public_key)
    provider.book.branch.block(provider.book.record("health", "subjects.key", key, ()))
    provider.answer(2, people(3, 4), epoch=2)
    provider.answer(3, people(3), epoch=2)
    assert reported(provider.counted()) == [("subjects-retagged", number(2))]


def test_limit_counts_per_period_and_expired_receipts_need_no_opening() -> None:
    provider = Provider(subjects_max=2)
    book = provider.book
    provider.answer(1, people(1, 2))
    period = period_of(book.branch.replay.view(), START_MS)
    key = SubjectsKey(book.grant, 2, TAG_KEY.public_key, period)
    book.branch.block(book.record("health", "subjects.key", key, ()))
    provider.answer(2, people(3, 4), epoch=2)
    assert (reported(provider.counted()), provider.counted().grants[0].subjects) == ([], 2)

    del provider.shown[1]
    assert reported(provider.counted()) == [("subjects-unopened", number(1))]
    later_ms = START_MS + RETENTION_DEFAULT_MS + 3 * 86_400_000
    expiry = RetentionExpire(book.grant, 0, period_end_ms(book.branch.replay.view(), 0))
    sign = book.branch.consortium.record
    record = sign("health", "retention.expire", expiry, created_ms=later_ms)
    book.branch.block(record, time_ms=later_ms)
    assert (reported(provider.counted()), provider.counted().expired) == ([], 1)


def test_tags_count_only_if_receipt_commits_to_them() -> None:
    provider = Provider(subjects_max=2)
    for value in range(4):
        provider.answer(value, people(value))
    for value in (2, 3):
        subjects = provider.shown[0].subjects
        provider.shown[value] = msgspec.structs.replace(provider.shown[value], subjects=subjects)
    found = provider.counted()
    assert reported(found) == [("subjects-mismatch", number(2)), ("subjects-mismatch", number(3))]
    assert (found.grants[0].subjects, found.grants[0].opened) == (2, 2)


def test_missing_openings_are_reported_once_per_grant() -> None:
    provider = Provider(subjects_max=9)
    for value in range(6):
        provider.answer(value, people(value))
    provider.answer(6, [], rows=0)
    for value in (2, 4, 6):
        del provider.shown[value]
    found = provider.counted()
    assert reported(found) == [("subjects-unopened", number(2))]
    assert found.violations[0].detail == "2 of 7 receipts"


@pytest.mark.parametrize("changes", [{"subjects": 1}, {"subjects": 3}])
def test_receipt_count_that_differs_from_tags_is_reported(changes: dict[str, int]) -> None:
    provider = Provider(subjects_max=9)
    provider.answer(1, people(1, 2), **changes)
    assert reported(provider.counted()) == [("subjects-miscounted", number(1))]


def test_duplicate_tag_in_one_receipt_is_miscount() -> None:
    provider = Provider(subjects_max=9)
    provider.answer(1, people(1, 1))
    found = provider.counted()
    assert reported(found) == [("subjects-miscounted", number(1))]
    assert found.violations[0].detail == "10 reported, 1 distinct tags of 2"


@pytest.mark.parametrize(
    ("query", "code"),
    [
        ('{"where": {"id_number": "S1"}}', "subjects-outside-query"),
        ('{"where": {"id_number": {"in": ["S1", "S3"]}}}', "subjects-outside-query"),
        ('{"where": {"id_number": {">": "S0"}}}', "query-not-allowed"),
        ('{"where": {"name": "Ada"}}', "query-not-allowed"),
        ("{}", "query-not-allowed"),
        ("no JSON", "query-not-allowed"),
        ('{"where": {"id_number": {"in": ["S2", "S1", "S3"]}}}', "subjects-omitted"),
        ('{"where": {"id_number": {"in": ["S2", "S1"]}}}', None),
    ],
)
def test_response_about_subjects_not_in_query_is_reported(query: str, code: str | None) -> None:
    provider = Provider(exchanges_max=100)
    provider.answer(1, people(1, 2), query=query)
    assert reported(provider.counted()) == ([] if code is None else [(code, number(1))])


def test_named_subjects_are_checked_under_limit_on_subjects() -> None:
    provider = Provider(subjects_max=9)
    provider.answer(1, people(1, 2), query='{"where": {"id_number": "S1"}}')
    provider.answer(3, [], query='{"where": {"id_number": "S1"}}')
    found = [("subjects-outside-query", number(1)), ("subjects-omitted", number(3))]
    assert reported(provider.counted()) == found


def test_search_that_is_reported_as_lookup_is_found() -> None:
    provider = Provider(modes=("lookup", "search"))
    provider.answer(1, [], query='{"where": {"name": "Ada"}}')
    assert reported(provider.counted()) == [("mode-misreported", number(1))]


def test_tags_without_valid_proof_count_as_other_subjects() -> None:
    provider = Provider(exchanges_max=100)
    provider.answer(1, people(1, 2))
    shown = provider.shown[1]
    assert shown.request is not None
    first, second = (shown.request.proofs[each] for each in people(1, 2))
    for proofs in ({"S1": second, "S2": first}, {"S1": first}, {}):
        asked = msgspec.structs.replace(shown.request, proofs=proofs)
        provider.shown[1] = msgspec.structs.replace(shown, request=asked)
        assert reported(provider.counted()) == [("subjects-outside-query", number(1))]


def test_query_counts_only_if_receipt_commits_to_it() -> None:
    provider = Provider(exchanges_max=100)
    provider.answer(1, people(1), query="{}")
    shown = provider.shown[1]
    assert shown.request is not None
    for changes in (
        {"query": '{"where": {"id_number": "S1"}}'},
        {"fields": ["id_number"]},
        {"request_blinding": "00" * 32},
    ):
        asked = msgspec.structs.replace(shown.request, **changes)
        provider.shown[1] = msgspec.structs.replace(shown, request=asked)
        assert reported(provider.counted()) == [("query-mismatch", number(1))]


def test_openings_without_queries_count_only_tags() -> None:
    provider = Provider(exchanges_max=100)
    provider.answer(1, people(1), query="{}")
    provider.shown[1] = msgspec.structs.replace(provider.shown[1], request=None)
    found = provider.counted()
    assert reported(found) == [] and (found.grants[0].opened, found.grants[0].queries) == (1, 0)


def test_unlimited_grants_and_unrelated_openings_are_ignored() -> None:
    provider = Provider(rows_max=100, modes=("export", "lookup", "search"))
    provider.answer(1, people(1, 2))
    found = provider.counted()
    assert (found.grants, found.violations, found.ignored) == ([], [], 1)
    limited = Provider(subjects_max=3)
    limited.answer(1, people(1))
    twice = [limited.shown[1], limited.shown[1]]
    found = recount_all(limited.book.branch, twice)
    assert (reported(found), found.ignored, found.grants[0].opened) == ([], 1, 1)


def test_missing_items_accuse_nobody() -> None:
    provider = Provider(subjects_max=1)
    place = provider.book.branch.checkpoint.tree_size
    provider.answer(1, people(1, 2, 3))
    del provider.book.branch.values[store_keys.attached_key(LeafIndex(place))]
    found = provider.counted()
    assert (reported(found), found.incomplete_records, found.grants) == ([], 1, [])


def test_query_without_dataset_description_is_counted_separately() -> None:
    provider = Provider(exchanges_max=100)
    provider.answer(1, people(1), query="{}")
    values = provider.book.branch.values
    del values[store_keys.attached_key(LeafIndex(0))]
    found = provider.counted()
    assert (reported(found), found.undescribed) == ([], 1)


def test_openings_round_trip_and_invalid_lines_are_reported() -> None:
    provider = Provider(subjects_max=1)
    provider.answer(1, people(1))
    line = provider.shown[1].to_line()
    assert list(parse_openings([line, b"\n", line])) == [provider.shown[1]] * 2
    with pytest.raises(Malformed, match="line 2"):
        list(parse_openings([line, line.replace(b'"tags"', b'"tag"')]))
    with pytest.raises(Malformed, match="bytes in a line"):
        parse_opening(b" " * (OPENING_BYTES_MAX + 1))
    with pytest.raises(Malformed):
        parse_opening(b"[" * 100_000)


def test_command_prints_counts_and_sets_exit_code(tmp_path: Path) -> None:
    provider = Provider(subjects_max=2)
    for value in range(3):
        provider.answer(value, people(value))
    provider.book.branch.certify(["health"])
    mirror, shown = mirror_branch(provider.book.branch, tmp_path), tmp_path / "shown.ndjson"
    call = ["audit", "openings", str(shown), "--tags", "--mirror", str(mirror)]
    missing = CliRunner().invoke(main, call)
    assert missing.exit_code == 3 and "cannot read" in missing.output
    shown.write_bytes(b"{}\n")
    bad = CliRunner().invoke(main, call)
    assert bad.exit_code == 3 and "line 1" in bad.output and "Fetch the openings" in bad.output
    shown.write_bytes(b"".join(each.to_line() for each in provider.shown.values()))
    over = CliRunner().invoke(main, [*call, "--format=json"])
    assert over.exit_code == 1
    assert [each["code"] for each in json.loads(over.output)["violations"]] == [
        "subjects-over-limit"
    ]
    assert number(2).hex() in CliRunner().invoke(main, call).output
    shown.write_bytes(b"".join(provider.shown[value].to_line() for value in (0, 1)))
    less = CliRunner().invoke(main, call)
    assert less.exit_code == 1 and "subjects-unopened" in less.output


@pytest.mark.parametrize(
    ("operation", "mode", "named", "tagged", "codes"),
    [
        ("get", "read", ["S1"], ["S1"], []),
        ("get", "read", ["S1"], ["S1", "S2"], []),  # its response has a locator
        ("get", "read", [], [], []),
        ("move", "write", ["S1"], ["S1"], []),
        ("move", "write", ["S1"], ["S1", "S2"], ["subjects-outside-query"]),
        ("move", "read", ["S1"], ["S1"], ["mode-misreported"]),
        ("get", "read", ["S1", "S2"], ["S1"], ["subjects-omitted"]),
        ("find", "read", ["S1"], ["S1"], ["query-not-allowed"]),
    ],
)
def test_service_calls_are_checked_like_queries(
    operation: str, mode: ReceiptMode, named: list[str], tagged: list[str], codes: list[str]
) -> None:
    provider = Provider(subjects_max=5)
    book, document = provider.book, encode(describe(GET, FIND, MOVE))
    book.branch.block(
        book.consortium.record("health", "dataset.publish", offer("persons"), document=document)
    )
    terms = msgspec.structs.replace(
        request_grant(), dataset="persons", fields=("get", "move"), modes=("call",)
    )
    book.asked = book.record("housing", "grant.request", terms, ())
    book.branch.block(book.asked)
    book.approve()
    call = Call(operation, "GET", "/", "", (), "", 0, tuple(named))
    provider.answer(0, tagged, query=encode_call(call).decode(), mode=mode)
    found = provider.counted()
    assert [code for code, _ in reported(found)] == codes
    assert sum(grant.opened for grant in found.grants) == 1
