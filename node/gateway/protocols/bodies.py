"""Reads media types, and the JSON, XML and form bodies of REST requests."""

import codecs
import re
from collections.abc import Iterable, Iterator
from fnmatch import fnmatchcase
from itertools import chain
from typing import Any, NamedTuple
from urllib.parse import unquote

from node.gateway.protocols.json import InvalidJson, RequestObject, parse_json
from node.gateway.protocols.messages import CallRefused, invalid_call
from node.gateway.protocols.xml import XmlDocument

_WORD = r"[\w!#$%&'*+.^`|~-]+"
_PARAMETER = re.compile(rf'[ \t]*;[ \t]*(?:({_WORD})=(?:({_WORD})|"([^"\\]*)"))?')
_CHARSET_MENTION = re.compile(r"(?i)charset[\s*\d]*=")  # Also as in RFC 2231, or inside quotes.
_MALFORMED_ESCAPE = re.compile(r"%(?![0-9A-Fa-f]{2})")
_ASCII_SUPERSETS = ("us-ascii", "iso-8859-1", "windows-1252")

FORM_FIELDS_MAX = 950
"""Maximum number of parameters in a query or a form.

Express and PHP ignore what follows the first 1,000 parameters, and Express counts empty ones. The
margin is for the parameters that the provider's node adds.
"""

JSON_CHARSETS = ("utf-8", "gb2312", "gbk", "gb18030", *_ASCII_SUPERSETS)
"""The charsets in which services use JSON. None has a second encoding of an ASCII character."""


class MediaType(NamedTuple):
    """A Content-Type header (RFC 9110 §8.3.1), with the type and parameter names in lowercase."""

    name: str
    parameters: dict[str, str]

    @property
    def charset(self) -> str:
        """The charset in lowercase, `utf-8` by default."""
        return self.parameters.get("charset", "utf-8").lower().replace("utf8", "utf-8")


class Body(NamedTuple):
    """A request body.

    Attributes:
        syntax: As from `get_syntax`, or `none` if the body is empty.
        document: Parsed JSON, an `XmlDocument`, or None. A form is an object whose members are
            strings, `...` for files, or arrays for repeated fields.
    """

    syntax: str
    document: Any = None

    @property
    def members(self) -> RequestObject:
        """The top-level members of a JSON object or form. Empty for anything else."""
        return self.document if isinstance(self.document, RequestObject) else RequestObject()


def parse_media_type(header: str) -> MediaType:
    """Parse a Content-Type or Content-Disposition. Raises CallRefused if it is ambiguous."""
    name = header.partition(";")[0].rstrip()
    parameters: dict[str, str] = {}
    position = len(name)
    while match := _PARAMETER.match(header, position):
        if match[1] and match[1].lower() in parameters:
            break
        if match[1]:
            parameters[match[1].lower()] = match[2] or match[3]
        position = match.end()
    if position < len(header) or not re.fullmatch(f"(?:{_WORD}(?:/{_WORD})?)?", name):
        raise invalid_call("a media type is malformed or repeats a parameter")
    if len(_CHARSET_MENTION.findall(header)) > ("charset" in parameters):
        raise invalid_call("some services would read another charset; write charset=utf-8 once")
    return MediaType(name.lower(), parameters)


def get_media_type(content_type: str) -> str:
    """Return a Content-Type in lowercase, without its parameters, which are not validated."""
    return content_type.partition(";")[0].strip().lower()


def get_syntax(content_type: str) -> str:
    """Return `json`, `xml`, `form` or `other` for a Content-Type."""
    media_type = get_media_type(content_type)
    if media_type in ("application/x-www-form-urlencoded", "multipart/form-data"):
        return "form"
    suffix = re.split("[/+]", media_type)[-1]
    is_page = media_type == "application/xhtml+xml"
    return suffix if suffix in ("json", "xml") and not is_page else "other"


def percent_decode(text: str) -> str:
    """Decode a part of a URL or form (RFC 3986 §2.1). Raises CallRefused if it is malformed."""
    try:
        decoded = unquote(text, errors="strict")
    except UnicodeDecodeError:
        raise invalid_call("percent-encoded text must be UTF-8") from None
    if _MALFORMED_ESCAPE.search(text) or "\0" in decoded:
        raise invalid_call("percent-encoding is malformed or encodes NUL; write % as %25")
    return decoded


def split_query(text: str) -> list[tuple[str, str]]:
    """Split a query or form into decoded names and values that are still encoded.

    Some services also split at semicolons. The parameters that only they see come last.
    """
    if text.count("&") + text.count(";") >= FORM_FIELDS_MAX:
        raise invalid_call(f"send at most {FORM_FIELDS_MAX} parameters")
    pieces = [each for each in text.split("&") if each]
    pieces += [part for each in pieces for part in each.split(";")[1:] if "=" in part]
    pairs = (each.partition("=") for each in pieces)
    return [(percent_decode(name.replace("+", " ")), value) for name, _, value in pairs]


def matches_media_type(media_type: str, declared: Iterable[str]) -> bool:
    """Return whether a media type is among the declared ones, or in a range such as `image/*`."""
    return any(fnmatchcase(media_type or "/", get_media_type(each)) for each in declared)


def parse_body(data: bytes, content_type: str) -> Body:
    """Parse a request body. Raises CallRefused, InvalidJson or InvalidXml if it is ambiguous."""
    if not data:
        return Body("none")
    media_type = parse_media_type(content_type)
    match get_syntax(content_type):
        case "json":
            # The body is forwarded unchanged, and a service may ignore one that it cannot parse.
            if data.startswith(codecs.BOM_UTF8):
                raise invalid_call("send the JSON without a byte order mark")
            return Body("json", parse_json(_decode(data, media_type), is_request=True))
        case "xml":
            xml = XmlDocument(data, content_type)
            xml.check_includes(attachments=())
            return Body("xml", xml)
        case "form":
            fields: dict[str, list[object]] = {}
            read = _read_multipart if media_type.name == "multipart/form-data" else _read_urlencoded
            for name, value in read(data, media_type):
                fields.setdefault(name, []).append(value)
            members = {name: each if len(each) > 1 else each[0] for name, each in fields.items()}
            return Body("form", RequestObject(members))
    return Body("other")


def peek_body(chunks: Iterator[bytes], size_bytes: int) -> tuple[bytes, Iterator[bytes]]:
    """Return the start of a body, and the whole body again.

    The start is longer than `size_bytes`, unless it is the whole body.
    """
    buffer = bytearray()
    for chunk in chunks:
        buffer += chunk
        if len(buffer) > size_bytes:
            break
    start = bytes(buffer)
    return start, chain([start], chunks)


def parse_json_response(data: bytes, content_type: str) -> Any:
    """Parse a response body as JSON. Raises InvalidJson."""
    try:
        media_type = parse_media_type(content_type)
    except CallRefused as error:
        raise InvalidJson(error.detail) from None
    if media_type.charset not in JSON_CHARSETS:
        raise InvalidJson("the response's charset is not supported")
    try:
        text = data.decode(media_type.charset)
    except UnicodeDecodeError:
        raise InvalidJson("the response is not in its declared charset") from None
    return parse_json(text.removeprefix("\ufeff"), is_request=False)


def _decode(data: bytes, media_type: MediaType) -> str:
    # Services disagree on whether the charset counts, so it must make no difference.
    if media_type.charset == "utf-8" or (media_type.charset in _ASCII_SUPERSETS and data.isascii()):
        try:
            return data.decode()
        except UnicodeDecodeError:
            pass
    raise invalid_call("send the body in UTF-8")


def _read_urlencoded(data: bytes, media_type: MediaType) -> Iterator[tuple[str, object]]:
    if b";" in data:
        raise invalid_call("some services split a form at a semicolon; write it as %3B")
    for name, value in split_query(_decode(data, media_type)):
        yield name, percent_decode(value.replace("+", " "))


def _read_multipart(data: bytes, media_type: MediaType) -> Iterator[tuple[str, object]]:
    """Read a form (RFC 7578) that has no preamble, epilogue or stray boundary to hide a part in."""
    boundary = media_type.parameters.get("boundary", "").encode()
    sections = data.split(b"--" + boundary, FORM_FIELDS_MAX)
    if boundary and b"--" + boundary in sections[-1]:
        raise invalid_call(f"send a multipart body of fewer than {FORM_FIELDS_MAX} parts")
    if (
        not boundary
        or re.search(rb"(?i)[;,]|boundary\s*=", boundary)
        or media_type.parameters.keys() - {"boundary", "charset"}
        or media_type.charset not in ("utf-8", *_ASCII_SUPERSETS)
        or sections[0] not in (b"", b"\r\n")
        or sections[-1] not in (b"--", b"--\r\n")
    ):
        raise invalid_call("the multipart body must begin and end with its boundary")
    for section in sections[1:-1]:
        head, separator, content = section.partition(b"\r\n\r\n")
        first, *lines = head.decode(errors="replace").split("\r\n")
        pairs = (line.partition(":") for line in lines)
        headers = {name.lower(): value.strip() for name, _, value in pairs}
        disposition = parse_media_type(headers.get("content-disposition", ""))
        if (
            first
            or not (separator and content.endswith(b"\r\n"))
            or len(headers) < len(lines)
            or not all(re.fullmatch(rf"{_WORD}:[^\r\n\0]*", line) for line in lines)
            or disposition.name != "form-data"
            or disposition.parameters.keys() - {"filename", "filename*"} != {"name"}
            or headers.get("content-transfer-encoding", "8bit").lower() not in ("8bit", "binary")
        ):
            raise invalid_call("a part of the multipart body is malformed or encoded")
        part_type = parse_media_type(headers.get("content-type", "text/plain"))
        if part_type.name.startswith("multipart/"):
            raise invalid_call("multipart bodies cannot be nested")
        is_text = len(disposition.parameters) == 1
        is_text &= part_type.charset in ("utf-8", *_ASCII_SUPERSETS)
        value = content[:-2].decode(errors="replace") if is_text else ...
        yield disposition.parameters["name"], value
