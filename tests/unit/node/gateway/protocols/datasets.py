"""Builds the catalogue entry of a REST service from its operations."""

from contracts.catalogue import Dataset, DatasetOffer, Normalization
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
