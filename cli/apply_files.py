"""Finds the files of `concordat apply`, and validates the datasets and grant requests in them."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from difflib import get_close_matches
from pathlib import Path
from typing import Any, NoReturn

from pydantic import ValidationError

from cli.api_bodies import PATTERN_DESCRIPTIONS, DatasetBody, GrantRequestBody
from cli.apply_documents import Document, InvalidDocument, parse_documents
from cli.grant_comparison import GrantName
from cli.output import CommandError, collapse_whitespace
from common.paths import is_directory

SUFFIXES = (".yaml", ".yml", ".json")

_NAME_ENDINGS = (*SUFFIXES, *(f"{suffix}.txt" for suffix in SUFFIXES))  # as Notepad saves them

FILE_BYTES_MAX = 16 * 1024 * 1024
"""A larger file is refused."""

OBJECTS_MAX = 20_000
"""A run with more datasets and grant requests is refused."""

ERRORS_LISTED_MAX = 50
"""Further errors are only counted."""

_ERROR_LENGTH_MAX = 2_000
_DATASET_MEMBERS = DatasetBody.model_fields.keys() - GrantRequestBody.model_fields.keys()
_GRANT_MEMBERS = GrantRequestBody.model_fields.keys() - DatasetBody.model_fields.keys()


@dataclass(frozen=True, slots=True)
class Definition:
    """A valid dataset or grant request. `location` is its file and line."""

    body: DatasetBody | GrantRequestBody
    location: str

    @property
    def name(self) -> str | GrantName:
        """What identifies it, in every consortium."""
        return self.body.name if isinstance(self.body, DatasetBody) else GrantName.of(self.body)


def load_definitions(paths: Iterable[Path]) -> list[Definition]:
    """Read files, and the YAML and JSON files below directories, except hidden ones.

    Raises:
        CommandError: Something is invalid or repeated, or the files define nothing.
        OSError: A file or directory cannot be read.
    """
    definitions: dict[str | GrantName, Definition] = {}
    errors: list[str] = []
    count = 0
    for path in _list_files(paths):
        try:
            documents = _read_documents(path)
        except InvalidDocument as error:
            errors.append(str(error))
            continue
        if (count := count + len(documents)) > OBJECTS_MAX:
            raise CommandError(
                f"{path}: the files have more than {OBJECTS_MAX:,} objects", "Apply them in parts."
            )
        for document in documents:
            result = _evaluate_document(document)
            if isinstance(result, list):
                errors += result
            elif (first := definitions.setdefault(result.name, result)) is not result:
                errors.append(
                    f"{result.location}: {result.name} is already defined in {first.location}"
                )
    if errors:
        raise_invalid(errors, "Correct the files; see docs/guides/apply.md.")
    if not definitions:
        raise CommandError(
            "the files have no dataset and no grant request",
            f"Check the path. In a directory, only {', '.join(SUFFIXES)} files are read.",
        )
    return list(definitions.values())


def raise_invalid(errors: Sequence[str], remedy: str) -> NoReturn:
    """End a run before it has signed anything."""
    lines = [collapse_whitespace(each[:_ERROR_LENGTH_MAX]) for each in errors[:ERRORS_LISTED_MAX]]
    if len(errors) > len(lines):
        lines.append(f"and {len(errors) - len(lines):,} more")
    raise CommandError("\n  ".join(["nothing was applied:", *lines]), remedy, code="invalid-files")


def _list_files(paths: Iterable[Path]) -> Iterator[Path]:
    """Yield each file once, even if it is named twice or a symbolic link leads to it."""
    seen: set[Path] = set()
    pending = list(paths)[::-1]
    while pending:
        path = pending.pop()
        if (target := path.resolve()) in seen:
            continue
        seen.add(target)
        if not is_directory(path):
            yield path
            continue
        children = (each for each in path.iterdir() if not each.name.startswith("."))
        pending += sorted(
            (x for x in children if x.name.lower().endswith(_NAME_ENDINGS) or is_directory(x)),
            reverse=True,
        )


def _read_documents(path: Path) -> list[Document]:
    with path.open("rb") as file:
        data = file.read(FILE_BYTES_MAX + 1)
    if len(data) > FILE_BYTES_MAX:
        raise InvalidDocument(
            f"{path}: a file may have at most {FILE_BYTES_MAX // 2**20} MiB; divide it into several"
        )
    return parse_documents(data, str(path))


def _evaluate_document(document: Document) -> Definition | list[str]:
    """Return the definition, or its errors. Its kind is the one of which it has more members."""
    names = document.value.keys() if isinstance(document.value, dict) else set()
    lead = len(names & _DATASET_MEMBERS) - len(names & _GRANT_MEMBERS)
    if not lead:
        return [
            f"{document.locate()}: this is neither a dataset, with name and title, nor a grant "
            "request, with provider and dataset"
        ]
    schema = DatasetBody if lead > 0 else GrantRequestBody
    try:
        body = schema.model_validate(document.value)
    except ValidationError as error:
        return [_describe_error(document, each, schema.model_fields) for each in error.errors()]
    if isinstance(body, GrantRequestBody) and not is_name(body.description):
        return [
            f"{document.locate(['description'])}: description: it names the grant, so it must "
            "not be empty, nor begin or end with a blank"
        ]
    return Definition(body, document.locate())


def is_name(description: str) -> bool:
    """Return whether a description can identify a grant in a file."""
    return description == description.strip() != ""


def _describe_error(document: Document, error: Any, members: Iterable[str]) -> str:
    path, message = error["loc"], error["msg"]
    if expected := PATTERN_DESCRIPTIONS.get(error.get("ctx", {}).get("pattern")):
        message = f"Value should be {expected}"
    elif error["type"] == "string_type" and isinstance(error["input"], int | float):
        message += "; put it in quotes"
    elif error["type"] == "bool_type":
        message += ": true or false"
    elif error["type"] == "int_type" and str(path[-1]).endswith(("_from_ms", "_until_ms")):
        message += ": Unix time in milliseconds, as from `date -d 2028-04-01 +%s000`"
    elif error["type"] == "model_type":
        message = "it needs members; delete it if it has none"
    elif error["type"] == "int_type":
        message += ", in digits without quotes or leading zeros"
    elif error["type"] == "extra_forbidden":
        similar = get_close_matches(path[0], members, n=1) if len(path) == 1 else []
        message = "unknown member" + "".join(f"; did you mean {name}?" for name in similar)
    member = "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in path)
    return ": ".join(filter(None, (document.locate(path), member.removeprefix("."), message)))
