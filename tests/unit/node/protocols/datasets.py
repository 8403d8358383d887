"""Builds the catalogue entry of a REST service from its operations, and a grant on it."""

from typing import Any

from node.protocols.restrictions import CallRestrictions

from contracts.catalogue import Dataset, DatasetOffer, Normalization
from contracts.grants import GrantRequest
from contracts.limits import Limits
from contracts.services import Operation, Service

JSON, FORM = "application/json", "application/x-www-form-urlencoded"


def build_dataset(*operations: Operation, normalization: Normalization = ()) -> Dataset:
    service = Service("rest", bytes(32), operations)  # type: ignore[arg-type]
    offer = DatasetOffer("persons", "personal", "conditional", True)
    return Dataset(
        *("registry", offer, "Persons", (), "id", bytes(32), 1, "offered", 1, 0),  # type: ignore[arg-type,]
        normalization=normalization,
        service=service,
    )


def restrict(
    dataset: Dataset,
    operation: Operation,
    fields: tuple[str, ...],
    *,
    by_consent: bool = False,
    modes: Any = ("lookup",),
    subjects_max: int = 0,
) -> CallRestrictions:
    terms = GrantRequest(
        provider=dataset.publisher,
        dataset=dataset.offer.name,
        fields=fields,
        purpose="dpv:ServiceProvision",
        description="",
        legal_basis="dpv:PublicInterest",
        legal_reference="",
        valid_from_ms=0,
        valid_until_ms=1,
        limits=Limits(subjects_max=subjects_max),
        onward=False,
        modes=modes,
    )
    return CallRestrictions(dataset, operation, bytes(32), terms, by_consent)
