"""The resident number of the tests' consortia."""

from contracts.catalogue import SubjectKinds
from ledger.genesis import ResidentNumber

RESIDENT_NUMBER = ResidentNumber(
    "ID number",
    ("SYN-[0-9]", "SYN-[0-9]{4}", "SYN-[0-9]{6}", "SYN-[0-9]{7}", "[1-9][0-9]{16}[0-9X]"),
)


def resident(*names: str | None) -> SubjectKinds:
    """Declare that these subject fields hold the resident number. None is ignored."""
    return tuple((name, "resident") for name in sorted(filter(None, names)))
