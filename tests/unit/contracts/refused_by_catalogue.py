"""Refusal cases for the catalogue contracts."""

from unit.contracts.builders import with_dataset_withdrawn
from unit.contracts.harness import (
    CONSUMER,
    PROVIDER,
    THIRD_PARTY,
    Scenario,
    Submission,
    description,
    grant_request,
    offer,
)
from unit.contracts.refused_by_state_machine import refused, withdrawal


@refused("dataset-exists")
def duplicate_dataset_name(scenario: Scenario) -> Submission:
    return scenario.publish()


@refused("dataset-exists")
def publication_under_withdrawn_name(scenario: Scenario) -> Submission:
    return with_dataset_withdrawn(scenario).publish()


@refused("unknown-dataset")
def change_of_unpublished_dataset(scenario: Scenario) -> Submission:
    return scenario.sign(PROVIDER, "dataset.change", offer("pupils"), document=description())


@refused("unknown-dataset")
def change_of_other_departments_dataset(scenario: Scenario) -> Submission:
    return scenario.sign(THIRD_PARTY, "dataset.change", offer(), document=description())


@refused("unknown-dataset")
def withdrawal_of_other_departments_dataset(scenario: Scenario) -> Submission:
    return withdrawal(scenario, department=THIRD_PARTY)


@refused("unknown-dataset")
def request_for_unpublished_dataset(scenario: Scenario) -> Submission:
    return scenario.sign(CONSUMER, "grant.request", grant_request(dataset="pupils"))


@refused("dataset-withdrawn")
def change_of_withdrawn_dataset(scenario: Scenario) -> Submission:
    with_dataset_withdrawn(scenario)
    return scenario.sign(PROVIDER, "dataset.change", offer(), document=description())


@refused("dataset-withdrawn")
def second_withdrawal(scenario: Scenario) -> Submission:
    return withdrawal(with_dataset_withdrawn(scenario))


@refused("dataset-withdrawn")
def request_for_withdrawn_dataset(scenario: Scenario) -> Submission:
    return with_dataset_withdrawn(scenario).sign(CONSUMER, "grant.request", grant_request())


@refused("dataset-withdrawn")
def receipt_for_withdrawn_dataset(scenario: Scenario) -> Submission:
    return with_dataset_withdrawn(scenario).receipts()


@refused("invalid-dataset")
def malformed_description(scenario: Scenario) -> Submission:
    return scenario.sign(PROVIDER, "dataset.publish", offer("pupils"), document=b"words")


@refused("invalid-dataset")
def duplicate_field(scenario: Scenario) -> Submission:
    document = description(("person", "person"))
    return scenario.sign(PROVIDER, "dataset.publish", offer("pupils"), document=document)


@refused("invalid-dataset")
def unknown_subject_field(scenario: Scenario) -> Submission:
    document = description(("district",))
    return scenario.sign(PROVIDER, "dataset.publish", offer("pupils"), document=document)


@refused("invalid-dataset")
def subject_field_with_ambiguous_type(scenario: Scenario) -> Submission:
    document = description(person="decimal")
    return scenario.sign(PROVIDER, "dataset.publish", offer("pupils"), document=document)


@refused("invalid-dataset")
def personal_data_without_subject_field(scenario: Scenario) -> Submission:
    document = description(subject=None)
    return scenario.sign(PROVIDER, "dataset.publish", offer("pupils"), document=document)


@refused("invalid-dataset")
def sensitive_data_without_subject_field(scenario: Scenario) -> Submission:
    body = offer("patients", classification="sensitive")
    return scenario.sign(PROVIDER, "dataset.publish", body, document=description(subject=None))


@refused("invalid-dataset")
def reclassification_as_personal_without_subject_field(scenario: Scenario) -> Submission:
    document = description(subject=None)
    body = offer("streets", classification="public")
    scenario.accept(scenario.sign(PROVIDER, "dataset.publish", body, document=document))
    return scenario.sign(PROVIDER, "dataset.change", offer("streets"), document=document)


@refused("invalid-dataset")
def change_to_description_without_fields(scenario: Scenario) -> Submission:
    document = description((), subject=None)
    return scenario.sign(PROVIDER, "dataset.change", offer(), document=document)


@refused("field-in-use")
def change_that_removes_granted_field(scenario: Scenario) -> Submission:
    document = description(("insured", "person"))
    return scenario.sign(PROVIDER, "dataset.change", offer(), document=document)


@refused("field-removed")
def change_that_restores_removed_field(scenario: Scenario) -> Submission:
    document = description(("district", "person"))
    scenario.accept(scenario.sign(PROVIDER, "dataset.change", offer(), document=document))
    return scenario.sign(PROVIDER, "dataset.change", offer(), document=description())


@refused("incompatible-change")
def change_of_delivery_mode(scenario: Scenario) -> Submission:
    change = offer(delivery="external")
    return scenario.sign(PROVIDER, "dataset.change", change, document=description())


@refused("invalid-dataset")
def change_of_identifiers_to_integers(scenario: Scenario) -> Submission:
    document = description(person="integer")
    return scenario.sign(PROVIDER, "dataset.change", offer(), document=document)


@refused("incompatible-change")
def change_of_subject_field(scenario: Scenario) -> Submission:
    document = description(subject="insured")
    return scenario.sign(PROVIDER, "dataset.change", offer(), document=document)
