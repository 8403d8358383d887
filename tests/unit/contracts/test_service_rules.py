"""`contracts.service_rules`: publishing and changing a service, and grants on its operations."""

from typing import Any

import msgspec
import pytest
from msgspec.structs import replace
from support.service_operations import FIND, GET, MOVE, PERSONS, describe, varied

from common.cedar import evaluate_policy
from contracts.access_modes import TABLE_MODES, default_modes
from contracts.catalogue import Dataset, Description, Field, get_dataset
from contracts.external_exchanges import Report, classify_external_exchange
from contracts.grants import GrantAmend, GrantApprove
from contracts.row_filters import RowCondition
from contracts.service_rules import find_invalid_service
from contracts.services import (
    USE_HTTP_TABLE,
    Call,
    Discriminator,
    Operation,
    Parameter,
    SubjectLocator,
    encode_call,
    parse_call,
)
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.records import Record
from unit.contracts.builders import amendment, emergency
from unit.contracts.harness import (
    CONSUMER,
    DATASET,
    PROVIDER,
    Scenario,
    description,
    grant_request,
    offer,
)

SOAP = Operation(
    "get", "read", "POST", "{urn:a}get", request_subjects=(SubjectLocator("xml", "//id"),)
)
BY_LIST = replace(
    GET, parameters=(Parameter("id", " "),), request_subjects=(SubjectLocator("query", "id"),)
)
EVERYTHING: dict[str, Any] = {
    "dataset": "persons",
    "fields": ("find", "get", "move"),
    "modes": ("call",),
}


def write(scenario: Scenario, verb: str, described: Description, **terms: Any) -> Record:
    return scenario.sign(
        PROVIDER, f"dataset.{verb}", offer("persons", **terms), document=encode(described)
    )


@pytest.fixture
def persons(scenario: Scenario) -> Dataset:
    scenario.accept(write(scenario, "publish", PERSONS))
    dataset = get_dataset(scenario.state, PROVIDER, "persons")
    assert dataset is not None
    return dataset


def grant_everything(scenario: Scenario) -> bytes:
    return scenario.add_grant(**EVERYTHING)


@pytest.mark.parametrize(
    "described",
    [
        PERSONS,
        describe(FIND),
        varied(FIND, discriminator=None),
        describe(SOAP, replace(SOAP, name="again", soap_action="again"), protocol="soap"),
        describe(GET, xroad_id="EE/GOV/70000001/population/persons"),
        describe(BY_LIST, spelling="##.##"),
    ],
)
def test_valid_service(described: Description) -> None:
    assert find_invalid_service(described) is None


@pytest.mark.parametrize(
    ("described", "error"),
    [
        (replace(PERSONS, service=None), "only a service has"),
        (replace(PERSONS, fields=PERSONS.fields[1:]), "must include get with"),
        (
            replace(PERSONS, fields=(*PERSONS.fields, Field("age", "text", ""))),
            "age is not an operation",
        ),
        (replace(PERSONS, subject_field="find"), "cannot be a field"),
        (replace(PERSONS, subject_field=None), "need a subject_field"),
        (describe(GET, GET), "occurs twice"),
        (
            describe(GET, replace(FIND, method="GET", path="/persons/{x}", discriminator=None)),
            "same",
        ),
        (varied(MOVE, discriminator=Discriminator("type", ("name",))), "same requests"),
        (varied(MOVE, discriminator=Discriminator("kind", ("move",))), "same requests"),
        (describe(SOAP, replace(SOAP, name="again"), protocol="soap"), "same requests"),
        (varied(FIND, path="/a/../b"), "must be a template"),
        (varied(FIND, path="/a/%2e%2E/b"), "must be a template"),
        (varied(FIND, path="/a?b=1"), "must be a template"),
        (varied(FIND, headers=("X-Person",)), "lowercase"),
        (varied(GET, request_subjects=(SubjectLocator("path", "ssn"),)), "the path 'ssn'"),
        (varied(GET, request_subjects=(SubjectLocator("query", "id"),)), "the query 'id'"),
        (varied(GET, request_subjects=(SubjectLocator("json", "$.id"),)), "the json '$.id'"),
        (varied(GET, response_subjects=(SubjectLocator("path", "id"),)), "its response cannot"),
        (describe(GET, unpublished_paths=("export",)), "each unpublished path"),
        (describe(GET, protocol="soap"), "SOAP needs"),
        (describe(GET, xroad_id="EE/GOV/1/population"), "xroad_id"),
        (
            replace(describe(GET, spelling="##.##"), subject_kinds=(("id_number", "local"),)),
            "can have a spelling",
        ),
        (describe(BY_LIST, spelling="## ##"), "the spelling cannot contain"),
    ],
)
def test_invalid_service(described: Description, error: str) -> None:
    assert error in (find_invalid_service(described) or "")


def test_contract_refuses_invalid_service(scenario: Scenario) -> None:
    assert scenario.codes(write(scenario, "publish", describe(GET, GET))) == ["invalid-dataset"]


def test_contract_refuses_a_spelling_under_rules_1(scenario: Scenario) -> None:
    spelled = describe(GET, spelling="##.##")
    assert scenario.codes(write(scenario, "publish", spelled)) == ["invalid-dataset"]


def test_personal_service_needs_no_locator(scenario: Scenario) -> None:
    scenario.accept(write(scenario, "publish", describe(FIND)))
    grant_id = scenario.add_grant(**EVERYTHING | {"fields": ("find",)})
    scenario.accept(scenario.receipts(grant_id=grant_id, mode="read"))
    assert scenario.grant(grant_id).calls == 1


ADDITIONS = (
    varied(GET, parameters=(Parameter("on"), Parameter("expand"))),
    varied(GET, headers=("x-expand",)),
    varied(FIND, request_types=("application/json", "text/xml")),
)
UNSAFE_CHANGES = (
    varied(MOVE, effect="read"),
    varied(FIND, discriminator=Discriminator("type", ("address", "name", "parent"))),
    varied(GET, request_subjects=()),
    varied(GET, response_subjects=()),
    varied(GET, response_subjects=(SubjectLocator("json", "$.parents[*].ssn"),)),
)


@pytest.mark.usefixtures("persons")
@pytest.mark.parametrize(
    ("before", "after"),
    [*((PERSONS, each) for each in ADDITIONS), (varied(GET, closed=True), PERSONS)],
)
def test_granted_operation_is_extended_only_without_co_approvers(
    scenario: Scenario, before: Description, after: Description
) -> None:
    grant_everything(scenario)
    scenario.accept(write(scenario, "change", before))
    scenario.fork().accept(write(scenario, "change", after))
    scenario.accept(write(scenario, "change", before, co_approvers=(CONSUMER,)))
    change = write(scenario, "change", after, co_approvers=(CONSUMER,))
    assert scenario.codes(change) == ["incompatible-change"]


@pytest.mark.usefixtures("persons")
@pytest.mark.parametrize(
    ("co_approvers", "codes"), [((), []), ((CONSUMER,), ["incompatible-change"])]
)
def test_slashes_widen_a_granted_operation(
    scenario: Scenario, co_approvers: tuple[str, ...], codes: list[str]
) -> None:
    file = Operation("file", "read", "GET", "/files/{path}")
    before = describe(GET, FIND, MOVE, file)
    scenario.accept(write(scenario, "change", before))
    scenario.add_grant(dataset="persons", fields=("file",), modes=("call",))
    scenario.accept(write(scenario, "change", before, co_approvers=co_approvers))
    after = describe(GET, FIND, MOVE, replace(file, allows_slashes=True))
    assert scenario.codes(write(scenario, "change", after, co_approvers=co_approvers)) == codes


@pytest.mark.parametrize("path", ["/persons/{id}", "/persons/{id}/files", "/{id}/{name}.pdf"])
def test_slashes_need_a_last_parameter_that_names_no_person(path: str) -> None:
    described = varied(GET, path=path, allows_slashes=True)
    assert "slashes need" in (find_invalid_service(described) or "")


def test_unpublished_path_stays_blocked_while_there_are_grants(scenario: Scenario) -> None:
    blocking = describe(GET, FIND, MOVE, unpublished_paths=("/persons/export",))
    scenario.accept(write(scenario, "publish", blocking))
    grant_everything(scenario)
    assert scenario.codes(write(scenario, "change", PERSONS)) == ["incompatible-change"]
    export = Operation("export", "read", "GET", "/persons/export")
    scenario.accept(write(scenario, "change", describe(GET, FIND, MOVE, export)))


@pytest.mark.usefixtures("persons")
def test_change_cannot_widen_a_grant_or_stop_tagging(scenario: Scenario) -> None:
    grant_id = grant_everything(scenario)
    changes = [write(scenario, "change", each) for each in UNSAFE_CHANGES]
    assert scenario.codes(*changes) == ["incompatible-change"] * len(changes)
    scenario.accept(scenario.decide(PROVIDER, "revoke", grant_id))
    for each in UNSAFE_CHANGES:
        scenario.fork().accept(write(scenario, "change", each))


@pytest.mark.usefixtures("persons")
def test_operation_is_pinned_from_its_request_until_an_amendment_drops_it(
    scenario: Scenario,
) -> None:
    grant_id = scenario.add_request(**EVERYTHING)
    widened = varied(MOVE, effect="read")
    assert scenario.codes(write(scenario, "change", widened)) == ["incompatible-change"]
    amendment = GrantAmend(grant_id, grant_request(**EVERYTHING | {"fields": ("get",)}))
    scenario.accept(scenario.sign(PROVIDER, "grant.approve", GrantApprove(grant_id, 1)))
    scenario.accept(scenario.sign(CONSUMER, "grant.amend", amendment))
    assert scenario.codes(write(scenario, "change", widened)) == ["incompatible-change"]
    scenario.accept(scenario.sign(PROVIDER, "grant.approve", GrantApprove(grant_id, 2)))
    scenario.accept(write(scenario, "change", widened))


@pytest.mark.usefixtures("persons")
def test_identity_of_an_operation_never_changes(scenario: Scenario) -> None:
    changes = [
        write(scenario, "change", varied(FIND, path="/people")),
        write(scenario, "change", varied(FIND, method="PUT")),
        write(scenario, "change", varied(FIND, discriminator=None)),
        write(scenario, "change", describe(GET, MOVE)),
        scenario.sign(
            PROVIDER,
            "dataset.change",
            offer("persons"),
            document=description([f.name for f in PERSONS.fields], "get"),
        ),
    ]
    assert scenario.codes(*changes) == ["incompatible-change"] * len(changes)


@pytest.mark.parametrize(
    "described",
    [
        describe(
            GET,
            FIND,
            MOVE,
            replace(FIND, name="count", path="/count"),
            description_digest=b"1" * 32,
        ),
        varied(GET, response_subjects=(SubjectLocator("json", "$.id"), *GET.response_subjects)),
        varied(GET, request_subjects=(*GET.request_subjects, SubjectLocator("query", "on"))),
        varied(FIND, response_subjects=(SubjectLocator("json", "$[*].id"),)),
        varied(FIND, effect="write", discriminator=Discriminator("type", ("name",))),
    ],
)
@pytest.mark.usefixtures("persons")
def test_granted_service_can_be_corrected(scenario: Scenario, described: Description) -> None:
    grant_everything(scenario)
    scenario.accept(write(scenario, "change", described))


def test_granted_parameter_keeps_splitting_its_persons(scenario: Scenario) -> None:
    def delimited(delimiter: Any) -> Description:
        located = (SubjectLocator("query", "on"),)
        return varied(GET, parameters=(Parameter("on", delimiter),), request_subjects=located)

    scenario.accept(write(scenario, "publish", delimited("")))
    grant_everything(scenario)
    scenario.accept(write(scenario, "change", delimited(",")))
    changes = [write(scenario, "change", delimited(each)) for each in ("", "|")]
    assert scenario.codes(*changes) == ["incompatible-change"] * 2


@pytest.mark.usefixtures("persons")
@pytest.mark.parametrize(
    ("terms", "code"),
    [
        ({"modes": ("lookup",)}, "invalid-modes"),
        ({"modes": ("call", "search")}, "invalid-modes"),
        ({"modes": ()}, "invalid-modes"),
        ({"dataset": DATASET, "fields": ("person",)}, "invalid-modes"),
        ({"fields": ("parents",)}, "unknown-field"),
        ({"row_filter": (RowCondition("get", "=", ("1",)),)}, "invalid-row-filter"),
    ],
)
def test_grant_must_fit_the_dataset(scenario: Scenario, terms: dict[str, Any], code: str) -> None:
    request = scenario.sign(CONSUMER, "grant.request", grant_request(**EVERYTHING | terms))
    assert scenario.codes(request) == [code]


@pytest.mark.usefixtures("persons")
def test_partial_approval_can_drop_operations_but_not_change_the_mode(scenario: Scenario) -> None:
    grant_id = scenario.add_request(**EVERYTHING)
    assert len(scenario.codes(scenario.approve_part(PROVIDER, grant_id, modes=("lookup",)))) == 1
    scenario.accept(scenario.approve_part(PROVIDER, grant_id, fields=("get",)))


def assert_points_to_http_tables(scenario: Scenario, record: Record, code: str) -> None:
    [refused] = scenario.execute(record).refused
    assert refused.refusal.code == code
    assert refused.refusal.detail.endswith(USE_HTTP_TABLE)


@pytest.mark.usefixtures("persons")
@pytest.mark.parametrize(
    ("terms", "code"),
    [
        ({"legal_basis": "dpv:Consent"}, "consent-not-applicable"),
        ({"subjects_max": 5}, "invalid-limits"),
    ],
)
def test_consent_and_a_limit_on_persons_are_refused(
    scenario: Scenario, terms: dict[str, Any], code: str
) -> None:
    request = scenario.sign(CONSUMER, "grant.request", grant_request(**EVERYTHING | terms))
    assert_points_to_http_tables(scenario, request, code)
    change = amendment(scenario, grant_id=grant_everything(scenario), **EVERYTHING | terms)
    if "legal_basis" in terms:
        assert scenario.codes(change) == ["legal-basis-mismatch"]
    else:
        assert_points_to_http_tables(scenario, change, code)


@pytest.mark.usefixtures("persons")
def test_partial_approval_cannot_add_a_limit_on_persons(scenario: Scenario) -> None:
    approval = scenario.approve_part(PROVIDER, scenario.add_request(**EVERYTHING), subjects_max=5)
    assert_points_to_http_tables(scenario, approval, "invalid-limits")


@pytest.mark.usefixtures("persons")
def test_emergency_is_refused_only_for_a_service_about_people(scenario: Scenario) -> None:
    assert_points_to_http_tables(scenario, emergency(scenario, **EVERYTHING), "emergency-too-broad")
    document = encode(replace(describe(FIND), subject_field=None, subject_kinds=()))
    maps = offer("maps", classification="internal")
    scenario.accept(scenario.sign(PROVIDER, "dataset.publish", maps, document=document))
    scenario.accept(emergency(scenario, dataset="maps", fields=("find",), modes=("call",)))


@pytest.mark.usefixtures("persons")
def test_receipts_of_a_service_read_or_write_and_count_as_calls(scenario: Scenario) -> None:
    grant_id = grant_everything(scenario)
    refused = [scenario.receipts(grant_id=grant_id, mode=mode) for mode in TABLE_MODES]
    refused += [scenario.receipts(mode=mode) for mode in ("read", "write")]
    assert scenario.codes(*refused) == ["mode-not-granted"] * 5
    scenario.accept(
        scenario.receipts(2, grant_id=grant_id, mode="read"),
        scenario.receipts(grant_id=grant_id, mode="write"),
        scenario.receipts(4),
    )
    grants = (scenario.grant(grant_id), scenario.grant())
    assert [(each.calls, each.lookups, each.searches) for each in grants] == [(3, 0, 0), (0, 4, 0)]


@pytest.mark.parametrize(
    ("exchange", "granted", "mode"),
    [
        ({}, ("find", "get"), "read"),
        ({}, ("get", "move"), "write"),
        ({"fields": ["get"]}, ("get", "move"), "read"),
        ({"fields": ["move"], "subjects": ["1"]}, ("get", "move"), "write"),
        ({"mode": "read"}, ("get", "move"), "read"),
    ],
)
def test_reported_call_is_a_write_if_any_of_its_operations_is(
    exchange: dict[str, Any], granted: tuple[str, ...], mode: str
) -> None:
    parsed = msgspec.convert({"grant_id": "0" * 64, **exchange}, Report)
    assert classify_external_exchange(PERSONS, parsed, granted) == mode


def test_default_mode_is_call(persons: Dataset) -> None:
    for dataset in (persons, replace(persons, subject_field=None)):
        assert default_modes(dataset, limits_subjects=False) == ("call",)


def test_policy_sees_operations_and_writes(persons: Dataset) -> None:
    policy = """permit (principal, action, resource)
    when { !context.writes && !context.fields.contains("find") };"""
    verdicts = [
        evaluate_policy(
            policy, consumer=CONSUMER, request=grant_request(fields=fields), dataset=persons
        ).verdict
        for fields in (("get",), ("find", "get"), ("move",))
    ]
    assert verdicts == ["permit", "steward", "steward"]


@pytest.mark.parametrize(
    "query", [b'{"where": {}}', b" " + encode_call(Call("get", "GET", "/", "", (), "", 0, ()))]
)
def test_only_a_canonical_call_is_parsed(query: bytes) -> None:
    with pytest.raises(Malformed, match="service call"):
        parse_call(query)
