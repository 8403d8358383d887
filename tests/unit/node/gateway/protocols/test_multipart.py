"""Tests of finding the root part of a multipart/related message."""

import pytest

from node.gateway.protocols.multipart import InvalidMultipart, parse_first_part, parse_root

TYPE = 'multipart/related; start-info="a; action=\\"b\\""; boundary="edge"; start="<root>"'
START = (
    b"--edge\r\nContent-ID: <root>\r\nContent-Type: text/xml;\r\n charset=utf-8\r\n\r\n<a/>\r\n"
    b"--edge\r\nContent-ID: <file>\r\n\r\n"
)
END = b"\r\n--edge--\r\n"
MESSAGE = START + b"\x00\xff" + END


@pytest.mark.parametrize("message", [MESSAGE, b"\r\n" + MESSAGE, MESSAGE.replace(b"\r", b"")])
def test_the_root_is_found_without_the_end_of_the_message(message: bytes) -> None:
    root = parse_root(TYPE, message)
    assert (root.headers["content-type"], root.body) == ("text/xml; charset=utf-8", b"<a/>")
    assert parse_first_part(TYPE, message[:-15]) == root
    with pytest.raises(InvalidMultipart, match="incomplete"):
        parse_first_part(TYPE, message[: message.index(b"<a/>")])


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (b"<file>", b"<root>"),
        (b"<file>", b"cid:%52oot"),
        (b"<root>", b"<other>"),
        (b"<root>", b"<root>\r\nContent-ID: <other>"),
        (b"<root>", b"<root>\r\nContent-Transfer-Encoding: quoted-printable"),
        (b"<root>", b"<root>\r\nContent-Transfer-Encoding : base64"),
        (b"<root>", b"<root>\r\nX: y\nContent-Transfer-Encoding: base64"),
        (b"<root>", b"<root>\r\nContent-Encoding: gzip"),
        (b"<root>", b"<root>\r\nContent-Length: 2"),
        (b"--edge\r\nContent-ID: <root>", b"<b/>\r\n--edge\r\nContent-ID: <root>"),
        (b"\r\nContent-ID: <file>", b"\r\n Content-ID: <file>"),
        (b"<a/>", b"<a>--edge\r\n\r\n</a>"),
        (b"<a/>", b"<a>\n--edge\n\n</a>"),
        (b"<a/>", b"<a>\r\n--edge2\r\n\r\n</a>"),
        (END, b""),
        (END, END + b"<b/>"),
        (END, END + MESSAGE),
        (END, b"\r\n--edge\r\n\r\n" * 1000 + END),
    ],
    ids=lambda value: repr(value[:60]),
)
def test_an_ambiguous_body_is_refused(old: bytes, new: bytes) -> None:
    with pytest.raises(InvalidMultipart):
        parse_root(TYPE, MESSAGE.replace(old, new))


@pytest.mark.parametrize(
    "parameters",
    [
        "",
        "boundary=edge; boundary=other",
        "boundary=edge; boundary*0=other",
        'x="; boundary=other"; boundary=edge',
        'x="; boundary=edge;"',
        'boundary="ed\\ge"',
        'boundary=edge; start="<file>"',
        'boundary=edge; start="<root>"; START="<file>"',
    ],
)
def test_an_ambiguous_content_type_is_refused(parameters: str) -> None:
    with pytest.raises(InvalidMultipart):
        parse_root(f"multipart/related; {parameters}", MESSAGE)
