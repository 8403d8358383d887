"""Terms in words: resolves typed purposes and legal bases, and lays out `common.terms` rows."""

import re
from collections.abc import Iterable
from difflib import get_close_matches
from typing import TYPE_CHECKING, Literal

from cli.client import Client
from cli.output import CommandError
from common.id_prefix import normalize_id
from contracts.vocabularies import term_title

if TYPE_CHECKING:  # it imports Babel, which `exchange get` does not need
    from common.terms.rows import Row

_VOCABULARY_LISTS = {"purpose": "purposes", "legal basis": "legal_bases"}


def summarize_rows(rows: Iterable[Row]) -> dict[str, list[str]]:
    """Convert rows for `print_summary`. A changed row is marked, and followed by its old value."""
    return {_format_label(row): [row.text, *row.changes] for row in rows}


def _format_label(row: Row) -> str:
    if row.is_warning:
        return f"{row.label} (warning)"
    return f"{row.label} (changed)" if row.changes else row.label


def resolve_term(client: Client, kind: Literal["purpose", "legal basis"], text: str) -> str:
    """Return the term of the current vocabulary that `text` names in words or in a translation.

    A term such as dpv:ServiceProvision is returned as it is, for the node to validate.

    Raises:
        CommandError: No term has these words, or several have.
    """
    if _is_term(text):
        return text
    vocabulary = client.get("/v1/vocabulary")
    terms: list[str] = vocabulary[_VOCABULARY_LISTS[kind]]
    matches = []
    for term in terms:
        titles = [term_title(term), *vocabulary["translations"].get(term, {}).values()]
        if _normalize(text) in map(_normalize, titles):
            matches.append(term)
    if len(matches) == 1:
        return matches[0]
    code = f"unknown-{kind.replace(' ', '-')}"
    if matches:
        remedy = f"Give the term instead: {' or '.join(matches)}."
        raise CommandError(f'"{text}" names more than one {kind}', remedy, code=code)
    titles = sorted(map(term_title, terms))
    if similar := get_close_matches(text.capitalize(), titles):
        remedy = f"Did you mean {_quote(similar, ' or ')}?"
    else:
        remedy = f"Choose one of {_quote(titles, ', ')}."
    raise CommandError(f'"{text}" is not a {kind} in the current vocabulary', remedy, code=code)


def parse_dataset_or_id(text: str) -> str:
    """Return "publisher/name", or the digits of a grant's ID. Raises ValueError otherwise."""
    text = normalize_id(text)
    if not text:
        raise ValueError("it is empty: is a shell variable unset?")
    if re.fullmatch("[a-z0-9-]+/[a-z0-9-]+|[0-9a-f]+", text) is None:
        raise ValueError("give PUBLISHER/NAME, such as registry/residents, or a grant's ID")
    return text


def resolve_exchange_purpose(client: Client, dataset_or_id: str, text: str) -> str:
    """Like `resolve_term`, but prefer a grant's purpose, which may have left the vocabulary."""
    if _is_term(text):
        return text
    if "/" in dataset_or_id:
        provider, name = dataset_or_id.split("/")
        pages = client.iter_pages("/v1/grants", provider=provider, dataset=name, consistent=True)
        granted: set[str] = {grant["purpose"] for page in pages for grant in page["items"]}
    else:
        granted = {client.get(f"/v1/grants/{dataset_or_id}")["purpose"]}
    matches = [term for term in granted if _normalize(text) == _normalize(term_title(term))]
    if len(matches) == 1:
        return matches[0]
    try:
        return resolve_term(client, "purpose", text)
    except CommandError as error:
        if error.code not in ("unknown-purpose", "wrong-role"):  # applications cannot list terms
            raise
        titles = _quote(sorted(map(term_title, granted)), " or ")
        raise CommandError(
            f'the grant is for {titles}, not "{text}"' if granted else f'no grant is for "{text}"',
            "Use the grant's purpose, or request a grant for the other purpose.",
            code="purpose-mismatch",
        ) from None


def _is_term(text: str) -> bool:
    return re.fullmatch(r"[a-z0-9-]+:\S+", text) is not None


def _normalize(title: str) -> str:
    """Ignore case, spaces and punctuation."""
    return "".join(filter(str.isalnum, title.casefold()))


def _quote(titles: Iterable[str], separator: str) -> str:
    return separator.join(f'"{title}"' for title in titles)
