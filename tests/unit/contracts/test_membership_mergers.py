"""Suspensions that keep the access log in service, retirement's finality, and renaming."""

from typing import Any

import pytest
from support.factories import sign_in_issuer

from contracts.catalogue import ACCESS_LOG_DATASET, DatasetWithdraw, get_dataset
from contracts.consents import get_consent_grant
from contracts.consortium import find_id_token_refusal, get_member, list_serving_nodes
from contracts.dataset_lifecycle import is_offered
from contracts.grants import GrantDecision, find_grant_refusal, get_next_action, is_overdue
from contracts.membership import (
    AddIssuer,
    AdmitNode,
    RenameDepartment,
    ReplaceNode,
    ResumeDepartment,
    RetireDepartment,
    SuspendDepartment,
)
from contracts.periods import period_of
from contracts.refusals import Refusal
from contracts.registry import CONTRACTS
from contracts.retained_evidence import RetainedEvidence, find_retained_evidence
from contracts.retention import get_due_ms
from ledger.codec import encode
from ledger.records import Record
from ledger.store_keys import hash_key, list_item_key, state_key
from node.privacy.access_logs.access_log import DESCRIPTION
from node.privacy.oidc.id_token import SignInRefused, check_portal_node
from unit.contracts.governance_harness import GovernanceScenario
from unit.contracts.harness import (
    CONSUMER,
    DATASET,
    DAY_MS,
    PROVIDER,
    THIRD_PARTY,
    grant_request,
    offer,
)
from unit.contracts.refused_by_consents import CONSENT

PORTAL, HOST = "civil-affairs", "transport"
MERGER, BREAK_IN = SuspendDepartment(PROVIDER, keep_access_log=True), SuspendDepartment(PROVIDER)
SUSPENDED = ["department-suspended"]


class Merger(GovernanceScenario):
    """A ledger on which the portal has a grant on PROVIDER's access log."""

    def __init__(self) -> None:
        super().__init__()
        self.pass_proposal(AddIssuer(PORTAL, sign_in_issuer()))
        self.accept(self.publish_log())
        self.portal_grant_id = self.add_log_grant()

    def publish_log(self, department: str = PROVIDER) -> Record:
        body = offer(ACCESS_LOG_DATASET)
        return self.sign(department, "dataset.publish", body, document=encode(DESCRIPTION))

    def request_log(self, by: str = PORTAL, **changes: Any) -> Record:
        terms = {"dataset": ACCESS_LOG_DATASET, "fields": ("part", "person"), "modes": ("lookup",)}
        return self.sign(by, "grant.request", grant_request(**terms | changes))

    def add_log_grant(self, by: str = PORTAL, **changes: Any) -> bytes:
        request = self.request_log(by, **changes)
        grant_id = request.record_id
        self.accept(request, self.tag_key(grant_id), self.reply(PROVIDER, "approve", grant_id))
        return grant_id

    def find_evidence(self, department: str, time_ms: int = 0) -> RetainedEvidence | None:
        store = {state_key(key): value for key, value in self.state.items()}
        for name, items in self.lists.items():
            store |= {list_item_key(hash_key(name), number=n): x for n, x in enumerate(items)}
        time_ms = time_ms or self.time_ms
        return find_retained_evidence(store.get, self.state, department, time_ms=time_ms)


@pytest.fixture
def city() -> Merger:
    return Merger()


def test_only_a_suspension_that_keeps_the_access_log_serves_my_data(city: Merger) -> None:
    for action in (BREAK_IN, MERGER, BREAK_IN):
        city.pass_proposal(action)
        expected = [] if action.keep_access_log else SUSPENDED
        assert city.codes(city.receipts(grant_id=city.portal_grant_id)) == expected
        assert city.codes(city.request_log()) == expected
        assert (find_id_token_refusal(city.state, PROVIDER) is None) == action.keep_access_log
        assert city.codes(city.proposal(action)) == ["nothing-to-change"]


@pytest.mark.parametrize("action", [ResumeDepartment(PROVIDER), RetireDepartment(PROVIDER)])
def test_keeping_the_access_log_ends_with_the_suspension(city: Merger, action: Any) -> None:
    city.pass_proposal(MERGER)
    city.pass_proposal(action)
    member = get_member(city.state, PROVIDER)
    assert member is not None and not member.keeps_access_log


def test_merged_department_records_only_what_my_data_needs(city: Merger) -> None:
    pending_id, other_id = city.add_request(), city.add_log_grant(THIRD_PARTY)
    city.accept(city.decide(PROVIDER, "suspend", other_id))
    city.pass_proposal(MERGER)
    refused = [
        city.receipts(),
        city.tag_key(city.grant_id, epoch=2),
        city.reply(PROVIDER, "approve", pending_id),
        city.decide(PROVIDER, "resume", other_id),
        city.publish("vaccinations"),
        city.key_add(PROVIDER),
    ]
    conditional = {kind for kind, contract in CONTRACTS.items() if contract.for_access_log}
    assert {record.header.kind for record in refused} == conditional
    assert city.codes(*refused) == SUSPENDED * len(refused)
    city.accept(city.tag_key(city.portal_grant_id, epoch=2), city.key_add(PROVIDER, host=HOST))
    city.accept(*(city.decide(PROVIDER, x, city.portal_grant_id) for x in ("suspend", "resume")))


def test_merged_department_grants_its_log_only_to_the_current_portal(city: Merger) -> None:
    city.pass_proposal(MERGER)
    deferred = {"disclosure": "deferred", "deferred_until_ms": city.time_ms + DAY_MS}
    for changes in ({"by": THIRD_PARTY}, {"modes": ("export", "lookup")}, deferred):
        assert city.codes(city.request_log(**changes)) == SUSPENDED
    city.pass_proposal(AddIssuer(THIRD_PARTY, sign_in_issuer()))
    city.accept(city.receipts(grant_id=city.add_log_grant(THIRD_PARTY)))
    assert city.codes(city.receipts(grant_id=city.portal_grant_id)) == SUSPENDED


def test_merged_department_can_publish_its_access_log_for_a_later_portal(city: Merger) -> None:
    city.pass_proposal(SuspendDepartment(CONSUMER))
    assert city.codes(city.publish_log(CONSUMER)) == SUSPENDED
    city.pass_proposal(SuspendDepartment(CONSUMER, keep_access_log=True))
    city.accept(city.publish_log(CONSUMER))


def test_ordinary_suspension_allows_no_new_host_key_and_no_consent(city: Merger) -> None:
    grant_id = city.add_grant(legal_basis=CONSENT)
    city.pass_proposal(BREAK_IN)
    assert city.codes(city.key_add(PROVIDER, host=HOST)) == SUSPENDED
    refusal = get_consent_grant(city.state, grant_id, time_ms=city.time_ms)
    assert isinstance(refusal, Refusal) and [refusal.code] == SUSPENDED


def test_suspended_host_gets_no_id_token_for_a_hosted_department(city: Merger) -> None:
    city.accept(city.key_add(PROVIDER, host=HOST))
    assert find_id_token_refusal(city.state, PROVIDER) is None
    city.pass_proposal(SuspendDepartment(HOST))
    assert find_id_token_refusal(city.state, PROVIDER) is not None


def test_evidence_is_retained_for_both_parties_until_it_is_due(city: Merger) -> None:
    city.accept(city.receipts())
    due_ms = get_due_ms(city.state, city.grant(), period_of(city.state, city.time_ms))
    for party in (PROVIDER, CONSUMER):
        assert city.find_evidence(party) == (due_ms, False)
        assert city.find_evidence(party, due_ms) is None
    assert city.find_evidence(THIRD_PARTY) is None
    city.accept(city.sign(CONSUMER, "retention.hold", GrantDecision(city.grant_id, "a lawsuit")))
    assert city.find_evidence(PROVIDER, due_ms) == (due_ms, True)


def test_visits_to_my_data_are_no_retained_evidence(city: Merger) -> None:
    city.accept(city.receipts(grant_id=city.portal_grant_id))
    assert city.find_evidence(PROVIDER) is None and city.find_evidence(PORTAL) is None


def test_retirement_ends_datasets_and_grants_whatever_their_status(city: Merger) -> None:
    pending_id, suspended_id = city.add_request(), city.add_grant()
    city.accept(city.decide(PROVIDER, "suspend", suspended_id), city.key_add(PROVIDER, host=HOST))
    city.pass_proposal(RetireDepartment(PROVIDER))
    later_ms = city.time_ms + 100 * DAY_MS
    for grant in map(city.grant, (city.grant_id, pending_id, suspended_id)):
        for time_ms in (city.time_ms, later_ms):
            refusal = find_grant_refusal(city.state, grant, time_ms=time_ms)
            assert refusal is not None and refusal.code == "department-retired"
        assert get_next_action(city.state, grant, time_ms=later_ms) is None
        assert not is_overdue(city.state, grant, time_ms=later_ms)
    dataset = get_dataset(city.state, PROVIDER, DATASET)
    assert dataset is not None and not is_offered(city.state, dataset)
    assert list_serving_nodes(city.state, PROVIDER) == ()


def test_later_enrolments_do_not_undo_a_rename(city: Merger) -> None:
    rename = RenameDepartment(PROVIDER, "Public Health", (("de", "Gesundheitsamt"),))
    city.pass_proposal(rename)
    city.pass_proposal(AdmitNode(city.enrolment(PROVIDER, 1)))
    city.pass_proposal(ReplaceNode(city.node_of(PROVIDER), city.enrolment(PROVIDER, 2), True))
    member = get_member(city.state, PROVIDER)
    assert member is not None
    assert (member.title, member.translations) == (rename.title, rename.translations)
    assert city.codes(city.proposal(rename)) == ["nothing-to-change"]


def test_only_a_current_member_can_be_renamed(city: Merger) -> None:
    city.pass_proposal(RetireDepartment(THIRD_PARTY))
    proposals = [city.proposal(RenameDepartment(name, "Parks")) for name in (THIRD_PARTY, "parks")]
    assert city.codes(*proposals) == ["department-retired", "unknown-department"]


def test_access_log_cannot_be_withdrawn(city: Merger) -> None:
    """No vote could undo that, and the successor holds a key that may withdraw datasets."""
    withdrawal = city.sign(PROVIDER, "dataset.withdraw", DatasetWithdraw(ACCESS_LOG_DATASET, "no"))
    assert city.codes(withdrawal) == ["invalid-dataset"]


def test_legal_hold_on_visits_to_my_data_is_retained_evidence(city: Merger) -> None:
    city.accept(city.receipts(grant_id=city.portal_grant_id))
    assert city.find_evidence(PORTAL) is None
    hold = GrantDecision(city.portal_grant_id, "a lawsuit")
    city.accept(city.sign(PORTAL, "retention.hold", hold))
    assert city.find_evidence(PORTAL) == RetainedEvidence(0, has_legal_hold=True)


def test_suspended_portal_cannot_present_id_tokens(city: Merger) -> None:
    [node_id] = list_serving_nodes(city.state, PORTAL)
    check_portal_node(city.state, node_id, PORTAL)
    city.pass_proposal(SuspendDepartment(PORTAL))
    with pytest.raises(SignInRefused):
        check_portal_node(city.state, node_id, PORTAL)
