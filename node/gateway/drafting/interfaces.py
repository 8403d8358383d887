"""Result types, errors and name helpers shared by the OpenAPI and WSDL readers."""

import re
import unicodedata
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from contracts.catalogue import FIELD_TITLE_LENGTH_MAX
from contracts.services import Operation
from contracts.text_formatting import is_printable
from ledger.codec import text_error

STEPS_MAX = 2_000_000
"""Maximum number of steps in reading one file. References can multiply a small file's size."""


class InvalidDescription(Exception):
    """A service's description, or a correction of the proposal, cannot be used."""

    def __init__(self, message: str, remedy: str = "Correct the file, and try again.") -> None:
        super().__init__(message)
        self.remedy = remedy


def describe_missing_file(reference: str) -> str:
    """Return the warning for a reference that leads out of the description."""
    return (
        f"{reference} is not in the file, so the parameters and persons that it describes are "
        "missing; `concordat dataset add-service` reads it from the description's folder"
    )


class UnsupportedOperation(Exception):
    """One operation cannot be published. The message is the reason."""


class SkippedOperation(NamedTuple):
    """An operation of the file that is not proposed."""

    label: str
    reason: str


class OperationDraft(NamedTuple):
    """An operation as a reader found it.

    Attributes:
        original_name: The name in the file, once the operation has been renamed.
    """

    operation: Operation
    summary: str
    original_name: str = ""


@dataclass(slots=True)
class Interface:
    """The contents of an OpenAPI or WSDL file.

    Attributes:
        url: The base URL or SOAP endpoint that the file names, or empty.
        credential_parameters: The query parameters of the file's security schemes.
    """

    protocol: Literal["rest", "soap"]
    title: str = ""
    url: str = ""
    credential_parameters: tuple[str, ...] = ()
    operations: list[OperationDraft] = field(default_factory=list)
    skipped: list[SkippedOperation] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


class StepBudget:
    """Bounds the work of reading a file."""

    def __init__(self) -> None:
        self._remaining = STEPS_MAX

    def spend(self, steps: int = 1) -> None:
        """Count steps. Raises InvalidDescription after `STEPS_MAX`."""
        self._remaining -= steps
        if self._remaining < 0:
            raise InvalidDescription(
                "the description is too large once its references are followed: more than "
                f"{STEPS_MAX:,} values",
                "Publish a file with fewer operations.",
            )


def is_xml(data: bytes) -> bool:
    """Return whether a file begins like XML in UTF-8 or UTF-16."""
    return data.lstrip(b"\xef\xbb\xbf\xff\xfe\0 \t\r\n").startswith(b"<")


def split_words(name: str) -> list[str]:
    """Split a name in any case convention into lowercase words, without accents."""
    plain = "".join(c for c in unicodedata.normalize("NFKD", name) if not unicodedata.combining(c))
    spaced = re.sub("(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])", " ", plain)
    return re.findall(r"[^\W_]+", spaced.lower())


def to_title(text: str) -> str:
    """Return `text` as one printable line, truncated to the length of a field's title."""
    text = unicodedata.normalize("NFC", text)
    valid = "".join(c if is_printable(c) and text_error(c) is None else " " for c in text)
    return " ".join(valid.split())[:FIELD_TITLE_LENGTH_MAX]
