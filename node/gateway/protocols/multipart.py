"""Finds the root part of a multipart/related message (RFC 2387), as used for SOAP attachments.

MIME libraries repair malformed messages, each in its own way. This module repairs nothing. Lines
may end in CRLF or LF, but all boundaries and headers of a message must end in the same way.
"""

import re
from dataclasses import dataclass, field
from urllib.parse import unquote

PARTS_MAX = 1000
"""Maximum number of parts in a request."""

_BOUNDARY = re.compile(r"[\w'()+,./:=? -]{0,69}[\w'()+,./:=?-]", re.ASCII)
_HEADER = re.compile(r"([\w-]+):([\t -~\x80-\xff]*)", re.ASCII)


class InvalidMultipart(ValueError):
    """A message is malformed or could be read in more than one way. The message has no data."""


@dataclass(frozen=True, slots=True)
class Part:
    """A part of a message. Header names are in lowercase.

    Attributes:
        attachments: For the root of a request, the Content-IDs of the other parts, without `<>`.
    """

    headers: dict[str, str]
    body: bytes
    attachments: frozenset[str] = field(default=frozenset(), compare=False)


def parse_root(content_type: str, body: bytes) -> Part:
    """Check all parts of a message, and return the root. Raises InvalidMultipart."""
    delimiter = _get_delimiter(content_type)
    sections = body.split(delimiter, PARTS_MAX + 1)
    if len(sections) < 3 or sections[-1].rstrip() != b"--":
        raise InvalidMultipart(f"the closing boundary must follow 1 to {PARTS_MAX} parts")
    parts = _parse_parts(content_type, sections[0], sections[1:-1])
    ids = [
        _normalize_id(part.headers["content-id"]) for part in parts if "content-id" in part.headers
    ]
    if len(set(ids)) < len(ids):
        raise InvalidMultipart("two parts have the same Content-ID; make them unique")
    attachments = frozenset(part.headers.get("content-id", "").strip("<>") for part in parts[1:])
    return Part(parts[0].headers, parts[0].body, attachments - {""})


def parse_first_part(content_type: str, start: bytes) -> Part:
    """Return the root part from the start of a message. Raises InvalidMultipart."""
    preamble, *sections = start.split(_get_delimiter(content_type), 2)
    if len(sections) < 2:
        raise InvalidMultipart("the root part is incomplete")
    return _parse_parts(content_type, preamble, sections[:1])[0]


def _get_delimiter(content_type: str) -> bytes:
    boundary = _get_parameter(content_type, "boundary") or ""
    if not _BOUNDARY.fullmatch(boundary):
        raise InvalidMultipart("Content-Type needs a boundary as defined by RFC 2046")
    return b"--" + boundary.encode()


def _get_parameter(content_type: str, name: str) -> str | None:
    """Return a parameter, unless a careless parser could find another one inside a value."""
    mentions = re.findall(rf"{name}[\s*\d]*=", content_type, re.IGNORECASE)
    if not mentions:
        return None
    pattern = rf'(?:[^"]|"(?:[^"\\]|\\.)*+")*?;\s*{name}=(?:"([^"\\]*)"|([^"\\;,()\s]+))\s*(?:;|$)'
    match = re.match(pattern, content_type, re.IGNORECASE)
    if len(mentions) > 1 or match is None:
        raise InvalidMultipart(f"the {name} in Content-Type is ambiguous; give it once, in quotes")
    return match[1] or match[2] or ""


def _parse_parts(content_type: str, preamble: bytes, sections: list[bytes]) -> list[Part]:
    newline = b"\r\n" if sections[0].startswith(b"\r") else b"\n"
    # A service that ignores Content-Type would take a preamble for the envelope.
    if preamble.strip(b"\r\n") or (preamble and not preamble.endswith(newline)):
        raise InvalidMultipart("there is text before the first boundary; remove it")
    parts = [_parse_part(section, newline) for section in sections]
    root = parts[0].headers
    start = _get_parameter(content_type, "start")
    if start is not None and start.strip("<>") != root.get("content-id", "").strip("<>"):
        raise InvalidMultipart("the start parameter names another part; send the envelope first")
    if root.get("content-transfer-encoding", "8bit").lower() not in ("7bit", "8bit", "binary"):
        raise InvalidMultipart("the root part has a transfer encoding; use 8bit or binary")
    if "content-encoding" in root:
        raise InvalidMultipart("the root part has a content encoding; send it uncompressed")
    return parts


def _parse_part(section: bytes, newline: bytes) -> Part:
    if not (section.startswith(newline) and section.endswith(newline)):
        raise InvalidMultipart("the boundary occurs inside a line; choose another boundary")
    head, separator, body = section.removesuffix(newline).partition(newline * 2)
    if not separator:
        raise InvalidMultipart("a part has no empty line after its headers")
    headers: dict[str, str] = {}
    for line in re.sub(b"(?<=.)" + newline + rb"[ \t]+(?=\S)", b" ", head).split(newline)[1:]:
        match = _HEADER.fullmatch(line.decode("latin-1"))
        if match is None or match[1].lower() in headers:
            raise InvalidMultipart("a part has a malformed or repeated header")
        headers[match[1].lower()] = match[2].strip()
    if headers.get("content-length", str(len(body))) != str(len(body)):
        raise InvalidMultipart("a part has a wrong Content-Length")
    return Part(headers, body)


def _normalize_id(content_id: str) -> str:
    return unquote(content_id).strip("<> ").lower().removeprefix("cid:")
