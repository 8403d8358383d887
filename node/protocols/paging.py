"""Recognizes paging headers, and finds withheld values in paging links and cursors.

A keyset cursor contains the sort key of a page's last item, usually in Base64. The search for it is
a safeguard and not a proof: it misses short values, and those in another format or encoding.
"""

import base64
import re
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from urllib.parse import unquote, unquote_plus

from node.protocols.json import unescape_json

VALUE_BYTES_MIN = 4
"""A shorter value would be found in cursors by chance."""

_DISTINCTIVE_LENGTH = 8
"""A value of this length counts even if it is only a part of a word."""

_PAGING_HEADER = re.compile(
    r"(x-)?(wp-|ms-)?(total(-?(count|records|objects|results|items|pages))?|pagination(-.*)?"
    r"|(next|prev|previous|current|per)-(page|cursor)|page(-(size|count|number))?|continuation)"
)
_COUNT_OR_OFFSET = re.compile(
    "(x|xwp|odata)?(page|pagination|getpages|per|next|prev|previous|current|last)?"
    "(page|size|number|limit|offset|skip|top|count|start(index)?"
    "|total(count|pages|items|elements|results|records|objects)?)"
)
"""Whole names without their punctuation, because `total_income` is no count."""
_LINK = re.compile(r'<([^<>]*)>((?:[^,"<]|"[^"]*")*)')
_PAGING_RELATION = re.compile(r'(?i);\s*rel="?(next|prev|previous|first|last)(?![\w-])')


def is_count_or_offset(name: str, value: str) -> bool:
    """Return whether a parameter, header or member is a number such as `offset=20`."""
    letters = re.sub(r"[\W_]", "", name.lower())
    return value.isdigit() and _COUNT_OR_OFFSET.fullmatch(letters) is not None


def select_paging_value(name: str, value: str) -> str:
    """Return the part of a response header that is about paging, or "" if there is none."""
    if name == "link":  # RFC 8288. Other links, and titles, could contain withheld data.
        links = ((url, _PAGING_RELATION.search(rest)) for url, rest in _LINK.findall(value))
        return ", ".join(f'<{url}>; rel="{relation[1]}"' for url, relation in links if relation)
    counts_items = name == "content-range" and not value.startswith("bytes")
    return value if counts_items or _PAGING_HEADER.fullmatch(name) else ""


def reveals_value(
    paging: Iterable[tuple[str, str]], withheld: Collection[str], *, request_url: str
) -> bool:
    """Return whether a link or cursor contains one of the withheld values.

    Args:
        paging: The names and values of a response's paging headers and paging members.
        request_url: The path and query. What a link repeats from them in the same parameter is
            ignored: a refusal would tell the consumer that it has guessed a withheld value.
    """
    sent = _split_url(request_url)
    for name, cursor in set(_iter_cursors(paging)):
        decoded = _decode(cursor)
        found = [value for value in withheld if _contains(decoded, value)]
        repeated = _decode("\n".join(value for each, value in sent if each == name)).casefold()
        if any(value.casefold() not in repeated for value in found):
            return True
    return False


def _iter_cursors(paging: Iterable[tuple[str, str]]) -> Iterator[tuple[str, str]]:
    """Yield the names and values that are not counts, with each link split into its parts."""
    for name, value in paging:
        if name == "content-range":
            continue
        for text in [url for url, _ in _LINK.findall(value)] or [value]:
            parts = _split_url(text) if "?" in text or "://" in text else [(name, text)]
            yield from (part for part in parts if not is_count_or_offset(*part))


def _split_url(url: str) -> list[tuple[str, str]]:
    """Return a URL's last segment under the name `/`, and its parameters with encoded values."""
    path, _, query = url.partition("?")
    pairs = (pair.partition("=") for pair in query.split("&"))
    return [("/", path.rpartition("/")[2]), *((unquote(name), value) for name, _, value in pairs)]


def _decode(text: str) -> str:
    """Return a text along with what percent-encoding, Base64, hex and JSON escapes hide in it."""
    forms = {text}
    unquoted = unquote(text)
    for run in re.findall(r"[\w+/-]{6,}", unquoted, re.ASCII):
        with suppress(ValueError):
            forms.add(base64.urlsafe_b64decode(run + "==").decode(errors="replace"))
        with suppress(ValueError):
            forms.add(bytes.fromhex(run).decode(errors="replace"))
    return unescape_json("\n".join({unquoted, *forms, *map(unquote_plus, forms)}))


def _contains(text: str, value: str) -> bool:
    if value not in text or len(value.encode(errors="replace")) < VALUE_BYTES_MIN:
        return False
    as_word = rf"(?<![\w-]){re.escape(value)}(?![\w-])"
    return len(value) >= _DISTINCTIVE_LENGTH or re.search(as_word, text) is not None
