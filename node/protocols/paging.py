"""Recognizes paging headers, and finds withheld values in paging links and cursors.

A keyset cursor contains the sort key of a page's last item, usually in Base64. The search for it is
a safeguard and not a proof: it misses short values, and those in another format or encoding.
"""

import base64
import re
from collections.abc import Iterable, Iterator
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
_COUNT_OR_OFFSET = re.compile(r"(?i)count|total|(getpages)?offset|skip|pages?|size|limit|top|index")
_CURSOR = re.compile(r"(?i)token|cursor|after|before")
_LINK = re.compile(r'<([^<>]*)>((?:[^,"<]|"[^"]*")*)')
_PAGING_RELATION = re.compile(r'(?i);\s*rel="?(next|prev|previous|first|last)(?![\w-])')


def is_count_or_offset(name: str, value: str) -> bool:
    """Return whether a parameter, header or member is a number such as `offset=20`."""
    words = re.findall(r"[A-Z]?[a-z]+", name)
    has_name = any(map(_COUNT_OR_OFFSET.fullmatch, words)) and not _CURSOR.search(name)
    return has_name and value.isdigit()


def select_paging_value(name: str, value: str) -> str:
    """Return the part of a response header that is about paging, or "" if there is none."""
    if name == "link":  # RFC 8288. Other links, and titles, could contain withheld data.
        links = ((url, _PAGING_RELATION.search(rest)) for url, rest in _LINK.findall(value))
        return ", ".join(f'<{url}>; rel="{relation[1]}"' for url, relation in links if relation)
    counts_items = name == "content-range" and not value.startswith("bytes")
    return value if counts_items or _PAGING_HEADER.fullmatch(name) else ""


def reveals_value(
    paging: Iterable[tuple[str, str]], withheld: Iterable[str], *, request: str
) -> bool:
    """Return whether a link or cursor contains one of the withheld values.

    Args:
        paging: The names and values of a response's paging headers and paging members.
        request: The request's URL and body. Their values are ignored, because links repeat them: a
            refusal would tell the consumer that it has guessed a withheld value.
    """
    cursors = _decode("\n".join(_iter_cursors(paging)))
    found = [value for value in withheld if _contains(cursors, value)]
    sent = _decode(request).casefold() if found else ""
    return any(value.casefold() not in sent for value in found)


def _iter_cursors(paging: Iterable[tuple[str, str]]) -> Iterator[str]:
    """Yield the values that are not counts. Of a URL, these are its parameters and last segment."""
    for name, value in paging:
        if is_count_or_offset(name, value) or name == "content-range":
            continue
        for text in [url for url, _ in _LINK.findall(value)] or [value]:
            path, _, query = text.partition("?")
            yield path.rpartition("/")[2] if query or "://" in path else path
            for parameter, _, cursor in (pair.partition("=") for pair in query.split("&")):
                if not is_count_or_offset(parameter, cursor):
                    yield cursor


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
