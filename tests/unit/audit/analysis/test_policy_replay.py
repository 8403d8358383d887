"""Cedar policy evaluation, and the auditor's replay of automatic decisions."""

from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256

import msgspec
import pytest
from support.factories import START_MS, InMemoryConsortium
from support.forged_ledgers import Branch
from support.ledger_checks import replay_decisions
from support.leveldb_ledger import dataset, grant_request

import contracts.policies as forms
from common.cedar import ENGINE, PolicyResult, evaluate_policy, find_policy_errors
from contracts.catalogue import Dataset, DatasetOffer
from contracts.grants import GrantRequest
from contracts.limits import Limits
from contracts.registry import CONTRACTS
from contracts.row_filters import parse_row_condition
from ledger import store_keys
from ledger.records import Record

POLICY = """
@id("small")
permit(principal == Department::"housing", action == Action::"read", resource)
when {
  context.rows_max > 0 && context.rows_max <= 100 && context.purpose == "dpv:ServiceProvision"
};

@id("never-onward")
forbid(principal, action, resource) when { context.onward };

@id("sensitive-needs-names")
forbid(principal, action, resource)
when { resource.classification == "sensitive" && context.modes != ["lookup"] };
"""

OFFERED = Dataset(
    publisher="health",
    offer=DatasetOffer("births", "personal", "conditional", True),
    title="Births",
    fields=(("born", "date"),),
    subject_field=None,
    document=bytes(32),
    version=1,
    status="offered",
    changed_height=1,
    derivations=0,
)

REQUEST = GrantRequest(
    provider="health",
    dataset="births",
    fields=("born",),
    purpose="dpv:ServiceProvision",
    description="",
    legal_basis="dpv:LegalObligation",
    legal_reference="",
    valid_from_ms=0,
    valid_until_ms=86_400_000,
    limits=Limits(rows_max=50),
    onward=False,
)

SENSITIVE = msgspec.structs.replace(
    OFFERED, offer=DatasetOffer("births", "sensitive", "conditional", True)
)


@pytest.mark.parametrize(
    ("changes", "consumer", "offered", "said"),
    [
        ({}, "housing", OFFERED, PolicyResult("permit", ("small",))),
        ({}, "tourism", OFFERED, PolicyResult("steward")),
        ({"purpose": "dpv:PublicBenefit"}, "housing", OFFERED, PolicyResult("steward")),
        ({"limits": Limits()}, "housing", OFFERED, PolicyResult("steward")),
        ({"limits": Limits(rows_max=101)}, "housing", OFFERED, PolicyResult("steward")),
        ({"onward": True}, "housing", OFFERED, PolicyResult("forbid", ("never-onward",))),
        (
            {"disclosure": "deferred", "deferred_until_ms": 1},
            "housing",
            OFFERED,
            PolicyResult("steward"),
        ),
        (
            {"onward": True, "modes": ("lookup", "search")},
            "tourism",
            SENSITIVE,
            PolicyResult("forbid", ("never-onward", "sensitive-needs-names")),
        ),
        (
            {"limits": Limits(rows_max=9)},
            "housing",
            SENSITIVE,
            PolicyResult("permit", ("small",)),
        ),
    ],
)
def test_policy_permits_forbids_or_defers_to_steward(
    changes: dict, consumer: str, offered: Dataset, said: PolicyResult
) -> None:
    request = msgspec.structs.replace(REQUEST, **changes)
    assert evaluate_policy(POLICY, consumer=consumer, request=request, dataset=offered) == said


@pytest.mark.parametrize(
    ("applications", "verdict"), [(("permits",), "permit"), (("parking", "permits"), "steward")]
)
def test_policy_can_restrict_applications(applications: tuple[str, ...], verdict: str) -> None:
    condition = '["permits"].containsAll(context.applications)'
    policy = f"permit(principal, action, resource) when {{ {condition} }};"
    request = msgspec.structs.replace(REQUEST, applications=applications)
    assert find_policy_errors(policy) == []
    result = evaluate_policy(policy, consumer="housing", request=request, dataset=OFFERED)
    assert result.verdict == verdict


@pytest.mark.parametrize(
    ("conditions", "verdict"),
    [
        (["district=Hill"], "permit"),
        ([], "steward"),
        (["district in (Hill, Lake)"], "steward"),
        (["district=Hill", "infected=true"], "steward"),
    ],
)
def test_policy_sees_the_row_filter_and_its_fields(conditions: list[str], verdict: str) -> None:
    policy = """permit(principal, action, resource) when {
        context.modes == ["lookup"] && ["born", "district"].containsAll(context.fields) &&
        context.row_filter.contains({field: "district", operator: "=", values: ["Hill"]})
    };"""
    assert find_policy_errors(policy) == []
    row_filter = tuple(map(parse_row_condition, conditions))
    request = msgspec.structs.replace(REQUEST, row_filter=row_filter)
    result = evaluate_policy(policy, consumer="housing", request=request, dataset=OFFERED)
    assert result.verdict == verdict


def test_parsed_policy_is_shared_between_threads() -> None:
    with ThreadPoolExecutor(4) as threads:
        said = threads.map(
            lambda _: evaluate_policy(POLICY, consumer="housing", request=REQUEST, dataset=OFFERED),
            range(200),
        )
    assert set(said) == {PolicyResult("permit", ("small",))}


def test_schema_validation_reports_error_location() -> None:
    assert find_policy_errors(POLICY) == []
    assert find_policy_errors(POLICY + "// and nothing else; yet") == []
    [fault] = find_policy_errors(POLICY.replace("context.purpose", "context.purpos"))
    assert "purpos" in fault and fault.startswith("line 5: for policy `policy0`")
    [fault] = find_policy_errors(POLICY.replace("context.onward", "context.onwards"))
    assert fault.startswith("line 9: ")
    [fault] = find_policy_errors(POLICY + "\npermit(principal,\n  action")
    assert fault == "line 16: unexpected end of input"
    [fault] = find_policy_errors(POLICY.replace("forbid(principal", "forbidd(principal", 1))
    assert fault == "policy starting at line 8: invalid policy effect: forbidd"
    [fault] = find_policy_errors(
        '@id("; // no end") permit(principal, action, resource)\nwhen { true ] };'
    )
    assert fault == "line 2: unexpected token `]`"
    assert find_policy_errors('permit(principal == City::"x", action, resource);')
    assert find_policy_errors(" " * 70_000)


@pytest.mark.parametrize(
    ("condition", "fault"),
    [
        ("(" * 5_000 + "true" + ")" * 5_000, "line 2: brackets are nested more than 64"),
        ("// \r" + "(" * 5_000 + "true" + ")" * 5_000, "line 2: brackets are nested more than 64"),
        (")" * 5_000 + "(" * 5_000, "line 2: brackets are nested more than 64"),
        (
            "(if " * 30 + "principal" + " is Department in principal then principal else 1)" * 30,
            "line 2: the operand before `is` must not use",
        ),
        ("(context has a).then has b", "line 2: the operand before `has` must not use"),
        ("{a: context has a}.a has b", "line 2: the operand before `has` must not use"),
        ("[" + "context.a," * 2_000 + "1].isEmpty()", "a policy must not exceed 8000 tokens"),
        ("[" * 65 + "1" + "]" * 65 + " == 1", "line 2: brackets are nested more than 64"),
        ("context has a" + ".a" * 20_000, "more than 8 names in an attribute path: .a.a"),
        ('"\\"' * 1_500, "invalid token"),
        ('"\\"' * 15_000, "a policy must not exceed 8000 tokens"),
    ],
)
def test_policy_that_would_crash_engine_is_rejected_and_not_evaluated(
    condition: str, fault: str
) -> None:
    text = "permit(principal, action, resource)\nwhen {" + condition + "};"
    assert fault in find_policy_errors(text)[0]
    assert evaluate_policy(
        text, consumer="housing", request=REQUEST, dataset=OFFERED
    ) == PolicyResult("steward")


def test_is_and_has_operators_may_be_combined() -> None:
    both = "(context has days) && (principal is Department || resource has sharing)"
    one = f"permit(principal is Department, action, resource is Dataset) when {{ {both} }};"
    assert find_policy_errors(one + one) == []


def test_brackets_and_dots_in_strings_and_comments_are_not_counted() -> None:
    text = f'permit(principal, action, resource) when {{ context.purpose != "{"(.a" * 999}" }};'
    assert find_policy_errors(text + " // " + "{.a" * 999) == []
    assert (
        find_policy_errors(
            "permit(principal, action, resource) when {" + "(" * 62 + "true" + ")" * 62 + "};"
        )
        == []
    )


def test_corrupt_policy_makes_no_decision() -> None:
    said = evaluate_policy("permit(", consumer="housing", request=REQUEST, dataset=OFFERED)
    assert said == PolicyResult("steward")


class PolicyLedger:
    """A ledger with a policy, and correct and incorrect decisions that cite it."""

    def __init__(self) -> None:
        self.consortium = InMemoryConsortium(("health", "housing"), voter_count=1)
        self.branch = Branch(self.consortium)
        self.branch.block(dataset(self.consortium, "health", "births"))
        body = forms.PolicyPublish("births")
        self.branch.block(self.record("health", "policy.publish", body, document=POLICY.encode()))

    def record(self, by: str, kind: str, body: object, **more: object) -> Record:
        return self.consortium.record(by, kind, body, created_ms=START_MS + 9_000, **more)

    def asked(self, number: int, **changes: object) -> bytes:
        form = CONTRACTS["grant.request"].body
        plain = grant_request(self.consortium, "housing", "health", "births")
        request: GrantRequest = form.decode(bytes(plain.header.body))
        limits = Limits(rows_max=50)
        changed = msgspec.structs.replace(
            request, **({"limits": limits, "description": f"number {number}"} | changes)
        )
        record = self.record("housing", "grant.request", changed)
        self.branch.block(record)
        return record.record_id

    def permit(self, grant_id: bytes, *policies: str) -> None:
        citation = forms.PolicyReference(sha256(POLICY.encode()).digest(), ENGINE, policies)
        self.branch.block(
            self.record("health", "grant.permit", forms.GrantPermit(grant_id, 1, citation))
        )


def test_approval_unsupported_by_its_policy_is_detected() -> None:
    ledger = PolicyLedger()
    right, wrong, elsewhere = ledger.asked(1), ledger.asked(2, onward=True), ledger.asked(3)
    ledger.permit(right, "small")
    ledger.permit(wrong, "small")
    ledger.permit(elsewhere, "another")
    for key in [key for key in ledger.branch.values if key[:1] == store_keys.DOCUMENT]:
        del ledger.branch.values[key]  # a running node serves leaves and attachments, but no index
    found = replay_decisions(ledger.branch)
    assert [each.supported for each in found] == [True, False, False]
    assert found[1].evaluated == PolicyResult("forbid", ("never-onward",))
    assert {each.engine for each in found} == {ENGINE}
    assert [each.grant_id for each in found] == [right, wrong, elsewhere]


@pytest.mark.parametrize(("operand", "verdict"), [("null", "permit"), ('"null"', "steward")])
def test_policy_tells_null_from_text(operand: str, verdict: str) -> None:
    policy = """permit(principal, action, resource) when {
        context.row_filter.contains({field: "secrecy", operator: "=", values: ["null"]})
    };"""
    row_filter = (parse_row_condition(f"secrecy={operand}"),)
    request = msgspec.structs.replace(REQUEST, row_filter=row_filter)
    result = evaluate_policy(policy, consumer="housing", request=request, dataset=OFFERED)
    assert result.verdict == verdict
