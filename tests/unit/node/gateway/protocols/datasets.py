"""Builds the catalogue entry of a REST service from its operations."""

from contracts.catalogue import Dataset, DatasetOffer
from contracts.services import Operation, Service

JSON, FORM = "application/json", "application/x-www-form-urlencoded"

PATTERNS = (
    "[0-9]",
    "[1-9][0-9]{3}",
    "[0-9]{6}/[0-9]{4}",
    "[0-9]E[0-9]{2}",
    "EE[0-9]",
    "A[0-9]",
    "A-[0-9]",
    "SYN-[0-9]{4}",
    "[0-9]{6}[-+][0-9]{3}A",
)
"""Those of the resident number."""


def build_dataset(*operations: Operation) -> Dataset:
    service = Service("rest", bytes(32), operations)  # type: ignore[arg-type]
    offer = DatasetOffer("persons", "personal", "conditional", True)
    return Dataset(
        *("registry", offer, "Persons", (), "id", bytes(32), 1, "offered", 1, 0),  # type: ignore[arg-type,]
        subject_kinds=(("id", "resident"),),
        service=service,
    )
